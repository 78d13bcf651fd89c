"""Tests of the wait queues and counters behind rate and concurrency limits. Part of ``StoreConformance``."""

from collections.abc import Callable

from bothends.base.system.processes import this_process
from bothends.stores.common.wait_queues import ASLEEP_S
from bothends.stores.limits.counter_rows import read_slots
from bothends.stores.rows import OrderingKey
from bothends.testing.conformance.bench import KEY, LEASE_S, OTHER, StoreConformanceBase, Work, concerns, message, waiting

_THIRD = OrderingKey("orders", True, b"16")
"""A key that the tests enqueue last but that sorts first, to show that a wait queue is in order of arrival."""


def _enqueue_keys(
    bench: StoreConformanceBase, work: Work, consumer: int, lines: dict[OrderingKey, str], bands: tuple[str, ...] = ()
) -> None:
    """Parks one message for each key of ``lines``, in order, and adds each key to the wait queue that it maps to."""
    messages = [message(key.key.decode(), queue=key, reason="waiting") for key in lines]
    with bench.admitting(work, consumer, *(parked.id for parked in messages)):
        work.do(work.store.inbox.park(consumer, messages, []))
        work.do(work.store.inbox.join_lines(consumer, lines, bands))


class RateLimitConformance(StoreConformanceBase):
    """Tests of the steps with which messages wait for a ``Limit``, or for the end of an outage."""

    def test_only_the_first_keys_of_a_line_are_woken(self, work: Work, consumer: int) -> None:
        """Fails: waiting keys overtake each other, all run at once, or wait behind another tenant's."""
        inbox = work.store.inbox
        _enqueue_keys(self, work, consumer, {KEY: "big", OTHER: "small", _THIRD: "big"})
        assert self.lease(work, consumer) == []
        assert work.do(inbox.list_lines(consumer, after="", most=10)) == ["big", "small"]
        assert work.do(inbox.list_lines(consumer, after="big", most=10)) == ["small"]
        assert set(work.do(inbox.wake_lines(consumer, {"big": 1, "small": 1}))) == {KEY, OTHER}
        assert work.do(inbox.wake_lines(consumer, {"big": 1})) == []
        turns = work.do(inbox.first_turns(consumer, ["big", "small", "empty"]))
        assert (set(turns), turns["small"].asleep) == ({"big", "small"}, None)
        assert turns["big"].first < turns["small"].first < (turns["big"].asleep or 0)
        assert {lease.key for lease in self.lease(work, consumer)} == {KEY, OTHER}
        assert work.do(inbox.find_turn(consumer, "big", 2)) == turns["big"].asleep
        assert work.do(inbox.wake_lines(consumer, {"big": 1}, from_end=True)) == [_THIRD]

    def test_the_newest_key_of_a_line_may_have_any_priority(self, work: Work, consumer: int) -> None:
        """Fails: a backlog of low priority for a host that is down hides that newer messages could run."""
        bands = ("high", "middle", "low")
        keys = [KEY._replace(topic=topic, key=topic.encode()) for topic in ("low", "high", "middle")]
        _enqueue_keys(self, work, consumer, dict.fromkeys(keys, "line"), bands)
        for count in (1, 2, 3):
            assert work.do(work.store.inbox.wake_lines(consumer, {"line": count}, from_end=True)) == [keys[-count]]

    def test_a_key_returns_to_its_turn_or_to_the_end(self, work: Work, consumer: int) -> None:
        """Fails: a key that finds no free slot loses its place in the wait queue, or an outage is always probed with the same
        key."""
        inbox = work.store.inbox
        _enqueue_keys(self, work, consumer, {KEY: "line", OTHER: "line"})
        for last in (False, True):
            assert work.do(inbox.wake_lines(consumer, {"line": 1})) == [KEY]
            (lease,) = self.lease(work, consumer)
            with work.transaction():
                assert work.do(inbox.hold(consumer, lease))
                work.do(inbox.return_to_line(consumer, lease, "line", last=last))
        assert work.do(inbox.wake_lines(consumer, {"line": 1})) == [OTHER]
        (lease,) = self.lease(work, consumer)
        work.do(inbox.leave_line(consumer, lease))
        assert work.do(inbox.find_turn(consumer, "line", 2)) is None
        assert work.do(inbox.wake_lines(consumer, {"line": 1})) == [KEY]

    def test_waiting_messages_are_counted_apart(self, work: Work, consumer: int) -> None:
        """Fails: one tenant's wait queue pauses the consumer at ``parked_max``, or grows without a limit."""
        inbox = work.store.inbox
        _enqueue_keys(self, work, consumer, {KEY: "line", OTHER: "line"})
        failed = message("failed", queue=_THIRD)
        self.park(work, consumer, failed)
        size = work.do(inbox.measure(consumer, 10)).bytes - len(failed.id) + len(KEY.key)
        assert work.do(inbox.measure(consumer, 10)).messages == 1
        assert work.do(inbox.measure_waiting(consumer, 10)) == (2, 2 * size)
        assert work.do(inbox.measure_waiting(consumer, 1)) == (1, size)

    def test_time_in_a_line_does_not_count_as_waiting_for_a_newer_worker(self, work: Work, consumer: int) -> None:
        """Fails: an event that has waited for a limit becomes a dead letter as soon as a worker with an older schema reads
        it."""
        inbox = work.store.inbox
        _enqueue_keys(self, work, consumer, {KEY: "line"})
        self.forward(work, 3_600)
        work.transact(inbox.begin_schema_patience(consumer, KEY))
        assert [head.parked_s < 3_600 for head in work.do(inbox.heads(consumer, KEY, 1))] == [True]

    def test_an_old_line_sleeps_on(self, work: Work, consumer: int) -> None:
        """Fails: after a day, all keys of a long wait queue become due at once, and retries wait behind them."""
        _enqueue_keys(self, work, consumer, {KEY: "line"})
        self.forward(work, 0.75 * ASLEEP_S)
        assert not work.do(work.store.inbox.prolong_sleep(consumer))
        self.forward(work, 0.75 * ASLEEP_S)
        assert self.lease(work, consumer) == []
        self.forward(work, 0.5 * ASLEEP_S)
        assert [lease.key for lease in self.lease(work, consumer)] == [KEY]

    def test_a_counter_stays_until_it_expires(self, work: Work) -> None:
        """Fails: a rate is exceeded because its last slot is forgotten, or each value of ``by=`` leaves a row for ever."""
        inbox = work.store.inbox
        with work.transaction():
            latest, _, now_s = work.do(inbox.lock_counters(["used", "old"]))
            assert latest == {"used": 0, "old": 0}
            work.do(inbox.store_slots({"used": (now_s + 0.25, now_s + 3_600, "[]"), "old": (now_s - 2, now_s - 1, "[]")}))
        work.do(inbox.sweep_counters())
        assert work.do(read_slots(work.store.admin, ["used", "old"])).latest == {"used": now_s + 0.25, "old": 0}
        assert work.transact(inbox.lock_counters(["used"])).latest == {"used": now_s + 0.25}

    def test_turns_are_replaced_only_as_they_were_seen(self, work: Work) -> None:
        """Fails: a consumer that shares a limit starves, since its refusal is not stored or another's run is forgotten."""
        inbox = work.store.inbox
        waits = "[[1, 0, 7, true]]"
        work.transact(inbox.lock_counters(["same", "changed"]))
        work.do(inbox.replace_turns({"same": ("[]", waits), "changed": ("[[2, 0, 0, false]]", waits)}))
        turns = work.do(read_slots(work.store.admin, ["same", "changed"])).turns
        assert (turns["same"].text, turns["changed"].text) == (waits, "[]")

    @concerns(many_writers=True)
    def test_one_worker_at_a_time_has_a_counter(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: two workers take the same slot, and together exceed the limit."""
        inbox = work.store.inbox
        other = workers()
        work.connection.begin()
        work.do(inbox.lock_counters(["api"]))
        with waiting(other, lambda: other.transact(inbox.lock_counters(["api"]))) as second:
            work.do(inbox.store_slots({"api": (7.0, 8.0, "[]")}))
            work.connection.commit()
        assert second.result().latest == {"api": 7.0}

    def test_a_slot_of_running_ends_with_its_start_marker(self, work: Work, consumer: int) -> None:
        """Fails: more handlers run at once than ``running=`` allows, or slots are never given back."""
        inbox = work.store.inbox
        me = this_process(work.store.dialect.has_server)
        work.do(work.store.sessions.open(work.connection.driver, LEASE_S))
        markers = [work.do(inbox.mark_start(consumer, me, f'[["shop","{id}"]]')) for id in ("m1", "m2")]
        with work.transaction():
            work.do(inbox.note_running(markers[0], ["api", "tenant"]))
            work.do(inbox.note_running(markers[1], ["api"]))
        assert work.do(inbox.count_running()) == {"api": 2, "tenant": 1}
        work.do(inbox.unmark_start(markers[:1]))
        assert work.do(inbox.count_running()) == {"api": 1}
        work.do(inbox.void(me, markers[1:]))
        assert not work.do(inbox.count_running())
