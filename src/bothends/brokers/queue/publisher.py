"""Publishes batches to a broker with queues, in several requests at a time.

A key is in one request at a time, and its next records wait for the answer. So a refused entry leaves no hole in its key.
"""

import math
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from bothends.brokers.client_thread import ClientThreadPool
from bothends.brokers.contract import BatchReport, Outgoing
from bothends.brokers.log.log import PublishFailureLogger, not_sent
from bothends.brokers.queue.contract import SendBatchSettings, Sender
from bothends.core.backoff import Backoff
from bothends.errors import Blame, PublishError

_QUEUED_MAX = 100_000
_AGAIN = Backoff(0.05, 2.0)

_Key = bytes | int
"""The key by which records are ordered. A record without a key uses its sequence number."""


@dataclass(slots=True)
class _PublishBatchProgress:
    number: int
    size: int
    open: int
    failures: dict[int, PublishError] = field(default_factory=dict)


class _UnconfirmedRecord(NamedTuple):
    number: int
    """The record's sequence number within this publisher."""
    batch: _PublishBatchProgress
    place: int
    key: _Key
    message: Any
    size: int


@dataclass(slots=True)
class _TopicSendQueue:
    waiting: dict[_Key, deque[_UnconfirmedRecord]] = field(default_factory=dict)
    """The unsent records of each key. A key stays listed while one of its records is in a request."""
    ready: deque[_Key] = field(default_factory=deque)
    """Keys whose next record may be sent now."""
    keyless: deque[_Key] = field(default_factory=deque)
    """Like ``ready``, for records without a key, if the broker needs separate requests for them."""


class QueuePublisher:
    """Publishes batches to a broker with queues. Implements ``contract.Publisher``. Requests are started only in ``poll``, so
    that they are as full as possible."""

    def __init__(self, connect: Callable[[], Sender], sending: SendBatchSettings) -> None:
        self._sending, self._woken = sending, threading.Event()
        self._threads: ClientThreadPool[Sender] | None = ClientThreadPool(connect, sending.threads, "send", self._woken.set)
        self._topics: dict[str, _TopicSendQueue] = {}
        self._requests: dict[Future[Mapping[int, PublishError]], tuple[str, list[_UnconfirmedRecord]]] = {}
        self._ended: list[_PublishBatchProgress] = []
        self._numbers = count()
        self._unreported = self._failures = 0
        self._logged = PublishFailureLogger()
        self._not_before_s = 0.0
        self._culprit: PublishError | None = None
        self._stop_at = math.inf
        """The number of the first refused record. No later one is sent."""
        self._broken: PublishError | None = None

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        self._open()
        if self._unreported + len(records) > _QUEUED_MAX:
            raise PublishError(
                f"no capacity for {len(records)} more records: {self._unreported} of at most {_QUEUED_MAX} are already "
                "waiting for the broker; send again later",
                blame=Blame.BROKER,
                reason="full",
            )
        progress = _PublishBatchProgress(batch, len(records), len(records))
        self._unreported += len(records)
        if not records:
            self._ended.append(progress)
        for index, record in enumerate(records):
            number = next(self._numbers)
            if self._culprit is not None:
                self._end(progress, index, not_sent(self._culprit))
                continue
            try:
                encoded = self._sending.encode(record)
            except PublishError as error:
                self._culprit, self._stop_at = error, number
                self._end(progress, index, error)
                continue
            key = number if record.key is None else record.key
            topic = self._topics.get(record.topic) or self._topics.setdefault(record.topic, _TopicSendQueue())
            if key not in topic.waiting:
                topic.waiting[key] = deque()
                self._line(topic, key).append(key)
            topic.waiting[key].append(_UnconfirmedRecord(number, progress, index, key, *encoded))

    def poll(self, timeout_s: float) -> list[BatchReport]:
        threads, deadline = self._open(), time.monotonic() + timeout_s
        while True:
            self._woken.clear()
            self._collect()
            self._begin_requests(threads)
            now_s = time.monotonic()
            if self._ended or not self._unreported or self._broken is not None or now_s >= deadline:
                break
            self._woken.wait(min(deadline, self._not_before_s if self._not_before_s > now_s else deadline) - now_s)
        ended, self._ended = self._ended, []
        self._unreported -= sum(batch.size for batch in ended)
        return [BatchReport(batch.number, batch.failures) for batch in ended]

    # Requests

    def _line(self, topic: _TopicSendQueue, key: _Key) -> deque[_Key]:
        return topic.keyless if self._sending.keys == "one" and isinstance(key, int) else topic.ready

    def _begin_requests(self, threads: ClientThreadPool[Sender]) -> None:
        most = 1 if self._failures else self._sending.threads  # a broker that is away or throttles gets one at a time
        while len(self._requests) < most and self._broken is None and time.monotonic() >= self._not_before_s:
            name = next((name for name, topic in self._topics.items() if topic.ready or topic.keyless), None)
            if name is None:
                return
            topic = self._topics[name] = self._topics.pop(name)  # topics take turns
            if entries := self._pack(topic):
                self._requests[threads.submit(partial(_send, name, [entry.message for entry in entries]))] = name, entries

    def _pack(self, topic: _TopicSendQueue) -> list[_UnconfirmedRecord]:
        """Takes the records of the next request. Fails those that come after a refused one."""
        sending, entries, size = self._sending, list[_UnconfirmedRecord](), 0
        ready_queues = [keys for keys in (topic.ready, topic.keyless) if keys]
        keys = min(ready_queues, key=lambda keys: topic.waiting[keys[0]][0].number)
        while keys:
            key = keys[0]
            waiting, before = topic.waiting[key], len(entries)
            if waiting[0].number > self._stop_at:
                self._give_up(topic, keys.popleft())
                continue
            while (
                waiting
                and waiting[0].number < self._stop_at
                and len(entries) < sending.records_max
                and (not entries or size + waiting[0].size <= sending.bytes_max)
                and (sending.keys != "once" or len(entries) == before)
            ):
                entries.append(waiting.popleft())
                size += entries[-1].size
            if len(entries) == before:
                break
            keys.popleft()
            if sending.keys == "one" and keys is topic.ready:
                break
        return entries

    def _give_up(self, topic: _TopicSendQueue, key: _Key) -> None:
        assert self._culprit is not None
        for entry in topic.waiting.pop(key):
            self._end(entry.batch, entry.place, not_sent(self._culprit))

    def _collect(self) -> None:
        for future in [future for future in self._requests if future.done()]:
            name, entries = self._requests.pop(future)
            try:
                errors = future.result()
            except PublishError as error:
                errors = dict.fromkeys(range(len(entries)), error)
            self._answered(self._topics[name], entries, errors)

    def _answered(
        self, topic: _TopicSendQueue, entries: Sequence[_UnconfirmedRecord], errors: Mapping[int, PublishError]
    ) -> None:
        retries: list[_UnconfirmedRecord] = []
        broker_error: PublishError | None = None
        for index, entry in enumerate(entries):
            error = errors.get(index)
            if error is not None and error.blame is Blame.BROKER:
                retries.append(entry)
                broker_error = error
                continue
            if error is not None and entry.number < self._stop_at:
                self._culprit, self._stop_at = error, entry.number
            self._end(entry.batch, entry.place, error)
        for entry in reversed(retries):
            topic.waiting[entry.key].appendleft(entry)
        for key in dict.fromkeys(entry.key for entry in entries):
            if topic.waiting[key]:
                self._line(topic, key).append(key)
            else:
                del topic.waiting[key]
        self._failures = self._failures + 1 if broker_error else 0
        if broker_error is None:
            self._logged.succeeded()
        else:
            self._logged.failed(broker_error)
            self._not_before_s = time.monotonic() + _AGAIN.after(self._failures, random.random())
            self._broken = self._broken or (broker_error if broker_error.lasts else None)

    def _end(self, batch: _PublishBatchProgress, index: int, error: PublishError | None) -> None:
        if error is not None:
            batch.failures[index] = error
        batch.open -= 1
        if not batch.open:
            self._ended.append(batch)

    # Ending

    def pending(self) -> int:
        return self._unreported

    def broken(self) -> PublishError | None:
        return self._broken

    def abandon(self) -> None:
        threads, self._threads = self._threads, None
        self._topics, self._requests, self._ended, self._unreported = {}, {}, [], 0
        if threads is not None:
            threads.close(0.9)

    def close(self, timeout_s: float) -> list[BatchReport]:
        deadline, reports = time.monotonic() + timeout_s, list[BatchReport]()
        while self._threads is not None:
            reports += self.poll(max(0.0, deadline - time.monotonic()))
            if not self._unreported or self._broken is not None or time.monotonic() >= deadline:
                self.abandon()
        return reports

    def _open(self) -> ClientThreadPool[Sender]:
        if self._threads is None:
            raise PublishError(
                "this publisher is closed; create a new publisher from the broker", blame=Blame.BROKER, reason="closed"
            )
        return self._threads


def _send(topic: str, messages: Sequence[Any], sender: Sender) -> Mapping[int, PublishError]:
    return sender.send(topic, messages)
