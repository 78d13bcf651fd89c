"""Chooses the one remedy that fits a cause, the code's framework, and the outside call concerned.

A remedy is a single change to make. Its reasons and its alternatives are in docs/reference/causes.md.
"""

from collections.abc import Mapping

from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.traits import RemedySelectionCriteria as Trait
from bothends.explorer.findings.traits import traits_of_call
from bothends.explorer.loops.code import StandaloneUserCode
from bothends.service import Consumer
from bothends.testing.stand_ins import RecordedExternalCall

_CALL = "<call>"
"""The placeholder in a remedy's text for the name of the outside call concerned."""

_BATCH_KEY = (
    "derive a key from each message: `for order, message in zip(orders, ctx.messages):` "
    '`gateway.charge(order, idempotency_key=f"charge-{message.id}")`'
)
_ONCE_KEY = (
    "make each call within `ctx.once`, with the key that it gives: "
    '`ctx.once("charge", lambda key: gateway.charge(order, idempotency_key=key), result=str)`'
)
_OWN_KEY = 'derive a key from the message\'s id: `gateway.charge(order, idempotency_key=f"charge-{id}")`'
_SAME_KEY = "a key that is the same in every attempt"
_INBOX = (
    'make all changes in one transaction, under `if service.inbox.add(db, "payments", id=id):`, with an id that all '
    "duplicates share"
)
_MARK = {
    Trait.PLAIN | Trait.DJANGO: "before the changes, in their `transaction.atomic()`, record the id in a new table, and skip "
    "them unless it is new: `_, is_new = Handled.objects.get_or_create(id=id)`",
    Trait.PLAIN | Trait.SQLALCHEMY: "before the changes, in their transaction, record the id in a new table, and skip them if "
    "that raises IntegrityError: `session.add(Handled(id=id)); session.flush()`",
    Trait.PLAIN: "before the changes, in their transaction, record the id in a new table, and skip them if no row was "
    "written: `insert into handled (id) values (...) on conflict do nothing`",
    Trait.OWN: _INBOX,
}
_LOCK = "before anything is read, lock one row that both need and that exists already"
_ROW_FOR_IT = (
    f"in place of {_CALL}, write a row with the arguments in that transaction; schedule one periodic task to make each "
    "row's call and, if that succeeds, delete the row; name it with --then module:function"
)
_ALSO_IN_A_RETRY = "also where a retry finds the work done, instead of returning early"

_REMEDIES: Mapping[FindingCause, Mapping[Trait, str]] = {
    FindingCause.CALL_WITHOUT_KEY: {
        Trait.MAIL: "a mail server takes no key, so a crash right after sending can always repeat one mail; accept that: "
        f"`--baseline baseline.toml --accept '{_CALL} doubled: a mail takes no key'`",
        Trait.BATCH: _BATCH_KEY,
        Trait.ONCE: _ONCE_KEY,
        Trait.QUEUE: "give the job an id that is the same in every attempt, by which the queue or the job drops a duplicate, "
        'and name that parameter: `recorded(queue, key="job_id")`',
        Trait.OWN | Trait.HTTP: f'send {_SAME_KEY}: `headers={{"Idempotency-Key": f"charge-{{order_id}}"}}`',
        Trait.HTTP: f'send {_SAME_KEY}: `headers={{"Idempotency-Key": f"charge-{{ctx.message.id}}"}}`',
        Trait.PLAIN: f'give {_CALL} {_SAME_KEY}: `idempotency_key=f"charge-{{order_id}}"`',
        Trait.OWN: _OWN_KEY,
    },
    FindingCause.CALL_WITH_NEW_KEY: {
        Trait.BATCH: _BATCH_KEY,
        Trait.ONCE: _ONCE_KEY,
        Trait.PLAIN: 'give the call a key that is made from the arguments, such as `f"charge-{order_id}"`, in place of the '
        "one that your code or its SDK generates each time",
        Trait.OWN: _OWN_KEY,
    },
    FindingCause.KEY_REUSED: {
        Trait.BATCH: _BATCH_KEY,
        Trait.OWN: 'add a value that differs between the calls and stays the same in a retry: `f"refund-{id}-{number}"`',
    },
    FindingCause.CALL_LOST: {
        Trait.PLAIN: f"call {_CALL} {_ALSO_IN_A_RETRY}",
        Trait.OWN: "make the call before the inbox row is committed",
    },
    FindingCause.TASK_LOST: {Trait.PLAIN: f"call {_CALL} {_ALSO_IN_A_RETRY}"},
    FindingCause.EVENT_LOST: {Trait.PLAIN: f"publish it {_ALSO_IN_A_RETRY}"},
    FindingCause.EVENT_TWICE: {
        Trait.BATCH: "emit it, `ctx.emit(event, cause=order)`: it is published once the handler's transaction has committed",
        Trait.PLAIN | Trait.DJANGO: "publish it after the commit: `transaction.on_commit(lambda: ...)`",
        Trait.PLAIN: "publish it after the commit",
        Trait.OWN: FindingCause.EVENT_LOST.remedy,
    },
    FindingCause.BEFORE_COMMIT: {
        Trait.BATCH: "emit an event instead, `ctx.emit(event, cause=order)`, and make the call in that event's handler",
        Trait.OWN | Trait.DJANGO: f"call {_CALL} after the commit, {_ALSO_IN_A_RETRY}: `transaction.on_commit(lambda: ...)`",
        Trait.OWN: f"call {_CALL} after the commit, {_ALSO_IN_A_RETRY}",
    },
    FindingCause.ON_COMMIT: {
        Trait.BATCH: "emit an event instead, `ctx.emit(event, cause=order)`, and do the work in that event's handler",
        Trait.OWN: f"do that work {_ALSO_IN_A_RETRY}",
    },
    FindingCause.CHANGED_BEFORE_RETRY: {
        Trait.OWN: "commit a row with all arguments of the call first, and make the call from that row alone, also in a retry",
    },
    FindingCause.NEW_IDENTITY: {
        Trait.BATCH: "derive it from each event's id in `ctx.messages`",
        Trait.PLAIN: "derive it from the arguments, so that each attempt has the same value",
        Trait.OWN: "derive it from the message, so that each attempt has the same value",
    },
    FindingCause.RACE: {
        Trait.DOUBLED_ROW | Trait.DJANGO: "remove duplicates, give the model a `UniqueConstraint`, and use `get_or_create`",
        Trait.DOUBLED_ROW
        | Trait.SQLALCHEMY: "remove duplicates, give the table a `UniqueConstraint`, and add the row with your dialect's "
        "`insert(...).on_conflict_do_nothing()`",
        Trait.DOUBLED_ROW: "remove duplicates, give the table a unique constraint, and insert with `on conflict do nothing`",
        Trait.OWN | Trait.SQLITE | Trait.DJANGO: "do all reads and writes in one `transaction.atomic()` that locks first, for "
        'which SQLite needs `"OPTIONS": {"transaction_mode": "IMMEDIATE"}` in DATABASES',
        Trait.OWN | Trait.SQLITE | Trait.SQLALCHEMY: "take SQLite's lock before anything is read: "
        '`session.connection().exec_driver_sql("begin immediate")`',
        Trait.OWN | Trait.SQLITE: "read and write in one transaction that starts with `begin immediate`",
        Trait.DJANGO: f"{_LOCK}, within `transaction.atomic()`: `Order.objects.select_for_update().get(id=id)`",
        Trait.SQLALCHEMY: f"{_LOCK}: `session.get(Order, id, with_for_update=True)`",
    },
    FindingCause.DEADLOCK: {
        Trait.DJANGO: "lock all rows first, in one order: "
        '`list(Account.objects.select_for_update().filter(id__in=ids).order_by("id"))`',
        Trait.SQLALCHEMY: "lock all rows first, in one order: "
        "`session.scalars(select(Account).where(Account.id.in_(ids)).order_by(Account.id).with_for_update()).all()`",
    },
    FindingCause.FILE_TWICE: {
        Trait.DJANGO: f"{FindingCause.FILE_TWICE.remedy}; only then give its storage `allow_overwrite=True`"
    },
    FindingCause.NO_MARK: _MARK,
    FindingCause.MEMORY: _MARK,
    FindingCause.STALE: {
        Trait.PLAIN: "store the version of the input with the row, and change the row only for a newer one",
        Trait.OWN: _INBOX,
    },
    FindingCause.OTHER_TRANSACTION: {
        Trait.PLAIN | Trait.DJANGO: "make all changes within one `transaction.atomic()`",
        Trait.PLAIN | Trait.SQLALCHEMY: "make all changes in one session, with one `commit()` at the end, and `rollback()` "
        "after any error, before an error handler can commit a part",
        Trait.PLAIN: "make all changes in one transaction, and commit once, at the end",
        Trait.OWN: _INBOX,
        Trait.DJANGO: "write everything on the handler's own connection, and leave the commit to the worker",
        Trait.SQLALCHEMY: "write everything on `ctx.session`, and leave the commit to the worker",
    },
    FindingCause.HALF_DONE: {
        Trait.HTTP: _ROW_FOR_IT,
    },
    FindingCause.SWALLOWED: {
        Trait.THREAD: "pass the thread's error on, so that the work is tried again: submit the work to a ThreadPoolExecutor, "
        "and let `future.result()` raise",
        Trait.STATUS: "check the response status and let that error propagate, so that the work is tried again: "
        "`response.raise_for_status()`, or `raise` where your client has raised it",
        Trait.OWN: "let the error propagate, so that the work is tried again: end the except clause with `raise`",
    },
    FindingCause.FAILS: {
        Trait.PLAIN | Trait.HTTP: "give the answer that the code expects from the server with --answer (in pytest: stand_ins=)",
        Trait.PLAIN: "give sample arguments with which the code succeeds, on rows that are in the database",
    },
    FindingCause.NO_END: {
        Trait.PLAIN | Trait.HTTP: "give the answer that the code waits for with --answer (in pytest: stand_ins=)",
    },
    FindingCause.NOTHING_RAN: {
        Trait.PLAIN: "give sample arguments with which the code does its work, on rows that are in the database",
        Trait.OWN: "let the case return messages with which the code does its work",
    },
}
"""Specific remedies by cause. The first entry whose traits are all present applies. Without one, the cause's own remedy
does."""


def choose_remedy(cause: FindingCause, traits: Trait, call: str = "it") -> str:
    fitting = (text for needed, text in _REMEDIES.get(cause, {}).items() if needed in traits)
    return next(fitting, cause.remedy).replace(_CALL, call)


def remedy_for(
    cause: FindingCause,
    name: str,
    own: StandaloneUserCode | None,
    consumers: Mapping[str, Consumer],
    traits: Trait = Trait.ANY,
    call: RecordedExternalCall | None = None,
) -> str:
    """Returns the remedy for ``cause`` in the consumer or function called ``name``. ``traits`` are known features of the code
    and the run; those of the code's kind and of ``call`` are added."""
    if own is not None and name == own.name:
        if cause is FindingCause.ACKNOWLEDGED_FIRST and own.late_remedy:
            return own.late_remedy
        traits |= Trait.OWN | Trait.PLAIN if own.is_plain else Trait.OWN
    elif name in consumers and consumers[name].has_batch_handlers and Trait.ONCE not in traits:
        traits |= Trait.BATCH
    return choose_remedy(cause, traits | traits_of_call(call), "it" if call is None else call.name)
