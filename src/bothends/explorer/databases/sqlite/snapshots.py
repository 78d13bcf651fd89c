"""Reads a user's SQLite database on one connection, so that its uncommitted rows are part of it."""

from __future__ import annotations

import sqlite3
from functools import partial
from typing import Any

from bothends.errors import ConfigError
from bothends.explorer.databases.saved_states import ROWS_MAX, quoted
from bothends.explorer.databases.snapshots import UserDatabaseCloneScript, check_size


def read(connection: sqlite3.Connection) -> UserDatabaseCloneScript:
    """Copies the definitions and rows of an SQLite database, except for the tables of bothends. Raises ConfigError."""
    cursor = sqlite3.Cursor(connection)
    cursor.row_factory = None
    try:
        return _read(cursor)
    except sqlite3.Error as error:
        raise ConfigError(
            f"the check cannot read your SQLite database: {error}; mend that, or give the code another"
        ) from error


def _read(cursor: sqlite3.Cursor) -> UserDatabaseCloneScript:
    objects = cursor.execute(
        "select type, name, sql from sqlite_master where sql is not null and tbl_name not like 'bothends\\_%' escape '\\' "
        "and (name not like 'sqlite\\_%' escape '\\' or name = 'sqlite_sequence') order by name = 'sqlite_sequence', rowid"
    ).fetchall()
    steps: list[Any] = [partial(_execute, "pragma foreign_keys = off")]
    for name, sql in [(name, sql) for kind, name, sql in objects if kind == "table"]:
        rows = []
        names = []
        if not sql.lower().startswith("create virtual"):  # its rows are in tables of its own
            columns = cursor.execute("select name from pragma_table_xinfo(?) where not hidden", [name]).fetchall()
            names = [quoted(column) for (column,) in columns]
            # `+` hides the declared types, for which the connection may have converters.
            rows = cursor.execute(f"select +{', +'.join(names)} from {quoted(name)} limit {ROWS_MAX + 1}").fetchall()
            check_size(name, rows)
        steps.append(partial(_table, name, sql, names, rows))
    return UserDatabaseCloneScript(steps + [partial(_execute, sql) for kind, _, sql in objects if kind != "table"])


def _execute(sql: str, connection: sqlite3.Connection) -> None:
    connection.execute(sql)


def _table(name: str, sql: str, columns: list[str], rows: list[Any], connection: sqlite3.Connection) -> None:
    if not connection.execute("select 1 from sqlite_master where name = ?", [name]).fetchall():
        connection.execute(sql)
    elif rows:  # SQLite has made it, for AUTOINCREMENT or for a virtual table
        connection.execute(f"delete from {quoted(name)}")
    if rows:
        connection.execute("begin")
        connection.executemany(
            f"insert into {quoted(name)} ({', '.join(columns)}) values ({', '.join('?' * len(columns))})", rows
        )
        connection.execute("commit")
