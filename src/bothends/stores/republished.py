"""Finds and reopens the dead letter of a message that was published again from a dead-letter topic.

``name`` is the message's (source, id). The step functions run in the caller's transaction.
"""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

_OF_MESSAGE = "where consumer = :consumer and message_id = :id and source = :source"


class RedrivableDeadLetter(NamedTuple):
    """A dead letter that is open or discarded, with the number of its redrives so far."""

    id: int
    redrives: int


def was_edited_to(texts: SqlBuilder, consumer: int, name: tuple[str, str], hash: bytes) -> Steps[bool]:
    """Returns whether a dead letter of the message was given a body with this hash."""
    result = yield texts.sql(
        f"select 1 from {{s}}.dead_letters {_OF_MESSAGE} and edited_hash = :hash limit 1",
        consumer=consumer,
        source=name[0],
        id=name[1],
        hash=hash,
    )
    return bool(result.rows)


def lock_dead_letter(
    texts: SqlBuilder, consumer: int, name: tuple[str, str], *, hash: bytes, inbox_hash: bytes
) -> Steps[RedrivableDeadLetter | None]:
    """Locks and returns the open or discarded dead letter of the message ``name``, or None. One id can have dead letters with
    two different bodies, and an edit must not overwrite the wrong one. So it prefers the one with ``hash``, then the one with
    ``inbox_hash``, then the latest."""
    result = yield texts.sql(
        f"select id, redrives from {{s}}.dead_letters {_OF_MESSAGE} and state in ('open', 'discarded') "
        "and reason <> 'conflict' "
        "order by case when hash = :hash then 0 when hash = :held then 1 else 2 end, id desc limit 1 {lock}",
        consumer=consumer,
        source=name[0],
        id=name[1],
        hash=hash,
        held=inbox_hash,
    )
    return RedrivableDeadLetter(*result.rows[0]) if result.rows else None


def reopen_dead_letter(texts: SqlBuilder, dead_letter: int) -> Steps[None]:
    yield texts.change("update {s}.dead_letters set state = 'open' where id = :id", id=dead_letter)
