"""Shows the instances of a saga to operators, and lets them abort an instance or resolve a step."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

from bothends.admin.console import AdminSession
from bothends.admin.keys import receiver_of
from bothends.core.times import rfc3339
from bothends.engine.handling.running.missing_awaits import watch_dropped
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.errors import BothendsError, ConfigError
from bothends.features.sagas.ended_instances import EndedInstanceFilter, EndedInstances, ending_of, find_ended
from bothends.service.sagas.definition import AbortRequested, SagaDefinition
from bothends.service.sagas.handler import record_change
from bothends.service.sagas.machine import CARRIED_OUT, NOT_CARRIED_OUT, IncomingStepReplySignal, Signal, advance
from bothends.stores.sagas import operations
from bothends.stores.sagas.instance import SagaStepRecord, message_id
from bothends.stores.sagas.instance_rows import SagaRow, save
from bothends.stores.steps import Steps

_PAGE = 100


def chosen(console: AdminSession, name: str | None, service: str | None) -> list[SagaInstanceAdmin]:
    """Returns a SagaInstanceAdmin for the saga ``name``. If ``name`` is None, returns one for each saga, including those that
    were removed from the code but still have open instances."""
    names = [console.app.full_name(consumer) for consumer in console.app.declared(service) if consumer.saga is not None]
    for database in console.databases(service) if name is None else ():
        gone = [row for row, owner, declared in console.owned(database) if owner and not declared]
        names += [row.name for row in gone if database.ask(operations.count_open(database.store.admin, row.id))]
    return [SagaInstanceAdmin(console, saga_name) for saga_name in (names if name is None else [name])]


class SagaInstanceAdmin:
    """Lists, shows, aborts and resolves the instances of one saga. They can still be read after the saga was removed from the
    code. Raises ConfigError if ``name`` is not a saga."""

    def __init__(self, console: AdminSession, name: str) -> None:
        service, self.name = console.consumer(name)
        self._database = console.database(service)
        self._admin = self._database.store.admin
        self._receiver = receiver_of(console, self.name)
        if self._receiver is not None and self._receiver.declared.saga is None:
            raise ConfigError(f"{self.name} is not a saga; `bothends sagas list` shows the instances of all sagas")
        row = console.recorded(service, self.name)
        self._number = 0 if row is None else row.id

    @property
    def definition(self) -> SagaDefinition:
        if self._receiver is None or self._receiver.declared.saga is None:
            raise ConfigError(f"the application does not declare the saga {self.name}; put it back until its instances end")
        return self._receiver.declared.saga

    def rows(self, selection: operations.Selection) -> Iterator[SagaRow]:
        after = ""
        while page := self._database.ask(operations.page(self._admin, self._number, selection, after, _PAGE)):
            yield from page
            after = page[-1].key

    def ended(self, wanted: EndedInstanceFilter, most: int) -> EndedInstances:
        return find_ended(self._database, self._number, wanted, most)

    def summary(self, row: SagaRow) -> dict[str, Any]:
        instance = row.record.instance
        ending = ending_of(row)
        return {
            "saga": self.name,
            "key": row.key,
            "status": instance.status,
            "waits_for": sorted(set(instance.awaited)),
            "started_at": rfc3339(row.started_s),
            "due_at": next((rfc3339(row.started_s + due_s) for due_s, _ in instance.deadlines()), None),
            "trouble": trouble_of(row),
            "ended_at": ending and rfc3339(ending.at_s),
            "ended_by": ending and ending.by,
        }

    def details(self, key: str) -> dict[str, Any]:
        """Returns the summary, state, steps and timeline of the saga instance with this key. Raises OperatorTargetNotFound if
        there is none."""
        row = self._database.ask(self._find(key))
        instance = row.record.instance
        return self.summary(row) | {
            "id": row.id,
            "state": None if instance.state is None else self._database.redactor.body(instance.state.body).decode(),
            "steps": [_describe_step(row, step) for step in instance.steps],
            "timeline": [
                {"at": rfc3339(row.started_s + entry.at_s)}
                | {name: getattr(entry, name) for name in ("what", "message_id", "sent", "emitted", "note")}
                for entry in row.record.timeline
            ],
        }

    def abort(self, key: str, actor: AuditActor) -> str:
        """Aborts the saga instance with this key. Returns its new status, or ``dropped`` if it had not started. Raises
        OperatorTargetNotFound and OperatorCommandRefused."""
        return self._database.transact(partial(self._abort, key, actor))

    def resolve(self, key: str, step: str, actor: AuditActor, *, is_done: bool) -> str:
        """Records an operator's statement that a saga step was or was not carried out, in place of its reply. Returns the
        instance's new status. Raises OperatorTargetNotFound and OperatorCommandRefused."""
        return self._database.transact(partial(self._resolve, key, step, actor, is_done))

    def _find(self, key: str, *, lock: bool = False) -> Steps[SagaRow]:
        row = yield from operations.find(self._admin, self._number, key.encode(errors="surrogateescape"), lock=lock)
        if row is None:
            raise OperatorTargetNotFound(
                f"{self.name} has no instance {key!r}, or it was purged; `bothends sagas list` shows the open ones"
            )
        return row

    def _abort(self, key: str, actor: AuditActor) -> Steps[str]:
        row = yield from self._find(key, lock=True)
        instance = row.record.instance
        if instance.stage == "aborted":
            return instance.status
        if instance.stage == "finished":
            raise OperatorCommandRefused(
                f"{key!r} has already finished, and may have notified other services; reverse it in your application instead"
            )
        yield from audit(self._admin, actor, "sagas abort", f"instance {row.id} of {self.name}", {"was": instance.phase})
        if instance.stage == "unstarted":
            yield from operations.delete(self._admin, self._number, row.key.encode())
            return "dropped"
        status = yield from self._apply(row, AbortRequested(actor.reason))
        if row.record.instance.stage != "aborted":
            raise OperatorCommandRefused(
                f"the saga's AbortRequested handler does not abort {key!r} now; the instance was not changed"
            )
        return status

    def _resolve(self, key: str, name: str, actor: AuditActor, is_done: bool) -> Steps[str]:
        row = yield from self._find(key, lock=True)
        steps = {_name_awaited(step): step for step in row.record.instance.steps if step.is_unsettled or step.trouble}
        if name not in steps:
            raise OperatorTargetNotFound(
                f"{key!r} is not waiting for an answer to {name!r}; it waits for: {', '.join(steps) or 'none'}"
            )
        is_of_undo = steps[name].status == "undoing"
        if is_of_undo and not is_done:
            raise OperatorCommandRefused(
                "a compensation cannot be skipped; redrive its dead letter, or do it by hand and give --done"
            )
        if steps[name].status == "done" and not is_done:
            raise OperatorCommandRefused(
                f"the receiver has carried out {name!r}; reverse or accept its effect, and then give --done"
            )
        detail = {"step": name, "done": is_done}
        yield from audit(self._admin, actor, "sagas resolve", f"instance {row.id} of {self.name}", detail)
        signal = IncomingStepReplySignal(
            steps[name], CARRIED_OUT if is_done else NOT_CARRIED_OUT, is_of_undo, is_by_operator=True
        )
        return (yield from self._apply(row, signal))

    def _apply(self, row: SagaRow, signal: Signal) -> Steps[str]:
        saga = self.definition
        assert self._receiver is not None
        watch_dropped()
        try:
            change = advance(saga, row.key, row.record.instance, signal, row.age_s)
        except BothendsError:
            raise
        except Exception as error:
            raise OperatorCommandRefused(
                f"the saga's handler raises {type(error).__name__}; `bothends sagas check` shows where"
            ) from error
        change.note = "by an operator"
        messages = record_change(saga, row, change, "", self._receiver.declared.service.outbox._row, row.started_s + row.age_s)
        yield from save(self._admin, [row])
        if messages:
            yield from self._receiver.outbox.add(messages)
        return change.instance.status


def trouble_of(row: SagaRow) -> str | None:
    """Returns why a saga instance needs an operator now, or None."""
    alarm = row.record.instance.alarm()
    return alarm.trouble if alarm is not None and alarm.at_s <= row.age_s else None


def _name_awaited(step: SagaStepRecord) -> str:
    """Returns the name by which an operator resolves a step. An undo has a name of its own, so that repeating ``resolve`` for
    the step cannot mark its undo as done."""
    return f"undo:{step.name}" if step.status == "undoing" else step.name


def _describe_step(row: SagaRow, step: SagaStepRecord) -> dict[str, Any]:
    return {
        "step": _name_awaited(step),
        "status": step.status,
        "given_up": step.is_given_up and step.status != "refused",
        "trouble": step.trouble,
        "message_id": message_id(row.id, step.name, "undo" if step.status in ("undoing", "undone") else "do"),
    }
