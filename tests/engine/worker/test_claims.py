"""The start marker of a live worker is a claim: others wait with its messages and their keys, and with nothing else."""

from __future__ import annotations

import math
import threading
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends import Retry, Transient
from bothends.admin import resets
from bothends.admin.console import AdminDatabase
from bothends.admin.consumers import consumer_row
from bothends.base.system.processes import this_process
from bothends.brokers.contract import Broker, StartAt
from bothends.brokers.memory import MemoryBroker
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.worker import Worker
from bothends.engine.worker.host import WorkerHost
from bothends.errors import StoreUnavailable
from bothends.stores.common import inbox
from bothends.stores.steps import run
from tests.engine.worker.conftest import LEASE_S, TOPIC, Desk, Placed
from tests.engine.worker.looking import assigned
from tests.engine.worker.test_fences import only_postgresql, only_sqlite
from tests.engine.worker.working import Run, fast_time, lag, publish, real_time, working
from tests.waiting import HANG_S, until

pytestmark = fast_time


class Other:
    """Another worker, as far as the database shows it."""

    def __init__(self, desk: Desk, monkeypatch: pytest.MonkeyPatch, name: str | None = None) -> None:
        self.desk, self.name, self.is_alive = desk, name or f"elsewhere:{uuid.uuid4().hex}:1", True
        self.connection = desk.store.connect()
        if desk.store.dialect.has_server:
            self.session = run(desk.store.sessions.of(self.name).open(self.connection.driver, LEASE_S), self.connection)
        else:
            monkeypatch.setattr(inbox, "lives", lambda *_: self.is_alive)

    def begins(self, id: str, **options: Any) -> int:
        steps = self.desk.store.inbox.mark_start(self.desk.config.number, self.name, f'[["orders","{id}"]]', **options)
        return run(steps, self.connection)

    def close(self) -> None:
        self.is_alive = False
        self.connection.close()


@pytest.fixture
def broker() -> Iterator[Broker]:
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        yield broker


@pytest.fixture
def other(desk: Desk, _fast_time: None) -> Iterator[Other]:
    """Its patch lies over that of simulated time, and must be undone first."""
    with pytest.MonkeyPatch.context() as patch, closing(Other(desk, patch)) as other:
        yield other


def waits(worker: Worker) -> bool:
    with worker.in_flight_lock as in_flight:
        return in_flight.waits_for_other_workers() and not in_flight.unsettled_work()


@pytest.mark.slow
@pytest.mark.parametrize("end", ["commits", "gives up", "dies"])
def test_only_the_key_of_a_claimed_message_waits(desk: Desk, broker: Broker, other: Other, end: str) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), concurrency=1, timeout_s=HANG_S, retry=Retry(crashes=1, then="pass"))
    marker = other.begins("1", alone=True)
    publish(broker, desk, [("1", "a"), ("2", "a"), ("3", "b"), ("4", None)])
    with working(desk, broker) as worker:
        until(lambda: len(desk.effects()) >= 2)
        assert desk.effects() == ["3", "4"]
        until(lambda: waits(worker))
        if end == "commits":
            desk.deliver(desk.record("1", "a"))
        other.close() if end == "dies" else desk.run(desk.store.inbox.unmark_start([marker]))
        until(lambda: lag(desk, broker) == 0)
    if end == "dies":  # it ran exclusively, so the death is its own
        assert (desk.effects()[2:], desk.rows("message_id, reason", "dead_letters")) == (["2"], [("1", "worker_lost")])
    else:
        assert desk.attempts()[2:] == [("1", 1), ("2", 1)]
    assert desk.rows("id", "runs") == []


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("clock", ["of the database", "of the worker"])
def test_a_claim_that_its_worker_has_forgotten_ends(desk: Desk, broker: Broker, other: Other, clock: str) -> None:
    """On simulated time. In the first case it would not end by itself; in the second the marker lies in the future."""
    timeout_s, shift_s = (86_400, -200_000) if clock == "of the database" else (2, 200_000)
    desk.declare(lambda event, ctx: desk.note(ctx), timeout_s=timeout_s)
    marker = other.begins("1")
    desk.sql("update bothends_runs set opened = opened + :by where id = :id returning 1", by=shift_s, id=marker)
    publish(broker, desk, [("1", "a")])
    with working(desk, broker, lease_s=2.0):
        until(lambda: lag(desk, broker) == 0)
    assert (desk.attempts(), desk.rows("id", "runs")) == ([("1", 1)], [])


@only_sqlite
def test_markers_are_read_again_only_while_a_record_waits(
    desk: Desk, broker: Broker, other: Other, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks, markers = [], inbox.InboxSteps.markers
    monkeypatch.setattr(inbox.InboxSteps, "markers", lambda *given: (looks.append(1), markers(*given))[1])
    desk.declare(lambda event, ctx: desk.note(ctx))
    other.begins("of another partition")
    publish(broker, desk, [("1", "a")])
    with working(desk, broker) as worker:
        until(desk.effects)
        before, turns = len(looks), worker.loop_count
        until(lambda: worker.loop_count > turns + 30)
    assert len(looks) == before


@only_postgresql
def test_a_process_of_this_host_without_heartbeats_claims_nothing(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """As after SIGSTOP, when its sessions have been ended."""
    desk.declare(lambda event, ctx: None)
    with closing(Other(desk, monkeypatch, this_process(desk.store.dialect.has_server))) as frozen:
        frozen.begins("1")
        [before] = desk.run(desk.config.open_runs())
        desk.sql(f"delete from {desk.table('sessions')} where worker = :worker returning 1", worker=frozen.name)
        [after] = desk.run(desk.config.open_runs())
    assert [(one.alive, one.is_working) for one in (before, after)] == [(True, True), (True, False)]


@only_postgresql
def test_a_lease_that_has_run_out_stays_with_the_live_worker_that_runs_its_key(desk: Desk, other: Other) -> None:
    def fail(event: Placed, ctx: Any) -> None:
        raise Transient("not yet")

    def leased(worker: str, claim_s: float = HANG_S) -> list[bytes]:
        desk.sql(
            f"update {desk.table('blocked_keys')} set lease_until = lease_until - interval '1 hour' "
            "where consumer = :number returning 1",
            number=desk.config.number,
        )
        found = desk.run(desk.store.inbox.lease_due(desk.config.number, worker, lease_s=LEASE_S, most=10, claim_s=claim_s))
        return sorted(lease.key.key for lease in found)

    desk.declare(fail)
    desk.deliver(desk.record("1", "a"), desk.record("2", "b"))
    desk.forward(400.0)
    assert leased(other.name) == [b"a", b"b"]
    other.begins("1")
    assert leased("next") == [b"b"]
    assert leased(other.name, claim_s=0.0) == [b"a", b"b"]
    other.close()
    until(lambda: leased("next") == [b"a", b"b"])


def interrupt_the_database(desk: Desk, host: WorkerHost) -> None:
    if desk.store.dialect.has_server:
        background = "datname = current_database() and application_name = 'bothends host'"
        desk.sql(f"select pg_terminate_backend(pid) from pg_stat_activity where {background}")
    else:
        host.clock.note_error(StoreUnavailable("the file is locked"))
    until(lambda: host.clock.outage_at_s > -math.inf)


@pytest.mark.slow
@pytest.mark.parametrize("after_outage", [False, True], ids=["frozen", "after an outage"])
def test_taking_over_a_begun_retry_counts_as_a_crash_unless_the_database_was_down(
    desk: Desk, broker: Broker, after_outage: bool
) -> None:
    """The other worker's process lives. It begins when this worker has read the start markers of its assignment."""

    def handler(event: Placed, ctx: Any) -> None:
        if (ctx.message.id, ctx.attempt) == ("1", 1):
            raise Transient("not yet")
        desk.note(ctx)

    desk.declare(handler, retry=Retry(first_s=3600, cap_s=3600, crashes=1, then="pass")).deliver(desk.record("1", "a"))
    publish(broker, desk, [("2", "a")])
    with pytest.MonkeyPatch.context() as patch, working(desk, broker) as worker, closing(Other(desk, patch)) as other:
        until(lambda: lag(desk, broker) == 0)
        patch.setattr(inbox, "lives", lambda *_: True)
        other.begins("1", alone=True)
        publish(broker, desk, [("3", "b")])
        until(lambda: lag(desk, broker) == 0)
        if after_outage:
            interrupt_the_database(desk, worker.host)
        if desk.store.dialect.has_server:
            desk.sql(f"delete from {desk.table('sessions')} where worker = :worker returning 1", worker=other.name)
        expired = (
            "update {s}.blocked_keys set worker = :worker, lease_until = {lease:over_s}, next_at = {now} where consumer = :id"
        )
        admin = desk.store.admin
        desk.connection.execute(
            admin.change(expired, worker=other.name, over_s=-1.0, id=desk.config.number, **admin.lease_clock())
        )
        until(lambda: not desk.rows("id", "parked"))
    expected = (["3", "1", "2"], []) if after_outage else (["3", "2"], [("1", "worker_lost")])
    assert (desk.effects(), desk.rows("message_id, reason", "dead_letters")) == expected


@only_sqlite
def test_a_lock_does_not_excuse_the_death_of_a_process(desk: Desk, broker: Broker, other: Other) -> None:
    """On SQLite, each long run locks the database for the other workers."""
    desk.declare(lambda event, ctx: desk.note(ctx), timeout_s=HANG_S, retry=Retry(crashes=1))
    other.begins("1", alone=True)
    publish(broker, desk, [("1", "a")])
    with working(desk, broker) as worker:
        until(lambda: waits(worker))
        interrupt_the_database(desk, worker.host)
        other.close()
        until(lambda: lag(desk, broker) == 0)
    assert (desk.effects(), desk.rows("message_id, reason", "dead_letters")) == ([], [("1", "worker_lost")])


def reset_to_the_end(desk: Desk, broker: Broker) -> None:
    database, to = AdminDatabase("shop", desk.store, desk.connection), StartAt("latest")
    row = database.ask(consumer_row(desk.store.admin, desk.config.consumer.name))
    resets.reset(database, broker, row, resets.moves(broker, row, [TOPIC], to, None), AuditActor("anna", ""), to)


@pytest.mark.slow
@real_time
def test_a_run_that_a_reset_has_not_seen_does_not_commit_after_it(
    desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Here it begins while the reset waits for the group to be empty. That of a frozen worker is not seen either."""
    begun, go_on, runs, set_position = threading.Event(), threading.Event(), list[Run](), broker.set_position

    def handler(event: Placed, ctx: Any) -> None:
        begun.set()
        assert go_on.wait(HANG_S)
        ctx.begin()
        desk.note(ctx)

    def once_the_worker_has_left(*given: Any) -> None:
        runs.append(Run(desk, broker))
        assert begun.wait(HANG_S)
        runs[0].ask_to_stop()
        until(lambda: not assigned(runs[0].worker))
        set_position(*given)

    monkeypatch.setattr("bothends.engine.worker.worker.REVOKE_S", 0.0)
    monkeypatch.setattr(broker, "set_position", once_the_worker_has_left)
    desk.declare(handler, effects=True, timeout_s=HANG_S)
    publish(broker, desk, [("1", "a")])
    try:
        reset_to_the_end(desk, broker)
    finally:
        go_on.set()
        runs[0].stop()
    assert desk.effects() == []


@only_postgresql
def test_a_reset_is_refused_while_a_worker_with_a_heartbeat_runs_a_handler(desk: Desk, broker: Broker) -> None:
    begun, go_on = threading.Event(), threading.Event()
    desk.declare(lambda event, ctx: (begun.set(), go_on.wait(HANG_S)), timeout_s=HANG_S)
    desk.sql(f"delete from {desk.table('sessions')} returning 1")  # those of earlier tests, which the reset would watch
    publish(broker, desk, [("1", "a")])
    with working(desk, broker, lease_s=4.0):
        try:
            assert begun.wait(HANG_S)
            with pytest.raises(OperatorCommandRefused, match="is still running"):
                reset_to_the_end(desk, broker)
        finally:
            go_on.set()
