"""Keeps logs in the memory of this process, shared by name (``memory://name``), for tests and for trying things out.

A log lives as long as the process. Members have no lease here: in one process a member either polls or was closed.
"""

from __future__ import annotations

import threading
import time
import uuid
import zlib
from collections import Counter, defaultdict
from collections.abc import Container, Sequence
from typing import Any
from urllib.parse import urlsplit

from bothends.base.config.urls import mask
from bothends.brokers.contract import DatabaseId, Outgoing, Partition, StartAt
from bothends.brokers.log.broker import LogBroker
from bothends.brokers.log.log import (
    ConsumerGroupMember,
    PartitionAssignment,
    PartitionClaim,
    TopicMetadata,
    check_claim,
    fenced,
    first_offsets,
    refusals,
)
from bothends.core.partition_shares import share
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.message import Record, RecordPosition

__all__ = ["MemoryBroker", "MemoryLog"]

RECORDS_MAX = 2_000_000
"""Records that one log may hold. Remove records with ``trim`` once all consumers have read them, or delete whole topics."""


class _MemoryTopic:
    def __init__(self, partitions: int) -> None:
        self.records: list[list[Record]] = [[] for _ in range(partitions)]
        self.low = [0] * partitions
        self.turn = 0
        self.about = TopicMetadata(uuid.uuid4().hex, partitions)

    def high(self, number: int) -> int:
        return self.low[number] + len(self.records[number])


class _MemoryConsumerGroup:
    def __init__(self) -> None:
        self.members: dict[str, ConsumerGroupMember] = {}
        self.claims: dict[Partition, str] = {}
        self.positions: dict[Partition, int] = {}
        self.epochs: Counter[Partition] = Counter()


class MemoryLog:
    """Implements ``log.Log`` with one lock around everything, since no method takes long."""

    beat_s = 0.0

    def __init__(self) -> None:
        self._id = uuid.uuid4().hex
        self._changed = threading.Condition()
        self._version = 0
        self._count = 0
        self._topics: dict[str, _MemoryTopic] = {}
        self._groups: dict[str, _MemoryConsumerGroup] = defaultdict(_MemoryConsumerGroup)
        self._owners: dict[str, DatabaseId] = {}

    def identity(self) -> str:
        return self._id

    def ping(self, timeout_s: float) -> None:
        pass

    # Topics and records

    def topic(self, name: str) -> TopicMetadata | None:
        with self._changed:
            return self._topics[name].about if name in self._topics else None

    def create(self, topic: str, partitions: int) -> bool:
        with self._changed:
            if topic in self._topics:
                return False
            self._topics[topic] = _MemoryTopic(partitions)
            self._changed.notify_all()
            return True

    def delete(self, topic: str) -> None:
        with self._changed:
            deleted = self._topics.pop(topic, None)
            if deleted is not None:
                self._count -= sum(len(records) for records in deleted.records)
            for group in self._groups.values():
                group.claims = {p: m for p, m in group.claims.items() if p.topic != topic}
                group.positions = {p: o for p, o in group.positions.items() if p.topic != topic}
            self._changed.notify_all()

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        with self._changed:
            failures = refusals(records, self.topic)
            if failures:
                return failures
            if self._count + len(records) > RECORDS_MAX:
                raise PublishError(
                    f"the memory log holds {self._count} records, and its limit is {RECORDS_MAX}: trim it or delete topics",
                    blame=Blame.BROKER,
                    reason="full",
                )
            now_ms = time.time_ns() // 1_000_000
            for name, key, value, headers in records:
                topic = self._topics[name]
                if key is None:
                    number = topic.turn = (topic.turn + 1) % len(topic.records)
                else:
                    number = zlib.crc32(key) % len(topic.records)
                origin = RecordPosition(name, number, topic.high(number))
                topic.records[number].append(Record(origin, key, value, tuple(headers), now_ms, topic.about.id))
            self._count += len(records)
            self._version += 1
            self._changed.notify_all()
            return {}

    def ends(self, topic: str) -> list[tuple[int, int]]:
        with self._changed:
            stored = self._topics.get(topic)
            return [] if stored is None else [(low, stored.high(number)) for number, low in enumerate(stored.low)]

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        with self._changed:
            topic = self._topics.get(partition.topic)
            if topic is None or log not in (None, topic.about.id):
                return []
            low, high = topic.low[partition.number], topic.high(partition.number)
            if not low <= offset <= high:
                raise PositionLost(*partition, position=offset, low=low, high=high)
            start = offset - low
            return topic.records[partition.number][start : start + max_records]

    def trim(self, partition: Partition, before: int) -> None:
        with self._changed:
            topic = self._topics[partition.topic]
            removed = max(0, min(before, topic.high(partition.number)) - topic.low[partition.number])
            del topic.records[partition.number][:removed]
            topic.low[partition.number] += removed
            self._count -= removed

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        with self._changed:
            if adopt:
                self._owners[group] = database
            return self._owners.setdefault(group, database)

    def disown(self, group: str) -> None:
        with self._changed:
            self._owners.pop(group, None)

    def version(self) -> int:
        return self._version

    def wait(self, version: int, timeout_s: float) -> None:
        with self._changed:
            if self._version == version:
                self._changed.wait(timeout_s)

    # Groups

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> bool:
        with self._changed:
            if adopt and self._groups[group].members:
                return False
            check_claim(group, self.owner(group, database, adopt=adopt), database)
            return True

    def join(self, member: ConsumerGroupMember) -> None:
        with self._changed:
            if member.database is not None:
                self.claim(member.group, member.database)
            group = self._groups[member.group]
            group.members[member.name] = member
            group.epochs.update(p for p, name in group.claims.items() if name == member.name)
            self._changed.notify_all()

    def beat(self, member: ConsumerGroupMember, known: Container[str]) -> PartitionAssignment:
        with self._changed:
            group = self._groups[member.group]
            if group.members.get(member.name) is not member:
                raise fenced(member)
            surplus: list[Partition] = []
            wanting = False
            for topic in member.topics:
                metadata = self.topic(topic)
                if metadata is None:
                    continue
                self._start(group, topic, member, anew=topic in known)
                names = [name for name, other in group.members.items() if topic in other.topics]
                claims = {p.number: name for p, name in group.claims.items() if p.topic == topic}
                due = share(metadata.partitions, claims, names, member.name, zlib.crc32(topic.encode()))
                taken = [Partition(topic, number) for number in due.take]
                group.claims |= dict.fromkeys(taken, member.name)
                group.epochs.update(taken)
                surplus += [Partition(topic, number) for number in due.give_up]
                wanting = wanting or due.wanting
            held = {
                p: PartitionClaim(self._topics[p.topic].about.id, group.epochs[p], group.positions[p])
                for p, name in group.claims.items()
                if name == member.name
            }
            return PartitionAssignment(held, surplus, wanting)

    def _start(self, group: _MemoryConsumerGroup, topic: str, member: ConsumerGroupMember, *, anew: bool) -> None:
        """Stores start positions for the topic's partitions that have none. A group that is new to the topic starts where its
        member's ``start`` says. Any other starts at the first record."""
        known = {partition for partition in group.positions if partition.topic == topic}
        if len(known) < len(self._topics[topic].records):
            offsets = first_offsets(self, topic, StartAt() if known or anew else member.start)
            group.positions |= {partition: offset for partition, offset in offsets.items() if partition not in known}

    def store(self, group: str, claims: dict[Partition, PartitionClaim]) -> set[Partition]:
        with self._changed:
            state = self._groups[group]
            owned = {
                p
                for p, claim in claims.items()
                if p in state.positions and claim.epoch == state.epochs[p] and claim.log == self._topics[p.topic].about.id
            }
            state.positions |= {p: max(state.positions[p], claims[p].position) for p in owned}
            return owned

    def give_up(self, member: ConsumerGroupMember, partitions: Sequence[Partition]) -> None:
        with self._changed:
            group = self._groups[member.group]
            if group.members.get(member.name) is member:
                group.claims = {p: name for p, name in group.claims.items() if p not in partitions or name != member.name}
            self._changed.notify_all()

    def leave(self, member: ConsumerGroupMember) -> None:
        with self._changed:
            group = self._groups[member.group]
            if group.members.get(member.name) is member:
                del group.members[member.name]
                group.claims = {p: name for p, name in group.claims.items() if name != member.name}
            self._changed.notify_all()

    def positions(self, group: str, topic: str) -> dict[int, int]:
        with self._changed:
            return {p.number: offset for p, offset in self._groups[group].positions.items() if p.topic == topic}

    def set_position(self, group: str, position: RecordPosition) -> bool:
        with self._changed:
            state = self._groups[group]
            if state.members:
                return False
            partition = Partition(position.topic, position.partition)
            state.positions[partition] = position.offset
            state.epochs[partition] += 1
            return True

    def forget(self, group: str) -> bool:
        with self._changed:
            if self._groups[group].members:
                return False
            del self._groups[group]
            self.disown(group)
            return True

    def abandoned(self) -> dict[str, int]:
        return {}  # records are never removed by age here

    def close(self) -> None:
        """Does nothing: the log stays for other users in this process."""


_LOGS: dict[str, MemoryLog] = {}
_OPENING = threading.Lock()


class MemoryBroker(LogBroker):
    """Opens ``memory://name``. The same name is the same log everywhere in this process."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        parts = urlsplit(url)
        if options or parts.query:
            raise ConfigError(f"memory://name takes no options: {mask(url)!r}")
        self._name = parts.netloc + parts.path

    def open_records(self) -> MemoryLog:
        with _OPENING:
            return _LOGS.setdefault(self._name, MemoryLog())

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        if topic:
            return []
        return [
            ConfigurationRisk(
                "error", "persistence", "its events are lost when the process exits", "use memory:// in tests only"
            )
        ]
