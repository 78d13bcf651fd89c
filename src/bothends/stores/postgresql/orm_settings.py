"""Records the settings that an ORM makes on a new connection behind a pooler, such as Django's time zone and those of the
project's ``connection_created`` receivers. Sent as they are, they would stay with one server process and its next clients."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import psycopg
from psycopg.pq import ConnStatus, TransactionStatus

from bothends.stores.postgresql.connection import BEGIN, COMMIT, result_of, together
from bothends.stores.postgresql.pooler import Bound, Pooler
from bothends.stores.steps import Sql

__all__ = ["recording"]

_OURS = (psycopg.RawCursor, psycopg.AsyncRawCursor)
_MERGING = (psycopg.ClientCursor, psycopg.AsyncClientCursor)
"""These write the parameters into the text."""


def recording(driver: Any, pooler: Pooler, sending: Any, *, alters: bool) -> Any:
    """Returns what to wait for in place of ``sending``, a generator of psycopg that is about to run outside a transaction.
    ``alters`` says whether its statement may change a setting."""
    frame = getattr(sending, "gi_frame", None)
    if not (alters or pooler.setup) or frame is None or frame.f_code.co_name != "_execute_gen":
        return sending
    cursor = frame.f_locals["self"]
    return sending if isinstance(cursor, _OURS) else _in_a_transaction(driver, pooler, sending, cursor if alters else None)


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
        return Bound(sent.query)
    return Bound(sent.query, [None if value is None else bytes(value) for value in sent.params], sent.types, sent.formats)


def _run(driver: Any, *statements: Sql | Bound) -> Generator[Any, Any, None]:
    for answer in (yield from together(driver, statements)):
        result_of(driver, answer)  # raises its error
