"""Stores how far the ``on_dead`` call of a message has come, in one row among its outside calls.

The row shares their retention: it outlives the message's inbox row and its open dead letter. It uses only states that every
release purges.
"""

from __future__ import annotations

import enum

from bothends.core.on_dead import Precedents
from bothends.errors import HandlerEndedTransaction
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = ["ON_DEAD", "RESERVED_NAMES", "CallState", "close", "lock", "read_due", "read_precedents", "withdraw", "write_due"]

ON_DEAD = "(on_dead)"
"""The row's name in ``effects``."""
_DEADLINE = "(deadline)"
RESERVED_NAMES = (ON_DEAD, _DEADLINE)
"""The rows in ``effects`` that are no outside calls."""
_ENDED = HandlerEndedTransaction.__name__
_OF_MESSAGE = "consumer = :consumer and message_id = :id and source = :source"
_ROW = f"{_OF_MESSAGE} and name = '{ON_DEAD}'"
_UNIQUE = "consumer, message_id, source, name"
_INSERT = (
    "insert into {s}.effects as e (consumer, source, message_id, name, state, key, result, key_digest) "
    f"values (:consumer, :source, :id, '{ON_DEAD}', 'not_sent', '', cast(:failure as {{type:blob}}), :key_digest)"
)

Name = tuple[str, str]


class CallState(enum.Enum):
    """The states of the row."""

    DUE = "not_sent"
    """The dead letter is not stored yet. ``result`` has its cause."""
    DONE = "completed"
    BARRED = "refused"
    """The handler's transaction may have been committed, which no later run can rule out."""


def write_due(texts: SqlTexts, consumer: int, name: Name, failure: bytes, key_digest: bytes) -> Steps[None]:
    """Alone. Stores the cause of a dead letter before its call, unless the row is closed. May be repeated."""
    yield from texts.upsert(
        _INSERT,
        unique=_UNIQUE,
        update="result = excluded.result, key_digest = excluded.key_digest, changed_at = {now} where e.state = 'not_sent'",
        consumer=consumer,
        source=name[0],
        id=name[1],
        failure=failure,
        key_digest=key_digest,
    )


def read_due(texts: SqlTexts, consumer: int, name: Name) -> Steps[bytes | None]:
    """Alone. Returns what ``write_due`` has stored, if no dead letter has followed."""
    found = yield texts.sql(
        f"select result from {{s}}.effects where {_ROW} and state = 'not_sent' and result is not null",
        consumer=consumer,
        source=name[0],
        id=name[1],
    )
    return bytes(found.rows[0][0]) if found.rows else None


def lock(texts: SqlTexts, consumer: int, name: Name) -> Steps[CallState]:
    """Inside. Locks the row, which it makes if there is none, and returns its state. Without an inbox, nothing else
    makes two copies of a message wait for each other."""
    found = yield from texts.upsert(
        _INSERT,
        unique=_UNIQUE,
        update="result = null",
        returning="state",
        consumer=consumer,
        source=name[0],
        id=name[1],
        failure=None,
        key_digest=None,
    )
    return CallState(found.rows[0][0])


def read_precedents(texts: SqlTexts, consumer: int, name: Name) -> Steps[Precedents]:
    """Inside, before the dead letter is stored. An operator's ``repeat`` allows another call, and leaves open whether the
    earlier one has happened."""
    message = {"consumer": consumer, "source": name[0], "id": name[1]}
    calls = yield texts.sql(
        "select name, case when decided_by = 'repeat' and state <> 'completed' then 'unknown' else state end "
        f"from {{s}}.effects where {_OF_MESSAGE} and name not in ('{ON_DEAD}', '{_DEADLINE}') order by name",
        **message,
    )
    letters = yield texts.sql(  # a handler may give these reasons too, but with an attempt and another error
        f"select 1 from {{s}}.dead_letters where {_OF_MESSAGE} and (reason = 'maybe_handled' and attempts = 0 "
        f"or reason = 'transaction_ended' and substr(error, 1, {len(_ENDED)}) = '{_ENDED}') limit 1",
        **message,
    )
    return Precedents({name: state for name, state in calls.rows}, bool(letters.rows))


def close(texts: SqlTexts, consumer: int, name: Name, state: CallState) -> Steps[None]:
    """Inside, after ``lock``. Rules out any later call."""
    yield texts.change(
        f"update {{s}}.effects set state = :state, changed_at = {{now}} where {_ROW}",
        consumer=consumer,
        source=name[0],
        id=name[1],
        state=state.value,
    )


def withdraw(texts: SqlTexts, consumer: int, name: Name) -> Steps[None]:
    """Inside. Deletes the row unless it is closed, so that a later dead letter of the message may get the call."""
    yield texts.change(
        f"delete from {{s}}.effects where {_ROW} and state = 'not_sent'", consumer=consumer, source=name[0], id=name[1]
    )
