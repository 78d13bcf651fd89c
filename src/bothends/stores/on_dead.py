"""Stores the progress of a message's ``on_dead`` callback, in a reserved row of the table of external calls (``effects``).

The row shares that table's retention: it outlives the message's inbox row and its open dead letter. It uses only states that
every release purges. The commands of releases without ``on_dead`` list the row among the external calls.
"""

import enum

from bothends.core.on_dead import DeadLetterPriorEffects
from bothends.errors import HandlerEndedTransaction
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

ON_DEAD = "(on_dead)"
"""The row's name in ``effects``."""
_DEADLINE = "(deadline)"
RESERVED_NAMES = (ON_DEAD, _DEADLINE)
"""The names of the rows in ``effects`` that are bookkeeping, not external calls."""
_ENDED = HandlerEndedTransaction.__name__
_OF_MESSAGE = "consumer = :consumer and message_id = :id and source = :source"
_ROW = f"{_OF_MESSAGE} and name = '{ON_DEAD}'"
_UNIQUE = "consumer, message_id, source, name"
_INSERT = (
    "insert into {s}.effects as e (consumer, source, message_id, name, state, key, result, key_digest) "
    f"values (:consumer, :source, :id, '{ON_DEAD}', 'not_sent', '', cast(:failure as {{type:blob}}), :key_digest)"
)

Name = tuple[str, str]


class OnDeadCallbackState(enum.Enum):
    """Whether a message's ``on_dead`` callback is still due, is done, or must never be called."""

    DUE = "not_sent"
    """The dead letter is not stored yet. ``result`` has its cause."""
    DONE = "completed"
    BARRED = "refused"
    """The handler's transaction may have been committed, which no later run can rule out."""


def write_due(texts: SqlBuilder, consumer: int, name: Name, failure: bytes, key_digest: bytes) -> Steps[None]:
    """Stores the failure that will make a message a dead letter, before its ``on_dead`` callback is called. Does nothing if
    that callback is done or barred. Runs outside a transaction. Safe to repeat."""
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


def read_due(texts: SqlBuilder, consumer: int, name: Name) -> Steps[bytes | None]:
    """Returns the failure that ``write_due`` stored for a message whose ``on_dead`` callback is still due, or None. Runs
    outside a transaction."""
    query = f"select result from {{s}}.effects where {_ROW} and state = 'not_sent' and result is not null"
    result = yield texts.sql(query, consumer=consumer, source=name[0], id=name[1])
    return bytes(result.rows[0][0]) if result.rows else None


def lock(texts: SqlBuilder, consumer: int, name: Name) -> Steps[OnDeadCallbackState]:
    """Locks a message's ``on_dead`` row, creating it if needed, and returns its state. For a consumer without an inbox, nothing
    else makes two copies of a message wait for each other. Runs in the caller's transaction."""
    result = yield from texts.upsert(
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
    return OnDeadCallbackState(result.rows[0][0])


def read_precedents(texts: SqlBuilder, consumer: int, name: Name) -> Steps[DeadLetterPriorEffects]:
    """Returns what earlier runs of a message may have done: the state of each external call, and whether a dead letter says
    that its transaction may have committed. A call that an operator allowed to ``repeat`` counts as unknown unless it has
    completed. Runs in the caller's transaction, before the dead letter is stored."""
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
    return DeadLetterPriorEffects({name: state for name, state in calls.rows}, bool(letters.rows))


def close(texts: SqlBuilder, consumer: int, name: Name, state: OnDeadCallbackState) -> Steps[None]:
    """Stores the final state of a message's ``on_dead`` callback, which rules out any later call. Runs in the caller's
    transaction, after ``lock``."""
    query = f"update {{s}}.effects set state = :state, changed_at = {{now}} where {_ROW}"
    yield texts.change(query, consumer=consumer, source=name[0], id=name[1], state=state.value)


def withdraw(texts: SqlBuilder, consumer: int, name: Name) -> Steps[None]:
    """Deletes a message's ``on_dead`` row if the callback is still due, so that a later dead letter of the message may get the
    call. Runs in the caller's transaction."""
    query = f"delete from {{s}}.effects where {_ROW} and state = 'not_sent'"
    yield texts.change(query, consumer=consumer, source=name[0], id=name[1])
