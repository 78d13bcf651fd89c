"""Records the settings that an ORM makes on a new connection, such as Django's time zone and those of the project's
``connection_created`` receivers or ``connect`` listeners, so that they can be repeated.

Behind a pooler they would otherwise stay with one server process and its next clients. Without a pooler, the reset after a
handler would undo them.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import psycopg
from psycopg.pq import ConnStatus, TransactionStatus

from bothends.stores.postgresql.connection import BEGIN, COMMIT
from bothends.stores.postgresql.pooler import BoundSqlStatement, PooledSessionState
from bothends.stores.postgresql.round_trips import PipelinedStatementSender
from bothends.stores.steps import Sql

_OURS = (psycopg.RawCursor, psycopg.AsyncRawCursor)
_MERGING = (psycopg.ClientCursor, psycopg.AsyncClientCursor)
"""The cursor classes that merge the parameters into the SQL text."""


def recording(driver: Any, pooler: PooledSessionState, sending: Any, *, alters: bool) -> Any:
    """Wraps ``sending``, a psycopg generator that is about to run an ORM's statement outside a transaction and behind a pooler,
    so that any setting that it makes is recorded and then undone. ``alters`` says whether the statement may change a setting.
    Returns ``sending`` itself if no wrapping is needed."""
    if not (alters or pooler.setup) or (cursor := _foreign_cursor(sending)) is None:
        return sending
    return _in_a_transaction(driver, pooler, sending, cursor if alters else None)


def noting(setup: list[BoundSqlStatement], sending: Any) -> Generator[Any, Any, Any]:
    """Runs the psycopg generator ``sending``, which may change a setting on a connection without a pooler, and appends its
    statement to ``setup`` so that it can be repeated."""
    cursor = _foreign_cursor(sending)
    result = yield from sending
    if cursor is not None:
        setup.append(_sent_by(cursor))
    return result


def _foreign_cursor(sending: Any) -> Any:
    """Returns the cursor whose ``execute`` created the psycopg generator ``sending``; None if there is none, or it is one of
    bothends's own."""
    frame = getattr(sending, "gi_frame", None)
    if frame is None or frame.f_code.co_name != "_execute_gen":
        return None
    cursor = frame.f_locals["self"]
    return None if isinstance(cursor, _OURS) else cursor


def _in_a_transaction(driver: Any, pooler: PooledSessionState, sending: Any, altering: Any) -> Generator[Any, Any, None]:
    """Runs the statement of ``sending`` in a transaction with the settings recorded so far, and then resets the session.
    Records the statement as a new setting if ``altering``, its cursor, is given."""
    try:
        yield from _run(driver, BEGIN, *pooler.corrections, *pooler.setup)
        yield from sending
        if altering is not None:
            pooler.add_setup(_sent_by(altering))
        yield from _run(driver, COMMIT, *pooler.after_commit())
    except Exception:
        if driver.pgconn.status == ConnStatus.OK and driver.pgconn.transaction_status != TransactionStatus.ACTIVE:
            yield from _run(driver, Sql("rollback"))
        raise


def _sent_by(cursor: Any) -> BoundSqlStatement:
    sent = cursor._query
    if not sent.params or isinstance(cursor, _MERGING):
        return BoundSqlStatement(sent.query).as_one()
    return BoundSqlStatement(
        sent.query, [None if value is None else bytes(value) for value in sent.params], sent.types, sent.formats
    )


def _run(driver: Any, *statements: Sql | BoundSqlStatement) -> Generator[Any, Any, None]:
    yield from PipelinedStatementSender(driver).send(statements)
