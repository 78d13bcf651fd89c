"""Tests that a store's inbox lets each message take effect only once, also where the application writes the inbox row in its
own transaction. Part of ``StoreConformance``."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Callable

import pytest

from bothends.admin import consumers
from bothends.base.system.processes import this_process
from bothends.core.liveness import FrozenSessionDetector
from bothends.engine.repairs.audit import AuditActor
from bothends.errors import InProgress
from bothends.stores import Store
from bothends.stores.common.markers import ExistingInboxRow, StandaloneInboxKey
from bothends.stores.connection import CommitRefused
from bothends.stores.consumers import SEEN_MAX, by_name, recorded, seen
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.inbox_types import WAITING_MAX, NewInboxEntry, StartMarkerGone
from bothends.stores.rows import BlockedKey, OrderingKey
from bothends.stores.steps import run_async
from bothends.testing.clock import table
from bothends.testing.conformance.bench import KEY, LEASE_S, StoreConformanceBase, Work, concerns, hash_of, message, waiting
from bothends.testing.conformance.members import until

Workers = Callable[[], Work]
_INBOX_KEY = StandaloneInboxKey("shop.stock", "shop", "m1")


class InboxConformance(StoreConformanceBase):
    """Tests of consumers, admission, start markers and the check before COMMIT."""

    def test_a_consumer_keeps_its_number_and_its_first_start(self, work: Work, consumer: int) -> None:
        """Fails: after a restart, a consumer forgets which messages it has handled, or starts from a different position."""
        inbox = work.store.inbox
        steps = inbox.register(name="shop.stock", service="shop", owner="other", start_at="latest", topics=["orders"])
        again = work.transact(steps)
        assert (again.id, again.start_at, again.first) == (consumer, "earliest", False)

    def test_a_renamed_consumer_keeps_its_row_and_its_group(self, work: Work, consumer: int) -> None:
        """Fails: events are handled twice after a consumer was renamed, or while the old and new releases run side by side.
        Both names must resolve to the same consumer row."""
        for name in ("shop.shelf", "shop.stock", "shop.shelf"):
            steps = work.store.inbox.register(
                name=name,
                service="shop",
                owner="team",
                start_at="latest",
                topics=["orders"],
                find=lambda recorded: by_name(recorded, name, "shop.stock"),  # noqa: B023 - called at once
            )
            again = work.transact(steps)
            assert (again.id, again.start_at, again.first, again.group) == (consumer, "earliest", False, "shop.stock")
        assert [row.name for row in work.do(recorded(work.store.admin.table))] == ["shop.shelf"]

    def test_a_message_is_fresh_once(self, work: Work, consumer: int) -> None:
        """Fails: a message that the broker delivers again has its effect twice."""
        assert self.process(work, consumer, "m2", "m1") == {("shop", "m1"), ("shop", "m2")}
        assert self.process(work, consumer, "m1", "m3") == {("shop", "m3")}
        known = work.do(work.store.inbox.known(consumer, [("shop", "m1"), ("shop", "m9")]))
        assert set(known) == {("shop", "m1")}
        assert known[("shop", "m1")].state == "p"
        assert known[("shop", "m1")].hash == hash_of(b"{}")

    def test_two_consumers_and_two_sources_do_not_meet(self, work: Work, consumer: int) -> None:
        """Fails: a message is skipped because another consumer, or another service's message of the same id, was handled."""
        steps = work.store.inbox.register(name="shop.mail", service="shop", owner="", start_at="earliest", topics=["orders"])
        other = work.transact(steps)
        self.process(work, consumer, "m1")
        assert self.process(work, other.id, "m1") == {("shop", "m1")}
        with work.transaction():
            entries = [NewInboxEntry("elsewhere", "m1", hash_of(b"{}"))]
            admitted = work.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=50, lease_s=LEASE_S))
            assert admitted.fresh == {("elsewhere", "m1")}
            work.do(work.store.inbox.check_commit(None, admitted.transaction, last=True))

    def test_a_rolled_back_message_is_fresh_again(self, work: Work, consumer: int) -> None:
        """Fails: a message whose handler failed is never tried again."""
        work.connection.begin()
        entries = [NewInboxEntry("shop", "m1", hash_of(b"{}"))]
        assert work.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=50, lease_s=LEASE_S)).fresh
        work.connection.rollback()
        assert self.process(work, consumer, "m1") == {("shop", "m1")}

    def test_the_check_knows_the_transaction_and_the_marker(self, work: Work, consumer: int) -> None:
        """Fails: start markers stay after their messages are done, or a worker commits without one."""
        inbox = work.store.inbox
        marker = work.do(inbox.mark_start(consumer, "w1", '[["shop","m1"]]'))
        with work.transaction():
            admitted = work.do(inbox.admit(consumer, [NewInboxEntry("shop", "m1", b"h")], lock_timeout_ms=50, lease_s=LEASE_S))
            work.do(inbox.check_commit(marker, admitted.transaction, last=True))
        assert work.count("runs") == 0
        work.connection.begin()
        admitted = work.do(inbox.admit(consumer, [NewInboxEntry("shop", "m2", b"h")], lock_timeout_ms=50, lease_s=LEASE_S))
        with pytest.raises(StartMarkerGone):  # another worker has removed it
            work.do(inbox.check_commit(marker, admitted.transaction, last=True))
        work.connection.rollback()

    def test_markers_of_others_are_found_open_until_they_are_closed(self, work: Work, consumer: int) -> None:
        """Fails: a message that crashes its process is not identified, and crashes one worker after another."""
        inbox = work.store.inbox
        marker = work.do(inbox.mark_start(consumer, "w1", '[["shop","m1"]]', alone=True, crashes=1))
        (open_run,) = work.do(inbox.open_runs(consumer, "w2"))
        assert (open_run.id, open_run.worker, open_run.alone, open_run.crashes) == (marker, "w1", True, 1)
        assert work.do(inbox.open_runs(consumer, "w1")) == []
        assert [run.id for run in work.do(inbox.markers(consumer, "w2"))] == [marker]
        assert [run.id for run in work.do(inbox.open_runs_without_inbox(consumer, "w2"))] == [marker]
        work.do(inbox.void("w1", [marker]))
        assert work.do(inbox.open_runs(consumer, "w2")) == []
        work.do(inbox.unmark_start([marker]))
        assert work.count("runs") == 0

    def test_a_marker_counts_the_crashes_that_were_charged_to_nobody(self, work: Work, consumer: int) -> None:
        """Fails: a slow message that crashes its process is never identified, or is blamed for a crash that another message
        caused."""
        inbox = work.store.inbox
        marker = work.do(inbox.mark_start(consumer, "w1", '[["shop","m1"]]', alone=True, crashes=1))
        assert [run.lapses for run in work.do(inbox.open_runs(consumer, "w2"))] == [0]
        for lapses, alone in ((1, False), (2, True)):
            assert work.do(inbox.mark_lapses(marker, lapses, alone=alone))
            (open_run,) = work.do(inbox.open_runs(consumer, "w2"))
            assert (open_run.lapses, open_run.alone, open_run.crashes) == (lapses, alone, 1)
        work.do(inbox.void("w1", [marker]))
        assert not work.do(inbox.mark_lapses(marker, 3, alone=False))
        work.do(inbox.unmark_start([marker]))
        assert not work.do(inbox.mark_lapses(marker, 3, alone=False))

    # Two workers with one message

    @concerns(many_writers=True)
    @pytest.mark.parametrize("committed", [True, False])
    def test_a_message_that_another_worker_runs_is_waited_for(
        self, work: Work, workers: Workers, consumer: int, committed: bool
    ) -> None:
        """Fails: after a rebalance, two workers handle the same message and both take effect; or neither does, if the first
        rolls back."""
        other = workers()
        work.connection.begin()
        entries = [NewInboxEntry("shop", "m1", hash_of(b"{}"))]
        admitted = work.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=None, lease_s=LEASE_S))
        assert admitted.fresh
        with waiting(other, lambda: self.process(other, consumer, "m1", lock_timeout_ms=None)) as fresh:
            if committed:
                work.do(work.store.inbox.check_commit(None, admitted.transaction, last=True))
                work.connection.commit()
            else:
                work.connection.rollback()
        assert fresh.result() == (set() if committed else {("shop", "m1")})

    @concerns(many_writers=True)
    def test_whoever_waited_sees_what_was_parked_meanwhile(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a later message of a key is handled although an earlier one was parked a moment ago."""
        other = workers()
        work.connection.begin()
        entries = [NewInboxEntry("shop", "m1", hash_of(b"{}"))]
        admitted = work.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=None, lease_s=LEASE_S))

        def admit() -> set[OrderingKey]:
            with other.transaction():
                seen = other.do(other.store.inbox.admit(consumer, entries, lock_timeout_ms=None, lease_s=LEASE_S))
                other.do(other.store.inbox.check_commit(None, seen.transaction, last=True))
            return set(seen.waiting or ())

        with waiting(other, admit) as waits:
            work.do(work.store.inbox.park(consumer, [message("m1")], [BlockedKey(KEY, "retrying", 60.0)]))
            work.do(work.store.inbox.check_commit(None, admitted.transaction, last=True))
            work.connection.commit()
        assert waits.result() == {KEY}

    @concerns(many_writers=True)
    def test_a_wait_for_another_worker_ends_in_time(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a slow handler in another worker blocks this whole worker. The lock timeout must be classified as
        retryable."""
        other = workers()
        with self.admitting(work, consumer, "m1"), pytest.raises(Exception) as refusal:
            self.process(other, consumer, "m1", lock_timeout_ms=20)
        assert fault_of(refusal.value) is DatabaseErrorKind.CONTENTION

    @concerns(many_writers=True)
    def test_a_worker_that_freezes_in_its_transaction_is_overtaken(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a worker that was frozen (a paused container, a lost network) holds its messages for ever, or wakes up and
        commits what another worker has done meanwhile."""
        work.connection.begin()
        entries = [NewInboxEntry("shop", "m1", hash_of(b"{}"))]
        frozen = work.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=None, lease_s=0.2))
        assert self.process(workers(), consumer, "m1", lock_timeout_ms=None) == {("shop", "m1")}
        with pytest.raises(Exception) as refusal:  # noqa: PT012 - the driver's
            work.do(work.store.inbox.check_commit(None, frozen.transaction, last=True))
            work.connection.commit()
        assert fault_of(refusal.value) in (DatabaseErrorKind.TIMED_OUT, DatabaseErrorKind.UNAVAILABLE)

    @concerns(has_server=True)
    def test_a_frozen_worker_is_ended_by_those_who_wait_for_it(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a worker that was frozen stops all others for as long as the server allows silent transactions."""
        sessions = work.store.sessions
        frozen = workers()
        other = workers()
        session = frozen.do(sessions.open(frozen.connection.driver, LEASE_S))
        watch = FrozenSessionDetector(LEASE_S)
        clock = itertools.count(step=LEASE_S / 4).__next__
        # Without session tracking, only the timeout set by `admit` ends a frozen transaction.
        if session is None:
            assert (work.do(sessions.heartbeats()), work.do(sessions.end_frozen(watch, clock))) == ([], 0)
            return
        frozen.connection.begin()
        frozen.do(work.store.inbox.admit(consumer, [NewInboxEntry("shop", "m1", b"h")], lock_timeout_ms=None, lease_s=LEASE_S))
        with waiting(other, lambda: self.process(other, consumer, "m1", lock_timeout_ms=None)) as fresh:
            for _ in range(8):
                before = [heartbeat for heartbeat in work.do(sessions.heartbeats()) if heartbeat.session == session]
                work.do(sessions.renew([session], LEASE_S))
                assert (work.do(sessions.expire(before)), work.do(sessions.end_frozen(watch, clock))) == (0, 0), "it is alive"
            before = [heartbeat for heartbeat in work.do(sessions.heartbeats()) if heartbeat.session == session]
            work.do(sessions.renew_all(this_process(work.store.dialect.has_server)))
            assert work.do(sessions.expire(before)) == 0, "its supervisor stands in for it"
            until(lambda: work.do(sessions.end_frozen(watch, clock)), "it is ended")
        assert fresh.result() == {("shop", "m1")}

    @concerns(has_server=True)
    def test_a_worker_with_a_heartbeat_lives_without_its_markers_connection(
        self, work: Work, workers: Workers, consumer: int
    ) -> None:
        """Fails: a running message is taken for a crash suspect once the connection that marked it is closed."""
        sessions = work.store.sessions.of("w1")
        heartbeat = workers()
        lent = workers()
        if (session := heartbeat.do(sessions.open(heartbeat.connection.driver, LEASE_S))) is None:
            return
        lent.do(work.store.inbox.mark_start(consumer, "w1", '[["shop","m1"]]'))
        lent.connection.close()
        assert [run.alive for run in work.do(work.store.inbox.open_runs(consumer, "w2"))] == [True]
        work.do(sessions.expire([beat for beat in work.do(sessions.heartbeats()) if beat.session == session]))
        assert [run.alive for run in work.do(work.store.inbox.open_runs(consumer, "w2"))] == [False]

    @concerns(has_server=True)
    def test_all_connections_name_the_same_server(self, work: Work, workers: Workers) -> None:
        """Fails: workers take each new connection for a failover, and read their messages again."""
        assert work.do(work.store.sessions.server()) == workers().do(work.store.sessions.server())

    @concerns(has_server=True)
    def test_a_session_is_ended_from_another_connection(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a handler that has run out of time keeps its locks, and its message cannot be tried again."""
        sessions = work.store.sessions
        stuck = workers()
        session = stuck.do(sessions.open(stuck.connection.driver, LEASE_S))
        if session is not None:
            stuck.connection.begin()
            entries = [NewInboxEntry("shop", "m1", b"h")]
            stuck.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=None, lease_s=LEASE_S))
            for _ in range(2):
                work.do(sessions.end(session))
        assert session not in [heartbeat.session for heartbeat in work.do(sessions.heartbeats())]
        assert session is None or work.do(sessions.find_lock_wait([session], 0.0)) is None, "an ended session waits for no lock"
        assert self.process(work, consumer, "m1", lock_timeout_ms=None) == {("shop", "m1")}

    @concerns(many_writers=True)
    def test_two_workers_that_start_a_consumer_get_one_row(self, work: Work, workers: Workers) -> None:
        """Fails: two workers of one consumer have an inbox each, and each message has its effect twice."""
        other = workers()
        work.connection.begin()
        first = work.do(self.registering(work))
        with waiting(other, lambda: other.transact(self.registering(other))) as second:
            work.connection.commit()
        assert (first.first, second.result().first, second.result().id) == (True, False, first.id)

    # One handler transaction

    def test_a_message_that_did_not_run_is_taken_out(self, work: Work, consumer: int) -> None:
        """Fails: a message that was postponed out of a batch counts as handled."""
        with self.admitting(work, consumer, "m1", "m2"):
            work.do(work.store.inbox.take_out(consumer, [("shop", "m2")]))
        assert (self.state(work, consumer, "m1"), self.state(work, consumer, "m2")) == ("p", None)

    def test_a_parked_message_that_did_not_run_is_put_back(self, work: Work, consumer: int) -> None:
        """Fails: a parked message counts as handled although its handler did not run."""
        self.park(work, consumer, message("m1"))
        with self.admitting(work, consumer):
            assert work.do(work.store.inbox.take(consumer, [("shop", "m1")]))
            work.do(work.store.inbox.put_back(consumer, [("shop", "m1")]))
        assert self.state(work, consumer, "m1") == "k"

    def test_more_keys_wait_than_are_told_at_once(self, work: Work, consumer: int) -> None:
        """Fails: when many keys are blocked, later messages of some keys overtake earlier ones."""
        parked = [message(f"m{n}", queue=OrderingKey("orders", True, b"%d" % n)) for n in range(WAITING_MAX + 1)]
        self.park(work, consumer, *parked[1:], delay_s=60)
        for waits in (frozenset(stored.queue for stored in parked[1:]), None):
            with work.transaction():
                admitted = work.do(work.store.inbox.admit(consumer, [], lock_timeout_ms=50, lease_s=LEASE_S))
                assert admitted.waiting == waits
                work.do(work.store.inbox.check_commit(None, admitted.transaction, last=True))
            self.park(work, consumer, parked[0], delay_s=60)

    @concerns(check_with_commit=True)
    def test_a_commit_without_the_check_is_refused(self, work: Work, consumer: int) -> None:
        """Fails: a handler that commits by itself records messages as handled whose effects come later, or never."""
        work.connection.begin()
        work.do(work.store.inbox.admit(consumer, [NewInboxEntry("shop", "m1", b"h")], lock_timeout_ms=50, lease_s=LEASE_S))
        with pytest.raises(Exception) as refusal:
            work.connection.commit()
        work.connection.rollback()
        assert fault_of(refusal.value) is DatabaseErrorKind.OTHER
        assert self.state(work, consumer, "m1") is None

    # Start markers

    def test_a_worker_whose_marker_is_gone_commits_nothing(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a worker that was presumed dead wakes up and commits messages that another worker is running."""
        inbox = work.store.inbox
        other = workers()
        for end in (inbox.unmark_start, lambda markers: inbox.void("w1", markers)):
            marker = work.do(inbox.mark_start(consumer, "w1", '[["shop","m1"]]'))
            other.do(end([marker]))
            for last in (True, False):
                work.connection.begin()
                entries = [NewInboxEntry("shop", "m1", b"h")]
                admitted = work.do(inbox.admit(consumer, entries, lock_timeout_ms=50, lease_s=LEASE_S))
                with pytest.raises(StartMarkerGone):
                    work.do(inbox.check_commit(marker, admitted.transaction, last=last))
                work.connection.rollback()

    def test_a_marker_whose_messages_are_done_suspects_none(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: after a crash, messages that had been handled before run one by one, each in a process of its own."""
        inbox = work.store.inbox
        other = workers()
        self.process(work, consumer, "m1")
        work.do(inbox.mark_start(consumer, "w1", '[["shop","m1"]]'))
        open_ = work.do(inbox.mark_start(consumer, "w1", '[["shop","m1"],["shop","m2"]]'))
        again = work.do(inbox.mark_start(consumer, "w1", '[["shop","m3"]]', replaces=[open_]))
        assert [run.id for run in other.do(inbox.open_runs(consumer, "w2"))] == [again]

    # The consumer's row

    def test_coroutines_work_with_the_same_steps(self, store: Store, work: Work, consumer: int) -> None:
        """Fails: consumers whose handlers are coroutines cannot work on this database."""

        async def process() -> set[tuple[str, str]]:
            connection = await store.connect_async(name="conformance")
            try:
                await connection.begin()
                steps = store.inbox.admit(consumer, [NewInboxEntry("shop", "m1", b"h")], lock_timeout_ms=50, lease_s=LEASE_S)
                admitted = await run_async(steps, connection)
                await run_async(store.inbox.check_commit(None, admitted.transaction, last=True), connection)
                await connection.commit()
                with pytest.raises(CommitRefused):
                    await connection.commit()
            finally:
                await connection.close()
            return admitted.fresh

        assert [asyncio.run(process()) for _ in range(2)] == [{("shop", "m1")}, set()]

    def test_counts_of_a_consumer_add_up(self, work: Work, consumer: int) -> None:
        """Fails: rates, and the alarm for a rising share of duplicates, are wrong."""
        inbox = work.store.inbox
        now = work.do(inbox.consumed(consumer, 3)).now_s
        assert work.do(inbox.consumed(consumer, 4)).now_s >= now
        assert self.register(work).processed == 7
        hour = int(now / 3_600)
        for at in (hour - 30, hour, hour):
            work.do(inbox.add_hourly_counts(consumer, at, handled=5, copies=1, redelivered=2))
        rows = work.rows(f"select hour, handled, copies, redelivered from {table(work.store, 'consumer_hours')}")
        assert rows == [(hour, 10, 2, 4)]

    def test_applications_that_share_a_consumer_see_each_other(self, work: Work, consumer: int) -> None:
        """Fails: a copy of a service takes events away from the original, and nothing warns the operator."""
        inbox = work.store.inbox
        assert [work.do(inbox.works_for(consumer, "shop")) for _ in range(2)] == [["shop"], ["shop"]]
        assert work.do(inbox.works_for(consumer, "copy")) == ["copy", "shop"]
        assert work.do(inbox.works_for(consumer + 1, "other")) == ["other"]
        work.do(inbox.leaves(consumer, "copy"))
        assert work.do(inbox.works_for(consumer, "shop")) == ["shop"]

    def test_types_that_have_come_are_kept_up_to_a_limit(self, work: Work, consumer: int) -> None:
        """Fails: a misspelt type is not noticed, a producer that invents types fills the database, or ``health`` misjudges when
        an event was ignored."""
        for _ in range(2):
            work.do(work.store.inbox.saw(consumer, "received", ["paid"]))
        work.do(work.store.inbox.saw(consumer, "ignored", [f"t{n}" for n in range(SEEN_MAX + 1)]))
        assert list(work.do(seen(work.store.admin, "received", consumer))) == ["paid"]
        names = [name for [name] in work.rows(f"select name from {table(work.store, 'meta')}")]
        assert sum(name.startswith(f"ignored:{consumer}:") for name in names) == SEEN_MAX
        for age_s in (9_000, 3_000, 6_000):
            work.do(work.store.inbox.ignored(consumer + 1, {"paid": age_s}))
        assert 2_999 < work.do(seen(work.store.admin, "ignored", consumer + 1))["paid"] < 6_000

    def test_a_topic_that_was_made_anew_is_noticed(self, work: Work, consumer: int) -> None:
        """Fails: events are lost with a deleted topic, and nothing warns the operator."""
        inbox = work.store.inbox
        assert work.transact(inbox.reads(consumer, "kafka:1", {"a": "1", "b": "2"})) == []
        assert work.transact(inbox.reads(consumer, "kafka:1", {"a": "1", "b": "3"})) == ["b"]
        assert work.transact(inbox.reads(consumer, "kafka:1", {"a": "1", "b": "3"})) == []
        assert work.transact(inbox.reads(consumer, "kafka:2", {"a": "9"})) == [], "another broker"
        assert work.count("audit") == 1

    def test_a_database_knows_itself(self, work: Work, workers: Workers) -> None:
        """Fails: workers of one service mistake each other for workers of a copied database, and refuse to start."""
        identity = work.do(work.store.inbox.database())
        assert identity
        assert workers().do(work.store.inbox.database()) == identity
        work.transact(consumers.detach(work.store.admin, "shop.stock", AuditActor("operator")))
        assert work.do(work.store.inbox.database()) != identity, "declared to be a copy"


def _add(work: Work, *, wait: bool = True) -> ExistingInboxRow | None:
    return work.do(work.store.markers.add(_INBOX_KEY, b"hash", None, keep_s=math.inf, wait=wait))


class ManualInboxConformance(StoreConformanceBase):
    """Tests of the steps behind ``service.inbox``."""

    def test_the_application_commits_an_inbox_row_with_its_result(self, work: Work) -> None:
        """Fails: ``inbox.add`` lets a duplicate through, or the duplicate gets a different result than the original."""
        markers = work.store.markers
        assert work.do(markers.read(_INBOX_KEY)) is None
        with work.transaction():
            assert _add(work) is None
            assert [work.do(markers.set_result(_INBOX_KEY, result)) for result in (b"1", b"2")] == [True, False]
        with work.transaction():
            assert _add(work) == ExistingInboxRow("p", b"hash", b"1")

    def test_the_parameters_of_a_key_find_its_inbox_row(self, work: Work) -> None:
        """Fails: a Celery call that has already taken effect is not recognised by its inbox row."""
        query = (
            "select hash from {s}.inbox where id = :id and source = :source "
            "and consumer = (select id from {s}.consumers where group_name = :group)"
        )
        with work.transaction():
            _add(work)
        found = work.store.admin.sql(query, **work.store.markers.parameters(_INBOX_KEY))
        assert [bytes(hash) for (hash,) in work.executor.execute(found).rows] == [b"hash"]

    def test_only_the_ids_of_one_consumer_and_source_are_found(self, work: Work) -> None:
        """Fails: a Celery task runs again after another attempt has taken effect, or is skipped for another task's call."""
        markers = work.store.markers
        others = StandaloneInboxKey("shop.stock", "other", "m2"), StandaloneInboxKey("shop.other", "shop", "m3")
        with work.transaction():
            for key in (_INBOX_KEY, *others):
                work.do(markers.add(key, b"hash", None, keep_s=math.inf, wait=True))
            assert work.do(markers.find_ids(_INBOX_KEY, ["m1", "m2", "m3", "m4"])) == {"m1"}

    def test_a_worker_takes_over_the_rows_of_a_loop(self, work: Work) -> None:
        """Fails: after an application moves from its own consume loop to a worker, all old messages take effect again."""
        with work.transaction():
            work.do(work.store.markers.lock_consumer(_INBOX_KEY.consumer))
            number = work.do(work.store.markers.consumer_number(_INBOX_KEY))
            _add(work)
        registered = self.register(work)
        assert (registered.id, registered.first, registered.start_at) == (number, True, "earliest")
        assert self.process(work, registered.id, "m1", "m2") == {("shop", "m2")}

    @concerns(many_writers=True)
    def test_a_copy_need_not_wait_for_the_first(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: repeated requests pile up behind a slow first one, or refuse one another after it has committed."""
        other = workers()
        with work.transaction(), other.transaction():
            assert _add(work, wait=False) is None
            with pytest.raises(InProgress):
                _add(other, wait=False)
        with work.transaction(), other.transaction():
            assert _add(work, wait=False) == _add(other, wait=False) == ExistingInboxRow("p", b"hash", None)

    @concerns(many_writers=True)
    def test_a_named_lock_ends_with_its_transaction(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: one consumer gets two inboxes, or a request is refused for ever."""
        admin = work.store.admin
        other = workers()
        with work.transaction():
            work.do(admin.lock("a"))
            assert [other.transact(admin.try_lock(name)) for name in "ab"] == [False, True]
        assert other.transact(admin.try_lock("a"))
