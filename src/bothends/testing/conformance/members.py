"""Fixtures that the broker conformance suites share, and helpers that consume and publish records. Every wait has a timeout."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from bothends.brokers.contract import Broker, Outgoing, Partition, Publisher, StartAt
from bothends.errors import PublishError
from bothends.message import Headers, Record

WITHIN_S = 90.0
"""The suites' only timeout, in seconds. Anything slower is treated as a hang; this is not a performance requirement."""
_LOOK_AGAIN_S = 0.001
MakeTopic = Callable[[int], str]


def until(condition: Callable[[], object], what: str | Callable[[], str], within_s: float = WITHIN_S) -> None:
    """Polls ``condition`` until it is true, and fails after ``within_s`` seconds. ``what`` is, or returns, the failure
    message."""
    deadline = time.monotonic() + within_s
    while not condition():
        assert time.monotonic() < deadline, f"not within {within_s:.0f} s: {what() if callable(what) else what}"
        time.sleep(_LOOK_AGAIN_S)


class CollectingTestConsumer:
    """A consumer group member for broker tests. ``records`` collects every record that it received, in order."""

    def __init__(self, broker: Broker, group: str, *topics: str, start: StartAt | None = None, **options: Any) -> None:
        self.held: set[Partition] = set()
        self.records: list[Record] = []
        self.given: list[list[Partition]] = []
        self.taken: list[tuple[list[Partition], bool]] = []
        self.on_revoked: Callable[[Sequence[Partition]], None] = lambda partitions: None
        self.subscription = broker.subscribe(
            group, topics, start=start or StartAt(), assigned=self._assigned, revoked=self._revoked, **options
        )

    def _assigned(self, partitions: Sequence[Partition]) -> None:
        self.given.append(list(partitions))
        self.held.update(partitions)

    def _revoked(self, partitions: Sequence[Partition], lost: bool) -> None:
        self.on_revoked(partitions)
        self.taken.append((list(partitions), lost))
        self.held.difference_update(partitions)

    def poll(self, max_records: int = 100, timeout_s: float = 0.05) -> list[Record]:
        records = self.subscription.poll(max_records, timeout_s)
        self.records += records
        return records

    def read(self, count: int, within_s: float = WITHIN_S) -> list[Record]:
        """Polls until ``count`` records have arrived in total."""
        if len(self.records) < count:
            until(
                lambda: self.poll() and len(self.records) >= count,
                lambda: f"{count} records, not {len(self.records)}",
                within_s,
            )
        return self.records

    def quiet(self, for_s: float = 0.5) -> None:
        """Asserts that no record arrives for a while."""
        deadline = time.monotonic() + for_s
        while time.monotonic() < deadline:
            assert self.poll() == []

    def ready(self, partitions: int) -> None:
        until(lambda: self.poll() is not None and len(self.held) == partitions, f"{partitions} partitions are held")

    def ack(self, records: Sequence[Record] | None = None) -> None:
        self.subscription.ack([record.origin for record in (self.records if records is None else records)])

    def close(self) -> None:
        self.subscription.close()


def reports_of(publisher: Publisher, batches: int, within_s: float = WITHIN_S) -> dict[int, dict[int, PublishError]]:
    """Polls ``publisher`` until ``batches`` batches are reported, and returns the failures of each. Asserts that no batch is
    reported twice."""
    reports: dict[int, dict[int, PublishError]] = {}

    def reported() -> bool:
        for batch, failures in publisher.poll(0.05):
            assert batch not in reports, f"batch {batch} was reported twice"
            reports[batch] = failures
        return len(reports) >= batches

    until(reported, lambda: f"reports of {batches} batches, not only of {sorted(reports)}", within_s)
    return reports


def publish(broker: Broker, records: Sequence[Outgoing]) -> None:
    """Publishes the records, and asserts that all are confirmed."""
    publisher = broker.publisher("conformance")
    publisher.send(0, records)
    assert reports_of(publisher, 1) == {0: {}}
    publisher.close(WITHIN_S)


def numbered(topic: str, start: int, stop: int, *, keys: int = 5) -> list[Outgoing]:
    return [Outgoing(topic, b"k%d" % (n % keys), b"%d" % n, []) for n in range(start, stop)]


def values(records: Sequence[Record]) -> list[bytes | None]:
    return [record.value for record in records]


def in_order(broker: Broker, headers: Headers) -> list[tuple[str, bytes]]:
    """Returns headers in a comparable order. A broker may sort them by name, but must keep the order of equal names."""
    return list(headers) if broker.features.header_order else sorted(headers, key=lambda header: header[0])


def log_of(broker: Broker, topic: str) -> list[Record]:
    """Returns all records of the topic, by partition."""
    records: list[Record] = []
    for lag in broker.lag("conformance-unused", [topic]):
        offset = lag.low
        while batch := broker.read(topic, partition=lag.partition, offset=offset, max_records=500):
            records += batch
            offset = batch[-1].origin.offset + 1
    return records


class LogBrokerConformanceBase:
    """Base class with the topic and group fixtures of the suites for log-based brokers. A subclass must provide ``broker``."""

    def trim(self, broker: Broker, topic: str, before: int) -> None:
        """Removes the records of partition 0 below ``before``, as the broker's retention would."""
        broker.trim(topic, partition=0, before=before)  # type: ignore[attr-defined]

    @pytest.fixture
    def make_topic(self, broker: Broker) -> Iterator[MakeTopic]:
        made: list[str] = []

        def make(partitions: int = 1) -> str:
            name = f"conformance-{uuid.uuid4().hex[:12]}"
            assert broker.create_topic(name, partitions)
            made.append(name)
            return name

        yield make
        for name in made:
            broker.delete_topic(name)

    @pytest.fixture
    def group(self) -> str:
        return f"conformance-{uuid.uuid4().hex[:12]}"
