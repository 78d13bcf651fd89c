"""Fixtures and helpers that the suites of a broker share."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Sequence

import pytest

from bothends.brokers.contract import Broker, Outgoing
from bothends.message import Headers, Record

MakeTopic = Callable[[int], str]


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
