"""Tests a broker that other programs use too. In each test, the events must arrive or their loss must be reported.

Subclass ``NeighbourConformance``, give it the fixture ``broker``, and implement the other program's actions with the server's
own client. A test is omitted if the subclass lacks the action that it needs.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing
from typing import Any, ClassVar

import pytest

from bothends.brokers.contract import Broker
from bothends.errors import PositionLost
from bothends.testing.conformance.members import (
    WITHIN_S,
    CollectingTestConsumer,
    LogBrokerConformanceBase,
    MakeTopic,
    numbered,
    publish,
    until,
    values,
)

__all__ = ["NeighbourConformance"]

_MONTH_S = 30 * 86_400
_NEEDS = {
    "write": ("test_odd_records_arrive_between_ours", "test_a_trim_behind_odd_records_is_reported"),
    "declare_anew": ("test_a_log_that_is_declared_anew_is_read_from_its_start_or_reported",),
    "cut": ("test_a_trim_of_unread_records_is_reported", "test_a_trim_behind_odd_records_is_reported"),
    "full": ("test_a_full_server_is_still_read",),
}


def _numbers(start: int, stop: int) -> list[bytes]:
    return [b"%d" % n for n in range(start, stop)]


def _arrive_or_are_reported(reader: CollectingTestConsumer, expected: Sequence[bytes]) -> None:
    try:
        until(lambda: reader.poll() is not None and expected[-1] in values(reader.records), "the last record")
    except PositionLost:
        return
    assert values(reader.records) == list(expected), "records were skipped in silence"


class NeighbourConformance(LogBrokerConformanceBase):
    """Tests a broker adapter against interference from other programs on the same server. A subclass implements each
    interfering action as a method that gets the broker and the name of a topic with one partition."""

    write: ClassVar[Callable[[Any, Broker, str, Sequence[bytes]], None]]
    """Appends records with these values, in ways that the server allows and bothends never uses."""
    cut: ClassVar[Callable[[Any, Broker, str, int], None]]
    """Removes all records of the topic except the given number of newest ones."""
    declare_anew: ClassVar[Callable[[Any, Broker, str], None]]
    """Deletes the stream or log that stores the topic's records, and creates it again."""
    full: ClassVar[Callable[[Any, Broker], AbstractContextManager[object]]]
    """Makes the server run out of storage for the duration of the block. Unlike the other actions, it takes no topic."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        missing = {test for act, tests in _NEEDS.items() if not hasattr(cls, act) for test in tests}
        for test in sorted({test for tests in _NEEDS.values() for test in tests} - set(vars(cls))):
            setattr(cls, test, None if test in missing else vars(NeighbourConformance)[test])

    def test_odd_records_arrive_between_ours(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: another program's record stops the worker, is redelivered for ever, or is mistaken for an expired record."""
        topic = make_topic(1)
        self.write(broker, topic, _numbers(0, 6))
        publish(broker, numbered(topic, 6, 8))
        with closing(CollectingTestConsumer(broker, group, topic)) as reader:
            until(lambda: reader.poll(1) is not None and len(reader.records) >= 3, "three records")
            reader.ack()
        with closing(CollectingTestConsumer(broker, group, topic)) as successor:
            assert values(reader.records + successor.read(5)) == _numbers(0, 8)

    def test_a_trim_of_unread_records_is_reported(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: unread events are trimmed from the log, and the loss is not reported."""
        self._trimmed(broker, make_topic(1), group, lambda topic: publish(broker, numbered(topic, 0, 3)))

    def test_a_trim_behind_odd_records_is_reported(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: trimmed events are mistaken for a gap between the offsets of another program's records."""
        self._trimmed(broker, make_topic(1), group, lambda topic: self.write(broker, topic, _numbers(0, 3)))

    def _trimmed(self, broker: Broker, topic: str, group: str, begin: Callable[[str], None]) -> None:
        begin(topic)
        with closing(CollectingTestConsumer(broker, group, topic)) as reader:
            reader.ack(reader.read(3))
        publish(broker, numbered(topic, 3, 24))
        self.cut(broker, topic, 11)
        with closing(CollectingTestConsumer(broker, group, topic)) as reader:
            _arrive_or_are_reported(reader, _numbers(3, 24))

    def test_a_log_that_is_declared_anew_is_read_from_its_start_or_reported(
        self, broker: Broker, make_topic: MakeTopic, group: str
    ) -> None:
        """Fails: the position in a deleted log is applied to the recreated log, whose first records are skipped."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 3))
        with closing(CollectingTestConsumer(broker, group, topic)) as reader:
            reader.ack(reader.read(3))
        self.declare_anew(broker, topic)
        publish(broker, numbered(topic, 3, 9))
        with closing(CollectingTestConsumer(broker, group, topic)) as reader:
            _arrive_or_are_reported(reader, _numbers(3, 9))

    @pytest.mark.parametrize("wrong_s", [_MONTH_S, -_MONTH_S])
    def test_a_wrong_clock_removes_nothing(self, broker: Broker, make_topic: MakeTopic, group: str, wrong_s: int) -> None:
        """Fails: a relay with a wrong clock removes records that are not old, or publishes records that expire at once."""
        topic = make_topic(1)
        now_ns = time.time_ns
        publish(broker, numbered(topic, 0, 3))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: now_ns() + wrong_s * 10**9)
            patch.setattr(time, "time", lambda: now_ns() / 10**9 + wrong_s)
            publish(broker, numbered(topic, 3, 6))
            other = make_topic(1)
            publish(broker, numbered(other, 6, 9))
        publish(broker, numbered(other, 9, 10))
        assert [lag.low for lag in broker.lag(group, [topic, other])] == [0, 0]
        with closing(CollectingTestConsumer(broker, group, topic, other)) as reader:
            assert set(values(reader.read(10))) == set(_numbers(0, 10))

    def test_a_full_server_is_still_read(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a worker needs a write to start or to read, so the backlog expires unread."""
        topic = make_topic(1)
        identity = broker.cluster_id()
        publish(broker, numbered(topic, 0, 5))
        with self.full(broker):
            broker.ping(WITHIN_S)
            assert broker.cluster_id() == identity
            assert not broker.create_topic(topic, 1)  # with ``create_topics``, workers wait for this
            with closing(CollectingTestConsumer(broker, group, topic)) as reader:
                assert values(reader.read(5)) == _numbers(0, 5)
                reader.ack()
            assert [lag.high - lag.position for lag in broker.lag(group, [topic])] == [0]
