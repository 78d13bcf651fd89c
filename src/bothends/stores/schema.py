"""Creates and changes the tables of bothends by numbered migrations, whose files can be run by hand as well.

``meta`` records the version, in the transaction that changes it. Any number of deployments may apply migrations at once: an
advisory lock (PostgreSQL) or the write lock (SQLite) lets one through at a time, and the others find the work done.

PostgreSQL queues all statements on a table behind a migration that waits for its lock, say during a backup. So a migration
waits only briefly, lets the queue pass, and tries again.
"""

from __future__ import annotations

import re
from functools import lru_cache
from pathlib import Path
from time import sleep
from typing import TYPE_CHECKING, Literal, NamedTuple

from bothends.errors import ConfigError, StoreUnavailable
from bothends.stores.connection import Connection
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.steps import Sql, Steps, run
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.stores import Store

__all__ = [
    "Migration", "SchemaStatus", "apply", "grants", "migrate", "migrations", "quoted_schema", "script", "status",
    "version",
]

LOCK_S, TRIES = 2.0, 10
"""Seconds for which a migration waits for a table, and then pauses; and how often it tries. Autovacuum gives way after 1 s."""
_FROZEN_S = 30.0
"""Seconds without a statement after which the server ends a migration, which frees its tables."""
_log = logs.get("schema")
_NAME = re.compile(r"(\d{4})_([a-z0-9_]+)\.up\.sql")
_SCHEMA = re.compile(r"[^\W\d][\w $-]*")
_SCHEMA_MAX = 63
_WITHIN = re.compile(r"\s*create trigger\b(?s:.*)\bbegin\b(?!(?s:.*)\bend\s*$)")
"""Matches the beginning of a trigger that goes on after a ``;``."""
_TOKEN = re.compile(r"(?P<comment>--[^\n]*)|'(?:[^']|'')*'|\"(?:[^\"]|\"\")*\"|\$\w*\$.*?\$\w*\$|(?P<end>;)", re.DOTALL)


class Migration(NamedTuple):
    number: int
    name: str
    up: str
    down: str


class SchemaStatus(NamedTuple):
    version: int
    """Version of the database's tables; 0: there are none."""
    latest: int
    """Version that this package needs."""
    pending: list[str]
    """Names of the migrations that ``apply`` would run, for instance ``0001_tables``."""

    @property
    def ok(self) -> bool:
        return self.version == self.latest


def quoted_schema(schema: str) -> str:
    """Returns ``schema`` as an identifier in SQL text. Raises ConfigError if it is none (at most 63 bytes; letters, digits,
    ``_``, ``$``, ``-`` and spaces; not beginning with a digit)."""
    if not _SCHEMA.fullmatch(schema) or len(schema.encode()) > _SCHEMA_MAX:
        raise ConfigError(
            f"schema={schema!r}: give a name of at most {_SCHEMA_MAX} bytes that begins with a letter or '_' "
            "and goes on with letters, digits, '_', '$', '-' or spaces"
        )
    return f'"{schema}"'


@lru_cache(maxsize=8)
def migrations(dialect: str) -> tuple[Migration, ...]:
    """Returns all migrations of a kind of database, the oldest first. Their numbers are 1, 2, 3, ... The files of each are
    ``0001_name.up.sql`` and ``0001_name.down.sql``, in which ``;`` ends a statement and ``{s}`` is the quoted schema."""
    folder = Path(__file__).parent / "migrations" / dialect
    found = []
    for entry in folder.iterdir():
        if match := _NAME.fullmatch(entry.name):
            name = f"{match[1]}_{match[2]}"
            up, down = ((folder / f"{name}.{way}.sql").read_text("utf-8") for way in ("up", "down"))
            found.append(Migration(int(match[1]), name, up, down))
    found.sort()
    if [m.number for m in found] != list(range(1, len(found) + 1)):
        raise ConfigError(f"the package's migrations in {folder} have gaps: reinstall it")
    return tuple(found)


def _statements(text: str, schema: str) -> list[str]:
    """Returns the statements of one file, without comments. A ``;`` inside quotes, ``$$`` bodies and SQLite's triggers ends no
    statement."""
    text = text.replace("{s}", schema)
    statements, begin, kept = [], 0, ""
    for token in _TOKEN.finditer(text):
        if token["comment"] or token["end"]:
            kept += text[begin:token.start()]
            begin = token.end()
        if token["end"] and _WITHIN.match(kept):
            kept += ";"
        elif token["end"]:
            statements.append(kept.strip())
            kept = ""
    if (kept + text[begin:]).strip():
        raise ConfigError(f"a migration ends without ';': {kept[:60]!r}")
    return statements


def version(store: Store) -> Steps[int]:
    """Returns the version that ``meta`` records, or 0 if there is no such table."""
    if not (yield store.admin.exists()).rows[0][0]:
        return 0
    found = yield Sql(f"select value from {store.admin.table('meta')} where name = 'schema_version'")
    return int(found.rows[0][0]) if found.rows else 0


def migrate(store: Store, target: int | None = None) -> Steps[list[str]]:
    """Brings the tables up, or down, to version ``target`` (default: the newest), and returns the migrations that were run:
    ``["0001_tables up"]``. These must be the first statements of a transaction that the caller has begun and will commit.

    Raises ConfigError, and changes nothing, if the database is newer than this package or cannot keep our tables.
    """
    every = migrations(store.dialect.name)
    target = len(every) if target is None else target
    if not 0 <= target <= len(every):
        raise ConfigError(f"there is no schema version {target}; this package has 0 to {len(every)}")
    yield from store.admin.prepare()
    yield from store.admin.give_way(LOCK_S, _FROZEN_S)
    now = yield from version(store)
    if now > len(every):
        raise ConfigError(f"the database has schema version {now}, this package knows {len(every)}: upgrade it")
    plan = [(m, m.up, "up") for m in every[now:target]] + [(m, m.down, "down") for m in reversed(every[target:now])]
    for _, text, _ in plan:
        for statement in _statements(text, store.admin.quoted):
            yield Sql(statement, rows=False)
    if plan and target:
        yield Sql(_recorded(store, ":version"), {"version": str(target)}, rows=False)
    return [f"{m.name} {way}" for m, _, way in plan]


def _recorded(store: Store, version: str) -> str:
    return (
        f"insert into {store.admin.table('meta')} (name, value) values ('schema_version', {version}) "
        "on conflict (name) do update set value = excluded.value"
    )


def apply(store: Store, target: int | None = None, *, connection: Connection | None = None) -> list[str]:
    """Migrates ``store`` in one transaction, on ``connection`` or a new one, and returns the migrations that were run. Raises
    ConfigError as ``migrate`` does, and StoreUnavailable, also if other transactions keep a table locked for about 40 s."""
    own = connection or store.connect(name="bothends schema")
    try:
        for tries_left in reversed(range(TRIES)):
            own.begin()
            try:
                done = run(migrate(store, target), own)
            except Exception as error:
                if fault_of(error) is not StoreFault.CONTENTION:
                    raise
                own.rollback()
                _log.warning("migration_waits", reason="another transaction uses a table", tries_left=tries_left)
                sleep(LOCK_S)
            else:
                own.commit()
                return done
        raise StoreUnavailable(
            "the migration could not lock the tables of bothends, and nothing was changed; look in pg_stat_activity for a long "
            "transaction, such as a backup, and try again when it has ended")
    finally:
        own.rollback()
        if connection is None:
            own.close()


def status(store: Store, *, connection: Connection | None = None) -> SchemaStatus:
    """Returns the version of the database's tables and the missing migrations. Writes nothing."""
    own = connection or store.connect(name="bothends schema")
    try:
        now = run(version(store), own)
    finally:
        if connection is None:
            own.close()
    every = migrations(store.dialect.name)
    return SchemaStatus(now, len(every), [m.name for m in every[now:]])


def script(store: Store, *, since: int = 0) -> str:
    """Returns the SQL that ``apply`` would run on a database of version ``since``, for a migration tool or a person."""
    name, every = store.admin.quoted, migrations(store.dialect.name)
    parts = [f"create schema if not exists {name};\n"] if name and not since else []
    parts += [f"-- {m.name}\n{m.up.replace('{s}', name)}" for m in every[since:]]
    parts.append(f"{_recorded(store, repr(str(len(every))))};\n")
    return "\n".join(parts)


def grants(schema: str, role: str, what: Literal["add", "run"]) -> str:
    """Returns the GRANT statements for ``role`` on PostgreSQL, to be run by the tables' owner. With ``add`` the role can add
    events, which is enough for an application without bothends consumers. With ``run`` it can also be a relay, a worker or the
    command line."""
    name, to = quoted_schema(schema), '"' + role.replace('"', '""') + '"'
    if what == "add":
        return (
            f"grant usage on schema {name} to {to};\n"
            f"grant insert, select on {name}.outbox, {name}.given_ids to {to};\n"
            f"grant usage, select on sequence {name}.outbox_seq to {to};\n"
            f"grant execute on function {name}.outbox_add to {to};\n"
        )
    return (
        f"grant usage on schema {name} to {to};\n"
        f"grant select, insert, update, delete, truncate on all tables in schema {name} to {to};\n"
        f"grant usage, select, update on all sequences in schema {name} to {to};\n"
        f"grant execute on all functions in schema {name} to {to};\n"
    )
