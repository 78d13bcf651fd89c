"""PostgreSQL as managed services and other programs set it up.

Aurora, RDS, Neon and version 13 are stand-ins: a schema before pg_catalog in the search path answers as their documents say.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from urllib.parse import urlsplit

import psycopg
import pytest

from bothends.base.config.urls import normal_database
from bothends.engine.relay.events import RelayDatabaseUnavailable, RelaySourceSwitchNotice
from bothends.errors import ConfigError
from bothends.stores import open_store
from bothends.stores.postgresql.connection import dsn
from bothends.stores.schema import apply, script
from bothends.stores.steps import run
from tests.acceptance.servers import Server, servers
from tests.engine.relay.conftest import Rig, Running

pytestmark = pytest.mark.durable

Rigs = Callable[..., Rig]


def execute(url: str, text: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(text)


def stand_in(url: str, *statements: str) -> None:
    execute(
        url,
        ";".join(
            [
                "create schema if not exists stand_in",
                "grant usage on schema stand_in to public",
                *statements,
                f"alter database {urlsplit(url).path[1:]} set search_path = stand_in, pg_catalog, public",
            ]
        ),
    )


def setting(name: str, value: str) -> str:
    return (
        "create function stand_in.current_setting(name text) returns text language sql "
        f"return case name when '{name}' then '{value}' else pg_catalog.current_setting(name) end"
    )


def refusing(function: str, returns: str = "pg_lsn") -> str:
    return (
        f"create function stand_in.{function}() returns {returns} language plpgsql as $$ begin "
        "raise object_not_in_prerequisite_state using message = 'wal_level must be set to ''logical'''; end $$"
    )


def risks(url: str) -> set[tuple[str, str]]:
    store = open_store(url)
    with closing(store.connect()) as connection:
        return {(risk.level, risk.rule) for risk in store.risks(connection)}


def publish_one(rig: Rig) -> Running:
    rig.broker.create_topic("t", 1)
    rig.add("t", b"k", b"1")
    relay = rig.start()
    rig.until(lambda: rig.bodies("t") or relay.saw(RelayDatabaseUnavailable))
    assert not relay.saw(RelayDatabaseUnavailable)
    return relay


@pytest.fixture
def url(pg_database: str) -> str:
    apply(open_store(pg_database))
    return pg_database


@pytest.fixture
def role(url: str) -> Iterator[str]:
    """The URL for a role that may use our tables, and does not own them."""
    name = f"r{uuid.uuid4().hex[:12]}"
    execute(
        url,
        f"create role {name} login replication; "
        + "".join(
            f"grant all on {what} bothends to {name};" for what in ("schema", "all tables in schema", "all sequences in schema")
        ),
    )
    yield url.replace("//postgres@", f"//{name}@")
    execute(url, f"drop owned by {name}; drop role {name}")


@pytest.mark.slow
def test_on_aurora_without_logical_replication_relays_poll_and_doctor_says_what_is_missing(url: str, rig_of: Rigs) -> None:
    store = open_store(url)
    with closing(store.connect()) as connection:
        before = run(store.relay.leases.identity(), connection)
    stand_in(url, setting("wal_level", "replica"), refusing("pg_current_wal_lsn"), refusing("pg_current_wal_insert_lsn"))
    rig = rig_of(store, "auto")
    rig.sql("update bothends.relay_log set slot = 'of_earlier_days' where messages returning slot")
    relay = publish_one(rig)
    rig.until(lambda: any(one.reason == "wal_level of the server is not logical" for one in relay.saw(RelaySourceSwitchNotice)))
    assert run(store.relay.leases.identity(), rig.connection) == before, "turning it on or off publishes nothing again"
    assert len(run(store.admin.slots(), rig.connection).rows) == 1
    assert ("warning", "timeline") in risks(url)
    stand_in(url, refusing("pg_control_checkpoint", "table (timeline_id int)"))
    assert ("error", "timeline") in risks(url)


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_a_failover_that_no_relay_notices_loses_no_event(rig_of: Rigs) -> None:
    """The cursors are rows of the same database, so a standby never has one that is ahead of its own history."""
    with servers() as folder:
        primary = Server(15, folder, "primary")
        primary.up()
        apply(open_store(primary.url))
        execute(primary.url, "select pg_create_physical_replication_slot('standby', true)")
        old = rig_of(open_store(primary.url))
        publish_one(old).stop()
        old.add("t", b"k", b"waits")
        standby = primary.copy("standby")
        old.add("t", b"k", *[b"undone"] * 100)
        relay = old.start()
        old.until(old.drained)
        relay.stop()
        primary.kill()
        standby.up()
        standby.promote()
        new = rig_of(open_store(standby.url))
        leases = new.store.relay.leases
        run(leases.restamp("cluster", run(leases.identity(), new.connection)), new.connection)
        new.sql("delete from bothends.meta where name = 'broker'")
        new.broker.create_topic("t", 1)
        new.add("t", b"k", b"after")
        relay = new.start()
        new.until(new.drained)
        relay.stop()
        assert new.bodies("t") == [b"waits", b"after"]


@pytest.mark.slow
def test_on_rds_the_log_is_read_by_a_role_that_lacks_the_attribute(url: str, rig_of: Rigs) -> None:
    stand_in(
        url,
        "create view stand_in.pg_roles as select oid, rolname, false rolreplication, false rolsuper from pg_catalog.pg_roles",
    )
    rig = rig_of(open_store(url), "auto")
    relay = publish_one(rig)
    rig.until(lambda: any(one.source == "wal" or "REPLICATION" in one.reason for one in relay.saw(RelaySourceSwitchNotice)))
    assert not any("REPLICATION" in one.reason for one in relay.saw(RelaySourceSwitchNotice))


@pytest.mark.slow
def test_on_neon_fsync_is_off_by_design(url: str) -> None:
    stand_in(
        url,
        "create view stand_in.pg_settings as select name, case when name in ('fsync', 'full_page_writes') then 'off' "
        "else reset_val end reset_val from pg_catalog.pg_settings",
    )
    assert risks(url) == {("error", "fsync"), ("warning", "full-page-writes")}
    execute(url, f"alter database {urlsplit(url).path[1:]} set neon.timeline_id = '0123abcd'")
    assert risks(url) == set()


async def test_version_13_is_refused_by_name(pg_database: str) -> None:
    stand_in(pg_database, setting("server_version_num", "130015"))
    with pytest.raises(ConfigError, match="PostgreSQL 13, and bothends needs 14 or newer"):
        apply(open_store(pg_database))
    with pytest.raises(ConfigError, match="14 or newer"):
        await open_store(pg_database).connect_async()


ELSEWHERE = "insert into bothends.meta values ('cluster', 'other/00000001/1'); create publication theirs for all tables"


@pytest.mark.slow
def test_after_a_failover_a_publication_for_all_tables_stops_no_relay(url: str, role: str, rig_of: Rigs) -> None:
    execute(url, ELSEWHERE)
    publish_one(rig_of(open_store(role)))


@pytest.mark.slow
def test_rows_of_a_dump_are_repaired_beside_a_publication_for_all_tables(url: str, role: str, rig_of: Rigs) -> None:
    execute(url, ELSEWHERE)
    stranger = rig_of(open_store(role))
    stranger.add("t", b"k", b"restored", xid="900000000000")
    publish_one(stranger)
    stranger.until(stranger.drained)
    assert stranger.bodies("t") == [b"restored", b"1"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a$$b", "a$q$$ -- b"])
def test_a_schema_with_dollars_ends_no_quote(pg_database: str, name: str) -> None:
    store = open_store(pg_database, name)
    execute(pg_database, script(store))
    assert apply(store, 0)
    assert apply(store)
    with closing(store.connect()) as connection:
        slots = store.relay.log(messages=False).slots
        run(slots.publish(), connection)
        assert run(slots.published(), connection)
        execute(
            pg_database,
            f'insert into "{name}".relay_progress (id, relay, lanes, hwm, snapshot) values '
            "(70000, 0, -1, 0, pg_current_snapshot()), (140000, 0, -1, 0, pg_current_snapshot())",
        )
        assert run(store.relay.rows.free(), connection) == ["relay_progress_1"]


def test_a_schema_that_postgresql_reserves_is_refused() -> None:
    with pytest.raises(ConfigError, match="reserves"):
        open_store("postgresql://", "pg_events")


@pytest.mark.parametrize(
    ("given", "read"),
    [
        ("?ssl=require", "?sslmode=require"),
        ("?ssl=verify_full&sslrootcert=/a%20b", "?sslmode=verify-full&sslrootcert=/a%20b"),
        ("?ssl=True&timeout=7", "?sslmode=require&connect_timeout=7"),
        ("?prepared_statement_cache_size=0", ""),
        ("?sslmode=verify-full&ssl=disable", "?sslmode=verify-full&ssl=disable"),
        ("?timeout_s=1", "?timeout_s=1"),
    ],
)
def test_parameters_of_other_drivers_get_the_names_of_libpq(given: str, read: str) -> None:
    for rewrite in (dsn, normal_database):
        assert rewrite(f"postgresql+asyncpg://u:a?ssl=b@h/shop{given}") == f"postgresql://u:a?ssl=b@h/shop{read}"


def test_the_url_of_asyncpg_connects_and_an_unknown_parameter_is_named(postgresql_url: str) -> None:
    theirs = postgresql_url.replace("postgresql:", "postgresql+asyncpg:")
    store = open_store(f"{theirs}?ssl=prefer&prepared_statement_cache_size=0&timeout=90")
    with closing(store.connect()) as connection:
        assert connection.driver.info.get_parameters()["connect_timeout"] == "90"
    with pytest.raises(ConfigError, match="no parameter 'currentSchema'"):
        open_store(f"{theirs}?ssl=prefer&currentSchema=shop").connect()
