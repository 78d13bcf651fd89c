"""A relay that cannot reach the broker hands its work over to one that can, and only then."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import psycopg
import pytest

from bothends.admin.health import of_outbox
from bothends.admin.outbox_numbers import outbox_status
from bothends.base.system.waiting import while_waiting
from bothends.brokers import open_broker
from bothends.brokers.contract import BatchReport, Outgoing, Publisher
from bothends.cli.status import _print_outbox
from bothends.core.lanes import lane
from bothends.engine.relay.events import PublishingPausedNotice, PublishingResumed, RelayRegistered
from bothends.engine.relay.handover import STANDBY_PING_EVERY_S
from bothends.errors import Blame, PublishError
from bothends.stores.postgresql.log_tables import PostgresqlBrokerClient
from bothends.stores.postgresql.wal.replication import ReplicationConnection
from bothends.stores.steps import run
from tests.engine.relay.conftest import NEVER_S, Rig, Running
from tests.engine.relay.test_log_messages import say
from tests.engine.relay.unruly import Unruly, UnrulyPublisher, refuse
from tests.waiting import HANG_S

KEYS = [b"k%d" % n for n in range(8)]
PROBES = 12
"""With the product's own pauses, so many failed probes take more than twice as long as a handover."""


class Route(Unruly):
    """One host's way to the broker. What is sent while it is down arrives when it is restored, even if the publisher was
    abandoned meanwhile."""

    def __init__(self, rig: Rig) -> None:
        super().__init__(rig.broker.real)
        self.on_their_way: list[Outgoing] = []
        self.wait_s = 0.0
        """How long each request waits for an answer while the route is down, in simulated time."""
        self.pings = 0

    def cluster_id(self) -> str:
        if self.down.is_set():
            raise refuse(Blame.BROKER, "unreachable")
        return self.real.cluster_id()

    def ping(self, timeout_s: float) -> None:
        self.pings += 1
        if self.down.is_set():
            time.sleep(min(self.wait_s, timeout_s))
        super().ping(timeout_s)

    def publisher(self, name: str) -> Publisher:
        return RoutedPublisher(self, name)

    def restore(self) -> None:
        late = self.real.publisher("late")
        if self.on_their_way:
            late.send(1, self.on_their_way)
        late.close(NEVER_S)
        self.down.clear()


class RoutedPublisher(UnrulyPublisher):
    def __init__(self, route: Route, name: str) -> None:
        super().__init__(route, name)
        self._route = route
        self._unsent: list[tuple[int, Sequence[Outgoing]]] = []

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        self._unsent.append((batch, records))
        if self._route.down.is_set():
            self._route.on_their_way += records

    def poll(self, timeout_s: float) -> list[BatchReport]:
        if self._route.down.is_set():
            time.sleep(self._route.wait_s if self._unsent else 0)
        else:
            while self._unsent:
                super().send(*self._unsent.pop(0))
        return super().poll(timeout_s)

    def pending(self) -> int:
        return super().pending() + len(self._unsent)


class Pair:
    """Two relays, each with a route of its own. The first one has started earlier, so it reads the log if either does."""

    def __init__(self, rig: Rig, **second: Any) -> None:
        self.rig = rig
        self.rounds = 0
        if not rig.stage:
            rig.haste.setattr("bothends.engine.relay.handover.PING_EVERY_S", 0.05)
            rig.haste.setattr("bothends.engine.relay.handover.HANDOVER_AFTER_S", 0.2)
        rig.broker.create_topic("t", 3)
        self.first_route, self.second_route = Route(rig), Route(rig)
        self.source = {"auto": "wal"}.get(rig.source, rig.source)
        self.first = rig.start(name="first", broker=self.first_route, wal_budget_mb=0 if self.source == "message" else 1024)
        rig.until(lambda: self.shown("source", "lanes") == {"first": (self.source, 64)})
        self.second = rig.start(name="second", broker=self.second_route, **second)
        self.shares = {"first": (32,), "second": (32,)} if self.source == "poll" else {"first": (64,), "second": (0,)}
        rig.until(lambda: self.shown("lanes") == self.shares)

    def status(self) -> Any:
        return run(outbox_status(self.rig.store.admin), self.rig.connection)

    def shown(self, *fields: str) -> dict[str, tuple[Any, ...]]:
        return {relay["name"]: tuple(relay[field] for field in fields) for relay in self.status()["relays"]}

    def add_to_each_key(self) -> None:
        for key in KEYS:
            (say if self.source == "message" else Rig.add)(self.rig, "t", key, b"%d" % self.rounds)
        self.rounds += 1

    def all_arrived_in_order(self) -> bool:
        expected = [b"%d" % n for n in range(self.rounds)]
        return all(list(dict.fromkeys(self.rig.bodies("t", key))) == expected for key in KEYS)

    def await_probes(self, relay: Running) -> None:
        for _ in range(PROBES):
            before = len(relay.saw(PublishingPausedNotice))
            self.rig.until(lambda before=before: len(relay.saw(PublishingPausedNotice)) > before)

    def cut_off_first(self) -> None:
        self.first_route.down.set()
        self.add_to_each_key()
        self.await_probes(self.first)
        assert len(self.first.saw(RelayRegistered)) == 2 or not self.rig.stage, "it has kept its work"
        self.rig.until(lambda: self.shown("state", "lanes") == {"first": ("paused", 0), "second": ("ok", 64)})

    def has_moved_nothing(self) -> bool:
        registrations = [len(relay.saw(RelayRegistered)) for relay in (self.first, self.second)]
        return registrations == [1, 1] and self.shown("lanes") == self.shares


@pytest.fixture(
    params=[
        "sqlite",
        *(pytest.param(source, marks=pytest.mark.needs("postgresql")) for source in ("poll", "auto", "wal", "message")),
    ]
)
def pair(request: pytest.FixtureRequest) -> Pair:
    rig: Rig = request.getfixturevalue("sqlite" if request.param == "sqlite" else "pg_log")
    rig.source = "poll" if request.param == "sqlite" else request.param
    return Pair(rig)


@pytest.mark.slow
def test_a_relay_that_is_cut_off_hands_over_and_rejoins(pair: Pair) -> None:
    rig = pair.rig
    pair.add_to_each_key()
    rig.until(pair.all_arrived_in_order)
    pair.cut_off_first()
    pair.add_to_each_key()
    rig.until(pair.all_arrived_in_order)
    rig.until(lambda: pair.shown("source") == {"first": ("standby",), "second": (pair.source,)})

    assert pair.first_route.on_their_way
    pair.first_route.restore()
    lanes = 32 if pair.source == "poll" else 0
    rig.until(lambda: pair.shown("state", "detail", "lanes") == {"first": ("ok", "", lanes), "second": ("ok", "", 64 - lanes)})
    pair.add_to_each_key()
    rig.until(pair.all_arrived_in_order)
    assert len({dict(record.headers)["ce_id"] for record in rig.records("t")}) == pair.rounds * len(KEYS)

    pair.second.stop()
    pair.add_to_each_key()
    rig.until(pair.all_arrived_in_order)


def test_nothing_moves_while_the_broker_is_down_for_all(pair: Pair) -> None:
    pair.second_route.down.set()
    pair.first_route.down.set()
    pair.add_to_each_key()
    pair.await_probes(pair.first)
    pair.rig.until(lambda: pair.shown("state") == {"first": ("paused",), "second": ("paused",)})
    if pair.source == "message":
        pair.rig.until(lambda: pair.status()["waiting"] == len(KEYS))
    assert pair.has_moved_nothing()
    pair.first_route.restore()
    pair.second_route.restore()
    pair.rig.until(pair.all_arrived_in_order)


@pytest.mark.slow
def test_an_idle_relay_is_not_assumed_to_reach_the_broker(sqlite: Rig) -> None:
    """Nor does the end of the outage move anything, although the idle relay may notice it first."""
    pair = Pair(sqlite)
    pair.second_route.down.set()
    pair.first_route.down.set()
    key = next(key for key in KEYS if owner_of(sqlite, key) == "first")
    sqlite.add("t", key, b"0")
    pair.await_probes(pair.first)
    assert pair.shown("state") == {"first": ("paused",), "second": ("ok",)}
    pair.second_route.restore()
    sqlite.until(lambda: pair.shown("detail")["second"] == ("reaches the broker",))
    before = pair.first_route.pings
    sqlite.until(lambda: pair.first_route.pings > before)
    pair.first_route.restore()
    sqlite.until(sqlite.drained)
    assert pair.has_moved_nothing()


def owner_of(rig: Rig, key: bytes) -> str:
    query = "select name from bothends_relays r join bothends_relay_lanes l on l.relay = r.id where lane = :lane"
    return str(rig.sql(query, lane=lane(key))[0][0])


@pytest.mark.slow
def test_requests_that_wait_for_seconds_cost_no_lease(sqlite: Rig) -> None:
    """If packets are dropped, a client waits for its own timeout in each poll."""
    pair = Pair(sqlite)
    for route in (pair.first_route, pair.second_route):
        route.wait_s = 2.0
        route.down.set()
    sqlite.add("t", next(key for key in KEYS if owner_of(sqlite, key) == "first"), b"0")
    pair.await_probes(pair.first)
    assert pair.has_moved_nothing()


@pytest.mark.slow
def test_events_that_the_broker_refuses_are_not_passed_back_and_forth(sqlite: Rig) -> None:
    pair = Pair(sqlite)
    for route in (pair.first_route, pair.second_route):
        route.judge = lambda record: refuse(Blame.BROKER, "storage")
    sqlite.add("t", next(key for key in KEYS if owner_of(sqlite, key) == "first"), b"0")
    pair.await_probes(pair.first)
    assert pair.first.saw(PublishingResumed)
    assert pair.second_route.pings
    assert pair.has_moved_nothing()


@pytest.mark.slow
def test_a_relay_without_a_broker_of_its_own_is_given_nothing(sqlite: Rig) -> None:
    pair = Pair(sqlite, has_own_broker=False)
    pair.first_route.down.set()
    pair.add_to_each_key()
    pair.await_probes(pair.first)
    assert pair.has_moved_nothing()


@pytest.mark.slow
def test_a_relay_of_an_earlier_release_is_given_nothing(sqlite: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is shown as ok for as long as it has nothing to publish, and never pings for other relays."""
    monkeypatch.setattr("bothends.engine.relay.handover.RelayHandover.ping_if_due", lambda *_, **__: None)
    pair = Pair(sqlite)
    pair.first_route.down.set()
    pair.add_to_each_key()
    pair.await_probes(pair.first)
    assert pair.has_moved_nothing()


@pytest.mark.slow
def test_work_is_handed_back_if_the_other_route_fails_later(sqlite: Rig) -> None:
    pair = Pair(sqlite)
    pair.cut_off_first()
    pair.second_route.down.set()
    pair.add_to_each_key()
    pair.await_probes(pair.second)
    assert pair.shown("lanes") == {"first": (0,), "second": (64,)}
    pair.first_route.restore()
    sqlite.until(pair.all_arrived_in_order)
    assert pair.shown("lanes") == {"first": (64,), "second": (0,)}


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_the_last_relay_moves_messages_into_the_table_although_it_has_handed_over(pg_log: Rig) -> None:
    pg_log.source = "message"
    pair = Pair(pg_log)
    pair.cut_off_first()
    pg_log.until(pair.all_arrived_in_order)
    pair.second.stop()
    pair.add_to_each_key()
    pg_log.until(lambda: pair.status()["waiting"] >= len(KEYS))
    pair.first_route.restore()
    pg_log.until(pair.all_arrived_in_order)


@pytest.mark.slow
def test_operators_learn_which_relay_is_cut_off(
    sqlite: Rig, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    caplog.set_level("INFO", "bothends")
    pair = Pair(sqlite)
    pair.cut_off_first()
    [finding] = of_outbox("outbox", pair.status())
    assert finding.kind == "relay_trouble"
    assert "relay first is paused: it cannot reach the broker, and has handed its work over" in finding.what
    _print_outbox(pair.status() | {"name": "shop"})
    assert finding.what in " ".join(capsys.readouterr().out.split())
    pair.first_route.restore()
    sqlite.until(lambda: not of_outbox("outbox", pair.status()))
    assert [sum(event in line for line in caplog.messages) for event in ("relay_handed_over", "relay_rejoined")] == [1, 1]


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_operators_learn_of_a_standby_that_is_cut_off(pg_log: Rig) -> None:
    pg_log.haste.setattr("bothends.engine.relay.handover.STANDBY_PING_EVERY_S", 0.05)
    pair = Pair(pg_log)
    pair.second_route.down.set()
    [finding] = pg_log.until(lambda: of_outbox("outbox", pair.status()))
    assert finding.what.startswith("relay second is paused")
    assert pair.second_route.pings >= 3, "one lost packet raises an alarm"
    pair.second_route.restore()
    pg_log.until(lambda: not of_outbox("outbox", pair.status()))
    assert len(pair.first.saw(RelayRegistered)) == 1


@pytest.mark.slow
def test_relays_that_have_lanes_send_no_pings_while_none_is_paused(sqlite: Rig) -> None:
    pair = Pair(sqlite)
    renewals = pair.second.relay.loop_count
    sqlite.until(lambda: pair.second.relay.loop_count > renewals + STANDBY_PING_EVERY_S)
    assert (pair.first_route.pings, pair.second_route.pings) == (0, 0)


def test_operators_learn_of_a_relay_that_starts_without_a_route(sqlite: Rig) -> None:
    """It cannot check the broker's identity, so it does not register."""
    pair = Pair(sqlite)
    route = Route(sqlite)
    route.down.set()
    third = sqlite.start(name="third", broker=route)
    sqlite.until(lambda: third.saw(PublishingPausedNotice))
    [finding] = of_outbox("outbox", pair.status())
    assert (finding.kind, finding.what.partition(":")[0]) == ("relay_trouble", "relay third cannot reach the broker")
    route.restore()
    sqlite.until(lambda: third.saw(RelayRegistered))
    assert not of_outbox("outbox", pair.status())


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_a_relay_keeps_its_lease_and_its_stream_while_an_append_waits(pg_log: Rig, pg_database, monkeypatch) -> None:
    monkeypatch.setattr("bothends.stores.postgresql.log_tables.ANSWER_S", NEVER_S)
    append = PostgresqlBrokerClient.append

    def slow_append(client, rows):  # the broker's own waits for a lock are short
        client._call("select pg_advisory_xact_lock(1)")
        return append(client, rows)

    monkeypatch.setattr(PostgresqlBrokerClient, "append", slow_append)
    with closing(open_broker(pg_database)) as broker, psycopg.connect(pg_database) as locking:
        broker.create_topic("locked", 1)
        pg_log.start(broker=Unruly(broker))
        pg_log.until(lambda: pg_log.sql("select source from bothends.relays") == [("wal",)])
        locking.execute("select pg_advisory_xact_lock(1)")
        pg_log.add("locked", b"k", b"1")
        blocked = "select 1 from pg_stat_activity where :pid = any(pg_blocking_pids(pid))"
        pg_log.until(lambda: pg_log.sql(blocked, pid=locking.info.backend_pid))
        feed, fed = ReplicationConnection.feed, []
        monkeypatch.setattr(ReplicationConnection, "feed", lambda *arguments: fed.append(feed(*arguments)))
        lease = pg_log.sql("select lease_until from bothends.relays")
        pg_log.until(lambda: fed and pg_log.sql("select lease_until from bothends.relays") > lease)
        locking.rollback()
        pg_log.until(lambda: broker.read("locked", partition=0, offset=0, max_records=1))
        pg_log.running[0].stop()


def test_a_duty_is_done_while_a_postgresql_broker_does_not_accept_the_connection() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"postgresql://nobody@127.0.0.1:{silent.getsockname()[1]}/events?connect_timeout={HANG_S:.0f}"
        # Only the duty ends the wait.
        with closing(open_broker(url)) as broker, while_waiting(silent.close), pytest.raises(PublishError):
            broker.ping(HANG_S)
        assert silent.fileno() == -1


def test_a_duty_is_done_while_another_thread_uses_the_broker() -> None:
    in_use, duty_done = threading.Event(), threading.Event()

    def use() -> bool:
        with broker._using:
            in_use.set()
            return duty_done.wait(HANG_S)

    with closing(open_broker("memory://duty")) as broker, ThreadPoolExecutor(1) as other:
        used = other.submit(use)
        assert in_use.wait(HANG_S)
        with while_waiting(duty_done.set):
            broker.ping(HANG_S)
        assert used.result(HANG_S)
