"""Publishes with an idempotent producer that leaves no gaps, and reports by batch.

The loop in ``send`` runs for every record: one call of ``produce``, and one callback per batch that only counts down. Failures
are rare, so the record that failed is found afterwards, by comparing contents.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Message, Producer

from bothends.base.config.urls import mask
from bothends.brokers.contract import BatchReport, Checked, Outgoing
from bothends.brokers.kafka.client import (
    COLLATERAL,
    LOG,
    PRODUCER,
    PRODUCER_DEFAULTS,
    error_of,
    free,
    publish_error,
    refuse_settings,
)
from bothends.brokers.kafka.event_hubs import throttled
from bothends.brokers.log.log import not_sent
from bothends.errors import Blame, PublishError

PUSH_S, PUSH_MAX = 0.001, 256
"""The longest flush in seconds, and the number of unreported records above which ``poll`` does not flush."""
_ABANDON_S = 0.9
"""Seconds that ``abandon`` may take. Must be shorter than a relay may wait before it renews its lease."""
_DEFAULT_BYTES, _LEAST_BYTES = 1_000_000, 500
"""librdkafka's default ``batch.size``, and the lowest value that it is reduced to."""


class _InFlightKafkaBatch:
    """A batch that was given to the Kafka publisher and has not been reported yet."""

    __slots__ = ("delivered", "failures", "lost", "number", "records", "refused")

    delivered: Callable[[KafkaError | None, Message], None]
    refused: Callable[[int], None]
    """Counts down by the number of records that were not handed over."""

    def __init__(self, number: int, records: Sequence[Outgoing]) -> None:
        self.number = number
        self.records = records
        self.failures: dict[int, PublishError] = {}
        """Errors of records that were never handed to the client, by index."""
        self.lost: list[tuple[tuple[str, bytes, bytes], KafkaError]] = []
        """Errors from delivery reports, with the content of each record, since the reports have no index."""


def _content(topic: str, key: bytes | None, value: bytes | None) -> tuple[str, bytes, bytes]:
    return topic, key or b"", value or b""


class KafkaPublisher:
    """Publishes batches to Kafka. Implements ``contract.Publisher``. ``throttles`` says that the broker answers
    POLICY_VIOLATION when it is overloaded, as Event Hubs does."""

    def __init__(
        self, url: str, settings: dict[str, Any], name: str, batch_size: LearnedKafkaBatchLimit, *, throttles: bool = False
    ) -> None:
        self._url, self._throttles = mask(url), throttles
        conf = PRODUCER_DEFAULTS | settings | PRODUCER
        conf |= {"client.id": name, "error_cb": self._on_error}
        if batch_size.is_lowered:
            conf["batch.size"] = batch_size.bytes
        self._batch_size, self._batch_bytes = batch_size, batch_size.bytes
        self._too_large: list[Outgoing] = []
        """Records that the server has refused for their size, or that of their batch."""
        self._queue_max = int(conf["queue.buffering.max.messages"])
        try:
            self._producer: Producer | None = Producer(conf)
        except KafkaException as error:
            raise refuse_settings(url, error) from None
        self._ended: list[BatchReport] = []
        self._pending = 0
        self._culprit: PublishError | None = None
        self._fatal: PublishError | None = None
        self._rest: tuple[_InFlightKafkaBatch, int] | None = None
        """A batch that is only partly handed over, and the index of its first record that waits for space in the client's
        queue."""

    # Handing over

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        producer = self._client()
        self._serve(producer, 0)  # learns of failures first: after one, no more records may be handed over
        queued = len(producer)
        if self._rest is not None or (queued and queued + len(records) > self._queue_max):
            raise PublishError(
                f"{self._url}: no capacity for {len(records)} more records, {queued} of at most {self._queue_max} are waiting "
                "for the broker; send again after a delivery report (limits: queue.buffering.max.messages, "
                "queue.buffering.max.kbytes)",
                blame=Blame.BROKER,
                reason="full",
            )
        if not isinstance(records, Checked):
            self._check_names(records)
        entry = _InFlightKafkaBatch(batch, records)
        self._pending += len(records)
        left = len(records)

        def delivered(error: KafkaError | None, message: Message) -> None:
            nonlocal left
            if error is not None:
                self._on_failure(entry, error, message)
            left -= 1
            if not left:
                self._end(entry)

        def refused(count: int) -> None:
            nonlocal left
            left -= count
            if not left:
                self._end(entry)

        entry.delivered, entry.refused = delivered, refused
        self._hand_over(entry, 0)
        if not records:
            self._end(entry)

    def _hand_over(self, entry: _InFlightKafkaBatch, at: int) -> None:
        """Passes the batch's records to the Kafka producer, from index ``at`` on. If the producer's queue is full, the
        remaining records wait in ``_rest`` until delivery reports have freed space. Never waits for the broker."""
        self._rest = None
        producer = self._client()
        if self._culprit is None and self._fatal is None:
            produce: Any = producer.produce  # its stub declares the headers with a wider type
            delivered = entry.delivered
            # Arguments by position (partition, callback, its alias, timestamp): by name the call takes a tenth longer.
            try:
                for topic, key, value, headers in islice(entry.records, at, None) if at else entry.records:
                    produce(topic, value, key, -1, delivered, None, 0, headers)
                    at += 1
                return
            except BufferError:
                if len(producer):
                    self._rest = entry, at
                    return
                topic, _, value, _ = entry.records[at]
                why = (
                    f"topic {topic!r}: a record of {len(value or b''):,} bytes is larger than the client's whole queue "
                    f"(queue.buffering.max.kbytes)"
                )
                self._fail(entry, at, PublishError(why, blame=Blame.MESSAGE, reason="too_large"))
            except KafkaException as refusal:
                error = error_of(refusal)
                if error.code() in COLLATERAL:
                    self._serve(producer, 0)  # the report that names the culprit may be waiting already
                    entry.failures[at] = self._not_sent()
                else:
                    self._fail(entry, at, self._blame(error, entry.records[at].topic))
            except (TypeError, ValueError) as wrong:
                topic = entry.records[at].topic
                self._fail(entry, at, PublishError(f"topic {topic!r}: {wrong}", blame=Blame.MESSAGE, reason="invalid"))
        # Records after a failure are not handed over: a later record of the same key would overtake the failed one.
        for index in range(at, len(entry.records)):
            if index not in entry.failures:
                entry.failures[index] = self._not_sent()
        if at < len(entry.records):
            entry.refused(len(entry.records) - at)

    def _fail(self, entry: _InFlightKafkaBatch, at: int, culprit: PublishError) -> None:
        entry.failures[at] = culprit
        self._culprit = self._culprit or culprit

    @staticmethod
    def _check_names(records: Sequence[Outgoing]) -> None:
        """Refuses header names that the client cannot write. A name that is not UTF-8 crashes the process inside the client
        (2.16), and a NUL cuts the name short."""
        for name in {name for record in records for name, _ in record[3]}:
            if "\0" in name or any("\ud800" <= c <= "\udfff" for c in name):
                raise PublishError(
                    f"the header name {name!r} cannot be written by the Kafka client: it must be UTF-8 without NUL",
                    blame=Blame.MESSAGE,
                    reason="invalid",
                )

    # Delivery reports

    def poll(self, timeout_s: float) -> list[BatchReport]:
        producer = self._client()
        if timeout_s and not self._ended and 0 < self._pending <= PUSH_MAX:
            # Sends records at once that the client would keep for some milliseconds to fill a batch (linger.ms). Only while few
            # records are on their way: with many, more follow soon, and full batches cost client and broker less.
            self._call_back(lambda: producer.flush(PUSH_S))
        self._serve(producer, 0 if self._ended else timeout_s)
        if self._rest is not None:
            self._hand_over(*self._rest)
        return self._take()

    def pending(self) -> int:
        return self._pending

    def broken(self) -> PublishError | None:
        return self._fatal

    def _take(self) -> list[BatchReport]:
        ended, self._ended = self._ended, []
        return ended

    def _serve(self, producer: Producer, timeout_s: float) -> None:
        self._call_back(lambda: producer.poll(timeout_s))

    def _call_back(self, wait: Callable[[], object]) -> None:
        """Runs ``wait``, during which the Kafka client calls its callbacks. The client raises a fatal error there instead of
        passing it to a callback, so that error is caught and stored."""
        try:
            wait()
        except KafkaException as error:
            fatal = error_of(error)
            LOG.debug("publisher_broke", server=self._url, error=fatal.str())
            if "Cluster authorization failed" in fatal.str():  # a client that may write to no topic at all cannot start
                self._fatal = self._fatal or publish_error(KafkaError(KafkaError.CLUSTER_AUTHORIZATION_FAILED), self._url)
            self._fatal = self._fatal or PublishError(f"{self._url}: {fatal.str()}", blame=Blame.BROKER, reason="fatal")

    def _on_error(self, error: KafkaError) -> None:
        LOG.debug("kafka_error", server=self._url, error=error.str())

    def _on_failure(self, entry: _InFlightKafkaBatch, error: KafkaError, message: Message) -> None:
        topic = message.topic() or ""
        entry.lost.append((_content(topic, message.key(), message.value()), error))
        if error.code() not in COLLATERAL and self._culprit is None:
            self._culprit = self._blame(error, topic)

    def _end(self, entry: _InFlightKafkaBatch) -> None:
        del entry.delivered, entry.refused  # they refer to the batch: its records would stay until the garbage is collected
        failures = entry.failures
        if entry.lost:
            by_content = dict(reversed(entry.lost))
            for index, (topic, key, value, _) in enumerate(entry.records):
                if index not in failures and (error := by_content.get(_content(topic, key, value))) is not None:
                    # All records with the same content count as failed: publishing one twice is allowed, losing one is not.
                    failures[index] = self._not_sent() if error.code() in COLLATERAL else self._blame(error, topic)
                    if failures[index].reason == "too_large":
                        self._too_large.append(entry.records[index])
            if not failures:
                raise AssertionError("a delivery report names a record that is not in its batch")
        self._pending -= len(entry.records)
        self._ended.append(BatchReport(entry.number, failures))

    def _blame(self, error: KafkaError, topic: str) -> PublishError:
        if self._throttles and error.code() == KafkaError.POLICY_VIOLATION:
            return throttled(topic)
        return publish_error(error, f"topic {topic!r}", right="Write")

    def _not_sent(self) -> PublishError:
        return not_sent(self._culprit or self._fatal or PublishError("it was abandoned", blame=Blame.BROKER, reason="closed"))

    # Ending

    def abandon(self) -> None:
        producer, self._producer = self._producer, None
        if producer is None:
            return
        deadline = time.monotonic() + _ABANDON_S
        with contextlib.suppress(KafkaException):  # a client with a fatal error refuses this; it is abandoned in any case
            producer.purge(blocking=False)
        while len(producer) and time.monotonic() < deadline - _ABANDON_S / 2:
            self._serve(producer, 0.01)
        self._batch_size.refused(self._too_large, self._batch_bytes)
        self._too_large.clear()
        self._ended.clear()
        self._pending, self._rest = 0, None
        doomed = [producer]
        del producer
        free(doomed, deadline - time.monotonic())

    def close(self, timeout_s: float) -> list[BatchReport]:
        if self._producer is None:
            return []
        deadline = time.monotonic() + timeout_s
        reports: list[BatchReport] = []
        while self._rest is not None and time.monotonic() < deadline:
            reports += self.poll(min(0.05, timeout_s))
        self._producer.flush(max(0.0, deadline - time.monotonic()))
        reports += self._take()
        self.abandon()
        return reports

    def _client(self) -> Producer:
        if self._producer is None:
            raise PublishError(
                f"{self._url}: this publisher is closed; create a new publisher from the broker",
                blame=Blame.BROKER,
                reason="closed",
            )
        return self._producer


class LearnedKafkaBatchLimit:
    """The ``batch.size`` that the publishers of one Kafka broker share. When the broker refuses a batch as too large, that
    publisher ends, and the next one uses a smaller size.

    The size must be learned: a topic's ``max.message.bytes`` limits whole batches, and the relay may lack the right to read
    that setting.
    """

    def __init__(self, given: object = None) -> None:
        self.bytes = int(str(given)) if str(given).isdecimal() else _DEFAULT_BYTES
        self.is_lowered = False

    def refused(self, records: Sequence[Outgoing], batch_bytes: int) -> None:
        """Lowers the batch size after the broker has refused ``records`` as too large, singly or together, from a publisher
        whose ``batch.size`` was ``batch_bytes``. The new size is half of the refused batch. The broker's limit is below that
        batch, so the half is more than half of the limit."""
        sizes = [
            len(key or b"") + len(value or b"") + sum(len(name) + len(data) for name, data in headers)
            for _, key, value, headers in records
        ]
        if sizes and (half := min(sum(sizes), max(batch_bytes, *sizes)) // 2) < self.bytes:
            self.bytes, self.is_lowered = max(_LEAST_BYTES, half), True
