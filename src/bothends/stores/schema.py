"""Creates and changes the tables of bothends by numbered migrations, whose files can be run by hand as well.

``meta`` records the version, and the oldest code that may run on it, in the transaction that changes them. Any number of
deployments may apply migrations at once: an advisory lock (PostgreSQL) or the write lock (SQLite) lets one through at a time,
and the others find the work done.

PostgreSQL queues all statements on a table behind a migration that waits for its lock, say during a backup. So a migration
waits only briefly, lets the queue pass, and tries again. Each wait delays the workers for up to ``LOCK_S``. Next to busy
workers, one try can have up to six such waits, each followed by a pause that is at least as long. After ``TRIES`` tries the
migration gives up and changes nothing.

It also counts what the tables contain, before an operator drops them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import closing
from time import sleep
from typing import TYPE_CHECKING, Literal, NamedTuple

from bothends.base.config.urls import mask, mask_and_locate
from bothends.base.system.processes import lives
from bothends.core.display import at_least
from bothends.errors import BothendsError, ConfigError, StoreUnavailable
from bothends.stores import meta
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.connection import Connection
from bothends.stores.dialect import AdminSteps, quoted_schema
from bothends.stores.faults import DatabaseErrorKind, fault_of, fault_within, sqlstate_of
from bothends.stores.migration_files import Migration, carry_over, migrations, statements, with_schema
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX, counted
from bothends.stores.schema_detection import DetectedSchemaState, columns_file, shape_of, tables_absent_from_first_release
from bothends.stores.steps import Sql, Steps, run
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.stores import Store

__all__ = [
    "Migration",
    "MigrationPlan",
    "SchemaStatus",
    "apply",
    "grants",
    "migrate",
    "migrations",
    "schema_mismatch_error",
    "need",
    "plan",
    "script",
    "shape",
    "status",
]

LOCK_S, TRIES = 2.0, 10
"""Seconds for which a migration waits for a table, and then pauses; and how often it tries. Autovacuum gives way after 1 s."""
NOT_ROLLING = "workers and relays of the earlier release cannot run on the new tables, so stop them all first"
_FROZEN_S = 30.0
"""Seconds without a statement after which the server ends a migration, which frees its tables."""
_FIRST_LINE = "first_line"
_ALTERED = re.compile(r"alter table (?:\{s\}\.)?(\w+)")
_IN_USE = ("0A000", "2BP01")
"""PostgreSQL's errors for a column or table that a view, a rule or a policy uses."""
_WORKERS_RUN, _SLOT_TOO_SMALL = "BE003", "BE004"
"""The errors with which a migration refuses to begin."""
_log = logs.get("schema")
_COLUMNS = "group_name, log, number, topic, position"
_SPARED = frozenset(
    {
        "consumers",
        "group_members",
        "group_positions",
        "kept_topics",
        "meta",
        "parked_seq",
        "relay_lanes",
        "relay_log",
        "relay_progress",
        "relays",
        "sources",
    }
)
"""The tables that are not emptied. They hold no messages, but say how far relays and consumers have read: without that, old
events would come again."""
RowKind = Literal[
    "unpublished",
    "held",
    "dead",
    "delayed",
    "parked",
    "dead_letters",
    "inbox",
    "effects",
    "audit",
    "kept",
    "timers",
    "celery_calls",
]

_ROWS: dict[RowKind, str] = {
    "held": "held where state <> 'dead'",
    "dead": "held where state = 'dead'",
    "delayed": f"delayed where {NOT_WITHDRAWN}",
    "timers": "timers",
    "celery_calls": "celery_calls where state in ('waiting', 'held', 'sent', 'arrived', 'started')",
    "parked": "parked",
    "dead_letters": "dead_letters where state = 'open'",
    "inbox": "inbox",
    "effects": "effects",
    "audit": "audit",
    "kept": "kept where count > 0",
}
_SINCE: dict[RowKind, int] = {"kept": 8, "timers": 11, "celery_calls": 14}
"""The first schema version that has the table of each of these kinds."""


class SchemaStatus(NamedTuple):
    version: int
    """Version of the database's tables; 0: there are none."""
    latest: int
    """Version that this package needs."""
    pending: list[str]
    """Names of the migrations that ``apply`` would run, for instance ``0001_tables``."""

    @property
    def ok(self) -> bool:
        return self.version == self.latest and not self.pending


class MigrationPlan(NamedTuple):
    """The migrations that take the tables from their current version to another one."""

    steps: list[tuple[str, str]]
    """The name of each migration with its direction, such as ``0001_tables up``, and its SQL."""
    finish: str
    """SQL that records the new version."""
    rolling: bool
    """False if the workers and relays that run on the tables now must be stopped first."""


class _RelaysStillRunning(ConfigError):
    """Raised when running relays hold leases on tables that they could not use after the migration."""


# Inspecting


def shape(store: Store, *, connection: Connection | None = None) -> DetectedSchemaState:
    """Returns the version of bothends's tables in the database, and how they differ from what that version should have. Writes
    nothing."""
    if connection is not None:
        return run(shape_of(store.admin, len(migrations(store.dialect.name))), connection)
    with closing(store.connect(name="bothends schema")) as new_connection:
        return shape(store, connection=new_connection)


def status(store: Store, *, connection: Connection | None = None) -> SchemaStatus:
    """Returns the version of the database's tables and the missing migrations. Writes nothing."""
    tables = shape(store, connection=connection)
    pending = [m.name for m in migrations(store.dialect.name)[tables.start :]]
    return SchemaStatus(tables.version, tables.latest, [_FIRST_LINE, *pending] if tables.first_line else pending)


def need(store: Store, *, connection: Connection | None = None) -> None:
    """Raises ConfigError unless this package can run on the tables. Newer ones are allowed unless they say otherwise, since a
    rolling upgrade migrates first."""
    _refuse_misfit(store, shape(store, connection=connection))


def needing(store: Store) -> Steps[None]:
    """Like ``need``, as a step function."""
    _refuse_misfit(store, (yield from shape_of(store.admin, len(migrations(store.dialect.name)))))


def _refuse_misfit(store: Store, tables: DetectedSchemaState) -> None:
    if problem := tables.problem():
        raise ConfigError(f"{mask_and_locate(store.url)} {problem}")


def schema_mismatch_error(store: Store, error: BaseException, connect: ConnectionFactory | None = None) -> ConfigError | None:
    """Checks whether a statement's ``error`` is explained by tables of the wrong version, and if so returns the ConfigError
    that ``need`` raises. Waiting would not help then, so it must not be taken for an outage."""
    if fault_within(error) is DatabaseErrorKind.OTHER:
        try:
            with closing((connect or store.connect)(name="bothends schema")) as connection:
                need(store, connection=connection)
        except ConfigError as mismatch:
            return mismatch
        except Exception as other:
            if not isinstance(other, BothendsError) and fault_of(other) is None:
                raise
            _log.debug("schema_not_checked", exc_info=other)
    return None


# Changing


def plan(store: Store, found: DetectedSchemaState, target: int | None = None) -> MigrationPlan:
    """Returns the migrations that take the tables from their current state ``found`` up or down to version ``target`` (default:
    the newest). Tables of a later release stay as they are. Raises ConfigError if that is not possible."""
    available = migrations(store.dialect.name)
    if target is not None and not 0 <= target <= len(available):
        raise ConfigError(f"there is no schema version {target}; this package has 0 to {len(available)}")
    if refusal := found.refusal():
        raise ConfigError(f"{mask(store.url)} {refusal}")
    if found.version > len(available) and target is not None:
        raise ConfigError(
            f"{mask(store.url)} has schema version {found.version}, but this package supports versions up to "
            f"{len(available)}; downgrade the schema with the release that upgraded it"
        )
    current = min(found.start, len(available))
    target = len(available) if target is None else target
    steps = [(f"{m.name} up", m.up) for m in available[current:target]]
    steps += [(f"{m.name} down", m.down) for m in reversed(available[target:current])]
    finish = ""
    if found.first_line:
        first, finish = carry_over(store.dialect.name)
        undone = [(f"{m.name} down", _undo_stray(store, m)) for m in reversed(available) if m.number in found.stray]
        steps = [*undone, (f"{_FIRST_LINE} up", first), *steps]
    rolling = not found.first_line and not 0 < current < _oldest_code(available[current:target])
    return MigrationPlan(steps, finish + _recorded(store, available[:target]) if target else "", rolling)


def _undo_stray(store: Store, migration: Migration) -> str:
    """Returns the SQL that undoes a migration which was wrongly run on the tables of the first release. It leaves out changes
    to tables that the first release lacks, since those changes had failed."""
    absent = tables_absent_from_first_release(store.dialect.name)
    return "".join(
        f"{statement};\n"
        for statement in statements(migration.down, "{s}")
        if not ((altered := _ALTERED.match(statement)) and altered[1] in absent)
    )


def _oldest_code(applied: Sequence[Migration]) -> int:
    return max((m.oldest_code for m in applied), default=1)


def _recorded(store: Store, applied: Sequence[Migration]) -> str:
    table = "{s}.meta" if store.admin.quoted else store.admin.table("meta")
    conflict = store.admin.on_conflict("name", "value = excluded.value")
    return (
        f"insert into {table} (name, value) values ('{meta.SCHEMA_VERSION}', '{len(applied)}'), "
        f"('{meta.OLDEST_CODE}', '{_oldest_code(applied)}'){conflict};\n"
    )


def migrate(store: Store, target: int | None = None) -> Steps[list[str]]:
    """Migrates the tables to version ``target``, and returns the migrations that were run: ``["0001_tables up"]``. These must
    be the first statements of a transaction that the caller has begun and will commit.

    Raises ConfigError, and changes nothing, if there is no ``plan``, if the database cannot hold our tables, or if relays run
    that must be stopped first.
    """
    yield from store.admin.prepare()
    yield from store.admin.give_way(LOCK_S, _FROZEN_S)
    tables = yield from shape_of(store.admin, len(migrations(store.dialect.name)))
    planned = plan(store, tables, target)
    if not planned.rolling:
        yield from _no_relay_runs(store)
    if planned.steps and target == 0:
        yield from save_positions(store.admin)
    elif tables.version and not tables.first_line:  # workers may be running even if they should have been stopped
        yield from store.admin.lock_ahead("\n".join(text for _, text in planned.steps))
    scripts = [text for _, text in planned.steps]
    if planned.steps:
        scripts.append(planned.finish)
    for text in scripts:
        for statement in statements(text, store.admin.quoted):
            yield Sql(statement, rows=False)
    yield from restore_positions(store.admin)  # also after the SQL was run by hand
    if tables.version and (oldest := _oldest_code(migrations(store.dialect.name)[:target])) > tables.oldest_code:
        _log.warning(
            "older_releases_unsupported",
            effect=f"releases whose own schema version is below {oldest} must not use these tables, and the migration stops "
            "none of their processes",
            do="stop the relays, workers and Celery workers of such releases; see `tables` in their `bothends --version`",
        )
    return [name for name, _ in planned.steps]


def create_if_missing(store: Store) -> Steps[None]:
    """Creates the newest tables if the database has none, in a transaction that may already have run other statements."""
    tables = yield from shape_of(store.admin, len(migrations(store.dialect.name)))
    if not tables.version and not tables.faults:
        for statement in statements(script(store), store.admin.quoted):
            yield Sql(statement, rows=False)


def _no_relay_runs(store: Store) -> Steps[None]:
    """Raises ``_RelaysStillRunning`` if a relay holds a lease. Only relays have a row that shows within seconds whether they
    run. A lease that ends later than possible counts as expired."""
    leased = yield store.admin.sql(
        "select host, pid, process from {s}.relays where -{age:lease_until} between 0 and lease_s + 1 order by id limit 100"
    )
    has_server = store.dialect.has_server
    running = [f"process {pid} on {host}" for host, pid, process in leased.rows if lives(process, has_server) is not False]
    if running:
        raise _RelaysStillRunning(f"a relay is running ({running[0]}); {NOT_ROLLING}")


def apply(store: Store, target: int | None = None, *, connection: Connection | None = None) -> list[str]:
    """Migrates the tables of ``store`` in one transaction, and returns the migrations that were run. It uses ``connection``, or
    opens a new connection.

    Raises ConfigError in the same cases as ``migrate``; if processes of an earlier release are still running, it does so after
    about 20 s. Raises StoreUnavailable if the database cannot be reached, or if other transactions keep one table locked for
    about 40 s, or several tables in turn for minutes.
    """
    active_connection = connection or store.connect(name="bothends schema")
    try:
        for tries_left in reversed(range(TRIES)):
            active_connection.begin()
            try:
                done = run(migrate(store, target), active_connection)
            except Exception as error:
                runs = isinstance(error, _RelaysStillRunning) or sqlstate_of(error) == _WORKERS_RUN
                if runs and tries_left:
                    reason = "a relay or worker of the earlier release is still running"
                elif fault_of(error) is DatabaseErrorKind.CONTENTION:
                    reason = "another transaction uses a table"
                elif refusal := _refusal(error):
                    raise ConfigError(f"nothing was changed in {mask(store.url)}: {refusal}") from error
                else:
                    raise
            else:
                active_connection.commit()
                return done
            active_connection.rollback()
            _log.warning("migration_waits", reason=reason, tries_left=tries_left)
            sleep(LOCK_S)
        raise StoreUnavailable(
            "the migration could not lock the bothends tables, and nothing was changed; look in pg_stat_activity for a long "
            "transaction, such as a backup or a handler, and try again when it has ended, or with busy consumers paused"
        )
    finally:
        active_connection.rollback()
        if connection is None:
            active_connection.close()


def _refusal(error: Exception) -> str | None:
    """Returns a message with the cause and the remedy if ``error`` is a migration failure that the operator can fix, else
    None."""
    if isinstance(error, _RelaysStillRunning) or sqlstate_of(error) in (_WORKERS_RUN, _SLOT_TOO_SMALL):
        return str(error).partition("\n")[0]
    if sqlstate_of(error) in _IN_USE:
        return f"{' '.join(str(error).split())}; drop that object, migrate, and create it again"
    return None


# Printing


def script(store: Store, *, since: int = 0, first_line: bool = False) -> str:
    """Returns the SQL that ``apply`` would run on a database of version ``since``, or on the tables of the first release, for a
    migration tool or a person."""
    name = store.admin.quoted
    latest = len(migrations(store.dialect.name))
    planned = plan(store, DetectedSchemaState(min(since, latest), latest, first_line=first_line))
    parts = [] if planned.rolling else [f"-- Not for a rolling upgrade: {NOT_ROLLING}.\n"]
    if since and not first_line:
        parts.append(
            "-- Fails on the tables of the first release, whatever their version: they need --first-line.\n"
            f"select group_name from {store.admin.table('consumers')} limit 0;\n"
        )
    elif name and not first_line:
        parts.append(f"create schema if not exists {name};\n")
    parts += [f"-- {step.removesuffix(' up')}\n{with_schema(text, name)}" for step, text in planned.steps]
    return "\n".join([*parts, with_schema(planned.finish, name)])


def grants(schema: str, role: str, what: Literal["add", "run"]) -> str:
    """Returns the GRANT statements for ``role`` on PostgreSQL, to be run by the tables' owner. With ``add`` the role can add
    events and set timers, which is enough for an application without bothends consumers. With ``run`` it can also be a relay,
    a worker or the command line."""
    name = quoted_schema(schema)
    to = '"' + role.replace('"', '""') + '"'
    if what == "add":
        return (
            f"grant usage on schema {name} to {to};\n"
            f"grant insert, select on {name}.outbox, {name}.given_ids to {to};\n"
            f"grant select, insert, update, delete on {name}.timers to {to};\n"
            f"grant usage, select on sequence {name}.outbox_seq to {to};\n"
            f"grant execute on function {name}.outbox_add to {to};\n"
        )
    return (
        f"grant usage on schema {name} to {to};\n"
        f"grant select, insert, update, delete, truncate on all tables in schema {name} to {to};\n"
        f"grant usage, select, update on all sequences in schema {name} to {to};\n"
        f"grant execute on all functions in schema {name} to {to};\n"
    )


def save_positions(admin: AdminSteps) -> Steps[None]:
    """Copies the consumer groups' positions, if any, to the table ``left_positions``. Runs in the caller's transaction, before
    the tables are dropped.

    A broker that stores positions itself would preserve them too when our tables are dropped. The broker's records outlast the
    tables, and without the positions a new, empty inbox would let all of them run again.
    """
    if "group_positions" not in (yield from admin.columns()):
        return
    yield from restore_positions(admin)
    if (yield admin.sql("select 1 from {s}.group_positions limit 1")).rows:
        yield admin.change(f"create table {{s}}.left_positions as select {_COLUMNS} from {{s}}.group_positions")


def restore_positions(admin: AdminSteps) -> Steps[None]:
    """Restores the consumer groups' positions that ``save_positions`` has saved, and drops its table. Runs in the caller's
    transaction, after the tables are created."""
    if {"group_positions", "left_positions"} <= (yield from admin.columns()).keys():
        yield from admin.insert_new(
            f"insert into {{s}}.group_positions ({_COLUMNS}) select {_COLUMNS} from {{s}}.left_positions"
        )
        yield admin.change("drop table {s}.left_positions")


def delete_messages(admin: AdminSteps) -> Steps[None]:
    """Deletes all events, inbox rows, dead letters and other traces of messages.

    This empties our tables between two tests of an application.
    """
    versions = json.loads(columns_file(admin.dialect.name).read_text("utf-8")).values()
    for table in sorted((yield from admin.columns()).keys() & set().union(*versions)):  # the schema may have others too
        if (name := table.removeprefix("bothends_")) not in _SPARED:
            yield admin.change(f"delete from {{s}}.{name}")


def count_lost_contents(admin: AdminSteps, version: int, to: int) -> Steps[dict[RowKind, int]]:
    """Counts, by kind, the data that a downgrade from schema ``version`` to version ``to`` would delete."""
    if to == 0:
        return (yield from count_contents(admin, version))
    counts: dict[RowKind, int] = {}
    for kind, since in _SINCE.items():
        if to < since <= version:
            counts[kind] = yield from counted(admin, f"{{s}}.{_ROWS[kind]}")
    return counts


def count_contents(admin: AdminSteps, version: int) -> Steps[dict[RowKind, int]]:
    """Counts, by kind, the data that dropping bothends's tables of this schema version would delete, each kind up to
    ``COUNT_MAX``."""
    waiting = yield admin.waiting(COUNT_MAX, SCAN_MAX)
    events = sum(row[1] for row in waiting.rows)
    stopped = events >= COUNT_MAX or not all(row[3] for row in waiting.rows)
    counts: dict[RowKind, int] = {"unpublished": at_least(events, stopped)}
    for kind, rows in _ROWS.items():
        if version >= _SINCE.get(kind, 0):
            counts[kind] = yield from counted(admin, f"{{s}}.{rows}")
    return counts
