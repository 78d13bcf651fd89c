"""Tests of the steps that serve all consumers of a process at once. Part of ``StoreConformance``."""

from __future__ import annotations

from collections.abc import Callable

from bothends.core.start_markers import StartMarkerCallInfo
from bothends.stores.common.hosts import PendingHourlyCounts, PolledConsumerState
from bothends.stores.common.running import CurrentCallInBatch
from bothends.stores.consumers import seen
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.testing.conformance.bench import LEASE_S, OTHER, StoreConformanceBase, Work, message
from bothends.testing.conformance.members import until

Workers = Callable[[], Work]


def _news(work: Work, consumer: int) -> PolledConsumerState:
    news = work.do(work.store.hosts.look([consumer, -1])).news
    assert news.keys() == {consumer}
    return news[consumer]


class WorkerQueriesConformance(StoreConformanceBase):
    """Tests of ``Store.hosts``, ``Store.running`` and ``Store.connection_limit``, whose defaults fit most databases."""

    def test_a_look_tells_of_the_next_retry_that_is_not_held(self, work: Work, consumer: int) -> None:
        """Fails: an idle worker sleeps through a retry, or polls without a pause while a key is held."""
        idle = _news(work, consumer)
        assert (idle.paused, idle.has_parked, idle.due_s) == (False, False, None)
        assert work.do(work.store.hosts.is_paused(consumer)) is False
        self.park(work, consumer, message("m1"), state="held")
        held = _news(work, consumer)
        assert (held.has_parked, held.due_s) == (True, None)
        self.park(work, consumer, message("m2", queue=OTHER), delay_s=2 * LEASE_S)
        assert LEASE_S < (_news(work, consumer).due_s or 0.0) < 3 * LEASE_S

    def test_counts_are_added_in_full_or_left_to_the_caller(self, work: Work, consumer: int) -> None:
        """Fails: rates are wrong, or the arrival of a new event type is not recorded."""
        store, numbers = work.store, {"handled": 5, "copies": 1, "redelivered": 2}
        work.do(store.inbox.saw(consumer, "received", ["paid"]))
        work.do(store.inbox.add_hourly_counts(consumer, 7, **numbers))
        added = {7: 1, 8: 0}
        for hour, type_ in ((7, "paid"), (7, "shipped"), (8, "paid")):
            counts = PendingHourlyCounts(consumer, numbers, {"received": [type_]})
            if consumer in work.do(store.hosts.add_counts([counts] * 2, hour)):
                added[hour] += 2
                assert type_ in work.do(seen(store.admin, "received", consumer))
        rows = work.rows(f"select hour, handled, copies, redelivered from {store.admin.table('consumer_hours')} order by hour")
        assert rows == [(hour, 5 * times, times, 2 * times) for hour, times in added.items() if times]

    def test_a_start_marker_tells_of_its_call_while_it_is_open(self, work: Work, consumer: int) -> None:
        """Fails: ``bothends running`` lacks message names and keys, or shows runs that have ended."""
        call = StartMarkerCallInfo("orders", "m1", "order.placed", b"\x00\xff", 2)
        marker = work.do(work.store.inbox.mark_start(consumer, "w1", '[["orders", "m1"]]', call=call.encoded()))
        assert [(run.id, run.call) for run in work.do(work.store.running.begun([consumer]))] == [(marker, call)]
        work.do(work.store.inbox.unmark_start([marker]))
        assert work.do(work.store.running.begun([consumer])) == []

    def test_a_noted_call_is_shown_as_it_was_noted_or_not_at_all(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: ``bothends running`` names the wrong message of a batch, or one whose call has ended."""
        running = work.store.running
        sessions = work.store.sessions.of("w1")
        handler = workers()
        session = handler.do(sessions.open(handler.connection.driver, LEASE_S))
        marker = work.do(work.store.inbox.mark_start(consumer, "w1", '[["orders", "m1"], ["orders", "m2"]]'))
        for call in (StartMarkerCallInfo("orders", "m2", "order.placed", b"17", 1), None):
            assert work.do(running.note([CurrentCallInBatch("w1", marker, session, call)]))
            [begun] = work.do(running.begun([consumer]))
            assert begun.call in (call, None)
        work.do(sessions.expire([heartbeat for heartbeat in work.do(sessions.heartbeats()) if heartbeat.session == session]))

    def test_only_leases_that_are_still_the_same_are_renewed(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a slow retry runs in two workers at once, or a worker keeps a key that it has lost."""
        self.park(work, consumer, message("m1"), message("m2", queue=OTHER))
        kept, lost = self.lease(work, consumer)
        self.forward(work, LEASE_S * 0.6)
        work.do(work.store.hosts.renew_keys({consumer: [kept, lost._replace(epoch=lost.epoch - 1)]}, lease_s=LEASE_S))
        self.forward(work, LEASE_S * 0.6)
        assert [lease.key for lease in self.lease(workers(), consumer, "d2")] == [lost.key]

    def test_a_withheld_key_is_not_leased_until_its_lease_runs_out(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a retry runs beside the stuck thread of its last attempt, or never runs after that process has ended."""
        self.park(work, consumer, first := message("m1"), message("m2", queue=OTHER))
        for _ in range(2):
            work.do(work.store.inbox.withhold(consumer, first.queue, "stuck", lease_s=LEASE_S))
            self.forward(work, LEASE_S * 0.6)
        other = workers()
        assert [lease.key for lease in self.lease(other, consumer, "d2")] == [OTHER]
        work.do(work.store.inbox.withhold(consumer, OTHER, "stuck", lease_s=2 * LEASE_S))  # another worker has leased this key
        self.forward(work, LEASE_S * 1.2)
        assert {lease.key for lease in self.lease(other, consumer, "d2")} == {first.queue, OTHER}

    def test_only_the_named_calls_of_the_worker_are_renewed(self, work: Work, consumer: int) -> None:
        """Fails: a slow call is repeated while it runs, or the call of a dead worker is waited for without end."""
        effects = work.store.effects
        calls = [ExternalCallPrimaryKey(consumer, "shop", f'm"{number}', "charge") for number in range(3)]
        named, unnamed, foreign = calls

        def leased() -> list[ExternalCallPrimaryKey]:
            return [call for call in calls if (row := work.do(effects.read(call, worker="w3", lease_s=LEASE_S))) and row.leased]

        for call, worker in ((named, "w1"), (unnamed, "w1"), (foreign, "w2")):
            work.do(effects.start(call, key="k1", worker=worker, lease_s=0.01))
        until(lambda: not leased(), "the leases are over")
        work.do(work.store.hosts.renew_calls([named, foreign], worker="w1", lease_s=LEASE_S))
        assert leased() == [named]

    def test_the_limit_allows_the_connections_that_are_open(self, work: Work, workers: Workers) -> None:
        """Fails: a worker runs one handler at a time, since it believes that the database allows no more connections."""
        assert workers().do(work.store.connection_limit()).least >= 2
