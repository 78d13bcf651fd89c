"""SagaContext: the second argument of a saga's handler. It collects what the handler decides, and does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cached_property
from operator import attrgetter
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace

from bothends.base.codecs.outbox_rows import LIMITS
from bothends.base.events import describe
from bothends.errors import ConfigError, Permanent
from bothends.service.sagas.definition import SagaDefinition, StepFailed, TimedOut
from bothends.service.sagas.values import pack_outgoing
from bothends.stores.sagas.instance import EncodedSagaValue, SagaEventWait, SagaInstanceState, SagaStepRecord, digest_of

STEPS_MAX = 1_000
_NEVER = timedelta(days=36_500)
"""The withdrawal time that is sent for a step that has an undo and is never withdrawn. It makes the receiver record each run,
so that the step cannot be dropped after a run."""


class OutgoingSagaMessage(NamedTuple):
    """A command, undo or event that a saga instance will send."""

    role: Literal["do", "undo", "emit"]
    message: EncodedSagaValue
    step: str = ""
    cause: str = ""
    """What an emitted event's id is derived from (ADR 79). If empty, the id is derived from the incoming message."""
    withdraw_in_s: float | None = None
    """Seconds after which the receiver may withdraw a step."""


def note_late_success(step: SagaStepRecord) -> SagaStepRecord:
    """Returns a step of an aborted instance, marked for an operator if it is done and has no undo. The step must have been
    given up before its result arrived: a handler that aborts after it has received the success has decided."""
    is_late = step.status == "done" and step.undo is None and not step.is_sent_with_abort
    return replace(step, trouble="late_success") if is_late else step


@dataclass(slots=True)
class SagaStateChange:
    """The result of applying one message to a saga instance: its new state, and the messages to send."""

    key: str
    now_s: float
    instance: SagaInstanceState
    index: SagaStepLookupTable = field(compare=False)
    what: str = ""
    step: str = ""
    """The name of the step that the message is a reply or timeout for."""
    outgoing: list[OutgoingSagaMessage] = field(default_factory=list)
    note: str = ""
    handled: list[type[Any]] = field(default_factory=list)
    """The message classes whose handlers have run."""

    @property
    def is_ignored(self) -> bool:
        return self.note.startswith("ignored")

    @property
    def awaited(self) -> set[str]:
        """The types of the instance's open commands and expected events."""
        return {*self.index.awaited, *(type for wait in self.instance.waits for type in wait.types)}

    @property
    def phase(self) -> str:
        """The message types that the instance waits for, or else its status. Equals ``SagaInstanceState.phase``, but uses the
        index instead of scanning all steps."""
        stage = self.instance.stage
        return ", ".join(sorted(self.awaited)) or ("undoing" if stage == "aborted" and self.index.undoing else stage)

    def update(self, **values: Any) -> None:
        self.instance = replace(self.instance, **values)

    def update_step(self, step: SagaStepRecord, **values: Any) -> None:
        steps, place = self.instance.steps, self.index.places[step.name]
        changed = replace(steps[place], **values)
        self.index.replace(place, steps[place], changed)
        self.update(steps=(*steps[:place], changed, *steps[place + 1 :]))

    def abort(self) -> None:
        sent = {message.step for message in self.outgoing}
        steps = (
            note_late_success(step)
            if step.is_given_up
            else replace(step, is_given_up=True, is_sent_with_abort=step.undo is None and step.name in sent)
            for step in self.instance.steps
        )
        self.update(stage="aborted", waits=(), steps=tuple(steps))
        self.index = SagaStepLookupTable(self.instance.steps)

    def refuse_late_start(self, saga: SagaDefinition, why: str) -> Permanent:
        return Permanent(
            f"saga {saga.name}: this starting event arrived after its instance had {self.instance.stage}, and {why}; a key "
            "has only one instance, so discard this event, and if the work is still needed, start it under a new key",
            reason="saga_ended",
        )


class SagaContext[S = Any]:
    """The ``s`` argument of a saga handler, which gives access to one saga instance. ``key`` is the instance's key, as a
    string. You can modify ``state``, or assign a new object to it. If the next handler would not get the state as it was
    left, the message becomes a dead letter with the reason ``saga_state``.

    Everything that the handler does is committed together with its message, or not at all. Each method raises ConfigError if it
    is used incorrectly, and InvalidEvent for a message that cannot be serialized.
    """

    key: str
    state: S
    __slots__ = ("_change", "_had_ended", "_is_over", "_saga", "key", "state")

    def __init__(self, saga: SagaDefinition, change: SagaStateChange, state: S) -> None:
        self._saga = saga
        self._change = change
        self._had_ended = change.instance.stage != "running"
        self._is_over = False
        self.key = change.key
        self.state = state

    @property
    def pending(self) -> frozenset[type[Any]]:
        """The classes of the commands that have no result yet, and of the expected events. To join parallel steps, wait until
        ``pending`` is empty."""
        instance = self._change.instance
        commands = [self._saga.step_of(type).command for type in self._change.index.awaited]
        events = [self._saga.event_of(type) for wait in instance.waits for type in wait.types]
        return frozenset(declared.cls for declared in commands + events)

    def send(self, command: object, *, undo: object, within: timedelta | None = None, withdraw: bool | None = None) -> None:
        """Starts a step by sending a command. The saga's handlers receive one result for the step: a reply, ``StepFailed`` or
        ``TimedOut``.

        Args:
            command: An instance of a class that was declared with ``Saga.step``.
            undo: The compensating command. None means that the step has no compensation. If such a step succeeds after the
                instance has aborted, ``bothends health`` reports it.
            within: The time allowed for the reply, above 0 and at most a hundred years. By default there is no deadline.
            withdraw: Whether the receiver withdraws the step if it has not started by the deadline. By default, only a step
                with a compensation is withdrawn. True requires ``within``.

        Raises:
            ConfigError: If an argument is invalid, or if a possible result has no handler.
        """
        change = self._require_running("send")
        packed = pack_outgoing(command, self._saga.service)
        declared = self._saga.step_of(packed.type)
        if not declared.done:
            raise ConfigError(f"the saga could not continue after {packed.type}; declare its reply in saga.step(..., done=...)")
        for result in (*declared.done, *declared.refused, StepFailed):
            self._saga.handler_of(result)
        packed_undo = None if undo is None else pack_outgoing(undo, self._saga.service)
        if packed_undo is not None and not describe(type(undo)).command:
            raise ConfigError(
                f"undo={type(undo).__qualname__} is an event, and events have no replies; declare it with @command"
            )
        if withdraw and within is None:
            raise ConfigError("withdraw=True needs a deadline; pass within= too")
        steps = change.instance.steps
        if len(steps) >= STEPS_MAX:
            raise ConfigError(
                f"an instance can have at most {STEPS_MAX} steps; end this instance, and emit an event that starts another"
            )
        name = f"{packed.type}#{1 + change.index.sent[packed.type]}"
        step = SagaStepRecord(name, packed, packed_undo, since_s=change.now_s, due_s=self._due_s(within))
        change.index.add(len(steps), step)
        change.update(steps=(*steps, step))
        withdraw_in_s = None if undo is None else _NEVER.total_seconds()
        if within is not None and (undo is not None if withdraw is None else withdraw):
            withdraw_in_s = within.total_seconds()
        change.outgoing.append(OutgoingSagaMessage("do", packed, name, withdraw_in_s=withdraw_in_s))

    def expect(self, event: type[Any], *others: type[Any], within: timedelta | None = None) -> None:
        """Makes the saga instance wait for the next event of a class. The call replaces an earlier ``expect`` for the same
        class, including its deadline.

        Args:
            event: An event class that has a handler and is not the reply to a step.
            others: Further event classes. The first event of any of the classes ends the wait.
            within: The time after which the saga receives ``TimedOut``. By default there is no deadline.

        Raises:
            ConfigError: If an argument is invalid, or if a possible result has no handler.
        """
        change = self._require_running("expect")
        types = tuple(describe(cls).type for cls in (event, *others))
        for cls in (event, *others):
            self._saga.handler_of(cls)
            if self._saga.is_answer(cls):
                raise ConfigError(
                    f"{cls.__qualname__} is the reply to a step, so the saga already waits for it; to set a deadline, pass "
                    "within= to s.send"
                )
        number = change.instance.waits_made + 1
        waits = [wait for wait in change.instance.waits if set(types).isdisjoint(wait.types)]
        change.update(waits=(*waits, SagaEventWait(f"wait {number}", types, self._due_s(within))), waits_made=number)

    def emit(self, *events: object) -> None:
        """Publishes ``events``, which get no reply and no compensation. Raises ConfigError if one of them is a step's
        command."""
        self._require_handler("emit")
        self._emit(events, self._change.step)

    def _emit(self, events: tuple[object, ...], cause: str) -> None:
        """Adds ``events`` to the outgoing messages, either all or none, so that a ``finish`` or ``abort`` that raises uses up
        no event id."""
        messages = [pack_outgoing(event, self._saga.service) for event in events]
        for packed in messages:
            if packed.type in self._saga.steps:
                raise ConfigError(
                    f"{packed.type} is a step's command, and an emitted command gets no reply and no compensation; send it "
                    "with s.send"
                )
        self._change.outgoing += [OutgoingSagaMessage("emit", packed, cause=cause) for packed in messages]

    def finish(self, *events: object) -> None:
        """Ends the saga instance without compensating its steps, and publishes ``events``. Raises ConfigError if a command is
        pending."""
        change = self._require_running("finish")
        if names := [step.name for step in change.instance.steps if step.is_awaited]:
            raise ConfigError(
                f"finish() was called while {names[0]} has no result; finish only if nothing is left in s.pending"
            )
        self._emit(events, "finished")
        change.update(stage="finished", waits=())

    def abort(self, *events: object) -> None:
        """Ends the saga instance, publishes ``events`` immediately, and compensates the completed steps. Compensations run one
        at a time, starting with the newest step. A step that succeeds after the abort is compensated too, or is reported by
        ``bothends health`` if it has no compensation."""
        change = self._require_running("abort")
        self._emit(events, "aborted")
        change.abort()

    def _require_handler(self, call: str) -> None:
        if self._is_over:
            raise ConfigError(
                f"{call}() was called on the context of a handler that has already returned, so it would be lost; use the "
                "current handler's `s`"
            )
        if self._had_ended:
            raise self._change.refuse_late_start(self._saga, f"its handler has called {call}(), which needs a running instance")

    def _require_running(self, call: str) -> SagaStateChange:
        self._require_handler(call)
        if (stage := self._change.instance.stage) != "running":
            raise ConfigError(
                f"{call}() was called after the instance had {stage}; return from the handler after s.finish() or s.abort()"
            )
        return self._change

    def _due_s(self, within: object) -> float | None:
        if within is None:
            return None
        if not isinstance(within, timedelta) or not timedelta(0) < within <= LIMITS.delay:
            raise ConfigError(
                f"within={within!r:.60} must be a duration above 0 and at most 100 years; write timedelta(hours=2)"
            )
        self._saga.handler_of(TimedOut)
        return self._change.now_s + within.total_seconds()


class SagaStepLookupTable:
    """An index of one saga instance's steps by name and status. It is built when the instance is read, and serves all its
    messages in that transaction. A step's place is its position in ``SagaInstanceState.steps``.

    So handling a message does not have to scan all steps.
    """

    def __init__(self, steps: Sequence[SagaStepRecord]) -> None:
        self.places = dict(zip(map(attrgetter("name"), steps), range(len(steps)), strict=True))
        """The place of each step by its name."""
        self.sent = Counter[str](map(attrgetter("command.type"), steps))
        """The number of steps by their command's type."""
        self.awaited = Counter[str]()
        """The number of awaited steps by their command's type. Has no zero counts."""
        self.owing: set[int] = set()
        """The places of the steps whose undo is still to be sent."""
        self.undoing: set[int] = set()
        for place in [place for place, step in enumerate(steps) if step.status != "done" or step.is_given_up]:
            self._enter(place, steps[place])

    @cached_property
    def by_digest(self) -> dict[str, int]:
        """The position of each step, by the digest of its name that appears in its message ids."""
        return dict(zip(map(digest_of, self.places), self.places.values(), strict=True))

    def add(self, place: int, step: SagaStepRecord) -> None:
        self.places[step.name] = self.by_digest[digest_of(step.name)] = place
        self.sent[step.command.type] += 1
        self._enter(place, step)

    def replace(self, place: int, old: SagaStepRecord, new: SagaStepRecord) -> None:
        if old.is_awaited:
            self.awaited -= Counter([old.command.type])
        self.owing.discard(place)
        self.undoing.discard(place)
        self._enter(place, new)

    def _enter(self, place: int, step: SagaStepRecord) -> None:
        if step.is_awaited:
            self.awaited[step.command.type] += 1
        elif step.owes_undo:
            self.owing.add(place)
        elif step.status == "undoing":
            self.undoing.add(place)
