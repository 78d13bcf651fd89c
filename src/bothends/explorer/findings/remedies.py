"""Has the remedies for code to which those in ``Cause`` do not apply: batch handlers, and code without ``ctx``."""

from __future__ import annotations

from collections.abc import Mapping

from bothends.explorer.findings.causes import Cause
from bothends.explorer.loops.code import OwnCode
from bothends.service import Consumer

__all__ = ["remedy_for"]

_BATCH_KEY = (
    "derive a key from each message, since no rollback undoes a call: `for order, message in zip(orders, ctx.messages):` "
    '`gateway.charge(order, idempotency_key=f"charge-{message.id}")`'
)
_BATCH: Mapping[Cause, str] = {
    Cause.CALL_WITHOUT_KEY: _BATCH_KEY,
    Cause.CALL_WITH_NEW_KEY: _BATCH_KEY,
    Cause.KEY_REUSED: _BATCH_KEY,
    Cause.NEW_IDENTITY: "derive it from each event (a field, or its id in `ctx.messages`), or keep the inbox (inbox=True)",
    Cause.EVENT_TWICE: "emit it, `ctx.emit(event, cause=order)`: it is published once the handler's transaction has committed",
    Cause.BEFORE_COMMIT: "emit an event instead, `ctx.emit(event, cause=order)`, and make the call in that event's handler",
    Cause.ON_COMMIT: "emit an event instead, `ctx.emit(event, cause=order)`, and do the work in that event's handler",
}

_KEY = (
    "derive a key from the message's id, since no rollback undoes a call: "
    '`gateway.charge(order, idempotency_key=f"charge-{id}")`'
)
_INBOX = (
    'make all changes under `if service.inbox.add(db, "payments", id=id):`, in the same transaction, with an id that each '
    "copy has, and commit once, at the end"
)
_OWN: Mapping[Cause, str] = {
    Cause.CALL_WITHOUT_KEY: _KEY,
    Cause.CALL_WITH_NEW_KEY: _KEY,
    Cause.CALL_LOST: "make the call before the inbox row is committed, and " + _KEY,
    Cause.KEY_REUSED: 'add what tells the calls apart, and stays the same in a retry: `f"refund-{id}-{number}"`',
    Cause.CHANGED_BEFORE_RETRY: "commit the decision first, as a row with all arguments of the call. Then make the call from "
    "that row alone, also in a retry that finds it, and mark the row as done",
    Cause.BEFORE_COMMIT: "make the call after the commit, also in a retry that finds the work done; or let the relay publish "
    "an event for it: `service.outbox.add(db, event)`",
    Cause.NEW_IDENTITY: "derive it from the message, so that each run makes the same call",
    Cause.EVENT_TWICE: Cause.EVENT_LOST.remedy,
    Cause.OTHER_TRANSACTION: _INBOX,
    Cause.NO_MARK: _INBOX,
    Cause.MEMORY: _INBOX,
    Cause.STALE: _INBOX,
    Cause.SWALLOWED: "end the except clause with `raise`, so that the message comes again; a loop that only leaves out the "
    "commit loses it too, since the next commit covers it",
    Cause.FAILS: 'fix the error; a function that is meant to refuse this message can `raise Permanent("not for us")`',
    Cause.NOTHING_RAN: "return messages from the case (for a loop: of a topic that it subscribes to), and open the database "
    "connection in the function, not at import; loop= needs a confluent-kafka Consumer, so for any other "
    "loop pass the function that takes one message as calls=",
}

_PLAIN_KEY = (
    "send a key that is the same in every attempt, and different for every other call: "
    '`headers={"Idempotency-Key": f"charge-{order_id}"}`. The body must be the same too, so leave a time out, or '
    "commit it first. (A mail server takes no key. Only if a rare copy of a call does no harm, say so: "
    "`--ignore send_mail`.)"
)
_MARK = (
    "begin the transaction with a row that only one attempt can write, `insert into handled (id) values (...) on conflict do "
    "nothing` with an id that each copy has, and skip the changes if no row was written. Commit once, after all changes; "
    "sqlite3's `executescript` commits by itself, so use `execute`. (bothends has this table as `inbox.add`.)"
)
_ALSO_IN_A_RETRY = (
    "after the commit (in Django: `transaction.on_commit`), and also where a retry finds the work done, instead of returning "
    "early. Or write a row for it in the same transaction, which a periodic task sends and then deletes; name that task with "
    "--then. (bothends has this as `outbox.add`.)"
)
_PLAIN: Mapping[Cause, str] = {
    **_OWN,
    Cause.CALL_WITHOUT_KEY: _PLAIN_KEY,
    Cause.CALL_WITH_NEW_KEY: _PLAIN_KEY,
    Cause.TASK_LOST: "make the call " + _ALSO_IN_A_RETRY,
    Cause.EVENT_LOST: "publish it " + _ALSO_IN_A_RETRY,
    Cause.EVENT_TWICE: "publish it " + _ALSO_IN_A_RETRY,
    Cause.BEFORE_COMMIT: "make the call " + _ALSO_IN_A_RETRY,
    Cause.NEW_IDENTITY: "derive it from the arguments, or commit it first and read it back in a retry",
    Cause.OTHER_TRANSACTION: "make all changes in one transaction (in Django: `transaction.atomic()`), and " + _MARK,
    Cause.RACE: "let the database decide: a unique constraint and `on conflict do nothing`, or one statement that tests and "
    "changes the same row, `set units = units - 1 where units > 0` (in Django: `filter(...).update(...)` with "
    "`F`); skip the rest if it changes no row. Write only the columns that you change (`save(update_fields=...)`). "
    "If the test reads other rows, read and write in one transaction, which first locks one row that both calls "
    "need and that exists already: `for update`, `select_for_update()`, or on SQLite `begin immediate`. A lock on "
    "the rows that you count stops no insert",
    Cause.NO_MARK: _MARK,
    Cause.MEMORY: _MARK,
    Cause.STALE: "store the message's version or time with the row, and change it only for a newer one: `update ... where "
    "version < ?`. If messages have neither, " + _MARK,
    Cause.SWALLOWED: "let the error out, so that the call is made again: end the except clause with `raise`, and raise the "
    "errors that `gather(return_exceptions=True)` returns; a nack or a reject needs `requeue=True`",
    Cause.FAILS: "correct the sample arguments, or add the rows that they name to the database; if the error follows from a "
    "stand-in's answer, give the real one with --answer (in pytest: stand_ins=)",
    Cause.NO_END: "see what the story repeats; if the code waits for a certain answer, give it with --answer (in pytest: "
    "stand_ins=)",
    Cause.NOTHING_RAN: "give sample arguments, and rows in the database, with which the code does its work; wrap mocks of your "
    "own in recorded(...)",
}


def remedy_for(cause: Cause, name: str, own: OwnCode | None, consumers: Mapping[str, Consumer], *, once: bool = False) -> str:
    """Returns the remedy for the code called ``name``, or nothing if that of the cause applies. ``once`` says that it uses
    ``ctx.once``."""
    if own is not None and name == own.name:
        if cause is Cause.ACKNOWLEDGED_FIRST and own.late_remedy:
            return own.late_remedy
        return (_PLAIN if own.is_plain else _OWN).get(cause, "")
    if once and cause in (Cause.CALL_WITHOUT_KEY, Cause.CALL_WITH_NEW_KEY):
        return (
            "make each call within `ctx.once`, and send the key that it gives: "
            '`ctx.once("charge", lambda key: gateway.charge(order, idempotency_key=key), result=str)`'
        )
    return _BATCH.get(cause, "") if name in consumers and consumers[name].has_batch_handlers else ""
