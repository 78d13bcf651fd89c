"""The database or the way to it misbehaves under correct handlers. One attempt is allowed, so any charge is a dead letter."""

import psycopg
import pytest

from tests.engine.ownership.conftest import BOTH, Site, let_pass
from tests.engine.ownership.network import Network

ONCE = [(id, 1) for id in BOTH], []
"""Each task took effect once, in its first attempt, and none is dead."""


@pytest.mark.slow
def test_a_handler_that_returns_while_an_answer_is_delayed_is_not_charged(site: Site, network: Network) -> None:
    site.start(*BOTH, through=network)
    site.begin(*BOTH)
    network.flows_to_handlers.clear()
    let_pass(2.0)  # half a lease: time for any other thread that sends on a handler's connection
    site.open_gates(*BOTH)
    site.until(network.holds_an_answer.is_set)
    let_pass(1.5)
    network.flows_to_handlers.set()
    assert site.settled(2) == ONCE, site.dead()


def slow_handlers_in_two_workers_beside_a_relay(site: Site, **options: object) -> None:
    for consumer in BOTH:
        site.start(consumer, **options)
    site.start(relay=True, **options)
    site.begin(*BOTH)


@pytest.mark.slow
def test_a_stall_of_the_database_ends_no_session_of_a_handler(site: Site, network: Network) -> None:
    """The stall may begin during one of the worker's own short transactions, whose idle timeout is shorter than the stall.
    The server must end no other session."""
    slow_handlers_in_two_workers_beside_a_relay(site, through=network)
    let_pass(1.0)  # everybody sees the open transactions
    network.flows.clear()
    let_pass(10.0)
    network.flows.set()
    let_pass(5.0)  # more than a lease
    assert site.unlocked() == []
    site.open_gates(*BOTH)
    assert site.settled(2) == ONCE
    assert list(map(site.runs, BOTH)) == [1, 1]
    assert site.ended_sessions() == (0, network.idle_timeouts_outside_handlers())


@pytest.mark.slow
def test_a_table_that_keeps_maintenance_waiting_ends_no_session(site: Site) -> None:
    slow_handlers_in_two_workers_beside_a_relay(site, lease_s=2.0)
    with psycopg.connect(site.database) as other:
        other.execute("lock table bothends.parked")
        site.until(lambda: site.sql("select count(*) from pg_locks where not granted")[0][0] >= 2)
        let_pass(5.0)  # more than two leases
    site.open_gates(*BOTH)
    assert site.settled(2) == ONCE
    assert site.ended_sessions() == (0, 0)


@pytest.fixture
def _movable_clock(pg_database: str) -> None:
    """Puts functions before PostgreSQL's own that add the hours of the sequence ``moved.hours``. No snapshot hides those."""
    with psycopg.connect(pg_database, autocommit=True) as connection:
        connection.execute("create schema moved; create sequence moved.hours minvalue -24 start 0")
        for clock in ("clock_timestamp", "statement_timestamp", "transaction_timestamp", "now"):
            connection.execute(
                f"create function moved.{clock}() returns timestamptz language sql as "
                f"$$ select pg_catalog.{clock}() + last_value * interval '1 hour' from moved.hours $$"
            )
        connection.execute(f"alter database {connection.info.dbname} set search_path = public, moved, pg_catalog")


@pytest.mark.slow
@pytest.mark.usefixtures("_movable_clock")
def test_a_jump_of_the_databases_clock_ends_no_session(site: Site) -> None:
    slow_handlers_in_two_workers_beside_a_relay(site)
    for hours in (5, -5):
        site.sql(f"select setval('moved.hours', {hours})")
        site.until(
            lambda hours=hours: (
                site.sql(
                    "select distinct round(extract(epoch from seen_at - pg_catalog.now()) / 3600) from bothends.consumers",
                )
                == [(hours,)]
            )
        )
        let_pass(5.0)  # more than a lease
    assert site.unlocked() == []
    site.open_gates(*BOTH)
    assert site.settled(2) == ONCE
    assert site.ended_sessions() == (0, 0)


def test_a_backstop_that_strikes_early_costs_no_attempt(site: Site) -> None:
    """PostgreSQL's own timeouts go by its wall clock, so a real jump forward has this effect. ``_movable_clock`` has not."""
    site.start(*BOTH, lease_s=60.0)
    for consumer in BOTH:
        site.send(consumer, "wait for the backstop")
    site.until(lambda: site.ended_sessions() == (0, 2))
    site.open_gates(*BOTH)
    assert site.settled(2) == ONCE


@pytest.mark.slow
def test_a_commit_that_is_always_too_slow_and_then_fails_is_charged(site: Site) -> None:
    with psycopg.connect(site.database) as connection:
        connection.execute(
            "create function refuse() returns trigger language plpgsql as $$ begin perform pg_sleep(6); raise 'no'; end $$;"
            "create constraint trigger refuse after insert on effects initially deferred for each row "
            "execute function refuse()"
        )
    site.start(*BOTH, timeout_s=1.0, lease_s=4.0)
    for consumer in BOTH:
        site.send(consumer)
    site.until(lambda: len(site.dead()) == 2 or max(map(site.runs, BOTH)) > 3)
    assert (site.effects(), [id for id, _, _ in site.dead()]) == ([], BOTH)


@pytest.mark.slow
@pytest.mark.parametrize(("first", "runs"), [("commit", 2), ("answer", 1)])
def test_a_commit_that_is_never_answered_ends(site: Site, network: Network, first: str, runs: int) -> None:
    site.start(*BOTH, through=network, timeout_s=5.0, lease_s=2.0)
    site.begin(*BOTH)
    network.swallow(first)
    site.open_gates(*BOTH)
    site.until(lambda: network.swallowed() == 2)
    site.until(lambda: site.acknowledged() == 2)
    assert site.settled(2) == ONCE
    assert [site.runs(id) for id in BOTH] == [runs, runs]
