"""Stores and reads what the receiver of a request knows about it: its reply, and whether it has met its deadline.

``name`` is the request's (source, id). The caller's side is in ``common/requests.py``.
"""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = ["RequestFailure", "RequestState", "read_failure", "read_state", "record_deadline", "store_reply"]

_ROW = "where consumer = :consumer and source = :source and id = :id"
_OF_MESSAGE = "where consumer = :consumer and source = :source and message_id = :id"


class RequestState(NamedTuple):
    """A request's inbox row. ``state`` is a value of ``InboxState``, and ``result`` the encoded reply."""

    state: str
    result: bytes | None


class RequestFailure(NamedTuple):
    """The reason and error of a request's dead letter."""

    reason: str
    error: str


def store_reply(texts: SqlTexts, consumer: int, name: tuple[str, str], result: bytes, key_digest: bytes) -> Steps[None]:
    """Inside. Writes the encoded reply into the request's inbox row."""
    yield texts.change(
        f"update {{s}}.inbox set result = :result, key_digest = :key_digest {_ROW}",
        consumer=consumer,
        source=name[0],
        id=name[1],
        result=result,
        key_digest=key_digest,
    )


def read_state(texts: SqlTexts, consumer: int, name: tuple[str, str]) -> Steps[RequestState | None]:
    """Inside. Returns None if the inbox lacks the request."""
    found = yield texts.sql(
        f"select cast(state as {{type:text}}), result from {{s}}.inbox {_ROW}", consumer=consumer, source=name[0], id=name[1]
    )
    return RequestState(*found.rows[0]) if found.rows else None


def read_failure(texts: SqlTexts, consumer: int, name: tuple[str, str]) -> Steps[RequestFailure | None]:
    """Inside. Reads the request's latest dead letter that is no conflict; None if it has none."""
    found = yield texts.sql(
        f"select reason, error from {{s}}.dead_letters {_OF_MESSAGE} and reason <> 'conflict' order by id desc limit 1",
        consumer=consumer,
        source=name[0],
        id=name[1],
    )
    return RequestFailure(*found.rows[0]) if found.rows else None


def record_deadline(texts: SqlTexts, consumer: int, name: tuple[str, str], *, is_missed: bool) -> Steps[bool]:
    """Alone. Stores among the request's outside calls whether it has missed its deadline, and returns that. The first record
    counts, and a request that has begun an outside call has met its deadline."""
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
