"""PostgreSQL as the broker, with a relay that is frozen and a server that fails over. The processes are real."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import zlib
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends.admin.status import outbox_status
from bothends.brokers import open_broker
from bothends.brokers.contract import Partition
from bothends.brokers.database import DatabaseRecordLog
from bothends.brokers.log.memberships import _GroupHeartbeatTask
from bothends.engine.relay import Relay
from bothends.engine.relay.events import RecordsPublished
from bothends.engine.relay.settings import RelaySettings
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.message import RecordPosition
from bothends.stores import open_store
from bothends.stores.steps import run
from bothends.testing.conformance.members import CollectingTestConsumer, log_of, numbered, publish, values
from tests.acceptance.servers import Server, servers
from tests.brokers.patience import LONG_S, returned, running
from tests.brokers.test_postgresql_conformance import sql
from tests.conftest import fresh_database
from tests.stores.conftest import prepared
from tests.waiting import HANG_S, freeze, until
from tests.wired import relay_hooks

pytestmark = [pytest.mark.usefixtures("patient"), pytest.mark.needs("postgresql"), pytest.mark.slow]

RELAY = """
import sys, threading
from bothends.brokers import open_broker
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.stores import open_store
from bothends.features.wiring import relay_hooks
settings = RelaySettings(lease_s=2.0, renew_s=0.2, poll_idle_s=0.01)
relay = Relay(open_store(sys.argv[1]), open_broker(sys.argv[1]), name=sys.argv[2], settings=settings, hooks=relay_hooks)
relay.run(threading.Event())
"""
WAITING = (
    "select pid from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock' "
    "and query like 'call bothends_broker.append%'"
)


def add(url: str, start: int, stop: int, body: str | None = None) -> None:
    sql(
        url,
        "insert into bothends.outbox (id, source, type, topic, key, body, time) select n::text, 'shop', 'placed', 't', "
        "convert_to('k' || mod(n, 20), 'UTF8'), convert_to(coalesce(%s, n::text), 'UTF8'), now() "
        "from generate_series(%s::int, %s::int) n",
        body,
        start,
        stop - 1,
    )


def test_a_relay_that_is_frozen_in_its_append_holds_up_no_other(pg_database: str) -> None:
    url = prepared(pg_database)
    with closing(open_broker(url)) as broker, ExitStack() as stack:
        broker.create_topic("t", 4)

        def arrived() -> list[int]:
            return list(dict.fromkeys(int(value or b"") for value in values(log_of(broker, "t"))))

        add(url, 0, 100)
        with psycopg.connect(url) as holder:
            holder.execute("select from bothends_broker.partitions where number = 3 for update")
            frozen = stack.enter_context(running([sys.executable, "-c", RELAY, url, "frozen"]))
            until(lambda: sql(url, WAITING))  # it has locked the other partitions
            freeze(frozen.pid)
        stack.enter_context(running([sys.executable, "-c", RELAY, url, "other"]))
        add(url, 100, 200)
        until(lambda: len(arrived()) == 200)
        frozen.send_signal(signal.SIGCONT)
        add(url, 200, 300)
        until(lambda: len(arrived()) == 300)
        firsts = arrived()
        assert all([n for n in firsts if n % 20 == key] == list(range(key, 300, 20)) for key in range(20))
        for record in log_of(broker, "t"):
            assert record.origin.partition == zlib.crc32(record.key or b"") % 4


def test_a_failover_that_loses_the_tail_is_loud_also_after_the_log_has_grown_again(pg_database: str) -> None:
    store = open_store(prepared(pg_database))
    with servers() as folder, ExitStack() as stack:
        primary = Server(15, folder, "primary")
        primary.up()
        sql(primary.url, "select pg_create_physical_replication_slot('standby', true)")
        with closing(open_broker(primary.url)) as first:
            for topic in ("t", "whole"):
                first.create_topic(topic, 1)
                publish(first, numbered(topic, 1000, 1005))
        standby = primary.copy("standby")
        hosts = ",".join(f"{server.address.host}:{server.address.port}" for server in (primary, standby))
        relays = stack.enter_context(closing(open_broker(f"postgresql://postgres@{hosts}/postgres")))
        broker = relays.grouped(store)
        stop, ended = threading.Event(), []

        def relay() -> None:
            try:
                Relay(
                    store, relays, name="relay", settings=RelaySettings(lease_s=LONG_S, poll_idle_s=0.01), hooks=relay_hooks
                ).run(stop)
            except ConfigError as error:
                ended.append(error)

        (thread := threading.Thread(target=relay)).start()
        stack.callback(thread.join, HANG_S)
        stack.callback(stop.set)
        add(pg_database, 0, 3)  # the standby is not running, and never gets these
        with (
            closing(CollectingTestConsumer(broker, "ahead", "t")) as ahead,
            closing(CollectingTestConsumer(broker, "level", "whole")) as level,
        ):
            ahead.ack(ahead.read(8))
            level.ack(level.read(5))
        with closing(store.connect()) as connection:
            until(lambda: run(outbox_status(store.admin), connection)["waiting"] == 0)
        primary.kill()
        standby.up()
        standby.promote()
        broker.close()

        add(pg_database, 10, 30)
        until(lambda: ended)
        assert "has lost confirmed records of 1 partitions (t[0])" in str(ended[0])
        publish(broker, numbered("whole", 5, 6))
        with closing(CollectingTestConsumer(broker, "level", "whole")) as level:
            assert values(level.read(1)) == [b"5"], "a consumer that has lost nothing goes on"
        with (
            closing(CollectingTestConsumer(broker, "ahead", "t")) as ahead,
            pytest.raises(PositionLost, match=r"failover .* --to 5$"),
        ):
            ahead.read(1)
        broker.set_position("ahead", RecordPosition("t", 0, 5))
        with closing(CollectingTestConsumer(broker, "ahead", "t")) as ahead:
            assert values(ahead.read(20))[:20] == [b"%d" % n for n in range(10, 30)]


SHOP = """
from dataclasses import dataclass
from bothends import Service, event
shop = Service("shop")

@event("placed", topic="t")
@dataclass
class Placed:
    pass

@shop.consumer("notes").handle(Placed)
def note(placed, ctx):
    ctx.connection.execute("insert into effects values (%s)", [ctx.message.id])
"""


def test_a_service_that_goes_back_together_with_its_broker_needs_no_repair(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    with servers() as folder, ExitStack() as stack:
        primary = Server(15, folder, "primary")
        primary.up()
        sql(primary.url, "select pg_create_physical_replication_slot('standby', true)")
        sql(prepared(primary.url), "create table effects (id int)")
        with closing(open_broker(primary.url)) as broker:
            broker.create_topic("t", 1)
        add(primary.url, 0, 5, body="{}")
        standby = primary.copy("standby")
        hosts = ",".join(f"{server.address.host}:{server.address.port}" for server in (primary, standby))
        url = f"postgresql://postgres@{hosts}/postgres"

        def start(command: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-m", "bothends", command, "shop"],
                    cwd=tmp_path,
                    env=os.environ | {"BOTHENDS_DATABASE_URL": url, "BOTHENDS_BROKER_URL": url},
                )
            )
            stack.callback(process.kill)
            return process

        def effects() -> list[int]:
            return [number for (number,) in sql(url, "select id from effects order by id")]

        relay, worker = start("relay"), start("work")
        add(url, 5, 8, body="{}")  # the standby is not running, and never gets these
        until(lambda: effects() == [*range(8)])
        primary.kill()
        standby.up()
        standby.promote()
        add(url, 8, 20, body="{}")
        until(lambda: worker.poll() is not None or relay.poll() is not None or len(effects()) >= 17)
        assert (relay.poll(), worker.poll(), effects()) == (None, None, [*range(5), *range(8, 20)])


def test_a_member_that_reads_the_shorter_log_before_it_hears_of_the_failover_goes_on(monkeypatch) -> None:
    may_renew, renew, read = threading.Event(), _GroupHeartbeatTask.round, DatabaseRecordLog.read

    def renewing(*arguments):
        assert may_renew.wait(HANG_S)
        renew(*arguments)

    def reading(*arguments):
        try:
            return read(*arguments)
        except PositionLost:
            may_renew.set()
            raise

    monkeypatch.setattr(_GroupHeartbeatTask, "round", renewing)
    monkeypatch.setattr(DatabaseRecordLog, "read", reading)
    may_renew.set()
    with servers() as folder, ExitStack() as stack:
        primary = Server(15, folder, "primary")
        primary.up()
        sql(prepared(primary.url), "select pg_create_physical_replication_slot('standby', true)")
        with closing(open_broker(primary.url)) as first:
            first.create_topic("t", 1)
            publish(first, numbered("t", 0, 2))
        standby = primary.copy("standby")
        hosts = ",".join(f"{server.address.host}:{server.address.port}" for server in (primary, standby))
        url = f"postgresql://postgres@{hosts}/postgres"
        broker = stack.enter_context(closing(open_broker(url))).grouped(open_store(url))
        publish(broker, numbered("t", 2, 5))  # the standby is not running, and never gets these
        reader = stack.enter_context(closing(CollectingTestConsumer(broker, "g", "t")))
        stack.callback(may_renew.set)
        reader.ack(reader.read(5))
        may_renew.clear()
        primary.kill()
        standby.up()
        standby.promote()
        assert values(reader.read(7))[5:] == [b"0", b"1"]
        assert may_renew.is_set()


class Killed(BaseException):
    """Ends a relay at once."""


def relay_one(database: str, broker_url: str, number: int, *, killed: bool = False) -> None:
    """Adds an event, and runs a new relay until that is published."""
    stop = threading.Event()

    def observe(event: object) -> None:
        if isinstance(event, RecordsPublished):
            stop.set()
            if killed:
                raise Killed

    add(database, number, number + 1)
    with closing(open_broker(broker_url)) as broker, suppress(Killed):
        Relay(open_store(database), broker, settings=RelaySettings(lease_s=LONG_S), observe=observe, hooks=relay_hooks).run(
            stop
        )
    sql(database, "update bothends.relays set lease_until = now()")


def health(folder: Path, database: str, broker_url: str) -> list[str]:
    """Returns what the command says of lost events, for a service that only publishes."""
    (folder / "shop.py").write_text("from bothends import Service\nshop = Service('shop')\n")
    said = subprocess.run(
        [sys.executable, "-m", "bothends", "health", "shop", "--json"],
        cwd=folder,
        stdout=subprocess.PIPE,
        timeout=HANG_S,
        env=os.environ | {"BOTHENDS_DATABASE_URL": database, "BOTHENDS_BROKER_URL": broker_url},
    )
    return [f"{one['kind']}: {one['what']}" for one in json.loads(said.stdout)["findings"]]


def grow_older(database: str, seconds: int) -> None:
    sql(
        database,
        "update bothends.meta set value = (split_part(value, ' ', 1)::float8 - %s) || substring(value from ' .*') "
        "where starts_with(name, 'receipt:')",
        seconds,
    )


def test_health_tells_what_a_failover_has_lost_although_no_relay_saw_it(postgresql_url: str, tmp_path: Path) -> None:
    with servers() as folder, ExitStack() as stack:
        whole, lost, unknown, followed = (prepared(stack.enter_context(fresh_database(postgresql_url))) for _ in range(4))
        primary = Server(15, folder, "primary")
        primary.up()
        sql(primary.url, "select pg_create_physical_replication_slot('standby', true)")
        with closing(open_broker(primary.url)) as broker:
            broker.create_topic("t", 2)
        for database in (whole, lost):
            relay_one(database, primary.url, 0)
        for database in (unknown, followed, prepared(primary.url)):
            relay_one(database, primary.url, 0, killed=True)
        grow_older(followed, 3_600)
        relay_one(followed, primary.url, 1)
        standby = primary.copy("standby")
        relay_one(lost, primary.url, 1)  # the standby is not running, and never gets it
        assert health(tmp_path, lost, primary.url) == health(tmp_path, unknown, primary.url) == []
        primary.kill()
        assert health(tmp_path, lost, primary.url)[0].startswith("unreachable")
        standby.up()
        standby.promote()

        [before] = health(tmp_path, lost, standby.url)
        assert before.startswith("broker_lost_events: a failover or a restore of the broker has lost")
        relay_one(lost, standby.url, 21)  # the same key, so its partition grows beyond the lost record
        assert health(tmp_path, lost, standby.url) == [before]
        [doubt] = health(tmp_path, unknown, standby.url)
        assert doubt.startswith("broker_lost_events: a failover or a restore of the broker may have lost")
        assert [health(tmp_path, database, standby.url) for database in (whole, followed, standby.url)] == [[], [], []]
        grow_older(lost, 7 * 86_400)
        assert health(tmp_path, lost, standby.url) == []


def test_a_commit_whose_wait_for_the_standby_is_cancelled_is_not_confirmed() -> None:
    with servers() as folder:
        server = Server(15, folder, "alone", synchronous_standby_names="absent", synchronous_commit="local")
        server.up()
        broker: Any = open_broker(server.url)
        with closing(broker), closing(broker.open_records()) as records:
            broker.create_topic("t", 1)
            canceller = threading.Thread(
                target=until,
                args=(
                    lambda: sql(server.url, "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'"),
                ),
            )
            canceller.start()
            with pytest.raises(PublishError, match="not confirmed"):
                returned(lambda: records.append(numbered("t", 0, 1), HANG_S))
            canceller.join(HANG_S)
            assert len(records.read(Partition("t", 0), 0, 10)) == 1, "it is on this server alone"
