"""Members of a broker that keeps no groups, as processes: killed, frozen, and cut off from the database of their group."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing, StartAt
from bothends.brokers.log import group_membership as memberships
from bothends.brokers.log.groups import GroupDatabaseConnection
from bothends.brokers.log.log import ConsumerGroupMember
from bothends.brokers.log.memberships import GroupMembershipManager
from bothends.stores import Store, open_store
from bothends.stores.groups import GroupPartitionOffset
from bothends.stores.steps import Sql, run
from bothends.testing.conformance.members import CollectingTestConsumer, publish
from tests.brokers.patience import LONG_S, returned, running
from tests.stores.conftest import pg15_url, sqlite_url  # noqa: F401
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")

MEMBER = """
    import sys
    from bothends.brokers import open_broker
    from bothends.brokers.contract import StartAt
    from bothends.brokers.log import groups
    from bothends.stores import open_store

    url, store, topic, lease_s = sys.argv[1:]
    groups.LEASE_S = float(lease_s)
    nothing = lambda *_: None
    broker = open_broker(url).grouped(open_store(store))
    member = broker.subscribe(topic, [topic], start=StartAt(), member="other", assigned=nothing, revoked=nothing)
    while True:
        got = member.poll(10, 0.1)
        member.ack([record.origin for record in got if record.origin.offset < 5])
        for record in got:
            print(record.origin.offset, flush=True)
"""


@pytest.fixture(params=[pytest.param("pg15_url", marks=pytest.mark.needs("postgresql")), "sqlite_url"])
def store(request: pytest.FixtureRequest) -> Store:
    return open_store(request.getfixturevalue(request.param))


@pytest.fixture
def broker(redis_url: str, store: Store) -> Iterator[Broker]:
    broker = open_broker(redis_url)
    yield broker.grouped(store)
    broker.close()


@pytest.fixture
def topic(broker: Broker, topic_prefix: str) -> Iterator[str]:
    """Two partitions with twenty records each, and a group of the same name."""
    name = f"{topic_prefix}t"
    broker.create_topic(name, 2)
    keys = [b"k%d" % n for n in range(40)]
    publish(broker, [Outgoing(name, key, b"", []) for key in keys])
    yield name
    broker.delete_topic(name)


@pytest.fixture
def process(redis_url: str, store: Store, topic: str) -> Iterator[subprocess.Popen[str]]:
    """Another member, which has read something."""
    with running([sys.executable, "-c", textwrap.dedent(MEMBER), redis_url, store.url, topic, str(LONG_S)]) as process:
        assert returned(process.stdout.readline)
        yield process


def replacement(broker: Broker, store: Store, topic: str) -> CollectingTestConsumer:
    """Ends the lease of the other member, and returns a member that has its partitions."""
    reader = CollectingTestConsumer(broker, topic, topic)
    with closing(store.connect_groups()) as connection:

        def lease_ends() -> None:
            """Again and again, since a last heartbeat may still be on its way to the database."""
            connection.execute(
                store.groups._sql(
                    "update {s}.group_members set seen = {seconds} - :age_s where name = 'other'", age_s=LONG_S + 1
                )._replace(rows=False)
            )
            reader.poll()

        until(lambda: len(reader.held) == 2, meanwhile=lease_ends)
    return reader


@pytest.mark.slow
def test_a_killed_member_is_replaced_within_its_lease(
    broker: Broker, store: Store, topic: str, process: subprocess.Popen[str]
) -> None:
    process.kill()
    process.wait(HANG_S)
    reader = replacement(broker, store, topic)
    reader.read(30)
    for number in (0, 1):
        offsets = [record.origin.offset for record in reader.records if record.origin.partition == number]
        assert offsets == list(range(offsets[0], offsets[-1] + 1))
        assert offsets[0] <= 5, "what was not acknowledged comes again"
    reader.close()


@pytest.mark.slow
def test_a_member_that_thaws_moves_nothing(broker: Broker, store: Store, topic: str, process: subprocess.Popen[str]) -> None:
    with closing(store.connect_groups()) as holder:
        holder.begin()  # takes SQLite's lock: frozen while it writes, the member would keep that
        os.kill(process.pid, signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
    reader = replacement(broker, store, topic)
    held = {lag.partition: lag.position for lag in broker.lag(topic, [topic])}
    os.kill(process.pid, signal.SIGCONT)
    until(lambda: reader.poll() is not None and len(reader.held) == 1)
    mine = next(iter(reader.held)).number
    assert {lag.partition: lag.position for lag in broker.lag(topic, [topic])}[mine] == held[mine]
    reader.close()


def test_a_member_that_was_replaced_during_its_poll_stores_no_position(broker: Any, store: Store, topic: str) -> None:
    """With ``at_most_once`` a poll delivers the records whose position is stored, and the successor would deliver them too."""
    member, successor = (ConsumerGroupMember(topic, "the name", (topic,), StartAt()) for _ in range(2))
    with closing(GroupMembershipManager(store, broker.open_records).create_membership(at_most_once=True)) as membership:
        membership.join(member)
        held = until(lambda: membership.beat(member, ()).held)
        assert membership.store(topic, {one: claim._replace(position=1) for one, claim in held.items()}) == set(held)
        broker._groups.join(successor)
        until(lambda: membership.ended)
        assert membership.store(topic, {one: claim._replace(position=2) for one, claim in held.items()}) == set()
        assert {lag.position for lag in broker.lag(topic, [topic])} == {1}


@pytest.mark.parametrize("pooled", [False, True], ids=["with a new connection", "with the same connection"])
def test_a_position_from_before_a_failover_is_not_stored_after_it(
    broker: Any, store: Store, topic: str, monkeypatch: pytest.MonkeyPatch, pooled: bool
) -> None:
    """The standby has the member's epoch, but not the effects of what it has settled since. No heartbeat tells it in time."""
    members = GroupMembershipManager(store, broker.open_records)

    def runs_on(server):
        def ask():
            yield from ()
            return server

        monkeypatch.setattr(store.sessions, "server", ask)
        monkeypatch.setattr(type(store.groups), "_server", f"'{server}'")

    def store_at(claims, position):
        if not pooled:
            members.connection.close()
        membership.store(topic, {one: claim._replace(position=position) for one, claim in claims.items()})
        until(lambda: not membership.to_store)
        return [lag.position for lag in broker.lag(topic, [topic])]

    runs_on("primary")
    monkeypatch.setattr("bothends.brokers.log.groups.SqlConsumerGroupStore.beat_s", LONG_S)
    member = ConsumerGroupMember(topic, "the name", (topic,), StartAt())
    with closing(members.create_membership(at_most_once=False)) as membership:
        membership.join(member)
        before = until(lambda: membership.beat(member, ()).held)
        assert store_at(before, 3) == [3, 3]
        runs_on("standby")
        assert store_at(before, 8) == [3, 3]
        monkeypatch.setattr("bothends.brokers.log.groups.SqlConsumerGroupStore.beat_s", 0.01)
        assert store_at(before, 8) == [3, 3]
        until(lambda: all(claim.epoch != before[one].epoch for one, claim in membership.beat(member, ()).held.items()))
        after = membership.beat(member, ()).held
        assert [claim.position for claim in after.values()] == [3, 3]
        assert store_at(before, 8) == [3, 3]
        assert store_at(after, 4) == [4, 4]


def test_the_first_answer_of_another_server_confirms_no_claim(
    broker: Any, store: Store, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failed heartbeat, it is the question for the member's partitions that connects anew, and meets the standby."""
    server, answers = "primary", []

    def ask():
        yield from ()
        return server

    monkeypatch.setattr(store.sessions, "server", ask)
    monkeypatch.setattr(type(store.groups), "_server", "null")
    monkeypatch.setattr("bothends.brokers.log.groups.SqlConsumerGroupStore.beat_s", LONG_S)
    members, member = (
        GroupMembershipManager(store, broker.open_records),
        ConsumerGroupMember(topic, "the name", (topic,), StartAt()),
    )
    with closing(members.create_membership(at_most_once=False)) as membership:
        membership.join(member)
        before = until(lambda: membership.beat(member, ()).held)
        until(lambda: not membership.firsts)
        server = "standby"
        members.connection.close()
        monkeypatch.setattr(membership, "answered", lambda answer, _: answers.append(answer))
        with members.changed:
            membership.decided_from = None
            members.changed.notify_all()
        until(lambda: answers)
        assert [answers[0].held[one].epoch == claim.epoch for one, claim in before.items()] == [False, False]


def test_polls_do_not_wait_for_a_database_that_does_not_answer(
    broker: Broker, store: Store, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A poll that hangs would look like a handler that hangs, and a healthy message would die for it."""
    asking, ask = set[str](), GroupDatabaseConnection.run
    monkeypatch.setattr(
        GroupDatabaseConnection, "run", lambda *given: asking.add(threading.current_thread().name) or ask(*given)
    )
    reader = CollectingTestConsumer(broker, topic, topic)
    reader.read(40)
    holder = store.connect_groups()
    holder.begin()
    table = store.admin.table
    holder.execute(
        Sql(
            f"update {table('group_members')} set seen = seen"
            if store.dialect.name == "sqlite"
            else f"lock table {table('group_members')}, {table('group_positions')}",
            rows=False,
        )
    )
    publish(broker, [Outgoing(topic, b"k", b"late", [])])
    reader.read(41)  # the last answer still counts
    monkeypatch.setattr(
        "bothends.brokers.log.group_membership.time",
        SimpleNamespace(monotonic=lambda: time.monotonic() + LONG_S, sleep=time.sleep),
    )
    reader.subscription._beat_at = 0.0
    publish(broker, [Outgoing(topic, b"k", b"later", [])])
    assert returned(reader.poll) == [], "its lease is over: another member may have its partitions"
    assert asking == {"bothends-groups"}, "a worker takes a poll that waits for a handler that hangs"
    reader.ack()
    monkeypatch.setattr("bothends.brokers.log.memberships.time", memberships.time)
    holder.rollback()
    holder.close()
    reader.read(42)
    reader.ack()
    assert reader.taken == [], "nobody else came meanwhile, so it goes on where it was"
    reader.close()
    assert sum(lag.high - lag.position for lag in broker.lag(topic, [topic])) == 0


def test_members_are_alive_while_a_handler_holds_the_database(
    redis_url: str,
    sqlite_url: str,  # noqa: F811
    topic_prefix: str,
) -> None:
    """SQLite has one write lock for the whole file; groups have a file of their own."""
    store = open_store(sqlite_url)
    broker = open_broker(redis_url).grouped(store)
    broker.create_topic(topic_prefix, 1)
    holder = store.connect()
    holder.begin()
    reader = CollectingTestConsumer(broker, topic_prefix, topic_prefix)
    reader.ready(1)
    publish(broker, [Outgoing(topic_prefix, b"k", b"", [])])
    reader.read(1)
    reader.ack()
    reader.close()
    assert broker.lag(topic_prefix, [topic_prefix])[0].position == 1
    holder.rollback()
    holder.close()
    broker.delete_topic(topic_prefix)
    broker.close()


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_members_lock_positions_in_one_order(pg15_url: str) -> None:  # noqa: F811
    """The plan of an update decides in which order it locks rows, and two plans could wait for each other. Here the rows lie
    in another order than their numbers."""
    store, count = open_store(pg15_url), 300
    member, operator, outsider = (store.connect_groups(name=name) for name in ("member", "operator", "outsider"))
    for number in reversed(range(count)):
        run(store.groups.begin("g", "t", "log", {number: 0}), member)
    positions = store.admin.table("group_positions")
    member.execute(Sql(f"analyze {positions}"))
    operator.begin()
    operator.execute(Sql(f"select from {positions} where group_name = 'g' and number = 0 for update"))
    storing = threading.Thread(
        target=run,
        args=(store.groups.store("g", [GroupPartitionOffset("log", number, 0, 1) for number in range(count)]), member),
    )
    storing.start()
    until(
        lambda: bool(
            outsider.execute(
                Sql(
                    "select from pg_stat_activity where application_name = 'member' and wait_event_type = 'Lock' "
                    "and datname = current_database()"
                )
            ).rows
        )
    )
    free = outsider.execute(Sql(f"select number from {positions} where group_name = 'g' for update skip locked")).rows
    operator.rollback()
    storing.join(HANG_S)
    assert not storing.is_alive()
    assert len(free) == count - 1, "it has locked none of those behind it"
    assert [one.position for one in run(store.groups.positions("g"), member)] == [1] * count
    for connection in (member, operator, outsider):
        connection.close()
