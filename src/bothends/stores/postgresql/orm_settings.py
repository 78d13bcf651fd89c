"""Records the settings that an ORM makes on a new connection, such as Django's time zone and those of the project's
``connection_created`` receivers or ``connect`` listeners.

Behind a pooler they would stay with one server process and its next clients. Without one, the reset after a handler would
take them back too."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import psycopg
from psycopg.pq import ConnStatus, TransactionStatus

from bothends.stores.postgresql.connection import BEGIN, COMMIT
from bothends.stores.postgresql.pooler import Bound, Pooler
from bothends.stores.postgresql.round_trips import RoundTrips
from bothends.stores.steps import Sql

__all__ = ["noting", "recording"]

_OURS = (psycopg.RawCursor, psycopg.AsyncRawCursor)
_MERGING = (psycopg.ClientCursor, psycopg.AsyncClientCursor)
"""These write the parameters into the text."""


def recording(driver: Any, pooler: Pooler, sending: Any, *, alters: bool) -> Any:
    """Returns what to wait for in place of ``sending``, a generator of psycopg that is about to run outside a transaction.
    ``alters`` says whether its statement may change a setting."""
    if not (alters or pooler.setup) or (cursor := _foreign_cursor(sending)) is None:
        return sending
    return _in_a_transaction(driver, pooler, sending, cursor if alters else None)


def noting(setup: list[Bound], sending: Any) -> Generator[Any, Any, Any]:
    """Runs ``sending``, which may change a setting of a direct connection, and adds its statement to ``setup``."""
    cursor = _foreign_cursor(sending)
    result = yield from sending
    if cursor is not None:
        setup.append(_sent_by(cursor))
    return result


def _foreign_cursor(sending: Any) -> Any:
    """Returns the cursor whose ``execute`` has made the generator, unless it is one of bothends."""
    frame = getattr(sending, "gi_frame", None)
    if frame is None or frame.f_code.co_name != "_execute_gen":
        return None
    cursor = frame.f_locals["self"]
    return None if isinstance(cursor, _OURS) else cursor


def _in_a_transaction(driver: Any, pooler: Pooler, sending: Any, altering: Any) -> Generator[Any, Any, None]:
    """Runs the statement under the settings so far, and takes all back. Records what the cursor ``altering`` has sent."""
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


def _sent_by(cursor: Any) -> Bound:
    sent = cursor._query
    if not sent.params or isinstance(cursor, _MERGING):
        return Bound(sent.query).as_one()
    return Bound(sent.query, [None if value is None else bytes(value) for value in sent.params], sent.types, sent.formats)


def _run(driver: Any, *statements: Sql | Bound) -> Generator[Any, Any, None]:
    yield from RoundTrips(driver).send(statements)
