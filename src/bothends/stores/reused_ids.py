"""Reads and fixes the rows of a message id that has arrived with several different bodies. ``name`` is (source, id). The step
functions run in the caller's transaction."""

from __future__ import annotations

from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

_LETTERS = "select 1 from {s}.dead_letters where consumer = :consumer and message_id = :id and source = :source"
_REOPEN = f"""update {{s}}.inbox set state = 'k' where consumer = :consumer and id = :id and source = :source
                    and state in ('d', 'x') and exists ({_LETTERS} and hash <> :hash and reason <> 'conflict')
                    and not exists ({_LETTERS} and hash = :hash and state in ('open', 'discarded'))"""


def is_parked(texts: SqlBuilder, consumer: int, name: tuple[str, str], hash: bytes) -> Steps[bool]:
    """Returns whether a message with this (source, id) and body hash is parked."""
    result = yield texts.sql(
        "select 1 from {s}.parked where consumer = :consumer and id = :id and source = :source and hash = :hash limit 1",
        consumer=consumer,
        source=name[0],
        id=name[1],
        hash=hash,
    )
    return bool(result.rows)


def reopen_inbox_row(texts: SqlBuilder, consumer: int, name: tuple[str, str], hash: bytes) -> Steps[None]:
    """Marks a dead or discarded inbox row as parked again, if its dead letter has another body than the one with this
    ``hash``."""
    yield texts.change(_REOPEN, consumer=consumer, source=name[0], id=name[1], hash=hash)
