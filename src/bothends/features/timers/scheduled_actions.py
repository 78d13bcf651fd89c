"""Cancels a timer or a delayed event, or makes it due now. Each action applies to the entry as the operator saw it, or reports
why it cannot.

A timer fires while its row is locked, so that lock settles any race. A relay takes no lock: it reads a delayed event that is
due, publishes it, and deletes it at any later time. So an event is cancelled only if its withdrawal was committed before it was
due. The database's clock is read after the commit to prove that; if the proof fails, the event is put back.
"""

from typing import Literal, NamedTuple

from bothends.admin.console import AdminDatabase
from bothends.admin.trace import event_audit_target
from bothends.core.content_hash import key_digest
from bothends.core.message_names import TASK_TYPE
from bothends.core.times import rfc3339
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.features.timers.scheduled import version_of
from bothends.stores import Store
from bothends.stores.common import tasks
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.stores.timers import scheduled_rows
from bothends.stores.timers.scheduled_rows import ScheduledEventCriteria, ScheduledEventRow, Withdrawn
from bothends.stores.timers.timer_rows import TimerName

READ_S = 1.0
"""Seconds that a relay's statement may take between taking its snapshot and reading the clock."""
COMMIT_S = 2.0
"""Seconds that are allowed for the commit. Correctness does not depend on this margin; it only makes it rare that an event must
be put back."""
_LOCK_S, _SILENT_S = 30.0, 10.0


class ScheduledEventActionResult(NamedTuple):
    """The result of cancelling a timer or a delayed event, or of making it due now."""

    outcome: Literal["cancelled", "due_now", "too_late", "changed", "not_scheduled"]
    said: str
    """The explanation for the operator. It completes a sentence that begins with the entry's name."""

    @property
    def is_done(self) -> bool:
        return self.outcome in ("cancelled", "due_now")


NOT_SCHEDULED = ScheduledEventActionResult(
    "not_scheduled", "is not scheduled: it may have been published or cancelled. Nothing was done"
)
CHANGED = ScheduledEventActionResult("changed", "has changed since you saw it. Nothing was done; look at it again")
_CANCELLED = ScheduledEventActionResult("cancelled", "is cancelled, and will never be published")
_DUE_NOW = ScheduledEventActionResult("due_now", "is due now, and a relay will publish it")
_TOO_LATE = ScheduledEventActionResult(
    "too_late", "is due, or will be within seconds, so a relay may have it already. Too late: nothing was done"
)


class _WithdrawnDelayedEvent(NamedTuple):
    """A delayed event that was withdrawn."""

    event: Withdrawn
    safe_until_s: float
    """If the withdrawal was committed by this time, no relay has read the event as due."""
    has_result: bool = False


def cancel(database: AdminDatabase, seen: ScheduledEventRow, actor: AuditActor) -> ScheduledEventActionResult:
    """Cancels a timer or a delayed event, provided that it is still as the operator saw it. Raises OperatorCommandRefused if an
    open transaction prevents that."""
    store = database.store
    if seen.kind == "timer":
        return database.transact(lambda: _cancel_timer(store, seen, actor))
    taken = database.transact(lambda: _cancel_event(store, seen, actor))
    if isinstance(taken, ScheduledEventActionResult):
        return taken
    if database.ask(scheduled_rows.now_s(store.admin)) < taken.safe_until_s:
        return _CANCELLED
    if taken.has_result:
        return ScheduledEventActionResult(
            "too_late", "became due meanwhile, and may be published. Its call is cancelled, so no worker runs it"
        )
    database.transact(lambda: _undo_cancel(store.admin, seen, taken.event, actor))
    return ScheduledEventActionResult(
        "too_late", "became due while it was being cancelled. Too late: it is published all the same"
    )


def cancel_all(database: AdminDatabase, seen: ScheduledEventRow, actor: AuditActor) -> ScheduledEventActionResult:
    """Like ``cancel``, but also cancels the source's other delayed events with the same id, which requires reading all of them.

    Ids can repeat: ``add`` accepts an id again after ``given_id_keep_days``, and a delay can be longer than that.
    """
    outcome = cancel(database, seen, actor)
    if seen.kind == "timer" or not outcome.is_done:
        return outcome
    wanted = ScheduledEventCriteria([seen.source])
    while others := database.ask(scheduled_rows.with_id(database.store.admin, ["delayed"], wanted, seen.id)):
        if not all(cancel(database, other, actor).is_done for other in others):
            return ScheduledEventActionResult(
                "too_late", "was scheduled several times. One is cancelled, but it is too late for another"
            )
    return outcome


def run_now(database: AdminDatabase, seen: ScheduledEventRow, actor: AuditActor) -> ScheduledEventActionResult:
    """Fires a timer, or makes a delayed event due now. Raises OperatorCommandRefused as ``cancel`` does, and for a task call
    that is cancelled."""
    if seen.kind == "timer":
        return database.transact(lambda: _fire_timer(database.store, seen, actor))
    return database.transact(lambda: _hasten_event(database.store, seen, actor))


def _record(admin: AdminSteps, actor: AuditActor, verb: str, entry: ScheduledEventRow) -> Steps[None]:
    detail = {"source": entry.source, "name": entry.name, "timer": entry.timer, "due_at": rfc3339(entry.due_s)}
    detail["key_digest"] = key_digest(entry.key, entry.topic, id=entry.id).hex()
    yield from audit(admin, actor, f"scheduled {verb}", event_audit_target(entry.id), detail)


# Timers


def _lock_timer(admin: AdminSteps, seen: ScheduledEventRow) -> Steps[ScheduledEventActionResult | None]:
    """Locks a timer. Returns None if it is still as the operator saw it, and otherwise the outcome to report."""
    yield from admin.give_way(_LOCK_S, _SILENT_S)
    timers = yield from scheduled_rows.with_timer_name(admin, [seen.source], seen.timer or "", lock=True)
    if not timers:
        return NOT_SCHEDULED
    return None if version_of(timers[0]) == version_of(seen) else CHANGED


def _cancel_timer(store: Store, seen: ScheduledEventRow, actor: AuditActor) -> Steps[ScheduledEventActionResult]:
    if (obstacle := (yield from _lock_timer(store.admin, seen))) is not None:
        return obstacle
    yield from store.timers.cancel(seen.source, seen.timer or "")
    yield from _record(store.admin, actor, "cancel", seen)
    return _CANCELLED


def _fire_timer(store: Store, seen: ScheduledEventRow, actor: AuditActor) -> Steps[ScheduledEventActionResult]:
    """Fires a timer in this transaction. If it were only made due, the application could still move it or give it another
    event."""
    if (obstacle := (yield from _lock_timer(store.admin, seen))) is not None:
        return obstacle
    timer = TimerName(seen.source, seen.timer or "")
    yield from store.timers.make_due(*timer)
    has_fired = yield from store.timers.fire_inside(only=timer)
    if not has_fired:
        raise OperatorCommandRefused("an open transaction has locked the timer's key, so nothing was done; try again")
    yield from _record(store.admin, actor, "run", seen)
    return ScheduledEventActionResult("due_now", "has fired: its event is in the outbox")


# Delayed events


def _take(store: Store, seen: ScheduledEventRow) -> Steps[_WithdrawnDelayedEvent | ScheduledEventActionResult]:
    """Withdraws the event, if it is still scheduled, and not about to be due."""
    admin = store.admin
    yield from admin.give_way(_LOCK_S, _SILENT_S)
    yield from admin.lock(f"scheduled {seen.seq}")
    wanted = ScheduledEventCriteria([seen.source], seen.due_s - 0.001, seen.due_s + 0.001)
    entries = yield from scheduled_rows.with_id(admin, ["delayed"], wanted, seen.id)
    if (entry := next((candidate for candidate in entries if candidate.seq == seen.seq), None)) is None:
        return NOT_SCHEDULED
    safe_until_s = entry.due_s - READ_S
    if (yield from scheduled_rows.now_s(admin)) + COMMIT_S >= safe_until_s:
        return _TOO_LATE
    event = yield from scheduled_rows.withdraw(admin, entry)
    return NOT_SCHEDULED if event is None else _WithdrawnDelayedEvent(event, safe_until_s)


def _cancel_event(
    store: Store, seen: ScheduledEventRow, actor: AuditActor
) -> Steps[_WithdrawnDelayedEvent | ScheduledEventActionResult]:
    taken = yield from _take(store, seen)
    if isinstance(taken, ScheduledEventActionResult):
        return taken
    has_result = seen.type == TASK_TYPE and (yield from _cancel_call(store, seen))
    yield from _record(store.admin, actor, "cancel", seen)
    return taken._replace(has_result=has_result)


def _cancel_call(store: Store, seen: ScheduledEventRow) -> Steps[bool]:
    """Ends a task's call as cancelled, since no worker will get it. Returns False if it has no stored result."""
    admin = store.admin
    yield from tasks.cancel(store, seen.source, seen.id, at=rfc3339((yield from scheduled_rows.now_s(admin))))
    if (call := (yield from tasks.row(admin, seen.source, seen.id))) is None:
        return False
    if call.state == "open":
        raise OperatorCommandRefused(
            "an open transaction is joining or cancelling this call, or it has begun, so nothing was done; try again"
        )
    yield from tasks.end(admin, seen.source, seen.id, None)
    return True


def _undo_cancel(admin: AdminSteps, seen: ScheduledEventRow, event: Withdrawn, actor: AuditActor) -> Steps[None]:
    yield from scheduled_rows.put_back(admin, event, seen.seq, seen.due_s)
    yield from _record(admin, actor, "too late", seen)


def _hasten_event(store: Store, seen: ScheduledEventRow, actor: AuditActor) -> Steps[ScheduledEventActionResult]:
    admin = store.admin
    taken = yield from _take(store, seen)
    if isinstance(taken, ScheduledEventActionResult):
        return taken
    if seen.type == TASK_TYPE:
        if (seen.source, seen.id) in (yield from tasks.cancelled(admin, [seen.id])):
            raise OperatorCommandRefused(
                "the application has cancelled this call, so no worker would run it; enqueue the task again"
            )
        yield from tasks.make_due(admin, seen.source, seen.id)
    yield from scheduled_rows.put_back(admin, taken.event, seen.seq, (yield from scheduled_rows.now_s(admin)))
    yield from _record(admin, actor, "run", seen)
    return _DUE_NOW
