"""What a supervisor renews for a worker whose handler holds the interpreter's lock, and what that means for a verdict."""

from __future__ import annotations

from contextlib import closing

import psycopg
import pytest

from bothends.core.consuming import HandlerTimeout
from bothends.engine.handling.transactions.verdict import (
    StalledConnectionSide,
    UnattributedFailure,
    may_be_excused,
    verdict_at_end,
)
from bothends.runtime.lease_renewer import ChildProcessLeaseRenewer, WorkerLeaseLocation
from bothends.stores.leased import renew_all
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Sql, run
from bothends.testing.clock import earlier
from tests.engine.worker.conftest import Desk
from tests.engine.worker.test_parking import failing_once, lease
from tests.waiting import HANG_S, until

LEASE_S = 4 * HANG_S


def leased_by_a(desk: Desk) -> ExternalCallPrimaryKey:
    """Gives the worker ``a`` a key and a call."""
    failing_once(desk, "1", first_s=0.0)
    desk.deliver(desk.record("1", "k"))
    assert lease(desk, "a", LEASE_S)
    effect = ExternalCallPrimaryKey(consumer=desk.config.number, source="shop", message_id="1", name="charge")
    desk.run(desk.store.effects.start(effect, key="k", worker="a", lease_s=LEASE_S))
    return effect


def forward(desk: Desk, seconds: float) -> None:
    desk.forward(seconds)
    desk.run(earlier(desk.store, "effects", ["lease_until"], seconds))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("worker", "after", "kept"),
    [("a", 0.75, True), ("b", 0.75, False), ("a", 2.5, False)],
    ids=["its own", "another's", "long over"],
)
def test_the_leases_of_one_worker_are_renewed(desk: Desk, worker: str, after: float, kept: bool) -> None:
    effect = leased_by_a(desk)
    forward(desk, after * LEASE_S)
    desk.run(renew_all(desk.store, worker, LEASE_S))
    forward(desk, 0.75 * LEASE_S)
    assert desk.run(desk.store.effects.read(effect, worker="c", lease_s=LEASE_S)).leased is kept
    assert (lease(desk, "c", LEASE_S) == []) is kept


def test_a_stand_in_renews_on_a_connection_of_its_own(desk: Desk) -> None:
    leased_by_a(desk)
    ends = f"select lease_until from {desk.table('effects')}"
    stand_in = ChildProcessLeaseRenewer("work-0", [WorkerLeaseLocation(desk.store.url, desk.store.schema, "a", 2 * LEASE_S)])
    try:
        before = desk.sql(ends)
        stand_in.renew(True)
        until(lambda: desk.sql(ends) > before)
    finally:
        stand_in.end()


def test_a_stand_in_that_cannot_ask_for_the_password_says_so_in_advance(caplog: pytest.LogCaptureFixture) -> None:
    stand_in = ChildProcessLeaseRenewer(
        "work-0", [WorkerLeaseLocation("postgresql://127.0.0.1:1/shop?password_from=nowhere:token", "bothends", "a", 4.0)]
    )
    try:
        until(lambda: "leases_not_renewed" in caplog.text)
    finally:
        stand_in.end()


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_a_workers_sessions_are_renewed_although_its_transaction_has_locked_its_key(desk: Desk) -> None:
    leased_by_a(desk)
    with closing(desk.store.connect()) as first, closing(desk.store.connect()) as second:
        mine, _ = (run(desk.store.sessions.of(w).open(c.driver, LEASE_S), c) for w, c in (("a", first), ("b", second)))
        first.begin()
        first.execute(Sql(f"select from {desk.table('blocked_keys')} for update"))
        before = set(desk.run(desk.store.sessions.heartbeats()))
        desk.sql("select set_config('lock_timeout', '1ms', false)")
        desk.run(renew_all(desk.store, "a", LEASE_S))
        assert [one.session for one in set(desk.run(desk.store.sessions.heartbeats())) - before] == [mine]


@pytest.mark.parametrize(
    ("silence", "excused"), [(StalledConnectionSide.COMPUTING, True), (StalledConnectionSide.PROCESS, False)]
)
def test_a_transaction_that_was_ended_while_a_handler_computed_is_a_timeout_that_may_be_excused(
    silence: StalledConnectionSide, excused: bool
) -> None:
    """As an outage it would cost nothing, and so be repeated for ever."""
    found = verdict_at_end(psycopg.OperationalError("server closed the connection unexpectedly"), silence)
    assert isinstance(found, UnattributedFailure)
    assert isinstance(found.error, HandlerTimeout)
    assert may_be_excused(found.error, silence) is excused
    assert not may_be_excused(HandlerTimeout("the handler ran longer than timeout_s=30"), silence)
