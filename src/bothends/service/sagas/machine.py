"""Advances a saga instance by one input: an event, a reply, a deadline or an abort. It is pure, so workers, operators' commands
and the search all run this code."""

import inspect
from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from bothends.base.codecs.casts import DROPPED
from bothends.base.codecs.requests import WITHDRAWN, FailureReply
from bothends.base.contexts import PURE_CALL
from bothends.base.events import describe
from bothends.core.on_dead import DOUBTFUL_REASONS
from bothends.errors import ConfigError, NotAwaited, Permanent
from bothends.service.sagas.definition import AbortRequested, SagaDefinition, StepFailed, TimedOut
from bothends.service.sagas.handler_state import SagaHandlerState
from bothends.service.sagas.saga_context import (
    OutgoingSagaMessage,
    SagaContext,
    SagaStateChange,
    SagaStepLookupTable,
    note_late_success,
)
from bothends.service.sagas.values import pack_value, unpack
from bothends.stores.sagas.instance import SagaInstanceState, SagaStepRecord

EARLY_MAX = 100
CARRIED_OUT = FailureReply("no_reply", "it was carried out, and has no answer")
NOT_CARRIED_OUT = FailureReply("discarded", "it was not carried out, and never will be")
_FINAL = (NOT_CARRIED_OUT.reason, "dropped")
_UNKNOWN = (*DOUBTFUL_REASONS, "transaction_ended", "conflict", "erased")
"""Reasons of a failure after which the command may have had its effect."""


class SagaEventSignal(NamedTuple):
    """An incoming event, as an input to a saga instance."""

    value: object


class IncomingStepReplySignal(NamedTuple):
    """The reply to a saga step's command, or to its undo. ``value`` may be a ``FailureReply``."""

    step: SagaStepRecord
    value: object
    is_of_undo: bool = False
    is_by_operator: bool = False


class SagaDeadlineSignal(NamedTuple):
    """The deadline of the saga step or wait ``name`` has passed."""

    name: str


Signal = SagaEventSignal | IncomingStepReplySignal | SagaDeadlineSignal | AbortRequested


def advance(
    saga: SagaDefinition,
    key: str,
    instance: SagaInstanceState,
    signal: Signal,
    now_s: float = 0.0,
    index: SagaStepLookupTable | None = None,
) -> SagaStateChange:
    """Applies one signal (event, reply, deadline or abort) to a saga instance, and returns the resulting change.

    Errors of the saga's handlers pass through. A duplicate reply or deadline changes nothing, and leaves no note. ``index`` is
    the step index from the instance's previous change, and is modified.
    """
    change = SagaStateChange(key, now_s, instance, index or SagaStepLookupTable(instance.steps))
    match signal:
        case SagaEventSignal(value):
            _take_event(saga, change, value)
            change.what = describe(type(value)).type
        case IncomingStepReplySignal(step, value, is_of_undo, is_by_operator):
            change.step = step.name
            prefix = "undo of " if is_of_undo else ""
            change.what = f"{prefix}{step.name}: {_describe_answer(value)}"
            if is_of_undo:
                _take_answer_to_undo(saga, change, step, value)
            else:
                _take_answer(saga, change, step, value)
                if instance.stage == "aborted":
                    _track_late_success(change, step, is_by_operator)
        case SagaDeadlineSignal(name):
            _time_out(saga, change, name)
        case AbortRequested():
            change.what = "abort requested"
            if AbortRequested in saga.handlers:
                _dispatch(saga, change, signal)
            else:
                change.abort()
    _send_next_undo(change)
    return change


def _describe_answer(answer: object) -> str:
    if not isinstance(answer, FailureReply):
        return describe(type(answer)).type
    return "done" if _status_after(answer) == "done" else "withdrawn" if answer == WITHDRAWN else answer.reason


def _status_after(failure: FailureReply) -> Literal["done", "refused", "failed"]:
    if failure.is_of_dead_letter:
        return "failed"
    return "done" if failure.reason == CARRIED_OUT.reason else "refused" if failure.reason in _FINAL else "failed"


def _take_event(saga: SagaDefinition, change: SagaStateChange, event: object) -> None:
    instance = change.instance
    declared = describe(type(event))
    if instance.stage == "unstarted" and declared.cls in saga.starts:
        change.update(stage="running", early=())
        _call_handler(saga, change, saga.starts[declared.cls], event)
        for packed in instance.early:
            try:
                if (early := unpack(packed, saga.event_of(packed.type))) is not DROPPED:
                    _take_event(saga, change, early)
            except Exception as error:
                error.add_note(
                    f"the error comes from {packed.type}, which arrived before this starting event; `bothends sagas abort` "
                    "would drop that earlier event"
                )
                raise
    elif instance.stage == "unstarted":
        if len(instance.early) >= EARLY_MAX:
            raise Permanent(
                f"{EARLY_MAX} events are already waiting for this instance to start; redrive this event after the instance "
                "has started",
                reason="unstarted",
            )
        change.update(early=(*instance.early, pack_value(event, declared)))
        change.note = "waits for the start"
    elif instance.stage != "running" and declared.cls in saga.starts:
        if declared.cls not in saga.handlers:
            raise change.refuse_late_start(saga, f"there is no @saga.on({declared.cls.__qualname__})")
        _dispatch(saga, change, event)
    elif instance.stage != "running":
        change.note = f"ignored: {declared.type} came after the end"
    elif declared.cls not in saga.handlers:
        change.note = "ignored: the instance has started already"
    else:
        change.update(waits=tuple(wait for wait in instance.waits if declared.type not in wait.types))
        _dispatch(saga, change, event)


def _take_answer(saga: SagaDefinition, change: SagaStateChange, step: SagaStepRecord, answer: object) -> None:
    # The step was reported as refused, but this reply proves that it was carried out. Mark it so that it is undone.
    if step.status == "refused" and _is_carried_out(saga, step.command.type, answer):
        change.update_step(step, status="done", is_given_up=True)
    if step.status in ("done", "undoing", "undone"):
        _check_not_refused(saga, step.name, step.command.type, answer)
    if step.status not in ("open", "failed"):
        return
    if isinstance(answer, FailureReply) and answer.reason in _UNKNOWN:
        change.update_step(step, trouble="outcome_unknown")
    elif isinstance(answer, FailureReply):
        status = _status_after(answer)
        # Replies arrive in any order, so this failure may be older than the reply that made the outcome unknown.
        change.update_step(step, status=status, is_given_up=True, trouble=step.trouble if status == "failed" else None)
        if step.is_awaited:
            cls, command = _read_command(saga, step)
            notice = TimedOut(cls, command) if answer == WITHDRAWN else StepFailed(cls, command, answer.reason, answer.error)
            _dispatch(saga, change, notice)
    else:
        change.update_step(step, status="done" if _is_carried_out(saga, step.command.type, answer) else "refused", trouble=None)
        if step.is_awaited:
            _dispatch(saga, change, answer)


def _track_late_success(change: SagaStateChange, before: SagaStepRecord, is_by_operator: bool) -> None:
    """Marks a step that has succeeded after its instance's abort, or clears the mark if an operator knows of the success.
    ``before`` is the step as it was before the answer."""
    step = change.instance.steps[change.index.places[before.name]]
    if is_by_operator:
        change.update_step(step, trouble=None)
    elif before.status != "done":
        change.update_step(step, trouble=note_late_success(step).trouble)


def _take_answer_to_undo(saga: SagaDefinition, change: SagaStateChange, step: SagaStepRecord, answer: object) -> None:
    if step.status == "undone" and step.undo is not None:
        _check_not_refused(saga, f"the undo of {step.name}", step.undo.type, answer)
    if step.status != "undoing":
        return
    assert step.undo is not None
    if _is_carried_out(saga, step.undo.type, answer):
        change.update_step(step, status="undone", trouble=None)
    else:
        change.update_step(step, trouble="undo_failed")


def _check_not_refused(saga: SagaDefinition, name: str, command: str, answer: object) -> None:
    """Raises Permanent if ``answer`` refuses a command that already counts as carried out. A ``FailureReply`` is tolerated,
    since it may be older than the success, unless it is a withdrawal."""
    if answer == WITHDRAWN or (command in saga.steps and type(answer) in saga.steps[command].refused):
        raise Permanent(
            f"saga {saga.name}: {name} is recorded as done, but has now been refused, which can happen after a restore of the "
            "receiver's database or after `sagas resolve --done`; compare the instance with the receiver's data, repair any "
            "differences, and discard this reply",
            reason="contradicted",
        )


def _is_carried_out(saga: SagaDefinition, command: str, answer: object) -> bool:
    if isinstance(answer, FailureReply):
        return _status_after(answer) == "done"
    declared = saga.step_of(command)
    if type(answer) not in declared.done + declared.refused:
        raise ConfigError(
            f"saga {saga.name}: {command} was answered with {type(answer).__qualname__}; add that class to done= or refused= "
            "of its saga.step"
        )
    return type(answer) in declared.done


def _time_out(saga: SagaDefinition, change: SagaStateChange, name: str) -> None:
    instance = change.instance
    if name in change.index.places and (step := instance.steps[change.index.places[name]]).is_awaited:
        change.step = name
        change.what = f"{name}: timed out"
        change.update_step(step, is_given_up=True, since_s=change.now_s)
        _dispatch(saga, change, TimedOut(*_read_command(saga, step)))
    for wait in instance.waits:
        if wait.name == name:
            change.what = f"{' or '.join(wait.types)}: timed out"
            change.update(waits=tuple(other for other in instance.waits if other is not wait))
            _dispatch(saga, change, TimedOut(saga.event_of(wait.types[0]).cls))


def _read_command(saga: SagaDefinition, step: SagaStepRecord) -> tuple[type[Any], object]:
    declared = saga.step_of(step.command.type).command
    command = unpack(step.command, declared)
    return declared.cls, None if command is DROPPED else command


def _dispatch(saga: SagaDefinition, change: SagaStateChange, message: object) -> None:
    _call_handler(saga, change, saga.handler_of(type(message)), message)


def _call_handler(
    saga: SagaDefinition, change: SagaStateChange, handler: Callable[[Any, Any], object], message: object
) -> None:
    state = SagaHandlerState(saga.name, change.instance.state, saga.state)
    context = SagaContext(saga, change, state.value)
    dropped: list[str] = []
    token = PURE_CALL.set((context, dropped))
    try:
        result = handler(message, context)
    finally:
        PURE_CALL.reset(token)
        context._is_over = True
    if dropped:
        raise NotAwaited(
            f"saga {saga.name}: the handler called the async function {dropped[0]}, which never ran; write that function "
            "without async"
        )
    if result is not None:
        if inspect.iscoroutine(result):
            result.close()
        raise ConfigError(
            f"saga {saga.name}: the handler of {type(message).__qualname__} returned a {type(result).__qualname__}, which "
            "would be lost; return nothing, and use s.state, s.send and s.emit"
        )
    change.handled.append(type(message))
    change.update(state=state.pack(context.state))


def _send_next_undo(change: SagaStateChange) -> None:
    """Sends the undo of the newest step that needs one, unless an undo is in progress. Messages in different topics have no
    order, so each undo waits for the reply to the previous one."""
    if change.index.owing and not change.index.undoing:
        newest = change.instance.steps[max(change.index.owing)]
        assert newest.undo is not None
        change.update_step(newest, status="undoing", since_s=change.now_s)
        change.outgoing.append(OutgoingSagaMessage("undo", newest.undo, newest.name))
