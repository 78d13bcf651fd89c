"""Classifies errors of database drivers by their code (SQLSTATE, SQLite result code), never by their text."""

import enum
import re
import sqlite3
from asyncio import CancelledError
from collections.abc import Iterator

from bothends.core.error_texts import attribute_of
from bothends.errors import PublishError, StoreUnavailable


class DatabaseErrorKind(enum.Enum):
    UNAVAILABLE = "unavailable"
    """The database cannot be reached or is shutting down. No message is to blame."""
    CONTENTION = "contention"
    """Serialization failure, deadlock, lock not available, busy, or a prepared statement that a migration has outdated. Run
    the transaction again; this does not count as an attempt."""
    TIMED_OUT = "timed_out"
    """The server ended a transaction that was silent or ran too long."""
    OTHER = "other"
    """Any other error of the database. The author of the statement is to blame."""


_WITHIN_MAX = 50
_CONTENTION = frozenset({"40001", "40P01", "55P03"})
_TIMED_OUT = frozenset({"25P03", "25P04", "57014", "57P05"})
_UNAVAILABLE = frozenset({"57P01", "57P02", "57P03", "53100", "53300", "53400", "58000", "58030"})
_PASSING = ("25006", "40", "53", "55006", "57")
"""Further SQLSTATEs and classes of them that are transient: a server that is read-only during a failover, or lacks a
resource."""
_LOGIN_REFUSED = re.compile(
    r'(database|role) "[^"]*" (does not exist|is not permitted)|authentication failed|no pg_hba.conf entry'
)
"""Matches the server's messages for a refused login. libpq gives no SQLSTATE for these, so this only works if they are in
English."""
_SQLITE_CONTENTION = frozenset({sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED})
_SQLITE_UNAVAILABLE = frozenset({sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_FULL})


def unwrapped(error: BaseException) -> BaseException:
    """Returns the driver's error if SQLAlchemy or Django has wrapped it, and else ``error``."""
    inner = error.__cause__ if type(error).__module__ == "django.db.utils" else attribute_of(error, "orig")
    return inner if isinstance(inner, BaseException) else error


def sqlstate_of(error: BaseException) -> str | None:
    """Returns the SQLSTATE of a driver's error, also if it is wrapped."""
    error = unwrapped(error)
    code = attribute_of(error, "sqlstate") or attribute_of(error, "pgcode")
    return code if isinstance(code, str) else None


def fault_of(error: BaseException) -> DatabaseErrorKind | None:
    """Classifies a database driver's error as an outage, contention, a timeout or other. Returns None if no driver raised
    ``error``."""
    error = unwrapped(error)
    if isinstance(error, sqlite3.Error):
        return _sqlite_fault(error)
    module = type(error).__module__.partition(".")[0]
    if module not in ("psycopg", "psycopg2", "asyncpg", "psycopg_pool"):
        return None
    code = sqlstate_of(error)
    if code is None:
        # No SQLSTATE: the server never answered (connection refused, reset, closed in between).
        names = {c.__name__ for c in type(error).__mro__}
        gone = names & {"OperationalError", "InterfaceError", "PoolTimeout", "ConnectionDoesNotExistError"}
        return DatabaseErrorKind.UNAVAILABLE if gone else DatabaseErrorKind.OTHER
    if code in _CONTENTION or (code == "0A000" and _is_outdated_plan(error)):
        return DatabaseErrorKind.CONTENTION
    if code in _TIMED_OUT:
        return DatabaseErrorKind.TIMED_OUT
    if code in _UNAVAILABLE or code.startswith("08"):
        return DatabaseErrorKind.UNAVAILABLE
    return DatabaseErrorKind.OTHER


def _is_outdated_plan(error: BaseException) -> bool:
    """Returns whether a migration has changed the columns of a prepared statement. After a rollback it is prepared again."""
    return bool(getattr(attribute_of(error, "diag"), "source_function", None) == "RevalidateCachedQuery")


def within(error: BaseException) -> Iterator[BaseException]:
    """Yields ``error`` and the errors behind it: its cause or context, and the members of a group."""
    errors = [error]
    for current in errors:
        yield current
        parts = current.exceptions if isinstance(current, BaseExceptionGroup) else (current.__cause__ or current.__context__,)
        errors += [part for part in parts if part is not None][: _WITHIN_MAX - len(errors)]


def fault_within(error: BaseException) -> DatabaseErrorKind | None:
    """Classifies the first database driver error in the exception chain of ``error``, since applications raise their own errors
    from it. Returns None if there is none."""
    return next((fault for cause in within(error) if (fault := fault_of(cause)) is not None), None)


def cannot_work(error: BaseException) -> bool:
    """Returns whether ``error`` shows an outage of a database that still accepts statements, such as a full disk. Connection
    errors do not count, as they are then about a foreign server; nor does a limit such as ``temp_file_limit``, which is about
    one statement."""
    return fault_within(error) is DatabaseErrorKind.UNAVAILABLE and not any(
        (sqlstate_of(cause) or "").startswith(("08", "53400")) for cause in within(error)
    )


def is_refusal(error: BaseException) -> bool:
    """Returns whether a database or broker error is permanent, and so lasts until somebody acts, unlike an outage. A database
    error counts as permanent unless its code is known to be transient."""
    if isinstance(error, PublishError):
        return error.lasts
    if any(isinstance(cause, StoreUnavailable) and _LOGIN_REFUSED.search(str(cause)) for cause in within(error)):
        return True
    driver_error = next((cause for cause in within(error) if fault_of(cause) is not None), None)
    return (
        driver_error is not None
        and fault_of(driver_error) is DatabaseErrorKind.OTHER
        and not (sqlstate_of(driver_error) or "").startswith(_PASSING)
    )


def is_cancelled_twice(error: BaseException) -> bool:
    """Returns whether an async driver was cancelled again while it cleaned up after a cancelled statement, as happens within
    anyio's cancel scopes."""
    return isinstance(error, CancelledError) and isinstance(error.__context__, CancelledError)


def is_full(error: BaseException) -> bool:
    """Returns whether a driver's error says that the disk is full."""
    return sqlstate_of(error) == "53100" or attribute_of(error, "sqlite_errorcode") == sqlite3.SQLITE_FULL


def _sqlite_fault(error: sqlite3.Error) -> DatabaseErrorKind:
    code = getattr(error, "sqlite_errorcode", None)
    primary = code & 0xFF if isinstance(code, int) else None  # the extended code keeps the primary one in its low byte
    if primary in _SQLITE_CONTENTION:
        return DatabaseErrorKind.CONTENTION
    if primary in _SQLITE_UNAVAILABLE:
        return DatabaseErrorKind.UNAVAILABLE
    return DatabaseErrorKind.OTHER
