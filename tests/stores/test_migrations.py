"""Every migration carries what is in the tables: up, and down again.

Each version's tables are filled with a row, which is compared after the way to the newest version and back. It holds for each
later migration without a new test. Where a column takes only some values, ``SAMPLES`` has one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

import pytest

from bothends.stores import Store, open_store, schema
from bothends.stores.connection import Connection
from bothends.stores.schema import Migration, apply, migrations, status
from bothends.stores.steps import Sql

pytestmark = pytest.mark.slow

OWN = {"meta"}
"""Has the version itself."""
SAMPLES: dict[str, str] = {"inbox.state": "'k'"}
"""SQL by table and column. A processed inbox row is written by workers alone."""
BY_TYPE = {
    "boolean": "true",
    "bytea": "'\\x00ff'",
    "blob": "x'00ff'",
    "text": "'text ü'",
    "timestamp with time zone": "now()",
    "pg_snapshot": "pg_current_snapshot()",
    "xid8": "pg_current_xact_id()",
    "pg_lsn": "'0/1'",
}
Rows = dict[str, list[tuple[Any, ...]]]


@pytest.fixture(
    params=[
        "sqlite",
        pytest.param("pg_database", marks=pytest.mark.needs("postgresql")),
        pytest.param("pg18_database", marks=pytest.mark.needs("postgresql18")),
    ]
)
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Store:
    if request.param == "sqlite":
        return open_store(f"sqlite:///{tmp_path}/own.db")
    return open_store(request.getfixturevalue(request.param))


def columns(store: Store, connection: Connection) -> dict[str, list[tuple[str, str]]]:
    """Name and type of each column that can be written, by table. Tables that are parts of others are left out."""
    if store.dialect.name == "sqlite":
        text = (
            "select t.name, c.name, lower(c.type) from sqlite_master t, pragma_table_xinfo(t.name) c "
            "where t.type = 'table' and t.name like 'bothends\\_%' escape '\\' and c.hidden = 0 order by t.rowid, c.cid"
        )
    else:
        text = (
            "select relname, attname, format_type(atttypid, null) from pg_class c join pg_attribute on attrelid = c.oid "
            "where relnamespace = 'bothends'::regnamespace and relkind in ('r', 'p') and not relispartition and attnum > 0 "
            "and not attisdropped order by c.oid, attnum"
        )
    found: dict[str, list[tuple[str, str]]] = {}
    for table, column, type_ in connection.execute(Sql(text)).rows:
        found.setdefault(table.removeprefix("bothends_"), []).append((column, type_))
    return {table: named for table, named in found.items() if table not in OWN}


def full_name(store: Store, table: str) -> str:
    return f"bothends_{table}" if store.dialect.name == "sqlite" else f"bothends.{table}"


def fill(store: Store, connection: Connection, known: Collection[str] = ()) -> None:
    """A row in each table that has none, but for those that are ``known``."""
    for table, named in columns(store, connection).items():
        name = full_name(store, table)
        if table not in known and connection.execute(Sql(f"select count(*) from {name}")).rows == [(0,)]:
            values = ", ".join(SAMPLES.get(f"{table}.{column}", BY_TYPE.get(type_, "1")) for column, type_ in named)
            always = "" if store.dialect.name == "sqlite" else "overriding system value "
            names = ", ".join(column for column, _ in named)
            connection.execute(Sql(f"insert into {name} ({names}) {always}values ({values})", rows=False))


def content(store: Store, connection: Connection) -> Rows:
    found: Rows = {}
    for table, named in columns(store, connection).items():
        names = ", ".join(column for column, _ in named)
        found[table] = sorted(connection.execute(Sql(f"select {names} from {full_name(store, table)}")).rows, key=repr)
    return found


def there_and_back(store: Store, first: int) -> None:
    """From version ``first`` to the newest and back, with data."""
    apply(store, first)
    connection = store.connect()
    try:
        fill(store, connection)
        before = content(store, connection)
        assert all(before.values())
        apply(store)
        fill(store, connection, before)  # tables that came later
        apply(store, first)
        assert content(store, connection) == before
    finally:
        connection.close()


def test_what_is_in_the_tables_outlives_an_upgrade_and_the_way_back(store: Store) -> None:
    newest = len(migrations(store.dialect.name))
    for first in range(newest, 0, -1):
        there_and_back(store, first)
    apply(store, 0)  # full tables go as well
    assert status(store).version == 0
    connection = store.connect()
    assert columns(store, connection).keys() <= {"left_positions"}
    connection.close()
    assert len(apply(store)) == newest


@pytest.fixture
def later(store: Store, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, str], None]:
    """Adds a migration to those that there are."""
    every = migrations(store.dialect.name)

    def add(up: str, down: str) -> None:
        name = full_name(store, "audit")
        made = Migration(len(every) + 1, "later", up.format(audit=name), down.format(audit=name))
        monkeypatch.setattr(schema, "migrations", lambda _: (*every, made))

    return add


def test_a_later_migration_that_keeps_everything_passes(store: Store, later: Callable[[str, str], None]) -> None:
    later("alter table {audit} add column more text not null default '';", "alter table {audit} drop column more;")
    there_and_back(store, len(migrations(store.dialect.name)))


@pytest.mark.parametrize(
    ("up", "down"),
    [
        ("delete from {audit};", "select 1;"),
        ("alter table {audit} drop column detail;", "alter table {audit} add column detail text not null default '';"),
        ("select 1;", "update {audit} set reason = '';"),
    ],
)
def test_a_later_migration_that_loses_something_is_caught(
    store: Store, later: Callable[[str, str], None], up: str, down: str
) -> None:
    later(up, down)
    with pytest.raises(AssertionError, match="audit"):
        there_and_back(store, len(migrations(store.dialect.name)))
