"""Stores and reads what the receiver of a request knows about it: its reply, and whether it has met its deadline.

``name`` is the request's (source, id). The caller's side is in ``common/requests.py``.
"""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

_ROW = "where consumer = :consumer and source = :source and id = :id"
_OF_MESSAGE = "where consumer = :consumer and source = :source and message_id = :id"


class RequestInboxState(NamedTuple):
    """The inbox row of a received request. ``state`` is a value of ``InboxState``, and ``result`` the encoded reply."""

    state: str
    result: bytes | None


class RequestFailure(NamedTuple):
    """The reason and error of a request's dead letter."""

    reason: str
    error: str


def store_reply(texts: SqlBuilder, consumer: int, name: tuple[str, str], result: bytes, key_digest: bytes) -> Steps[None]:
    """Writes the encoded reply into the inbox row of the request ``name`` (source, id). Runs in the caller's transaction."""
    yield texts.change(
        f"update {{s}}.inbox set result = :result, key_digest = :key_digest {_ROW}",
        consumer=consumer,
        source=name[0],
        id=name[1],
        result=result,
        key_digest=key_digest,
    )


def read_state(texts: SqlBuilder, consumer: int, name: tuple[str, str]) -> Steps[RequestInboxState | None]:
    """Returns the inbox state and stored reply of the request ``name`` (source, id), or None if it is not in the inbox. Runs in
    the caller's transaction."""
    result = yield texts.sql(
        f"select cast(state as {{type:text}}), result from {{s}}.inbox {_ROW}", consumer=consumer, source=name[0], id=name[1]
    )
    return RequestInboxState(*result.rows[0]) if result.rows else None


def read_failure(texts: SqlBuilder, consumer: int, name: tuple[str, str]) -> Steps[RequestFailure | None]:
    """Returns the reason and error of a request's latest dead letter, ignoring conflicts; None if it has none. Runs in the
    caller's transaction."""
    result = yield texts.sql(
        f"select reason, error from {{s}}.dead_letters {_OF_MESSAGE} and reason <> 'conflict' order by id desc limit 1",
        consumer=consumer,
        source=name[0],
        id=name[1],
    )
    return RequestFailure(*result.rows[0]) if result.rows else None


def record_deadline(texts: SqlBuilder, consumer: int, name: tuple[str, str], *, is_missed: bool) -> Steps[bool]:
    """Records in ``effects`` whether a received request has missed its deadline, and returns the stored verdict. The first
    verdict stands, and a request that has begun an external call has met its deadline. Runs outside a transaction."""
    stored = yield from texts.upsert(
        "insert into {s}.effects as e (consumer, source, message_id, name, state, key) "
        "values (:consumer, :source, :id, '(deadline)', 'completed', "
        f"case when exists (select 1 from {{s}}.effects {_OF_MESSAGE}) then 'met' else :verdict end)",
        unique="consumer, message_id, source, name",
        update="key = e.key",
        returning="key",
        consumer=consumer,
        source=name[0],
        id=name[1],
        verdict="missed" if is_missed else "met",
    )
    return bool(stored.rows[0][0] == "missed")
