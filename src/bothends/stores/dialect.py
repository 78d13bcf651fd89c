"""Describes how a kind of database differs from others: what it can do, and how its SQL is written. So other code need not know
which one it is."""

from __future__ import annotations

import json
import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, ClassVar

from bothends.errors import ConfigError
from bothends.stores.steps import Sql, SqlResult, Steps

COUNT = ""
"""A value of ``returning`` that asks for no column, but for ``SqlResult.count``."""
_SCHEMA = re.compile(r"[^\W\d][\w $-]*")
_SCHEMA_MAX = 63
_TOKEN = re.compile(r"\{s\}\.(?P<table>\w+)|\{(?P<name>[a-z]+)(?::(?P<rest>[^}]*))?\}")


@dataclass(frozen=True, slots=True)
class Dialect:
    """Lists the capabilities of a database. Code outside ``stores/`` asks for these, never for the name."""

    name: str
    """The database's name, used only in messages, tests, and the few lookup tables that are keyed by it."""
    many_writers: bool
    """False: only one transaction at a time can write, and while it is open all others wait."""
    has_server: bool
    """True if a connection is a session on a server. The server ends transactions that are silent for too long, knows its
    sessions by number, and rolls back for a process that has died or was cut off."""
    has_schemas: bool
    """True if our tables have a schema of their own. Otherwise their names begin with ``bothends_``."""
    has_log: bool
    """True if relays can read the database's log instead of the table."""
    check_with_commit: bool
    """True if ``InboxSteps.check_commit`` is one statement that fails when the transaction must not commit, so that COMMIT can
    be sent together with it."""
    keeps_published: bool
    """True if rows stay in the outbox for a while after they were published."""
    begin_reading: tuple[Sql, ...]
    """Statements that begin a transaction that cannot write."""
    end_reading: tuple[Sql, ...] = ()
    """Statements that allow writing again after that transaction has ended."""
    pipelines: bool = False
    """True if the store's guarded connection can collect the writes of handlers with ``pipeline=True``, and send them
    together."""
    inserts_in_with: bool = False
    """True if an INSERT, UPDATE or DELETE may stand in the WITH of another statement."""


class SqlBuilder(ABC):
    """Writes SQL for one kind of database, from texts with placeholders for everything in which databases differ:

    - ``{s}.name``: our table
    - ``{now}``, ``{ago:param}``, ``{in:param}``: the database's clock, and the time that many seconds ago and from now.
      Like every clock here it is read once, not for each row, so that an index can be searched for it
    - ``{unix}``: the database's clock in Unix seconds
    - ``{at:column}``, ``{age:column}``, ``{earlier:column}``: a time as RFC 3339 text, its age in seconds, and the time less
      ``:by`` seconds
    - ``{time:param}``, ``{unixof:column}``: Unix seconds as a time, and a time as Unix seconds
    - ``{epoch:number}``: the time of a number of Unix seconds that is part of the text
    - ``{leaseclock}``, ``{lease:param}``, ``{seconds}``: the clock of leases, which may be another one; its time plus so many
      seconds; its time as a number. These need ``lease_clock()`` among the parameters
    - ``{left:column}``: the seconds until a time of that clock, with the same need
    - ``{lock}``, ``{skip}``, ``{skipof:alias}``, ``{share}``: row locks. Only the first waits, and the last is shared
    - ``{noflush}``: a true condition, with which the commit need not wait for the disk
    - ``{bytes:column}``: a text as bytes
    - ``column {any:param}``, ``column {text:param}``: whether it is one of the numbers, or texts, of ``values()``
    - ``{names}``: the rows (id, source) of ``names()``; ``{pairs:column}``: a table (source, id) of a start marker's messages
    - ``{rows:param a int, b text}``: a table, named like the parameter, from a JSON array of objects
    - ``cast(value as {type:name})``: the type ``text``, ``int``, ``bigint``, ``float``, ``boolean`` or ``blob``

    SQL that databases share gets ``ON CONFLICT`` and ``RETURNING`` only from ``insert_new``, ``upsert``, ``change_returning``
    and ``on_conflict``. A database that lacks them overrides these. The first three are step functions, so they may then send
    several statements, or catch an error. They must be atomic, in or outside a transaction, and leave a transaction usable."""

    dialect: ClassVar[Dialect]
    fragments: ClassVar[Mapping[str, str]]
    """The SQL for each placeholder but ``{s}``, ``{rows}`` and ``{type}``. ``{}`` in it stands for what follows the colon."""
    types: ClassVar[Mapping[str, str]] = {}
    """The SQL for ``{type:name}``, where that is not the name itself."""
    quoted = ""
    """The quoted schema of our tables, or nothing. It replaces ``{s}`` in migrations."""

    @abstractmethod
    def table(self, name: str) -> str:
        """Returns the quoted name of one of our tables."""

    @abstractmethod
    def rows(self, param: str, columns: str) -> str:
        """Returns the SQL for the placeholder ``{rows:param columns}``: a table built from the JSON array in the parameter
        ``param``."""

    def lease_clock(self) -> dict[str, Any]:
        """Returns the SQL parameters that supply the clock for leases; none if leases use the database's own clock."""
        return {}

    def values(self, values: Iterable[Any]) -> Any:
        """Converts a list to the SQL parameter that the membership tests ``{any:param}`` and ``{text:param}`` expect."""
        return json.dumps(list(values))

    def names(self, names: Sequence[tuple[str, str]]) -> dict[str, str]:
        """Converts the (source, id) pairs of messages to the SQL parameters that the placeholder ``{names}`` expects."""
        return {"names": json.dumps(names)}

    def write(self, text: str) -> str:
        """Returns the SQL template ``text`` with its placeholders filled in for this database. The result is cached."""
        return _written(self, text)

    def sql(self, text: str, **params: Any) -> Sql:
        return Sql(_written(self, text), params)

    def change(self, text: str, **params: Any) -> Sql:
        """Builds a statement from an SQL template, for a write whose result rows are not needed."""
        return Sql(_written(self, text), params, rows=False)

    def insert_new(self, insert: str, /, *, unique: str = "", returning: str | None = None, **params: Any) -> Steps[SqlResult]:
        """Executes ``insert``, and leaves out each row that exists already by the columns ``unique``, or else by any unique
        index. Waits for an open transaction that has written such a row. The result has the columns ``returning`` of the new
        rows only. Without ``returning`` it must not be read."""
        return (yield Sql(_written_with_clauses(self, insert, unique, "", returning), params, returning is not None))

    def upsert(
        self, insert: str, /, *, unique: str, update: str, returning: str | None = None, **params: Any
    ) -> Steps[SqlResult]:
        """Executes ``insert``. Where a row exists already by the columns ``unique``, it gets the assignments ``update``, which
        may end with a WHERE. They call the row that was not inserted ``excluded``. The result has the columns ``returning`` of
        all rows that were written. Without ``returning`` it must not be read."""
        return (yield Sql(_written_with_clauses(self, insert, unique, update, returning), params, returning is not None))

    def change_returning(self, change: str, /, *, returning: str, **params: Any) -> Steps[SqlResult]:
        """Executes an INSERT, UPDATE or DELETE of the first table that ``change`` names. The result has the columns
        ``returning`` of each row that it has matched, in any order: as the row is now, or as it was before it was deleted."""
        return (yield Sql(_written_with_clauses(self, change, None, "", returning), params))

    def with_inserted(self, name: str, insert: str) -> str:
        """Returns a WITH clause that executes ``insert`` as ``insert_new`` does. Its table ``name`` has a row for each new row.
        Needs ``Dialect.inserts_in_with``."""
        return f"with {name} as ({_written_with_clauses(self, insert, '', '', '1')})"

    def on_conflict(self, unique: str = "", update: str = "") -> str:
        """Returns the clause with which an INSERT does what ``upsert`` does, or without ``update`` what ``insert_new`` does.
        It is for an INSERT that is sent together with other SQL."""
        target = f" ({unique})" if unique else ""
        return f" on conflict{target} do update set {update}" if update else f" on conflict{target} do nothing"


class AdminSteps(SqlBuilder):
    """Adds to ``SqlBuilder`` the database-specific SQL that migrations and operators' commands (``bothends.admin``) need:
    locks, catalog queries and outbox statistics."""

    def attribute(self, column: str, name: str) -> str:
        """Returns SQL for one text attribute of the JSON object in ``column``, without failing if the column is damaged. The
        result may be the value itself, or its JSON text up to the first quotation mark, which is faster than parsing."""
        return f"""split_part(split_part({column}, '"{name}"', 2), '"', 2)"""

    def contains(self, column: str, param: str) -> str:
        """Returns an SQL condition: the text or bytes in ``column`` contain the parameter ``param``, which has the same
        type."""
        return f"position(:{param} in {column}) > 0"

    def last_bytes(self, column: str, count: int) -> str:
        """Returns SQL for about the last ``count`` bytes of the text in ``column``, in UTF-8. Counting characters would be
        several times slower."""
        return f"substr(convert_to({column}, 'UTF8'), octet_length({column}) - {count - 1:d})"

    def prepare(self) -> Steps[None]:
        """Prepares the caller's transaction for a migration: blocks other migrations until it ends, and creates the schema.
        Raises ConfigError if the database cannot hold our tables. Does nothing if only one transaction can write at a time."""
        yield from ()

    def lock(self, name: str) -> Steps[None]:
        """Takes the named lock until the caller's transaction ends. Does nothing if only one transaction can write at a
        time."""
        yield from ()

    def try_lock(self, name: str) -> Steps[bool]:
        """Takes the named lock until the caller's transaction ends, or returns False if another transaction holds it."""
        yield from ()
        return True

    def lock_ahead(self, migrations: str) -> Steps[None]:
        """Locks the tables that the SQL in ``migrations`` will change, so that it cannot deadlock with running workers. Does
        nothing if only one transaction can write at a time. Runs in the caller's transaction, after ``give_way``."""
        yield from ()

    def give_way(self, lock_s: float, silent_s: float) -> Steps[None]:
        """Sets timeouts on the caller's transaction: it fails after waiting ``lock_s`` seconds for a lock, and ends after
        ``silent_s`` seconds without a statement. Does nothing if only one transaction can write at a time."""
        yield from ()

    def limit_write_wait(self, wait_s: float) -> Steps[None]:
        """Limits how long this connection waits for the write lock. Does nothing if several transactions can write at once."""
        yield from ()

    @abstractmethod
    def exists(self) -> Sql:
        """Returns a query for one boolean: whether bothends's tables exist."""

    @abstractmethod
    def objects(self) -> Sql:
        """Returns a query that describes every valid column, index and other part of bothends's tables, such as ("inbox",
        "column id text"). ``stores.schema_detection`` compares the rows with those of a new database."""

    def columns(self) -> Steps[dict[str, frozenset[str]]]:
        """Returns the column names of each of bothends's tables, named as in ``objects``. Must not wait for a table lock."""
        columns: dict[str, set[str]] = {}
        for table, part in (yield self._columns()).rows:
            if part.startswith("column "):
                columns.setdefault(table, set()).add(part.split()[1])
        return {table: frozenset(names) for table, names in columns.items()}

    def _columns(self) -> Sql:
        """Returns the query of ``objects``, or a cheaper one that yields only its rows about columns."""
        return self.objects()

    @abstractmethod
    def waiting(self, rows_max: int, scan_max: int) -> Sql:
        """Returns a statement for the events that no relay has published: (topic, count, oldest time, whether all were
        counted). It counts up to ``rows_max`` rows and reads up to ``scan_max``, the oldest first."""

    @abstractmethod
    def backlog(self) -> Sql:
        """Returns a query that estimates the number of unpublished events: one row with one value, cheap however many there
        are."""

    def unread_events(self, indexed: str = "") -> str:
        """Returns an SQL table expression for the outbox rows that no relay has recorded as published, held or delayed. It may
        leave out rows after the first ``:scan_max``. ``indexed`` is a condition that an index answers, and lifts that limit.
        Without ``Dialect.keeps_published`` it is the whole outbox."""
        return "{s}.outbox"

    def free_outbox(self) -> Steps[list[str]]:
        """Removes published events by their age, as relays do, and returns the names of the tables that it has emptied. Does
        nothing without ``Dialect.keeps_published``. Runs outside a transaction."""
        yield from ()
        return []

    def repair_sequences(self) -> Steps[None]:
        """Advances the id sequences of a copied database past the copied rows, except the outbox's. Runs outside a
        transaction."""
        yield from ()

    def recent_times(self, rows_max: int) -> Sql:
        """Returns a statement for the times of the newest events in the outbox."""
        return self.sql("select time from {s}.outbox order by seq desc limit :rows_max", rows_max=rows_max)

    def slots(self) -> Steps[SqlResult]:
        """Returns the replication slots of relays that read the log: (name, whether it carries messages, position up to which
        it is done, in use, status, bytes of log that it keeps, temporary). No rows without ``Dialect.has_log``."""
        yield from ()
        return SqlResult([], 0)


@lru_cache(maxsize=512)
def _written(texts: SqlBuilder, text: str) -> str:
    def fill(match: re.Match[str]) -> str:
        if match["table"]:
            return texts.table(match["table"])
        if match["name"] == "rows":
            return texts.rows(*match["rest"].split(" ", 1))
        if match["name"] == "type":
            return texts.types.get(match["rest"], match["rest"])
        return texts.fragments[match["name"]].replace("{}", match["rest"] or "")

    return _TOKEN.sub(fill, text)


@lru_cache(maxsize=256)
def _written_with_clauses(texts: SqlBuilder, change: str, unique: str | None, update: str, returning: str | None) -> str:
    """Fills in an SQL template and appends its ON CONFLICT and RETURNING clauses. ``unique=None`` leaves out ON CONFLICT."""
    conflict = "" if unique is None else texts.on_conflict(unique, update)
    return _written(texts, change + conflict + returning_clause(returning))


def returning_clause(columns: str | None) -> str:
    """Returns the clause with which a write returns these columns, or nothing if there are none."""
    return f" returning {columns}" if columns else ""


def quoted_schema(schema: str) -> str:
    """Returns ``schema`` as a quoted SQL identifier. Raises ConfigError unless it is a valid name (at most 63 bytes; letters,
    digits, ``_``, ``$``, ``-`` and spaces; not beginning with a digit)."""
    if not _SCHEMA.fullmatch(schema) or len(schema.encode()) > _SCHEMA_MAX:
        raise ConfigError(
            f"schema={schema!r}: give a name of at most {_SCHEMA_MAX} bytes that begins with a letter or '_' and continues "
            "with letters, digits, '_', '$', '-' or spaces"
        )
    if schema.startswith("pg_"):
        raise ConfigError(f"schema={schema!r}: PostgreSQL reserves names that begin with 'pg_'; give another one")
    return f'"{schema}"'


def dollar_quote(text: str) -> str:
    """Returns a quote for the body of a function or a DO block that does not occur in ``text``: ``$$``, or ``$q$``, ..."""
    tag = ""
    while f"${tag}$" in text:
        tag += "q"
    return f"${tag}$"
