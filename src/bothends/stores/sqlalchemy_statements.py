"""Decides whether a statement that SQLAlchemy has executed has changed lasting data, and whether that still needs a commit."""

import re
from contextlib import closing
from typing import Any

from sqlalchemy import Connection

from bothends.core.statement_kinds import is_write

_TEMPORARY_KEY = "bothends.temporary_tables"
_TEMPORARY_SCHEMAS = ("temp", "pg_temp")
_QUOTED_OR_COMMENT = re.compile(r"""("[^"]*+")|'[^']*+'|(?<!\w)(\$(?!\d)\w*+\$).*?\2|--[^\n]*+|/\*.*?\*/""", re.S)
"""Matches literals and comments, and in group 1 quoted names."""
_TARGET = re.compile(
    r"\s*+(?:with\b.*?[()]\s*+)??"
    r"(?:(?P<creates_temporary>create\s+(?:(?:global|local|or\s+replace)\s+)?temp(?:orary)?\s+(?:table|view))"
    r"|(?:insert|replace|merge)\s+(?:or\s+\w+\s+)?into|update(?:\s+or\s+\w+)?|delete\s+from|truncate(?:\s+table)?"
    r"|(?:create|alter|(?P<drops>drop))\s+(?:table|view)|create\s+(?:unique\s+)?index\b[^(]{0,200}?\son)"
    r"\s+(?:if\s+(?:not\s+)?exists\s+)?(?:\"?(?P<schema>\w+)\"?\.)?\"?(?P<table>\w+)",
    re.I | re.S,
)
_RUNS_CODE = re.compile(r"\s*+(?:call|do)\b", re.I)
_DDL = re.compile(r"\s*+(?:create|alter|drop|truncate)\b", re.I)
_TRANSACTIONAL_DIALECTS = ("postgresql", "mysql", "mariadb", "mssql", "oracle")
_IDLE = 0  # libpq's status for "no transaction"


def has_written(connection: Connection, cursor: Any, sql: Any) -> bool:
    """Returns whether ``sql``, which may consist of several statements, has written to a table that is not temporary."""
    if hasattr(sql, "as_string"):  # composed with psycopg's module ``sql``
        sql = sql.as_string(connection.connection.driver_connection)
    text = sql.decode(errors="replace") if isinstance(sql, bytes) else str(sql)
    statements = _QUOTED_OR_COMMENT.sub(lambda found: found[1] or " ", text).strip("; \n").split(";")
    writes = [each for each in statements if _is_lasting_write(connection, each)]
    return bool(writes) and not (len(statements) == 1 and _has_changed_no_row(connection, cursor))


def _is_lasting_write(connection: Connection, statement: str) -> bool:
    dialect = connection.dialect.name
    if dialect == "postgresql" and _RUNS_CODE.match(statement):
        return not is_in_transaction(connection) or _has_transaction_id(connection)
    if not is_write(statement, read_chars=len(statement)):
        return False
    if dialect not in ("postgresql", "sqlite") and _DDL.match(statement):  # most other databases commit DDL at once
        return False
    return not _is_on_temporary_table(connection, statement)


def _has_transaction_id(connection: Connection) -> bool:
    """PostgreSQL gives a transaction its id at the first write."""
    with closing(connection.connection.cursor()) as cursor:
        cursor.execute("select txid_current_if_assigned() where txid_current_if_assigned() is not null")
        return cursor.fetchone() is not None


def _is_on_temporary_table(connection: Connection, statement: str) -> bool:
    if (target := _TARGET.match(statement)) is None:
        return False
    if target["schema"] is not None:
        return target["schema"].lower() in _TEMPORARY_SCHEMAS
    table, temporary = target["table"].lower(), connection.info.setdefault(_TEMPORARY_KEY, set())
    if target["creates_temporary"]:
        temporary.add(table)
    is_temporary = table in temporary
    if target["drops"]:
        temporary.discard(table)
    return is_temporary


def _has_changed_no_row(connection: Connection, cursor: Any) -> bool:
    # With RETURNING, SQLite counts the rows only when they have been fetched.
    return getattr(cursor, "rowcount", -1) == 0 and (connection.dialect.name != "sqlite" or cursor.description is None)


def is_in_transaction(connection: Connection) -> bool:
    """Asks the driver if possible, because SQLAlchemy reports a transaction even if each statement is committed by itself."""
    driver: Any = connection.connection.driver_connection
    match connection.dialect.driver:
        case "psycopg" | "psycopg2":
            return bool(driver.info.transaction_status != _IDLE)
        case "asyncpg":
            return bool(driver.is_in_transaction())
        case "pysqlite" | "aiosqlite":
            return bool(driver.in_transaction)
    return connection.dialect.name in _TRANSACTIONAL_DIALECTS and not connection._is_autocommit_isolation()
