"""PostgreSQL as the broker, while days pass and administrators dump, restore and replicate its database."""

from __future__ import annotations

import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from importlib.resources import files
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition
from bothends.errors import PublishError
from bothends.testing.conformance.members import log_of, numbered, values
from tests.acceptance.aged import DAY_S, AgedServer
from tests.acceptance.servers import servers
from tests.brokers.patience import running
from tests.brokers.test_postgresql_conformance import sql, tables_of
from tests.stores.conftest import prepared
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.usefixtures("patient"), pytest.mark.needs("postgresql")]

CLEAN = ("--clean", "--if-exists")
TABLES = "select oid, relname from pg_class where relnamespace = 'bothends_broker'::regnamespace and relkind = 'r' order by 1"
SHOP = """
from dataclasses import dataclass
from bothends import Service, event
shop = Service("shop")

@event("placed", topic="t")
@dataclass
class Placed:
    pass
"""
CONSUMER = "shop.consumer('notes').handle(Placed)(lambda placed, ctx: None)"


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    with servers() as made:
        yield made


@pytest.fixture(scope="module")
def server(folder: Path) -> AgedServer:
    made = AgedServer(15, folder, "primary", wal_level="logical")
    made.up()
    return made


@pytest.fixture(scope="module")
def other(folder: Path) -> AgedServer:
    made = AgedServer(15, folder, "subscriber")
    made.up()
    return made


@pytest.fixture
def url(server: AgedServer) -> str:
    return server.create("shop")


def create(url: str, *topics: str) -> None:
    with closing(open_broker(url)) as broker:
        for topic in topics:
            broker.create_topic(topic, 1)


def append(url: str, topic: str, start: int, stop: int) -> None:
    """Appends as a relay that has just started."""
    broker: Any = open_broker(url)
    with closing(broker), closing(broker.open_records()) as records:
        assert records.append(numbered(topic, start, stop), HANG_S) == {}


def expire(url: str) -> None:
    broker: Any = open_broker(url)
    with closing(broker):
        broker.expire(lambda: True)


def readable(url: str, topic: str) -> list[int]:
    with closing(open_broker(url)) as broker:
        return [int(value or b"") for value in values(log_of(broker, topic))]


def stored(url: str) -> list[int]:
    """Returns the bodies in all tables of the schema, whatever the broker knows of them."""
    tables = [name for _, name in sql(url, TABLES) if name.startswith("records")]
    return sorted(int(value) for name in tables for (value,) in sql(url, f"select value from bothends_broker.{name}"))


def risks(url: str) -> dict[str, str]:
    with closing(open_broker(url)) as broker:
        return {risk.rule: risk.fix for risk in broker.risks() if risk.rule != "broker-fsync"}


def create_as_released(url: str, *topics: str) -> None:
    sql(url, files("bothends.stores.postgresql").joinpath("log_tables.sql").read_text("utf-8"))
    for topic in topics:
        sql(url, "select bothends_broker.create_topic(%s, 1, 604800)", topic)


def append_as_released(url: str, topic: str, number: int) -> None:
    assert sql(url, "select format from bothends_broker.about()") == [(1,)]
    sql(url, "call bothends_broker.expire()")
    sql(url, "call bothends_broker.append(%s, '{1}', '{0}', '{null}', %s, %s, null)", [topic], [b"%d" % number], [b"\x90"])


def role_with_usage(url: str) -> str:
    role = f"role_{uuid.uuid4().hex}"
    sql(url, f"create role {role} login; grant usage on schema bothends_broker to {role}")
    return url.replace("postgres@", f"{role}@")


def test_a_dump_is_restored_over_later_days_and_topics(server: AgedServer, url: str) -> None:
    create(url, "t")
    append(url, "t", 0, 2)
    dump = server.dump("shop")
    server.age(2 * DAY_S)
    create(url, "later")
    append(url, "later", 100, 101)
    append(url, "t", 2, 4)
    server.restore(dump, "shop", *CLEAN, "--single-transaction")
    append(url, "t", 4, 6)
    create(url, "later")
    assert (readable(url, "t"), readable(url, "later"), stored(url)) == ([0, 1, 4, 5], [], [0, 1, 4, 5])
    with closing(open_broker(url)) as broker:
        assert [lag.unread for lag in broker.lag("g", ["t"])] == [4]


@pytest.mark.parametrize("upgraded", [False, True])
def test_tables_that_a_restore_has_left_stop_nothing_and_go(server: AgedServer, url: str, upgraded: bool) -> None:
    create_as_released(url, "t")
    append_as_released(url, "t", 0)
    dump = server.dump("shop")
    server.age(2 * DAY_S)
    append_as_released(url, "t", 1)
    if upgraded:
        append(url, "t", 2, 3)
    with pytest.raises(Exception, match="depends on schema bothends_broker"):
        server.restore(dump, "shop", *CLEAN)
    with pytest.raises(PublishError, match=r"records_1_2.* already exists.*the role that created the schema.*topics create"):
        append(role_with_usage(url), "t", 3, 4)
    append(url, "t", 3, 4)
    assert readable(url, "t") == stored(url) == [0, 3]


def test_the_owner_upgrades_the_tables_under_released_processes_and_other_roles(server: AgedServer, url: str) -> None:
    owner = f"role_{uuid.uuid4().hex}"
    sql(url, f"create role {owner} login; create schema bothends_broker authorization {owner}")
    create_as_released(url.replace("postgres@", f"{owner}@"), "t", "quiet")
    append_as_released(url, "quiet", 100)
    user = role_with_usage(url)
    create(user, "u")
    append(user, "t", 0, 1)
    expire(user)
    assert "topics create" in risks(user)["broker-tables-outdated"]
    with ThreadPoolExecutor(3) as pool:  # as a superuser, who must leave the tables to their owner
        list(pool.map(lambda _: create(url, "t"), range(3)))
    until(lambda: risks(user) == {}, meanwhile=lambda: create(url, "t"))
    append_as_released(user, "t", 1)
    append(user, "t", 2, 3)
    append(user, "u", 200, 201)
    assert [readable(user, topic) for topic in ("t", "u", "quiet")] == [[0, 1, 2], [200], [100]]
    server.age(9 * DAY_S)
    expire(user)
    assert (stored(url), len(sql(url, TABLES))) == ([], 15)


def test_an_upgrade_that_is_locked_or_refused_stops_no_start_and_no_append(url: str, caplog: pytest.LogCaptureFixture) -> None:
    create_as_released(url, "t")
    with psycopg.connect(url) as backup:
        backup.execute("lock table bothends_broker.segments in access share mode")
        create(url, "t")
        append(url, "t", 0, 1)
    sql(url, "create function no_ddl() returns event_trigger language plpgsql as 'begin raise insufficient_privilege; end'")
    sql(url, "create event trigger no_ddl on ddl_command_start execute function no_ddl()")
    until(lambda: "cannot be upgraded" in caplog.text, meanwhile=lambda: create(url, "t"))
    append(url, "t", 1, 2)
    assert (readable(url, "t"), list(risks(url))) == ([0, 1], ["broker-tables-outdated"])
    with pytest.raises(PublishError, match="cannot be upgraded"):
        expire(url)


@pytest.mark.parametrize("code", ["disk_full", "query_canceled"])
def test_an_upgrade_that_fails_for_now_stops_no_start_and_no_expiry(server: AgedServer, url: str, code: str) -> None:
    create_as_released(url, "t")
    append_as_released(url, "t", 0)
    sql(url, f"create function failing() returns event_trigger language plpgsql as 'begin raise {code}; end'")
    sql(url, "create event trigger failing on ddl_command_start when tag in ('ALTER TABLE') execute function failing()")
    server.age(9 * DAY_S)
    append(url, "t", 1, 2)
    assert stored(url) == [1]
    create(url, "t")
    expire(url)


@pytest.mark.slow
@pytest.mark.parametrize(("left_by_restore", "new_session"), [(True, True), (False, True), (False, False)])
def test_an_append_that_has_waited_for_the_upgrade_is_sent_again(
    server: AgedServer, url: str, left_by_restore: bool, new_session: bool
) -> None:
    create_as_released(url, "t")
    sql(url, "select bothends_broker.create_topic('endless', 1, null)")
    append_as_released(url, "t", 0)
    dump = server.dump("shop")
    server.age(2 * DAY_S)
    if left_by_restore:
        append_as_released(url, "t", 100)
        with pytest.raises(Exception, match="depends on schema bothends_broker"):
            server.restore(dump, "shop", *CLEAN)
    broker: Any = open_broker(role_with_usage(url))
    with closing(broker), closing(broker.open_records()) as records, ThreadPoolExecutor(1) as pool:
        assert records.append(numbered("endless", 0, 1), HANG_S) == {}  # no expiry is due after it
        if new_session:  # as after any error
            records.close()
        with psycopg.connect(url) as upgrading:
            upgrading.execute(files("bothends.stores.postgresql").joinpath("log_tables_2.sql").read_text("utf-8"))
            appending = pool.submit(records.append, numbered("t", 1, 2), HANG_S)
            until(lambda: appending.done() or sql(url, "select 1 from pg_locks where not granted"))
        if (error := appending.exception(HANG_S)) is not None:
            assert isinstance(error, PublishError)
            assert not error.lasts
            assert records.append(numbered("t", 1, 2), HANG_S) == {}
    append(url, "t", 2, 3)
    assert readable(url, "t") == [0, 1, 2]


def test_records_expire_after_a_dump_is_restored_over_tables_that_were_not_upgraded(server: AgedServer, url: str) -> None:
    create(url, "t")
    append(url, "t", 0, 2)
    create_as_released(staging := server.create("staging"), "t")
    with pytest.raises(Exception, match="depends on schema bothends_broker"):
        server.restore(server.dump("shop"), "staging", *CLEAN)
    server.age(9 * DAY_S)
    expire(staging)
    assert stored(staging) == []


@pytest.mark.slow
def test_a_subscription_follows_for_weeks_and_takes_over(server: AgedServer, other: AgedServer, url: str) -> None:
    create_as_released(url, "t")
    append_as_released(url, "t", 0)
    create(url, "t")
    green = other.create("shop")
    other.restore(server.dump("shop", "schema", "--schema-only"), "shop")
    sql(url, "create publication everything for all tables")
    sql(green, f"create subscription everything connection '{url}' publication everything")
    tables = sql(url, TABLES)
    create(f"{url}?retention_days=30", "long")
    create(url, "doomed")
    for day in range(1, 13):
        server.age(DAY_S)
        for topic, first in (("t", 0), ("long", 100), ("doomed", 200)):
            append(url, topic, first + day, first + day + 1)
    sql(url, "select bothends_broker.delete_topic('doomed')")
    assert sql(url, TABLES) == tables, "no table is created or dropped"
    assert stored(url) == [*range(5, 13), *range(101, 113)]
    until(lambda: sql(green, "select count(*) from bothends_broker.topics") == [(2,)] and stored(green) == stored(url))
    until(lambda: sql(green, "select bool_and(srsubstate = 'r') from pg_subscription_rel") == [(True,)])
    until(
        lambda: (
            sql(green, "table bothends_broker.segments order by 1, 2")
            == sql(url, "table bothends_broker.segments order by 1, 2")
        )
    )
    sql(green, "drop subscription everything")
    create(green, "new")  # the sequence of the topics' ids was not copied
    append(green, "t", 13, 14)
    append(green, "new", 300, 301)
    assert (readable(green, "t"), readable(green, "new")) == ([*range(5, 14)], [300])


@pytest.mark.slow
def test_topics_of_one_retention_expire_without_dead_rows(server: AgedServer, url: str) -> None:
    create(f"{url}?retention_days=0", "endless")
    create(url, "t")
    server.age(DAY_S / 2)
    create(url, "u")
    sql(url, "create table deletes (at text)")
    sql(
        url,
        "create function noted() returns trigger language plpgsql as "
        "'begin insert into public.deletes values (tg_table_name); return null; end'",
    )
    for _, name in sql(url, TABLES):
        if name.startswith("records"):
            sql(url, f"create trigger noted after delete on bothends_broker.{name} execute function noted()")
    for day in range(12):
        for topic, first in (("t", 0), ("u", 100), ("endless", 200)):
            append(url, topic, first + day, first + day + 1)
        server.age(DAY_S)
    assert stored(url) == [*range(4, 12), *range(104, 112), *range(200, 212)]
    assert sql(url, "table deletes") == []


def test_records_expire_from_a_table_that_a_longer_retention_shares(server: AgedServer, url: str) -> None:
    for days in range(30, 40):  # one for each table
        create(f"{url}?retention_days={days}", f"t{days}")
        append(url, f"t{days}", days, days + 1)
    create(url, "t")
    broker: Any = open_broker(url)
    with closing(broker), closing(broker.open_records()) as records:
        assert records.append([Outgoing("t", None, b"0", [])] * 12_000, HANG_S) == {}
    server.age(9 * DAY_S)
    expire(url)
    assert stored(url) == [*range(30, 40)]


def test_a_reader_that_meets_the_expiry_of_a_quiet_topic_keeps_its_position(server: AgedServer, url: str) -> None:
    create(url, "t")
    append(url, "t", 0, 3)
    server.age(9 * DAY_S)
    [table] = tables_of(url, "t")
    broker: Any = open_broker(url)
    with closing(broker), closing(broker.open_records()) as records, ThreadPoolExecutor(1) as pool:
        with psycopg.connect(url) as expiring:
            expiring.execute("select bothends_broker.expire_locked()")
            reading = pool.submit(records.read, Partition("t", 0), 3, 10)
            until(lambda: sql(url, "select 1 from pg_locks where relation = %s::regclass and not granted", table))
        with pytest.raises(PublishError, match="have just expired") as passing:
            reading.result(HANG_S)
        assert passing.value.reason == "unavailable"
        assert records.read(Partition("t", 0), 3, 10) == []


@pytest.mark.slow
@pytest.mark.parametrize("command", ["purge", "relay", "work"])
def test_a_quiet_topic_expires(server: AgedServer, url: str, tmp_path: Path, command: str) -> None:
    (tmp_path / "shop.py").write_text(SHOP + CONSUMER * (command == "work"))
    create(prepared(url), "t")
    append(url, "t", 0, 3)
    server.age(20 * DAY_S)
    settings = {"DATABASE_URL": url, "BROKER_URL": url, "PURGE_GRACE_S": "0", "PURGE_INTERVAL_S": "0.1"}
    environment = os.environ | {f"BOTHENDS_{name}": value for name, value in settings.items()}
    arguments = [sys.executable, "-m", "bothends", command, "shop"]
    if command == "purge":
        subprocess.run([*arguments, "--yes"], cwd=tmp_path, env=environment, check=True, timeout=HANG_S)
    else:
        with running(arguments, cwd=tmp_path, env=environment):
            until(lambda: stored(url) == [])
    assert stored(url) == []
