"""After their start, the consumers of a process join their groups together, and share the duties that follow."""

from collections.abc import Callable, Sequence
from contextlib import closing

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.log.memberships import _GroupHeartbeatTask
from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.engine.worker.maintenance_thread import MaintenanceThread
from bothends.runtime.threads import ComponentThreadGroup
from bothends.stores import open_store, schema
from bothends.stores.postgresql.connection import PostgresqlConnection
from tests.runtime.test_joint_start import MANY, TOPIC, ask, shop, start
from tests.waiting import until

pytestmark = pytest.mark.slow

TAKING = "token, epoch = p.epoch + 1"
DUTIES = ("set topic_ids = :ids", "r.opened <", "select r.id, r.worker", "running where consumer", '": "application:')
"""Parts of the statements that record topic ids, delete and read start markers, read open calls, and record the application."""


@pytest.fixture(params=["direct", pytest.param("pooler", marks=pytest.mark.needs("pgbouncer"))])
def url(request: pytest.FixtureRequest, pg_database: str) -> str:
    """The URL of a database in which all groups have positions, but no member and no topic ids."""

    def until_positioned(threads: ComponentThreadGroup) -> None:
        threads.start()
        until(lambda: ask(pg_database, "select count(*) from bothends.group_positions") == [(2 * MANY,)])

    schema.apply(open_store(pg_database))
    with closing(open_broker(pg_database)) as broker:
        broker.create_topic(TOPIC, 2)
    url = pg_database if request.param == "direct" else request.getfixturevalue("pooled")(pg_database, size=8)
    assert start(shop(url, MANY), until_positioned) == {}
    ask(pg_database, "update bothends.consumers set topic_ids = '{}'")
    return url


@pytest.fixture
def round_trips(url: str, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The statements of each round trip to the consumers' database, with their parameters."""
    sent: list[str] = []
    one, many = PostgresqlConnection.execute, PostgresqlConnection.execute_all
    monkeypatch.setattr(PostgresqlConnection, "execute", lambda self, sql: sent.append(repr(sql)) or one(self, sql))
    monkeypatch.setattr(PostgresqlConnection, "execute_all", lambda self, sqls: sent.append(repr(sqls)) or many(self, sqls))
    return sent


def join_at_once(monkeypatch: pytest.MonkeyPatch, before: Callable[[], object] = lambda: None) -> None:
    """Lets no member join before all can. Calls ``before`` just then."""

    def once_all_can(task: _GroupHeartbeatTask, memberships: Sequence) -> None:
        if len(memberships) == MANY and all(membership.logs for membership in memberships):
            monkeypatch.setattr(_GroupHeartbeatTask, "round", do_round)
            before()
            do_round(task, memberships)

    do_round = _GroupHeartbeatTask.round
    monkeypatch.setattr(_GroupHeartbeatTask, "round", once_all_can)


def maintain_at_once(monkeypatch: pytest.MonkeyPatch, before: Callable[[], object] = lambda: None) -> list[ConsumerMaintenance]:
    """Lets no maintenance round begin before all consumers have partitions. Calls ``before`` just then, and adds the consumers
    to the returned list."""

    def once_all_have(thread: MaintenanceThread, _: Sequence) -> None:
        until(lambda: sum(member.shared.wake.is_set() for member in thread.members) == MANY)
        monkeypatch.setattr(MaintenanceThread, "_advance_all_members", advance)
        before()
        members.extend(thread.members)

    members, advance = list[ConsumerMaintenance](), MaintenanceThread._advance_all_members
    monkeypatch.setattr(MaintenanceThread, "_advance_all_members", once_all_have)
    return members


def groups_with_partitions(url: str) -> set[str]:
    query = "select p.group_name from bothends.group_positions p join bothends.group_members m on m.token = p.member"
    return {group for (group,) in ask(url, query)}


def may_run(members: Sequence[ConsumerMaintenance]) -> set[str]:
    return {member.shared.group for member in members if member.shared.in_flight_lock.in_flight.unchecked_assignment() is None}


def test_all_members_take_their_partitions_in_one_round_trip(
    url: str, round_trips: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def until_assigned(threads: ComponentThreadGroup) -> None:
        threads.start()
        until(lambda: len(groups_with_partitions(url)) == MANY)

    join_at_once(monkeypatch)
    assert start(shop(url, MANY), until_assigned) == {}
    assert sum(TAKING in sent for sent in round_trips) == 1


def test_a_locked_position_delays_only_its_own_group(url: str, pg_database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def while_locked(threads: ComponentThreadGroup) -> None:
        with psycopg.connect(pg_database) as other:
            query = "select from bothends.group_positions where group_name = 'shop.c1' for update"
            join_at_once(monkeypatch, lambda: other.execute(query))
            threads.start()
            until(lambda: len(groups_with_partitions(url)) >= MANY - 1)
            assert "shop.c1" not in groups_with_partitions(url)
        until(lambda: len(groups_with_partitions(url)) == MANY)

    assert start(shop(url, MANY), while_locked) == {}


def test_each_duty_after_an_assignment_takes_one_round_trip_for_all(
    url: str, round_trips: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def until_done(threads: ComponentThreadGroup) -> None:
        threads.start()
        until(lambda: len(may_run(members)) == MANY and all(member.applications for member in members))
        places.extend([place for place, sent in enumerate(round_trips) if duty in sent] for duty in DUTIES)

    members, places = maintain_at_once(monkeypatch, round_trips.clear), list[list[int]]()
    assert start(shop(url, MANY), until_done) == {}
    assert [len(found) for found in places] == [1] * len(DUTIES)
    assert places == sorted(places)
    assert ask(url, "select count(*) from bothends.consumers where topic_ids <> '{}'") == [(MANY,)]


def test_a_locked_row_delays_only_the_duties_of_its_own_consumer(
    url: str, pg_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def while_locked(threads: ComponentThreadGroup) -> None:
        with psycopg.connect(pg_database) as other:
            query = "select from bothends.consumers where name = 'shop.c1' for no key update"
            members = maintain_at_once(monkeypatch, lambda: other.execute(query))
            threads.start()
            until(lambda: len(may_run(members)) >= MANY - 1)
            assert "shop.c1" not in may_run(members)
        until(lambda: len(may_run(members)) == MANY)

    assert start(shop(url, MANY), while_locked) == {}
