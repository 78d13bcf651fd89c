"""Tests of adding events, of finding and erasing single rows of the outbox, and of named timers. Part of
``StoreConformance``."""

from collections.abc import Callable
from typing import Any

import pytest

from bothends.base.codecs.outbox_rows import outbox_row
from bothends.base.events import Tombstone
from bothends.base.timers import RelativeOrAbsoluteTime, RequestedTimerTimes, TimerSet
from bothends.core.lanes import LANES, lane
from bothends.core.relay_rules import OutboxLaneGroupCursor
from bothends.engine.relay.records import KEY
from bothends.errors import DuplicateEventId
from bothends.stores.timers.timer_rows import BATCH_MAX, EVER_S, TimerName
from bothends.testing.clock import table
from bothends.testing.conformance.bench import Relays, StoreConformanceBase, Work, added, concerns

_HOUR_S = 3_600.0


class OutboxConformance(StoreConformanceBase):
    """Tests adding outbox rows in the caller's transaction."""

    def outbox(self, work: Work, columns: str) -> list[tuple[Any, ...]]:
        return work.rows(f"select {columns} from {table(work.store, 'outbox')} order by seq")

    def test_events_stand_in_the_order_of_add(self, work: Work) -> None:
        """Fails: events of one transaction are published in another order than they were added."""
        with work.transaction():
            work.do(work.store.outbox.add([added(key=str(n)) for n in range(5)]))
            work.do(work.store.outbox.add([added(key="last")]))
        keys = [bytes(key) for (key,) in self.outbox(work, "key")]
        assert keys == [b"0", b"1", b"2", b"3", b"4", b"last"]

    def test_many_events_are_one_batch_in_order(self, work: Work) -> None:
        """Fails: large lists of events are truncated, or reordered where they are split into several statements."""
        work.transact(work.store.outbox.add([added(key=str(n)) for n in range(1_203)]))
        assert [int(bytes(key)) for (key,) in self.outbox(work, "key")] == list(range(1_203))

    def test_a_rolled_back_event_is_not_there(self, work: Work) -> None:
        """Fails: events are published although their transaction was rolled back."""
        work.connection.begin()
        work.do(work.store.outbox.add([added()]))
        work.connection.rollback()
        assert work.count("outbox") == 0

    def test_bytes_keys_and_nothing_keep_their_differences(self, work: Work) -> None:
        """Fails: an empty key or body arrives as None, or None arrives as an empty value."""
        events = [
            added(body=b""),
            added(body=b"null"),
            added(body=bytes(range(256)), key=""),
            added(key=None),
            outbox_row(Tombstone("t", key="k"), source="shop", default_topic="orders"),
        ]
        work.transact(work.store.outbox.add(events))
        rows = [
            (key if key is None else bytes(key), body if body is None else bytes(body))
            for key, body in self.outbox(work, "key, body")
        ]
        assert rows == [(b"17", b""), (b"17", b"null"), (b"", bytes(range(256))), (None, b"x"), (b"k", None)]

    def test_the_same_id_twice_is_refused_and_the_transaction_goes_on(self, work: Work) -> None:
        """Fails: a request that is repeated publishes its event twice, or the refusal costs the whole transaction."""
        with work.transaction():
            work.do(work.store.outbox.add([added(id="a")]))
            with pytest.raises(DuplicateEventId, match="'a'"):
                work.do(work.store.outbox.add([added(id="a")]))
            work.do(work.store.outbox.add([added(id="b")]))
            work.do(work.store.outbox.add([added(id="a", source="other")]))
        assert [id for (id,) in self.outbox(work, "id")] == ["a", "b", "a"]

    def test_the_lane_depends_on_the_key_alone(self, work: Work) -> None:
        """Fails: two events of one key are published by two relays, out of order."""
        keys = ["a", "é", "a", "é", ""]
        work.transact(work.store.outbox.add([added(key=key) for key in keys]))
        lanes_and_keys: list[tuple[int, bytes]] = []
        for number in range(LANES):
            page = work.do(work.store.relay.rows.fetch([OutboxLaneGroupCursor(1 << number, 0, "")], limit=10))
            lanes_and_keys += [(number, bytes(row[KEY])) for row in page.rows]
        assert sorted(lanes_and_keys) == sorted((lane(key.encode()), key.encode()) for key in keys)


class ErasureConformance(StoreConformanceBase):
    """Tests of the steps behind ``bothends scheduled`` and ``bothends erase``."""

    def test_unread_events_are_those_that_no_relay_has_recorded(self, work: Work, relays: Relays) -> None:
        """Fails: ``bothends scheduled`` misses a delayed event, or offers to cancel one that is published."""
        admin = work.store.admin
        relay = relays()
        self.add(work, added("published"))
        assert relay.publish() == ["published"]
        self.add(work, added("unread"))
        for indexed in ("", "seq > 0"):
            unread = admin.sql(f"select id from {admin.unread_events(indexed)} unread", scan_max=10)
            assert work.connection.execute(unread).rows == [("unread",)]

    @concerns(keeps_published=True)
    def test_an_erasure_tells_published_rows_from_the_others(self, work: Work, relays: Relays) -> None:
        """Fails: an erasure deletes an unpublished event without ``--unhandled``, or refuses to erase a published one."""
        relay = relays()
        self.add(work, added("published"))
        assert relay.publish() == ["published"]
        self.add(work, added("unread"))
        published, unread = (seq for (seq,) in work.rows(f"select seq from {table(work.store, 'outbox')} order by seq"))
        assert work.do(work.store.erasure.passed_by_relays([published, unread])) == {published}

    def test_a_row_of_the_outbox_can_be_erased(self, work: Work, relays: Relays) -> None:
        """Fails: an erased event is published, or takes the next event of its key with it."""
        erasure = work.store.erasure
        relay = relays()
        self.add(work, added("erased"), added("next"))
        work.do(erasure.overwrite_deleted())
        with work.transaction():
            work.connection.execute(work.store.admin.change("delete from {s}.outbox where id = 'erased'"))
        work.do(erasure.empty_log())
        assert relay.publish() == ["next"]


def _set(work: Work, name: str, after_s: float, *, id: str | None = None, latest_s: float | None = None) -> TimerSet:
    """Sets a timer in the caller's transaction. The event's id is the timer's name, unless ``id`` is given."""
    times = RequestedTimerTimes(RelativeOrAbsoluteTime(after_s), RelativeOrAbsoluteTime(latest_s))
    return work.do(work.store.timers.set(name, added(id or name), times))


class TimerConformance(StoreConformanceBase):
    """Tests of ``Store.timers``."""

    def test_due_timers_fire_once_and_in_order(self, work: Work, relays: Relays) -> None:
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

    def test_a_moved_timer_has_its_last_event_and_its_first_deadline(self, work: Work) -> None:
        """Fails: a timer that is set again fires twice, with its old event, or after ``at_latest``."""
        with work.transaction():
            first = _set(work, "t", _HOUR_S, id="old", latest_s=2 * _HOUR_S)
            second = _set(work, "t", 5 * _HOUR_S, id="new", latest_s=6 * _HOUR_S)
        assert (first.moved, second.moved) == (False, True)
        assert (second.due_at - first.due_at).total_seconds() == pytest.approx(_HOUR_S, abs=1)
        assert [(timer.name, timer.id) for timer in work.do(work.store.timers.first_waiting(10))] == [(("shop", "t"), "new")]

    def test_a_timer_is_either_cancelled_or_fired(self, work: Work, relays: Relays) -> None:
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

    def test_a_firing_that_is_rolled_back_leaves_the_timer(self, work: Work) -> None:
        """Fails: a relay that dies while it fires a timer loses the event, or adds it twice."""
        with work.transaction():
            for name in ("a", "b"):
                _set(work, name, 0)
        work.connection.begin()
        assert work.do(work.store.timers.fire_inside(only=TimerName("shop", "b"))) == 1
        assert (work.count("timers"), work.count("outbox")) == (1, 1)
        work.connection.rollback()
        assert (work.count("timers"), work.count("outbox")) == (2, 0)

    def test_timers_fire_in_batches(self, work: Work) -> None:
        """Fails: after a stop, all overdue timers fire in one transaction without a limit."""
        with work.transaction():
            for number in range(BATCH_MAX + 1):
                _set(work, str(number), 0)
        assert [work.do(work.store.timers.fire()) for _ in range(2)] == [BATCH_MAX, 1]

    def test_a_relay_learns_of_the_next_timer(self, work: Work, relays: Relays) -> None:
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
    def test_firing_passes_a_timer_that_is_being_moved(self, work: Work, workers: Callable[[], Work]) -> None:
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
