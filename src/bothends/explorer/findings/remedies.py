"""Chooses the advice for a cause, which depends only on the kind of code: a handler, a consumer loop or any other function.

The advice is general on purpose. The right change depends on the code's other callers and on the other system, and the check
sees neither, so add no rule that fits it to a framework or a run. The details are in docs/reference/causes.md.
"""

from collections.abc import Mapping

from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.loops.code import StandaloneUserCode
from bothends.service import Consumer

_BATCH_KEY = (
    "derive a key from each message: `for order, message in zip(orders, ctx.messages):` "
    '`gateway.charge(order, idempotency_key=f"charge-{message.id}")`'
)
FOR_BATCHES: Mapping[FindingCause, str] = {
    FindingCause.CALL_WITHOUT_KEY: _BATCH_KEY,
    FindingCause.CALL_WITH_NEW_KEY: _BATCH_KEY,
    FindingCause.KEY_REUSED: _BATCH_KEY,
    FindingCause.EVENT_TWICE: "emit it, `ctx.emit(event, cause=order)`: it is published once the handler's transaction has "
    "committed",
    FindingCause.BEFORE_COMMIT: "emit an event instead, `ctx.emit(event, cause=order)`, and make the call in that event's "
    "handler",
    FindingCause.ON_COMMIT: "emit an event instead, `ctx.emit(event, cause=order)`, and do the work in that event's handler",
    FindingCause.NEW_IDENTITY: "derive it from each event's id in `ctx.messages`",
}

_ONCE_KEY = (
    "make each call within `ctx.once`, with the key that it gives: "
    '`ctx.once("charge", lambda key: gateway.charge(order, idempotency_key=key), result=str)`'
)
_FOR_EFFECTS = {FindingCause.CALL_WITHOUT_KEY: _ONCE_KEY, FindingCause.CALL_WITH_NEW_KEY: _ONCE_KEY}

_OUTBOX = (
    "store the pending call in the same transaction as the change, and let a periodic task make it (name that task with "
    "--then). A crash in the periodic task can repeat the call"
)
_AFTER_THE_COMMIT = f"make the call after the commit, where a crash can lose it. If it must not be lost, {_OUTBOX}"
_RECORD_AN_ID = (
    "if a repeat is meant to take effect again, check with --repeat-is-new. Otherwise store an id that only repeats share, "
    "under a unique constraint and in the same transaction as the changes, and skip the changes if the id is already there"
)
FOR_FUNCTIONS: Mapping[FindingCause, str] = {
    FindingCause.CALL_WITHOUT_KEY: "if the other system honours idempotency keys, send a key that identifies the operation and "
    "is the same in every attempt. If it does not, as with email, a crash can always either repeat the call or lose it, so "
    "accept the lesser harm",
    FindingCause.CALL_WITH_NEW_KEY: "use a key that identifies the operation and is the same in every attempt, in place of the "
    "one that your code or its SDK generates each time",
    FindingCause.KEY_REUSED: "add a value to the key that differs between the calls and stays the same in a retry",
    FindingCause.CALL_LOST: _OUTBOX,
    FindingCause.TASK_LOST: _OUTBOX,
    FindingCause.EVENT_LOST: _OUTBOX,
    FindingCause.ON_COMMIT: _OUTBOX,
    FindingCause.EVENT_TWICE: _AFTER_THE_COMMIT,
    FindingCause.BEFORE_COMMIT: _AFTER_THE_COMMIT,
    FindingCause.MARKED_EARLY: f"either commit the mark last, which lets a retry repeat the calls before it, or {_OUTBOX}",
    FindingCause.CHANGED_BEFORE_RETRY: "commit a row with all arguments of the call first, and make the call from that row "
    "alone, also in a retry",
    FindingCause.NEW_IDENTITY: "derive the value from the input, or commit it first, so that each attempt has the same value",
    FindingCause.RACE: "run only one of these calls at a time, or let the database decide between them with a unique "
    "constraint, a conditional update or a lock that is taken before the read. Do not extend a transaction over external "
    "calls, because a crash would repeat them all",
    FindingCause.NO_MARK: _RECORD_AN_ID,
    FindingCause.MEMORY: _RECORD_AN_ID,
    FindingCause.STALE: "store the version of the input with the row, and change the row only for a newer one",
    FindingCause.OTHER_TRANSACTION: "either let a retry finish the missing changes, or commit the changes together. A longer "
    "transaction holds its locks longer, and any exception rolls back all of it",
    FindingCause.HALF_DONE: "database changes that belong together need one transaction, but no rollback undoes an external "
    "call. Commit a record of such a call first, and later finish an open record by asking the other system what happened, or "
    "by repeating the call with an idempotency key that it honours",
    FindingCause.SWALLOWED: "if the work must not be lost, let the error reach a caller that retries; an HTTP error status or "
    "a failed thread often raises nothing by itself. If the work is optional, or a library catches the error, accept the harm",
    FindingCause.TIMEOUT_AS_FAILURE: "treat the outcome as unknown: before you undo anything or record a failure, ask the "
    "other system what happened, or repeat the call with an idempotency key that it honours. If the code only keeps a note of "
    "the error, accept the harm",
    FindingCause.FAILS: "if the code needs a specific answer from a server, give it with --answer (in pytest: stand_ins=); "
    "otherwise give sample arguments with which the code succeeds, on rows that are in the database",
    FindingCause.NO_END: f"{FindingCause.NO_END.remedy}; if the code waits for a specific answer from a server, give it with "
    "--answer (in pytest: stand_ins=)",
    FindingCause.NOTHING_RAN: "give sample arguments with which the code does its work, on rows that are in the database",
}
"""The advice for code that is checked without a Service."""

_MESSAGE_KEY = 'derive a key from the message\'s id: `gateway.charge(order, idempotency_key=f"charge-{id}")`'
_INBOX = (
    'make all changes in one transaction, under `if service.inbox.add(db, "payments", id=id):`, with an id that all '
    "duplicates share"
)
FOR_LOOPS: Mapping[FindingCause, str] = {
    FindingCause.CALL_WITHOUT_KEY: _MESSAGE_KEY,
    FindingCause.CALL_WITH_NEW_KEY: _MESSAGE_KEY,
    FindingCause.CALL_LOST: "make the call before the inbox row is committed",
    **dict.fromkeys((FindingCause.NO_MARK, FindingCause.MEMORY, FindingCause.STALE, FindingCause.OTHER_TRANSACTION), _INBOX),
    **dict.fromkeys(
        (FindingCause.EVENT_TWICE, FindingCause.BEFORE_COMMIT, FindingCause.ON_COMMIT), FindingCause.TASK_LOST.remedy
    ),
    **{
        cause: FOR_FUNCTIONS[cause]
        for cause in (FindingCause.KEY_REUSED, FindingCause.CHANGED_BEFORE_RETRY, FindingCause.NEW_IDENTITY, FindingCause.RACE)
    },
    FindingCause.NOTHING_RAN: "let the case return messages with which the code does its work",
}
"""The advice for the code of ``loop=`` and ``calls=``, which has a Service but no ``ctx``."""


def remedy_for(
    cause: FindingCause,
    name: str,
    own: StandaloneUserCode | None,
    consumers: Mapping[str, Consumer],
    *,
    uses_once: bool = False,
) -> str:
    """Returns the advice for ``cause`` in the consumer or function called ``name``. ``uses_once`` says that a handler already
    calls ``ctx.once``."""
    if own is not None and name == own.name:
        if cause is FindingCause.ACKNOWLEDGED_FIRST and own.late_remedy:
            return own.late_remedy
        return (FOR_FUNCTIONS if own.is_plain else FOR_LOOPS).get(cause, cause.remedy)
    if uses_once:
        return _FOR_EFFECTS.get(cause, cause.remedy)
    is_batch = name in consumers and consumers[name].has_batch_handlers
    return FOR_BATCHES.get(cause, cause.remedy) if is_batch else cause.remedy
