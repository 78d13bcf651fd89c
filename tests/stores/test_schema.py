"""Migrations: up and down, one at a time, as text, and with the rights that are granted."""

from __future__ import annotations

import sqlite3
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest

from bothends import ConfigError, DuplicateEventId, Service
from bothends.errors import StoreUnavailable
from bothends.stores import Store, open_store, schema
from bothends.stores.dialect import quoted_schema
from bothends.stores.schema import apply, grants, migrations, script, status
from bothends.stores.steps import Sql, run
from tests.stores.handles import path_of
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

pg = pytest.mark.needs("postgresql")
TABLES = {
    "meta",
    "outbox",
    "relays",
    "relay_lanes",
    "relay_progress",
    "held",
    "delayed",
    "consumers",
    "inbox",
    "blocked_keys",
    "parked",
    "dead_letters",
    "runs",
    "effects",
    "audit",
}


@pytest.fixture(
    params=[
        "sqlite",
        pytest.param("pg_database", marks=pg),
        pytest.param("pg18_database", marks=pytest.mark.needs("postgresql18")),
    ]
)
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Store:
    if request.param == "sqlite":
        return open_store(f"sqlite:///{tmp_path}/own.db")
    return open_store(request.getfixturevalue(request.param))


def rows(store: Store, text: str) -> list[tuple[Any, ...]]:
    connection = store.connect()
    try:
        return connection.execute(Sql(text)).rows
    finally:
        connection.close()


def tables(store: Store) -> set[str]:
    if store.dialect.name == "sqlite":
        found = rows(store, "select name from sqlite_master where type = 'table'")
        return {name.removeprefix("bothends_") for (name,) in found if name.startswith("bothends_")}
    found = rows(store, f"select table_name from information_schema.tables where table_schema = '{store.schema}'")
    return {name for (name,) in found}


def test_up_and_down_and_up_again(store: Store) -> None:
    every = [m.name for m in migrations(store.dialect.name)]
    latest = len(every)
    assert status(store) == (0, latest, every)
    assert not status(store).ok
    assert apply(store) == [f"{name} up" for name in every]
    assert apply(store) == []
    assert status(store).ok
    assert tables(store) >= TABLES
    assert apply(store, 0) == [f"{name} down" for name in reversed(every)]
    assert tables(store) == set()
    assert status(store) == (0, latest, every)
    assert len(apply(store)) == latest


def test_two_deployments_at_once(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.stores.sqlite.connection.BUSY_TIMEOUT_MS", int(HANG_S * 1000))
    monkeypatch.setattr(schema, "LOCK_S", HANG_S)
    start = threading.Barrier(4)

    def deploy(_: int) -> int:
        start.wait(HANG_S)
        return len(apply(store))

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(deploy, range(4))) == [0, 0, 0, status(store).latest]


def test_a_migration_that_fails_leaves_nothing_behind(store: Store) -> None:
    connection = store.connect()
    taken = "bothends_audit_verb" if store.dialect.name == "sqlite" else '"bothends".parked_seq'  # an index, a sequence
    if store.dialect.name == "postgresql":
        connection.execute(Sql("create schema bothends", rows=False))
    connection.execute(Sql(f"create table {taken} (n int)", rows=False))
    connection.close()
    before = tables(store)
    with pytest.raises((sqlite3.OperationalError, psycopg.errors.DuplicateTable)):
        apply(store)
    assert (status(store).version, tables(store)) == (0, before)


@pytest.mark.parametrize("backup_ends", [True, False])
def test_a_migration_that_waits_for_a_backup_lets_workers_pass(
    pg_database: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    backup_ends: bool,
) -> None:
    """PostgreSQL queues every statement on a table behind a migration that waits for its lock."""
    store = open_store(pg_database)
    apply(store, 5)
    with psycopg.connect(pg_database) as backup, psycopg.connect(pg_database, options=f"-c lock_timeout={HANG_S}s") as worker:
        backup.execute("select from bothends.inbox")

        def between_tries(seconds: float) -> None:
            worker.execute("delete from bothends.inbox")
            worker.commit()
            if backup_ends:
                backup.rollback()

        monkeypatch.setattr(schema, "LOCK_S", 0.05)
        monkeypatch.setattr(schema, "sleep", between_tries)
        if backup_ends:
            assert apply(store, 6) == ["0006_admission up"]
        else:
            with pytest.raises(StoreUnavailable, match="nothing was changed"):
                apply(store, 6)
    assert status(store).version == (6 if backup_ends else 5)
    assert any(text.startswith("migration_waits") for text in caplog.messages)


@pytest.mark.parametrize(("first", "second"), [("blocked_keys", "inbox"), ("inbox", "runs"), ("parked", "runs")])
def test_an_upgrade_does_not_deadlock_with_a_worker(pg_database, monkeypatch, caplog, first, second):
    """A new message begins with the inbox, and the retry of a parked one with its key."""
    store = open_store(pg_database)
    apply(store, 8)
    monkeypatch.setattr(schema, "LOCK_S", HANG_S)
    monkeypatch.setattr(schema, "sleep", lambda seconds: None)
    waits = "select count(*) from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))"
    with ThreadPoolExecutor(1) as pool, psycopg.connect(pg_database, options=f"-c deadlock_timeout={HANG_S}s") as worker:
        worker.execute(f"delete from bothends.{first}")
        upgrade = pool.submit(apply, store)
        until(lambda: worker.execute(waits).fetchone()[0])
        worker.execute(f"delete from bothends.{second}")
        worker.commit()
        assert upgrade.exception(HANG_S) is None
    assert [text for text in caplog.messages if text.startswith("migration_waits")] == []
    assert status(store).ok


def test_a_reader_of_a_table_that_only_gets_an_index_does_not_stop_an_upgrade(pg_database):
    store = open_store(pg_database)
    apply(store, 8)
    with psycopg.connect(pg_database) as reader, closing(store.connect()) as migrating:
        reader.execute("select from bothends.parked")
        migrating.begin()
        assert run(schema.migrate(store, 11), migrating)[-1] == "0011_flow up"


def test_only_the_rounds_of_locking_are_free_of_the_statement_timeout(pg_database):
    store = open_store(pg_database)
    apply(store, 8)
    limits = "select current_setting('statement_timeout'), current_setting('lock_timeout')"
    seen = []
    with closing(store.connect()) as migrating:

        def execute(sql):
            seen.append(("lock table" in sql.text, *migrating.execute(Sql(limits)).rows[0]))
            return migrating.execute(sql)

        migrating.begin()
        migrating.execute(Sql("set local statement_timeout = '1h'", rows=False))
        run(schema.migrate(store), SimpleNamespace(execute=execute))
    assert [one for one in seen if one[0]] == [(True, "0", "2s")]
    assert seen[-1] == (False, "1h", "2s")


@pytest.mark.parametrize("version", range(8, len(migrations("postgresql"))))
def test_an_upgrade_locks_ahead_all_that_it_will_keep_writers_from(pg_database, version):
    """The tables are found by patterns, which would miss a new kind of statement. One table alone needs no order."""
    store = open_store(pg_database)
    apply(store, version)
    locks = Sql(
        "select relation, bool_or(mode <> 'ShareLock') from pg_locks where pid = pg_backend_pid() and mode in "
        "('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') group by relation"
    )
    with closing(store.connect()) as migrating:
        tables = dict(migrating.execute(Sql("select oid, relname from pg_class where relkind in ('r', 'p')")).rows)
        ahead = {}

        def locked():
            return {tables[oid]: is_altered for oid, is_altered in migrating.execute(locks).rows if oid in tables}

        def execute(sql):
            result = migrating.execute(sql)
            if "rounds constant" in sql.text:
                ahead.update(locked())
            return result

        migrating.begin()
        run(schema.migrate(store, version + 1), SimpleNamespace(execute=execute))
        assert ahead == (locked() if len(locked()) > 1 else {})


def test_a_newer_database_is_left_alone(store: Store) -> None:
    apply(store)
    meta = "bothends_meta" if store.dialect.name == "sqlite" else '"bothends".meta'
    connection = store.connect()
    connection.execute(Sql(f"update {meta} set value = '99'", rows=False))
    connection.close()
    with pytest.raises(ConfigError, match="99"):
        apply(store)
    assert not status(store).ok
    with pytest.raises(ConfigError, match="no schema version"):
        apply(store, 100)


def test_the_script_does_what_apply_does(pg_database: str, tmp_path: Path) -> None:
    with psycopg.connect(pg_database) as connection:
        connection.execute(script(open_store("postgresql://host/name", "by hand")).encode())
    by_hand = open_store(pg_database, "by hand")
    assert status(by_hand).ok
    assert apply(by_hand) == []
    lite = sqlite3.connect(tmp_path / "hand.db")
    lite.executescript(script(open_store("sqlite:///any.db")))
    lite.close()
    assert status(open_store(f"sqlite:///{tmp_path}/hand.db")).ok
    later = script(open_store("postgresql://host/name", "by hand"), since=1)
    assert "create schema" not in later
    assert "outbox_add" not in later


def test_both_dialects_have_the_same_tables_and_columns(pg_database: str, tmp_path: Path) -> None:
    first, second = open_store(pg_database), open_store(f"sqlite:///{tmp_path}/own.db")
    apply(first)
    apply(second)
    only_postgresql = {("outbox", "xid"), ("runs", "by_sessions"), ("relay_progress", "snapshot")}
    only_sqlite = {("outbox", "key_lane"), ("outbox", "lane"), ("relays", "boot"), ("relays", "boot_until")}
    for table in sorted(TABLES):
        columns = {
            (table, name)
            for (name,) in rows(
                first,
                "select column_name from information_schema.columns where "
                f"table_schema = 'bothends' and table_name = '{table}'",
            )
        }
        lite = {(table, row[1]) for row in rows(second, f"pragma table_xinfo(bothends_{table})")}
        assert columns - only_postgresql == lite - only_sqlite, table


@pytest.mark.parametrize("name", ["bothends", "Shop 2", "größe", "a-b$", "x" * 63])
def test_any_identifier_is_a_schema(pg_database: str, name: str) -> None:
    store = open_store(pg_database, name)
    apply(store)
    assert status(store).ok
    with psycopg.connect(pg_database) as connection:
        outbox = Service("a", schema=name).outbox
        outbox.add(connection, {}, type="t", id="1")
        with pytest.raises(DuplicateEventId):
            outbox.add(connection, {}, type="t", id="1")


@pytest.mark.parametrize("name", ["", "1a", 'a"b', "a'b", "a:b", "a{b", "a%b", "a\0b", "a\nb", "x" * 64, "ö" * 32])
def test_what_is_no_identifier_is_refused(name: str) -> None:
    with pytest.raises(ConfigError, match="schema="):
        quoted_schema(name)


@pg
def test_a_database_without_an_encoding_is_refused(postgresql_url: str) -> None:
    """It takes bytes that are no text, and whoever reads past them stops there."""
    name = f"bothends_test_{uuid.uuid4().hex[:12]}"
    with psycopg.connect(postgresql_url, autocommit=True) as server:
        server.execute(f"create database {name} encoding 'SQL_ASCII' locale 'C' template template0")
        try:
            with pytest.raises(ConfigError, match="SQL_ASCII"):
                apply(open_store(urlsplit(postgresql_url)._replace(path=f"/{name}").geturl()))
        finally:
            server.execute(f"drop database {name} with (force)")


@pytest.fixture
def role(pg_database: str) -> Iterator[str]:
    name = f"bothends test {uuid.uuid4().hex[:12]}"
    with psycopg.connect(pg_database, autocommit=True) as connection:
        connection.execute(f'create role "{name}"'.encode())
        yield name
        connection.execute(f'drop owned by "{name}"'.encode())
        connection.execute(f'drop role "{name}"'.encode())


def test_a_role_that_may_add_can_add_and_no_more(pg_database: str, role: str) -> None:
    apply(open_store(pg_database))
    outbox = Service("a").outbox
    with psycopg.connect(pg_database) as connection:
        connection.execute(grants("bothends", role, "add").encode())
        connection.execute(f'set local role "{role}"'.encode())
        outbox.add(connection, {}, type="t")
        outbox.add(connection, {}, type="t", id="1")
        with pytest.raises(DuplicateEventId):
            outbox.add(connection, {}, type="t", id="1")
        for forbidden in ("delete from bothends.outbox", "select from bothends.inbox", "update bothends.meta set value = ''"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege), connection.transaction():
                connection.execute(forbidden.encode())


def test_a_role_that_may_run_can_read_write_and_rotate(pg_database: str, role: str) -> None:
    apply(open_store(pg_database))
    with psycopg.connect(pg_database) as connection:
        connection.execute(grants("bothends", role, "run").encode())
        connection.execute(f'set local role "{role}"'.encode())
        Service("a").outbox.add(connection, {}, type="t", id="1")
        for allowed in ("truncate bothends.outbox_1", "delete from bothends.inbox", "update bothends.meta set value = '1'"):
            connection.execute(allowed.encode())


def test_a_schema_that_exists_needs_no_right_to_create_one(pg_database: str, role: str) -> None:
    with psycopg.connect(pg_database, autocommit=True) as connection:
        connection.execute(f'create schema bothends authorization "{role}"; alter role "{role}" login'.encode())
    url = pg_database.replace("postgres@", f"{role.replace(' ', '%20')}@")
    assert len(apply(open_store(url))) == status(open_store(url)).latest


def test_sqlites_file_keeps_its_promises(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/own.db"
    store = open_store(url)
    apply(store)
    assert rows(store, "pragma journal_mode") == [("wal",)]
    assert rows(store, "pragma synchronous") == [(2,)]
    caller = sqlite3.connect(path_of(url))
    assert caller.execute("pragma journal_mode").fetchone() == ("wal",)
    assert caller.execute("pragma synchronous").fetchone() == (2,)
    caller.close()


def test_a_role_that_runs_workers_can_go_on_after_the_migration_for_causes(pg_database: str, role: str) -> None:
    """The triggers run with its rights. Without those, its first dead letter would stop the consumer."""
    apply(open_store(pg_database), 4)
    with psycopg.connect(pg_database, autocommit=True) as connection:
        connection.execute(grants("bothends", role, "run").encode())
        apply(open_store(pg_database))
        connection.execute(f'set role "{role}"'.encode())
        connection.execute("select bothends.dead_count(null, 1, 'aa', 1)")
        for table in ("dead_holds", "redrive_jobs", "redrive_letters"):
            connection.execute(f"delete from bothends.{table}".encode())
