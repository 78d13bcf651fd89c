"""Commits the positions of a consumer group, each with metadata that names the topic and the database that it belongs to, and
reads the lag of groups.

Kafka stores a metadata string with every committed offset. An offset alone does not say which topic it was read from: a topic
that is deleted and created again has the same name, and its offsets begin at 0 again. So the metadata has the topic's id. It is
a JSON object. Unknown fields are ignored, and so is a string that another tool or an older commit has left.

If a group is new to a topic, it starts where its ``start`` says. Otherwise a partition without a stored position is new, and is
read from its first record. To tell the two cases apart, a new group stores the positions of *all* partitions of the topic at
once. The member with partition 0 does that, and the others wait for it for up to half of a poll's time limit. A topic that was
deleted and created again is read from its first record, whatever was stored or declared.
"""

from __future__ import annotations

import json
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent import futures
from typing import Any, NamedTuple

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaError, KafkaException, TopicPartition

from bothends.brokers.contract import DatabaseId, Lag, Partition, StartAt
from bothends.brokers.kafka.client import LOG, NO_COORDINATOR, NO_LEADER, error_of, refusals_of, retry_on
from bothends.brokers.log.log import check_claim
from bothends.brokers.time_limit import time_left
from bothends.errors import ConfigError

METADATA_BYTES_MAX = 4096
"""Bytes that a broker accepts by default (``offset.metadata.max.bytes``)."""
_REQUEST_S = 5.0
_OTHERS_S = 6.0
_LOOK_AGAIN_S = 0.1
_BUSY_S, _IDLE_S, _QUIET_S = 0.05, 1.0, 5.0
"""Seconds between two requests for the topics' ids: while records are waiting, otherwise, and once the client has reported
nothing at all for ``_QUIET_S``."""
_NO_ID = "A" * 22
"""The id of every topic at a broker that gives none, such as Event Hubs or Kafka before 2.8. An upgrade may change that."""
READER = "bothends-reader"
"""A name for clients that need a group's name and belong to none. They need no right on that group."""
GROUPS_MAX = 32
"""Most clients that are kept. Each has a few threads and connections."""


def _differ(topic_id: str, other_id: str) -> bool:
    """Returns whether two ids belong to different topics. The placeholder id of a broker without topic ids matches any id."""
    return topic_id != other_id and _NO_ID not in (topic_id, other_id)


class OffsetCommitMetadata(NamedTuple):
    """The metadata of a committed Kafka offset: the topic and the database that it belongs to. Empty values are unknown."""

    log: str = ""
    """The topic's id."""
    database: str = ""
    """Identity of the database that has the effects of all records before the offset."""
    place: str = ""
    """Address of that database, for people."""

    @property
    def owner(self) -> DatabaseId | None:
        return DatabaseId(self.database, self.place) if self.database else None


class CommittedOffset(NamedTuple):
    """A committed Kafka offset with its metadata. ``offset`` is -1 if none was committed."""

    offset: int
    note: OffsetCommitMetadata


def encode(note: OffsetCommitMetadata, commit_id: str = "") -> str:
    """Encodes ``note`` as the JSON metadata of an offset commit. Raises ConfigError if it is longer than a broker accepts."""
    fields = note._asdict() | {"commit": commit_id}
    text = json.dumps({name: value for name, value in fields.items() if value}, separators=(",", ":"))
    if len(text) > METADATA_BYTES_MAX:
        raise ConfigError(
            f"the metadata of a committed offset has {len(text)} bytes; Kafka allows at most {METADATA_BYTES_MAX}"
        )
    return text


def decode(metadata: str | None) -> OffsetCommitMetadata:
    """Parses the metadata of a committed offset. Text that ``encode`` did not write gives empty fields."""
    try:
        fields = json.loads(metadata or "{}")
    except ValueError, RecursionError:
        return OffsetCommitMetadata()
    if not isinstance(fields, dict):
        return OffsetCommitMetadata()
    return OffsetCommitMetadata(
        *(value if isinstance(value := fields.get(name), str) else "" for name in OffsetCommitMetadata._fields)
    )


Answers = Mapping[str, "futures.Future[Any]"]


def ids_of(answers: Answers) -> dict[str, str]:
    """Returns the id of each topic that exists. Raises KafkaException if the broker does not answer."""
    if futures.wait(answers.values(), time_left(2 * _REQUEST_S)).not_done:
        raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
    topic_ids = {}
    for name, answer in answers.items():
        try:
            topic_ids[name] = str(answer.result().topic_id)
        except KafkaException as error:
            if error_of(error).code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                raise
    return topic_ids


class TopicRecreationDetector:
    """Tracks the ids of the topics that one member reads, to detect a topic that was deleted and created again.

    The Kafka client does not notice that: it goes on at its old offset in the new topic, and skips the records before it. So
    records are delivered only while the ids are known to be unchanged. ``ask`` requests the ids without waiting.
    """

    def __init__(self, ask: Callable[[Sequence[str]], Answers]) -> None:
        self.known: dict[str, str] = {}
        self.failure: KafkaException | None = None
        """Why the latest request of ``anew`` failed."""
        self._ask = ask
        self._asked: Answers | None = None
        self._asked_at = self._same_at = 0.0
        self._news_at = 0.0

    @property
    def is_asking(self) -> bool:
        """Whether ``anew`` still has to collect an answer, or to repeat a request that has failed."""
        return self._asked is not None or self.failure is not None

    def note_news(self) -> None:
        """Records that the client has reported a record, an error or the end of a partition. The recreation of a topic may
        cause any of these."""
        self._news_at = time.monotonic()

    def learn(self, topics: Sequence[str]) -> dict[str, int]:
        """Waits for the ids of ``topics``, and returns how many partitions each has. Raises KafkaException if the broker does
        not answer."""
        answers = self._ask(list(dict.fromkeys(topics)))
        topic_ids = ids_of(answers)
        self.known |= topic_ids
        return {topic: len(answers[topic].result().partitions) for topic in topic_ids}

    def anew(self, *, waiting: bool, timeout_s: float) -> list[str] | None:
        """Returns the topics that were created again since the last answer, or None while that is not known. ``waiting`` says
        that records wait for the answer; then this waits up to ``timeout_s`` for it."""
        now = time.monotonic()
        every_s = _BUSY_S if waiting else _IDLE_S if self.is_asking or now - self._news_at < _QUIET_S else _QUIET_S
        if not self.known or now - self._same_at < every_s:
            return []
        if self._asked is None:
            self._asked, self._asked_at = self._ask(list(self.known)), now
        if futures.wait(self._asked.values(), timeout_s if waiting else 0.0).not_done:
            return None
        asked, self._asked = self._asked, None
        try:
            topic_ids = ids_of(asked)
        except KafkaException as error:
            self.failure = KafkaException(error_of(error))  # without the traceback, which would keep the client alive
            return None
        self._same_at, self.failure = self._asked_at, None
        anew = [topic for topic, id in topic_ids.items() if _differ(self.known[topic], id)]
        self.known |= topic_ids
        return anew


def first_offsets(client: Consumer, partitions: Sequence[Partition], start: StartAt) -> dict[Partition, int]:
    """Returns where a new group begins in each partition. Raises KafkaException if the broker does not answer."""
    if isinstance(start.at, str):
        return offsets_at(client, partitions, OFFSET_BEGINNING if start.at == "earliest" else OFFSET_END)
    offsets = offsets_at(client, partitions, int(start.at.timestamp() * 1000))
    return offsets | offsets_at(client, [partition for partition, offset in offsets.items() if offset < 0], OFFSET_END)


def offsets_at(client: Consumer, partitions: Sequence[Partition], at: int) -> dict[Partition, int]:
    """Asks for the offsets of all partitions at once. ``at`` is a time in milliseconds, OFFSET_BEGINNING or OFFSET_END."""
    if not partitions:
        return {}

    def ask(left_s: float) -> dict[Partition, int]:
        asked = [TopicPartition(*partition, at) for partition in partitions]
        results = client.offsets_for_times(asked, timeout=left_s)
        if partition_error := next((result.error for result in results if result.error is not None), None):
            raise KafkaException(partition_error)
        return {Partition(result.topic, result.partition): result.offset for result in results}

    return retry_on(NO_LEADER, ask, _REQUEST_S)


def committed(client: Consumer, partitions: Sequence[Partition], timeout_s: float) -> list[TopicPartition]:
    """Returns the positions of the client's group. Raises KafkaException if its coordinator does not answer."""
    asked = [TopicPartition(*partition) for partition in partitions]
    return retry_on(NO_COORDINATOR, lambda left_s: client.committed(asked, timeout=left_s), timeout_s)


class KafkaGroupOffsetClient:
    """Reads and commits the positions of one member's group. ``topic_ids`` has the current id of each topic."""

    def __init__(self, client: Consumer, topic_ids: Mapping[str, str], group: str, database: DatabaseId | None) -> None:
        self._client, self._topic_ids, self._group, self._database = client, topic_ids, group, database

    def _committed(self, partitions: Sequence[Partition]) -> list[TopicPartition]:
        return committed(self._client, partitions, _REQUEST_S)

    def _stored(self, partitions: Sequence[Partition]) -> dict[Partition, CommittedOffset]:
        """Returns the committed positions. Raises KafkaException if the broker does not answer, and ConfigError if one was
        committed for another database."""
        positions = {
            Partition(p.topic, p.partition): CommittedOffset(max(-1, p.offset), decode(p.metadata))
            for p in self._committed(partitions)
        }
        for stored in positions.values():
            check_claim(self._group, stored.note.owner, self._database)
        return positions

    def _belongs_to_current_topic(self, topic: str, stored: CommittedOffset) -> bool:
        """Returns whether the stored position belongs to the current topic, and not to a deleted topic with the same name."""
        return stored.offset >= 0 and not (stored.note.log and _differ(stored.note.log, self._topic_ids.get(topic, "")))

    def commit(self, positions: Mapping[Partition, int], *, wait: bool) -> None:
        """Commits ``positions``. With ``wait`` it returns when the broker has them all, or raises KafkaException.
        Without, the client reports the result to its ``on_commit`` callback.

        The client's synchronous commit has no time limit, and another thread cannot make it during a callback. So the commit is
        sent without waiting and then read back; the broker answers the requests of one connection in order. An id in the note
        tells this commit from that of another member at the same offset.
        """
        commit_id, database = uuid.uuid4().hex if wait else "", self._database or ()
        offsets = [
            TopicPartition(
                topic, number, offset, encode(OffsetCommitMetadata(self._topic_ids.get(topic, ""), *database), commit_id)
            )
            for (topic, number), offset in positions.items()
        ]
        if not wait:
            self._client.commit(offsets=offsets, asynchronous=True)
            return
        # Check the connection first. Without one, the client would queue the commit and send it much later.
        self._committed(list(positions)[:1])
        self._client.commit(offsets=offsets, asynchronous=True)
        if not all(commit_id in (stored.metadata or "") for stored in self._committed(list(positions))):
            why = f"the broker did not store the positions of group {self._group!r}; it may be rebalancing"
            raise KafkaException(KafkaError(KafkaError._FAIL, why))

    # Where to begin

    def starting(self, given: Sequence[Partition], start: StartAt, counts: Mapping[str, int]) -> dict[Partition, int]:
        """Returns the offset of the first record to read, for each given partition, and stores those that were not stored yet.

        ``counts`` has the number of partitions of each topic. The client must not be asked for it: after ``list_topics`` inside
        a callback, the next callback of the same poll aborts the process. Raises KafkaException if the broker does not answer.
        """
        offsets: dict[Partition, int] = {}
        by_topic: dict[str, list[Partition]] = defaultdict(list)
        known = set(start.known)
        for partition, stored in self._stored(given).items():
            if self._belongs_to_current_topic(partition.topic, stored):
                offsets[partition] = stored.offset
                continue
            by_topic[partition.topic].append(partition)
            if stored.offset >= 0:
                known.add(partition.topic)
        deadline = time.monotonic() + time_left(_OTHERS_S) / 2
        for topic, missing in by_topic.items():
            offsets |= self._start_topic(topic, counts.get(topic, 0), missing, StartAt() if topic in known else start, deadline)
        return offsets

    def _start_topic(
        self, topic: str, count: int, missing: list[Partition], start: StartAt, deadline: float
    ) -> dict[Partition, int]:
        partitions = [Partition(topic, number) for number in range(count)] or missing
        while True:
            stored = {
                partition: position.offset
                for partition, position in self._stored(partitions).items()
                if self._belongs_to_current_topic(topic, position)
            }
            if stored or Partition(topic, 0) in missing or time.monotonic() >= deadline:
                break
            time.sleep(_LOOK_AGAIN_S)  # the member that has partition 0 is about to store the positions of all
        added = partitions
        if stored:
            added = [partition for partition in partitions if partition in missing and partition not in stored]
        if stored and added:
            LOG.info("partitions_added", topic=topic, partitions=[partition.number for partition in added])
        positions = first_offsets(self._client, added, StartAt() if stored else start)
        if positions:
            self.commit(positions, wait=True)
        # A topic that was created again may have fewer partitions. The group takes the others back at its next rebalance.
        return {partition: (stored | positions).get(partition, 0) for partition in missing}


class _CachedKafkaLagClient(NamedTuple):
    client: Consumer
    partitions: frozenset[Partition]
    """The partitions whose metadata this client is known to have."""
    used: bool = False


class ConsumerLagReader:
    """Reads the lag of Kafka consumer groups. Any thread may use it. A group's client is cached only from the second read on,
    because commands and workers read just once.

    Connecting a client takes far longer than asking it, so dashboards keep their clients.
    """

    def __init__(self, connect: Callable[[str], Consumer]) -> None:
        self._connect, self._lock = connect, threading.Lock()
        self._asked: set[str] = set()
        self._idle: dict[str, _CachedKafkaLagClient] = {}

    def read(self, group: str, partitions: Sequence[Partition], timeout_s: float) -> list[Lag]:
        """Raises KafkaException if the broker does not answer."""
        with self._lock:
            cached = self._idle.pop(group, None)
        if cached is not None and cached.partitions.issuperset(partitions):
            try:
                return self._ask(group, cached._replace(used=True), partitions, timeout_s)
            except KafkaException as error:  # its metadata may be out of date
                LOG.debug("kafka_error", group=group, error=error)
        elif cached is not None:
            cached.client.close()
        return self._ask(group, _CachedKafkaLagClient(self._connect(group), frozenset(partitions)), partitions, timeout_s)

    def _ask(self, group: str, cached: _CachedKafkaLagClient, partitions: Sequence[Partition], timeout_s: float) -> list[Lag]:
        client, keep_open = cached.client, False
        try:
            if cached.used:
                client.poll(0)  # empties its queue of connection errors
            lows, highs = offsets_at(client, partitions, OFFSET_BEGINNING), offsets_at(client, partitions, OFFSET_END)
            with refusals_of(client):
                stored = [] if group == READER else committed(client, partitions, timeout_s)
            with self._lock:
                keep_open = group in self._asked and self._idle.setdefault(group, cached) is cached
                if len(self._asked) < GROUPS_MAX:
                    self._asked.add(group)
        finally:
            if not keep_open:
                client.close()
        positions = {Partition(position.topic, position.partition): max(-1, position.offset) for position in stored}
        return [Lag(*partition, positions.get(partition, -1), lows[partition], highs[partition]) for partition in partitions]

    def close(self) -> None:
        with self._lock:
            idle, self._idle, self._asked = self._idle, {}, set()
        for cached in idle.values():
            cached.client.close()
