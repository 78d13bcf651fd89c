"""Tests of named timers. Part of ``StoreConformance``."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from bothends.base.timers import RelativeOrAbsoluteTime, RequestedTimerTimes, TimerSet
from bothends.stores.timers.timer_rows import BATCH_MAX, EVER_S, TimerName
from bothends.testing.conformance.bench import ManualRelay, StoreConformanceBase, StoreTestConnection, added, concerns

_HOUR_S = 3_600.0


def _set(
    work: StoreTestConnection, name: str, after_s: float, *, id: str | None = None, latest_s: float | None = None
) -> TimerSet:
    """Sets a timer in the caller's transaction. The event's id is the timer's name, unless ``id`` is given."""
    return work.do(
        work.store.timers.set(
            name, added(id or name), RequestedTimerTimes(RelativeOrAbsoluteTime(after_s), RelativeOrAbsoluteTime(latest_s))
        )
    )


class TimerConformance(StoreConformanceBase):
    """Tests of ``Store.timers``."""

    def test_due_timers_fire_once_and_in_order(self, work: StoreTestConnection, relays: Callable[..., ManualRelay]) -> None:
        """Fails: a timer fires early, twice, never, or before one of its key that was due earlier."""
        timers = work.store.timers
        relay = relays()
        with work.transaction():
            for name, hours in (("second", 2), ("later", 4), ("first", 1)):
                _set(work, name, hours * _HOUR_S)
        assert work.do(timers.fire()) == 0
        self.forward(work, 3 * _HOUR_S)
        assert [timer.name for timer in work.do(timers.first_due(EVER_S))] == ["first", "second"]
        assert [work.do(timers.fire()) for _ in range(2)] == [2, 0]
        assert relay.publish() == ["first", "second"]
        assert [timer.id for timer in work.do(timers.first_waiting(10))] == ["later"]

    def test_a_moved_timer_has_its_last_event_and_its_first_deadline(self, work: StoreTestConnection) -> None:
        """Fails: a timer that is set again fires twice, with its old event, or after ``at_latest``."""
        with work.transaction():
            first = _set(work, "t", _HOUR_S, id="old", latest_s=2 * _HOUR_S)
            second = _set(work, "t", 5 * _HOUR_S, id="new", latest_s=6 * _HOUR_S)
        assert (first.moved, second.moved) == (False, True)
        assert (second.due_at - first.due_at).total_seconds() == pytest.approx(_HOUR_S, abs=1)
        assert [(timer.name, timer.id) for timer in work.do(work.store.timers.first_waiting(10))] == [(("shop", "t"), "new")]

    def test_a_timer_is_either_cancelled_or_fired(self, work: StoreTestConnection, relays: Callable[..., ManualRelay]) -> None:
        """Fails: a cancelled timer fires, ``cancel`` claims to have stopped one that has fired, or an operator's "run now"
        does nothing."""
        timers = work.store.timers
        relay = relays()
        with work.transaction():
            for name in ("cancelled", "fired"):
                _set(work, name, _HOUR_S)
        assert not work.do(timers.cancel("other", "cancelled"))
        assert work.do(timers.cancel("shop", "cancelled"))
        assert [work.do(timers.make_due("shop", name)) for name in ("cancelled", "fired")] == [False, True]
        assert work.do(timers.fire()) == 1
        assert not work.do(timers.cancel("shop", "fired"))
        assert relay.publish() == ["fired"]

    def test_a_firing_that_is_rolled_back_leaves_the_timer(self, work: StoreTestConnection) -> None:
        """Fails: a relay that dies while it fires a timer loses the event, or adds it twice."""
        with work.transaction():
            for name in ("a", "b"):
                _set(work, name, 0)
        work.connection.begin()
        assert work.do(work.store.timers.fire_inside(only=TimerName("shop", "b"))) == 1
        assert (work.count("timers"), work.count("outbox")) == (1, 1)
        work.connection.rollback()
        assert (work.count("timers"), work.count("outbox")) == (2, 0)

    def test_timers_fire_in_batches(self, work: StoreTestConnection) -> None:
        """Fails: after a stop, all overdue timers fire in one transaction without a limit."""
        with work.transaction():
            for number in range(BATCH_MAX + 1):
                _set(work, str(number), 0)
        assert [work.do(work.store.timers.fire()) for _ in range(2)] == [BATCH_MAX, 1]

    def test_a_relay_learns_of_the_next_timer(self, work: StoreTestConnection, relays: Callable[..., ManualRelay]) -> None:
        """Fails: timers fire late, or one that the outbox refuses is tried without a pause."""
        timers = work.store.timers
        relay = relays()
        assert work.do(timers.probe(EVER_S, _HOUR_S)) is None
        with work.transaction():
            _set(work, "t", 0)
        work.do(timers.postpone(TimerName("shop", "t"), "refused", 900))
        assert work.do(timers.fire()) == 0
        assert work.do(timers.probe(EVER_S, 1)) is None
        survey = relay.survey()
        assert survey is not None
        for due_in_s in (survey.timer_in_s, work.do(timers.probe(EVER_S, _HOUR_S))):
            assert 1 < (due_in_s or 0) < 901

    @concerns(many_writers=True)
    def test_firing_passes_a_timer_that_is_being_moved(
        self, work: StoreTestConnection, workers: Callable[[], StoreTestConnection]
    ) -> None:
        """Fails: one open transaction stops all timers, or a timer fires although it was moved."""
        timers = work.store.timers
        other = workers()
        with work.transaction():
            for name in ("moved", "free"):
                _set(work, name, 0)
        with work.transaction():
            assert _set(work, "moved", _HOUR_S).moved
            assert other.do(timers.fire()) == 1
            other.do(timers.postpone(TimerName("shop", "moved"), "refused", 0))
        assert other.do(timers.fire()) == 0
        assert [timer.id for timer in work.do(timers.first_waiting(10))] == ["moved"]
