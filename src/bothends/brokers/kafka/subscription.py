"""Reads topics as one member of a Kafka consumer group.

Pausing a partition at the client throws away the records that it has fetched. So a pause stops only the delivery at first:
records of a paused partition wait in a buffer here, and the client is told to stop when that buffer is full. Records
stay with the client for as long as possible, so that a worker that is merely busy never fills a buffer.
"""

from __future__ import annotations

import threading
import time
import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import groupby, repeat
from operator import is_not
from typing import Any, cast

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, TopicPartition

from bothends.base.config.urls import mask
from bothends.brokers.contract import DatabaseId, Partition, StartAt
from bothends.brokers.kafka.client import (
    CONSUMER,
    CONSUMER_DEFAULTS,
    LOG,
    NO_LEADER,
    as_publish_errors,
    error_of,
    publish_error,
    refuse_settings,
    retry_on,
)
from bothends.brokers.kafka.positions import KafkaGroupOffsetClient, TopicRecreationDetector
from bothends.brokers.kafka.records import records_of
from bothends.brokers.log.subscription import STORE_EVERY_S, OffsetSubscription
from bothends.brokers.resting import RestingSubscription
from bothends.brokers.time_limit import poll_limit
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, BothendsError, ConfigError, PositionLost, PublishError
from bothends.message import Record, RecordPosition
from bothends.telemetry import outages

_CLOSE_S = 5.0
_ANSWER_S = 5.0
_ASK_S, _ASK_EVERY_S = 0.2, 1.0
_CLIENT_TICK_S = 0.001
"""The client waits whole milliseconds. Asked to wait for less, it returns at once, and a loop around it would spin."""
_REST_STEP_S = 0.25
"""No other thread can interrupt the client's poll, so a resting member checks this often whether it is needed. A stop
may wait for that long, but a new record does not."""
_LEAVE_S, _LEAVE_STEP_S = 1.0, 0.01
"""Seconds for which records stay in the client while all partitions are paused, and the sleep between two polls meanwhile. The
first is short, because the client's error reports queue up behind the records."""
_BUFFER_RECORDS_MIN, _BUFFER_RECORDS_MAX, _BUFFERS_RECORDS = 2_000, 20_000, 80_000
_BUFFER_BYTES_MAX = 4 * 1024 * 1024
"""Limits of one partition's buffer, which gets its share of ``_BUFFERS_RECORDS``. A full one stops the client's fetching, which
goes on when the buffer is half empty: the client needs up to a second for its next records, and the worker must have enough
until then."""
_NO_POSITION = frozenset({KafkaError._AUTO_OFFSET_RESET, KafkaError._NO_OFFSET, KafkaError.OFFSET_OUT_OF_RANGE})
_NO_TOPIC = frozenset({KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.UNKNOWN_TOPIC_ID, KafkaError._UNKNOWN_TOPIC})
_REFUSED = frozenset(
    {
        KafkaError.GROUP_AUTHORIZATION_FAILED,
        KafkaError.TOPIC_AUTHORIZATION_FAILED,
        KafkaError.FENCED_INSTANCE_ID,
        KafkaError._FATAL,
        KafkaError.INCONSISTENT_GROUP_PROTOCOL,
        KafkaError.INVALID_GROUP_ID,
        KafkaError.GROUP_MAX_SIZE_REACHED,
        KafkaError.TOPIC_EXCEPTION,
    }
)


class _PartitionBuffer:
    """Keeps messages of one partition that were fetched and not delivered yet. They become records only when they are
    delivered, since a record takes several times their memory. ``log`` is the id of their topic."""

    __slots__ = ("log", "messages", "size")

    def __init__(self, log: str) -> None:
        self.messages: list[Message] = []
        self.log, self.size = log, 0

    def put(self, messages: list[Message]) -> None:
        self.messages += messages
        self.size += _size_of(messages)

    def take(self, count: int) -> list[Message]:
        taken = self.messages[:count]
        del self.messages[:count]
        self.size = self.size - _size_of(taken) if self.messages else 0
        return taken


def _size_of(messages: list[Message]) -> int:
    return sum(map(len, messages)) + sum(map(len, filter(None, map(Message.key, messages))))


class KafkaSubscription(OffsetSubscription, RestingSubscription):
    """Reads topics as one member of a Kafka consumer group. Implements ``contract.Subscription``. With ``at_most_once``, each
    delivery needs a commit first, and deliveries are at least ``commit_every_s`` apart."""

    def __init__(
        self,
        url: str,
        settings: dict[str, Any],
        group: str,
        topics: Sequence[str],
        *,
        topics_now: TopicRecreationDetector,
        start: StartAt,
        member: str | None = None,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
        at_most_once: bool = False,
        database: DatabaseId | None = None,
        commit_every_s: float = 0.0,
    ) -> None:
        super().__init__(group, assigned, revoked, at_most_once=at_most_once)
        self._url, self._settings, self._start = mask(url), settings, start
        self._server, self._topic = url, topics[0]
        self._commit_every_s, self._commit_at = commit_every_s, 0.0
        self._away, self._ask_at = False, 0.0
        """Whether the client has lost every connection, and when the broker is asked again."""
        self._buffers: dict[Partition, _PartitionBuffer] = {}
        self._header_bytes = _BUFFER_BYTES_MAX // _BUFFER_RECORDS_MIN
        """The size of the last delivered record's headers. It is the estimate for buffered messages, whose headers are not read
        yet."""
        self._wanted_at = 0.0
        """When a partition was last found not to be paused."""
        self._stopped: set[Partition] = set()
        """Partitions for which the client was told to stop fetching."""
        self._without_position: set[Partition] = set()
        """Assigned partitions whose first position could not be found yet."""
        self._ends: dict[Partition, int] = {}
        """Offsets at which the client has found the end of a partition, until the position has got there."""
        self._trouble: Exception | None = None
        """An error that ``poll`` raises once all fetched records are in the buffers."""
        conf = CONSUMER_DEFAULTS | settings | CONSUMER
        conf |= {"group.id": group, "on_commit": self._on_commit, "error_cb": self._on_error, "enable.partition.eof": True}
        if member is not None:
            # The name includes the topics, since a member that returns under the same name gets the same partitions as before,
            # whatever it has subscribed to since.
            conf["group.instance.id"] = f"{member}.{zlib.crc32(' '.join(sorted(set(topics))).encode()):08x}"
        try:
            self._client = Consumer(conf)
        except KafkaException as error:
            raise refuse_settings(url, error) from None
        self._topics = topics_now
        self._positions = KafkaGroupOffsetClient(self._client, topics_now.known, group, database)
        self._client.subscribe(list(topics), on_assign=self._on_assign, on_revoke=self._on_revoke, on_lost=self._on_lost)

    # Records

    def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        with poll_limit(timeout_s) as deadline:
            return self._poll(max_records, deadline)

    def rest(self, most_s: float, is_needed: Callable[[], bool]) -> bool:
        """Waits in the client for up to ``most_s``, until a poll has work or ``is_needed()`` is true. Callbacks are called as
        in a poll. Returns True if nothing has happened for that long, so that the next poll need not wait."""
        until = time.monotonic() + most_s
        with poll_limit(_REST_STEP_S):
            while self._has_nothing_to_do() and not is_needed():
                if time.monotonic() >= until:
                    return True
                try:
                    self._fetch(1, _REST_STEP_S)
                except PublishError as error:
                    self._trouble = self._trouble or error
        return False

    def _has_nothing_to_do(self) -> bool:
        # An answer about the topics' ids is collected before a rest. Afterwards it would be too old to confirm new records.
        if self._buffers or self._paused or self._ends or self._without_position or self._away or self._topics.is_asking:
            return False
        return self._trouble is None and not self._due(self._offsets)

    def _poll(self, max_records: int, deadline: float) -> list[Record]:
        while True:
            self._ask_broker()
            self._store_if_due()
            room = min(max_records, self._offsets.room)
            left_s, ready = max(0.0, deadline - time.monotonic()), self._ready()
            if self._all_paused_briefly():
                self._fetch(1, 0.0)
                time.sleep(min(left_s, _LEAVE_STEP_S))
            else:
                self._fetch(room - ready, 0.0 if ready else left_s)
            records = self._hand_out(room) if self._may_commit(deadline) and self._same_topics(deadline) else []
            if not records and self._trouble is not None:
                error, self._trouble = self._trouble, None
                raise error
            if records or time.monotonic() > deadline - _CLIENT_TICK_S:
                return records

    def _may_commit(self, deadline: float) -> bool:
        """Returns whether the pause after the last delivery's commit is over. If not, waits for that, up to ``deadline``."""
        now = time.monotonic()
        if now >= self._commit_at:
            return True
        time.sleep(max(0.0, min(self._commit_at, deadline) - now))
        return False

    def _ask_broker(self) -> None:
        """Asks the broker once a second whether it is back, after the client has lost every connection. The client itself
        hides an outage, and does not tell when it ends."""
        now = time.monotonic()
        if not self._away or now < self._ask_at:
            return
        try:
            self._client.list_topics(self._topic, timeout=_ASK_S)
        except KafkaException as error:
            self._ask_at = now + _ASK_EVERY_S
            outages.lost(self._server, self._group, publish_error(error, self._url))
        else:
            self._away = False
            outages.back(self._server, self._group)

    def _same_topics(self, deadline: float) -> bool:
        """Returns whether the topics' ids are confirmed, and starts over in topics that were deleted and created again. Fetched
        records are held back while this returns False."""
        before = self._topics.failure
        anew = self._topics.anew(waiting=self._ready() > 0, timeout_s=max(0.0, deadline - time.monotonic()))
        if (failure := self._topics.failure) is not before:
            if failure is None:
                outages.back(self._server, self._group)
            else:
                outages.lost(self._server, self._group, publish_error(failure, self._url))
        for topic in anew or ():
            self._begin_anew(topic)
        return anew is not None

    def _begin_anew(self, topic: str) -> None:
        """Drops the records of a topic that was deleted and created again, and looks for its positions anew."""
        partitions = [partition for partition in self._offsets if partition.topic == topic]
        if not partitions:
            return
        for partition in partitions:
            self._drop(partition)
        self._call(self._revoked, partitions, True)
        self._client.pause([TopicPartition(*partition) for partition in partitions])
        self._without_position.update(partitions)
        for partition in partitions:
            self._offsets.begin(partition, 0)
        self._call(self._assigned, partitions)

    def _ready(self) -> int:
        """Returns how many buffered records may be delivered."""
        return sum([len(buffer.messages) for partition, buffer in self._buffers.items() if partition not in self._paused])

    def _all_paused_briefly(self) -> bool:
        if not self._paused or len(self._paused) < len(self._offsets):
            self._wanted_at = time.monotonic()
            return False
        return time.monotonic() < self._wanted_at + _LEAVE_S

    def _fetch(self, wanted: int, timeout_s: float) -> None:
        """Lets the client call its callbacks, and moves fetched records into ``_buffers``. Waits for the first record only."""
        if self._without_position:
            self._find_positions()
        try:
            if (first := self._client.poll(timeout_s)) is None:
                return
            self._topics.note_news()
            # Into the buffer before the next call: if that revokes the partition, its buffer must be dropped with this record.
            self._take_over([first])
            if wanted > 1:
                self._take_over(self._client.consume(wanted - 1, 0))
        except KafkaException as error:  # such an error is fatal: this member cannot go on
            raise publish_error(error, self._url) from error
        self._stop_full()

    def _take_over(self, messages: list[Message]) -> None:
        """Moves messages into the buffers. The client will not return them again, so errors must wait until all are there."""
        at, failures = 0, map(is_not, map(Message.error, messages), repeat(None))
        group_keys = zip(map(Message.topic, messages), map(Message.partition, messages), failures, strict=True)
        for (topic, number, failed), same in groupby(group_keys):
            partition, run = Partition(topic or "", number or 0), messages[at : (at := at + len(list(same)))]
            if failed:
                for message in run:
                    try:
                        self._on_message_error(message, cast("KafkaError", message.error()))
                    except BothendsError as trouble:
                        self._trouble = self._trouble or trouble
            elif partition in self._offsets and partition not in self._without_position:
                self._buffers.setdefault(partition, _PartitionBuffer(self._topics.known.get(partition.topic, ""))).put(run)

    def _hand_out(self, wanted: int) -> list[Record]:
        counts: dict[Partition, int] = {}
        for partition, buffer in self._buffers.items():
            if wanted > 0 and partition not in self._paused:
                counts[partition] = min(wanted, len(buffer.messages))
                wanted -= counts[partition]
        if self._at_most_once and counts:  # the position behind the records must be stored before they are delivered
            ends = {
                partition: (self._buffers[partition].messages[count - 1].offset() or 0) + 1
                for partition, count in counts.items()
            }
            self._commit_at = time.monotonic() + self._commit_every_s
            with as_publish_errors(self._url):
                self._positions.commit(ends, wait=True)
        return [record for partition, count in counts.items() for record in self._take(partition, count)]

    def _take(self, partition: Partition, count: int) -> list[Record]:
        """Takes the first records out of a partition's buffer."""
        buffer = self._buffers.pop(partition)
        messages = buffer.take(count)
        records, failure = records_of(partition, messages, self._settings, buffer.log)
        if failure is not None:
            LOG.warning("record_not_read", error=failure, effect="the record is fetched again")
            buffer = _PartitionBuffer(buffer.log)
            self._seek(RecordPosition(*partition, int(messages[len(records)].offset() or 0)))
        if records:
            self._header_bytes = sum([len(name) + len(value) for name, value in records[-1].headers])
        if buffer.messages:
            self._buffers[partition] = buffer  # at the end: other partitions come first next time
        if self._fill(buffer) <= 0.5:
            self._fetch_again(partition)
        self._offsets.hand_out(partition, *[record.origin.offset for record in records])
        return records

    def _fill(self, buffer: _PartitionBuffer) -> float:
        """Returns the part of a buffer's limit that is used; 1 is full."""
        count, most = len(buffer.messages), min(_BUFFER_RECORDS_MAX, _BUFFERS_RECORDS // len(self._offsets))
        return max(count / max(_BUFFER_RECORDS_MIN, most), (buffer.size + count * self._header_bytes) / _BUFFER_BYTES_MAX)

    def _stop_full(self) -> None:
        full = [p for p, buffer in self._buffers.items() if self._fill(buffer) >= 1 and p not in self._stopped]
        if full:
            self._client.pause([TopicPartition(*p) for p in full])
            self._stopped.update(full)

    # Called by the worker

    def rewind(self, position: RecordPosition) -> None:
        partition = Partition(position.topic, position.partition)
        if self._offsets.rewind(partition, position.offset):
            self._buffers.pop(partition, None)
            self._seek(position)
            self._fetch_again(partition)

    def _seek(self, position: RecordPosition) -> None:
        target = TopicPartition(*position)
        self._ends.pop(Partition(position.topic, position.partition), None)
        try:
            self._client.seek(target)
        except KafkaException as error:  # the client does not fetch this partition yet: assign it again
            LOG.debug("cannot_seek", server=self._url, position=position, error=error)
            self._client.incremental_unassign([target])
            self._client.incremental_assign([target])

    def _fetch_again(self, partition: Partition) -> None:
        if partition in self._stopped:
            self._stopped.discard(partition)
            self._client.resume([TopicPartition(*partition)])

    # Positions

    def _store_if_due(self) -> None:
        now = time.monotonic()
        if now < self._store_at:
            return
        self._store_at = now + STORE_EVERY_S
        self._pass_markers()
        if positions := self._due(self._offsets):
            self._positions.commit(positions, wait=False)
            self._offsets.stored(positions)

    def _pass_markers(self) -> None:
        """Advances positions past the transaction markers and aborted records that follow a partition's last record. Otherwise
        they would count as lag, and as lost once retention has removed them."""
        reached = {partition: self._ends.pop(partition) for partition in list(self._ends) if partition not in self._buffers}
        ends = {partition: end for partition, end in reached.items() if end > self._offsets.next(partition)}
        if ends and self._at_most_once:
            try:
                self._positions.commit(ends, wait=True)
            except KafkaException as error:
                LOG.debug("position_not_stored", server=self._url, error=error)
                self._ends |= ends
                return
        # Treat the skipped range as a record that is acknowledged at once. Unacknowledged records before it still hold the
        # position back.
        for partition, end in ends.items():
            self._offsets.hand_out(partition, end - 1)
            self._offsets.settle(partition, end - 1)

    def _on_commit(self, error: KafkaError | None, partitions: list[TopicPartition]) -> None:
        for partition in partitions:
            if error is not None or partition.error is not None:
                LOG.debug(
                    "position_not_stored",
                    server=self._url,
                    topic=partition.topic,
                    partition=partition.partition,
                    error=error or partition.error,
                )
                self._offsets.not_stored(Partition(partition.topic, partition.partition))
            refusal = partition.error or error
            if refusal is not None:
                self._trouble = self._trouble or self._config_error_for(refusal)
            if refusal is not None and refusal.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED:
                # A new group stores its positions before it fetches, so no fetch would ever tell of the missing right.
                self._trouble = self._trouble or publish_error(refusal, f"topic {partition.topic!r}", right="Read")

    def _commit_last(self, partitions: Iterable[Partition]) -> None:
        """Stores positions before partitions are given up. If that fails, their records are delivered again, and none is
        lost."""
        self._pass_markers()
        positions = self._due(partitions)
        if not positions:
            return
        try:
            self._positions.commit(positions, wait=True)
            self._offsets.stored(positions)
        except KafkaException as error:
            LOG.warning("positions_not_stored", server=self._url, error=error, effect="their records are delivered again")

    # Membership

    def _on_assign(self, client: Consumer, given: list[TopicPartition]) -> None:
        partitions = [Partition(p.topic, p.partition) for p in given]
        if self._closed:
            client.incremental_assign(given)
            return
        try:
            positions = self._starting_positions(partitions)
        except ConfigError as error:  # such as a group of another database: deliver nothing, and let ``poll`` raise this
            self._trouble = self._trouble or error
            client.incremental_assign(given)
            client.pause(given)
            return
        except KafkaException as error:
            LOG.debug("no_starting_positions", server=self._url, error=error)
            positions = {}
            self._without_position.update(partitions)
        client.incremental_assign([TopicPartition(*p, positions.get(p, 0)) for p in partitions])
        if waiting := [p for p in partitions if p in self._without_position]:
            client.pause([TopicPartition(*p) for p in waiting])
        for partition in partitions:
            self._missing.discard(partition.topic)
            self._forget(partition)
            self._offsets.begin(partition, positions.get(partition, 0))
        if partitions:
            self._call(self._assigned, partitions)

    def _starting_positions(self, partitions: list[Partition]) -> dict[Partition, int]:
        if not partitions:
            return {}
        topics = {partition.topic for partition in partitions}
        counts = self._learn(topics)
        try:
            positions = self._positions.starting(partitions, self._start, counts)
        except KafkaException as error:
            if (refusal := self._config_error_for(error_of(error))) is not None:
                raise refusal from error
            raise
        self._start = replace(self._start, known=self._start.known | topics)
        return positions

    def _learn(self, topics: set[str]) -> dict[str, int]:
        """Refreshes the topics' ids, and returns each topic's partition count. Starts over in topics whose id has changed."""
        before = dict(self._topics.known)
        counts = self._topics.learn(list(topics))
        for topic in topics & before.keys():
            if self._topics.known[topic] != before[topic]:
                self._begin_anew(topic)
        return counts

    def _find_positions(self) -> None:
        waiting = list(self._without_position)
        try:
            positions = self._starting_positions(waiting)
        except KafkaException as error:
            LOG.debug("no_starting_positions", server=self._url, error=error)
            return
        self._without_position.difference_update(waiting)
        for partition, position in positions.items():
            self._offsets.begin(partition, position)
            self._seek(RecordPosition(*partition, position))
        self._client.resume([TopicPartition(*p) for p in waiting])

    def _on_revoke(self, client: Consumer, taken: list[TopicPartition]) -> None:
        partitions = [Partition(p.topic, p.partition) for p in taken]
        try:
            if not self._closed and partitions:
                self._give_up(partitions)
        finally:
            client.incremental_unassign(taken)

    def _give_up(self, partitions: list[Partition]) -> None:
        self._call(self._revoked, partitions, False)
        self._commit_last(partitions)
        for partition in partitions:
            self._drop(partition)

    def _on_lost(self, client: Consumer, gone: list[TopicPartition]) -> None:
        partitions = [Partition(p.topic, p.partition) for p in gone]
        for partition in partitions:
            self._drop(partition)
        client.incremental_unassign(gone)
        if partitions and not self._closed:
            self._call(self._revoked, partitions, True)

    def _call(self, callback: Callable[..., None], *arguments: Any) -> None:
        """Calls a callback of the worker, and keeps its exception for ``poll``. Raised inside the client's callback, it would
        lose the messages that the client was about to return."""
        try:
            callback(*arguments)
        except Exception as error:
            self._trouble = self._trouble or error

    def _forget(self, partition: Partition) -> None:
        self._buffers.pop(partition, None)
        self._ends.pop(partition, None)
        self._paused.discard(partition)
        self._stopped.discard(partition)

    def _drop(self, partition: Partition) -> None:
        if partition in self._stopped or partition in self._without_position:
            self._client.resume([TopicPartition(*partition)])  # else the client keeps it paused, even when it is assigned again
        self._offsets.end(partition)
        self._forget(partition)
        self._without_position.discard(partition)

    # Errors

    def _on_error(self, error: KafkaError) -> None:
        LOG.debug("kafka_error", server=self._url, error=error.str())
        self._topics.note_news()
        if error.code() == KafkaError._ALL_BROKERS_DOWN:
            self._away = True

    def _config_error_for(self, error: KafkaError) -> ConfigError | None:
        """Returns the error for a server setting with which this member can never work. The client would try for ever."""
        if error.code() == KafkaError.INVALID_SESSION_TIMEOUT:
            return ConfigError(
                f"{self._url} refuses session.timeout.ms={(CONSUMER_DEFAULTS | self._settings)['session.timeout.ms']}; set it "
                f"in the URL to a value between the server's group.min.session.timeout.ms and group.max.session.timeout.ms"
            )
        if error.code() == KafkaError.OFFSET_METADATA_TOO_LARGE:
            return ConfigError(
                f"{self._url} cannot store offsets for group {self._group!r}, because it rejects the offset metadata that "
                "identifies the topic and the database; raise the server's offset.metadata.max.bytes to its default, 4096"
            )
        return None

    def _on_message_error(self, message: Message, error: KafkaError) -> None:
        topic, number = message.topic(), message.partition()
        if error.code() == KafkaError._PARTITION_EOF:
            partition = Partition(topic or "", number or 0)
            if partition in self._offsets and partition not in self._without_position:
                self._ends[partition] = message.offset() or 0
            return
        if error.code() in _NO_POSITION and topic is not None and number is not None:
            self._lost(Partition(topic, number))
        if (misfit := self._config_error_for(error)) is not None:
            raise misfit
        if error.code() == KafkaError._FATAL:
            # The client does not tell the cause. With this group protocol a consumer has only one fatal error.
            raise PublishError(f"{self._url}: {error.str()}", blame=Blame.BROKER, reason="fenced")
        if error.fatal() or error.code() in _REFUSED:
            of_group = error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED
            what = f"group {self._group!r}" if of_group else f"topic {topic!r}" if topic else self._url
            raise publish_error(error, what, right="Read")
        if topic is not None and error.code() in _NO_TOPIC:
            self._is_missing(topic)
            return
        LOG.info("partition_error", server=self._url, topic=topic, partition=number, error=error.str())

    def _lost(self, partition: Partition) -> None:
        if partition not in self._offsets or partition in self._without_position:
            return
        position = self._offsets.next(partition)
        with as_publish_errors(self._url):
            self._learn({partition.topic})
            if partition in self._without_position:
                return
            asked = TopicPartition(*partition)
            low, high = retry_on(NO_LEADER, lambda left_s: self._client.get_watermark_offsets(asked, timeout=left_s), _ANSWER_S)
        what = ""
        if position < low:
            what = (
                f"the offsets {position} to {low - 1} were removed before they were read (the log begins at {low}). Any "
                "events among them are lost to this consumer; Kafka does not report whether they were only transaction "
                "markers and aborted records. Increase the topic's retention"
            )
        raise PositionLost(*partition, position=position, low=low, high=high, what=what)

    def topic_ids(self) -> dict[str, str]:
        topics = {partition.topic for partition in self._offsets}
        return {topic: self._topics.known[topic] for topic in topics if topic in self._topics.known}

    def close(self, *others: KafkaSubscription) -> None:
        """Stores the positions and leaves the group, together with the ``others`` of the same group. All members commit before
        any leaves, because a group that is rebalancing refuses commits."""
        if self._closed:
            return
        deadline = time.monotonic() + _CLOSE_S
        held = {member: list(member._offsets) for member in (self, *others)}
        try:
            for member, partitions in held.items():
                if partitions:
                    member._revoked(partitions, False)
        finally:
            for member in held:
                member._closed = True
            # In a thread, since the broker may be away. Then the group drops the member when its session times out.
            leaving = threading.Thread(
                target=self._leave, args=(held,), name="bothends-kafka-leave", daemon=True, **empty_context()
            )
            leaving.start()
            leaving.join(max(0.1, deadline - time.monotonic()))

    @staticmethod
    def _leave(held: dict[KafkaSubscription, list[Partition]]) -> None:
        for member, partitions in held.items():
            member._commit_last(partitions)
        for member in held:
            member._client.close()
