"""Lists what can happen next to a saga instance, based on the saga's sample messages."""

import copy
from collections.abc import Iterator
from typing import Any, NamedTuple

from bothends.base.codecs.requests import WITHDRAWN, FailureReply
from bothends.base.events import describe
from bothends.core.signatures import signature_of
from bothends.errors import ConfigError
from bothends.service.sagas.definition import AbortRequested, SagaDefinition
from bothends.service.sagas.machine import (
    CARRIED_OUT,
    NOT_CARRIED_OUT,
    IncomingStepReplySignal,
    SagaDeadlineSignal,
    SagaEventSignal,
    Signal,
)
from bothends.service.sagas.values import pack_value, unpack
from bothends.stores.sagas.instance import EncodedSagaValue, SagaInstanceState, SagaStepRecord

_FAILURE = FailureReply("handler_error", "the receiver's dead letter has the error")


class SagaSearchNode(NamedTuple):
    """One state in the exhaustive search of a saga: the instance, the sample events that can still arrive, and the events
    emitted so far."""

    instance: SagaInstanceState
    samples: frozenset[int]
    """The indexes of the samples that can still arrive."""
    emitted: tuple[EncodedSagaValue, ...] = ()


class SagaTransitionTrigger(NamedTuple):
    """One thing that can happen to a saga instance, such as an event, a reply or a timeout, with its description."""

    text: str
    signal: Signal
    sample: int | None = None

    def fresh_signal(self) -> Signal:
        """Returns the signal with a newly decoded copy of its message, as a worker would pass it, since a handler may modify
        the message."""
        signal = self.signal
        if not isinstance(signal, SagaEventSignal | IncomingStepReplySignal) or isinstance(signal.value, FailureReply):
            return signal
        declared = describe(type(signal.value))
        return signal._replace(value=unpack(pack_value(signal.value, declared), declared))


class SagaTransitionGenerator:
    """Generates the possible transitions of the saga instance ``key`` from the saga's samples. ``emitted`` has the event types
    that the instance emitted before the search. Raises ConfigError for a sample that the saga could not receive."""

    def __init__(self, saga: SagaDefinition, key: str, emitted: frozenset[str] = frozenset()) -> None:
        self._saga = saga
        self._emitted = emitted
        self._answers: dict[EncodedSagaValue, list[object]] = {}
        self._events = [[self._with_key(event, key) for event in group.messages] for group in saga.samples]
        sampled = {type(event) for group in self._events for event in group}
        self.missing = {
            f"{event_type.cls.__qualname__} has no sample; give one to saga.sample(...)"
            for event_type in saga.events
            if event_type.cls not in sampled and event_type.cls in saga.handlers
        }
        """A sentence for each message class that could not be tried, because it has no usable sample."""

    def _with_key(self, event: object, key: str) -> object:
        saga = self._saga
        if type(event) not in [event_type.cls for event_type in saga.events]:
            raise ConfigError(
                f"saga {saga.name} has a sample of {type(event).__qualname__}, but does not handle that event; add a handler, "
                "or if it is an answer, give it to saga.sample_answers(...)"
            )
        if not saga.is_own(event):
            raise ConfigError(f"saga {saga.name}: accepts= refuses its sample of {type(event).__qualname__}; give another")
        if saga.key_of(event) != key and isinstance(saga.key, str) and saga.key in signature_of(type(event)).parameters:
            return _build(type(event), event, {saga.key: type(getattr(event, saga.key))(key)})
        return event

    def after(self, node: SagaSearchNode) -> Iterator[SagaTransitionTrigger]:
        """Yields every transition that is possible in the state ``node``. No handler sees the result of a step that was given
        up, so such results are tried only after the saga has ended, and in only one order."""
        instance = node.instance
        if instance.stage != "running":
            yield from self._settle_one_step(instance)
            return
        for step in instance.steps:
            if step.is_awaited:
                for answer in self._list_answers(step):
                    yield _reply(step, f"is answered with {type(answer).__qualname__}", answer)
                yield _reply(step, "fails, and is a dead letter", _FAILURE)
                yield _reply(step, "is carried out, and its receiver does not reply", CARRIED_OUT)
                if step.due_s is not None:
                    yield SagaTransitionTrigger(f"{step.name} times out", SagaDeadlineSignal(step.name))
                if step.due_s is not None and step.undo is not None:
                    yield _reply(step, "is withdrawn by its receiver", WITHDRAWN)
        for wait in instance.waits:
            if wait.due_s is not None:
                yield SagaTransitionTrigger(f"the wait for {' or '.join(wait.types)} times out", SagaDeadlineSignal(wait.name))
        yield from self.events(node)
        if AbortRequested in self._saga.handlers:
            yield SagaTransitionTrigger("an operator asks for an abort", AbortRequested())

    def events(self, node: SagaSearchNode) -> Iterator[SagaTransitionTrigger]:
        emitted = [message.type for message in node.emitted]
        sent = {None, *self._emitted, *emitted, *(step.command.type for step in node.instance.steps)}
        for number in sorted(node.samples):
            for event in self._events[number] if self._saga.samples[number].after in sent else ():
                if type(event) in self._saga.handlers:
                    yield SagaTransitionTrigger(f"{type(event).__qualname__} comes", SagaEventSignal(event), number)

    def _settle_one_step(self, instance: SagaInstanceState) -> Iterator[SagaTransitionTrigger]:
        unsettled = [step for step in instance.steps if step.is_unsettled]
        step = min(unsettled, key=lambda step: (step.status != "undoing", step.name), default=None)
        if step is not None and step.status == "undoing":
            yield _reply(step, "is undone", CARRIED_OUT, is_of_undo=True)
        elif step is not None:
            # Raises if the step is no longer declared, since a worker could then not read its late reply.
            self._saga.step_of(step.command.type)
            yield _reply(step, "is never carried out", NOT_CARRIED_OUT)
            yield _reply(step, "is carried out after all", CARRIED_OUT)

    def _list_answers(self, step: SagaStepRecord) -> list[object]:
        if step.command not in self._answers:
            declared = self._saga.step_of(step.command.type)
            command = unpack(step.command, declared.command)
            make_answers = self._saga.sample_answers.get(declared.command.cls)
            answers = [] if make_answers is None else list(make_answers(command))
            for cls in [cls for cls in declared.done + declared.refused if cls not in map(type, answers)]:
                try:
                    answer = _build(cls, command, {})
                    pack_value(answer, describe(cls))
                except Exception:  # a validator may raise anything
                    self.missing.add(
                        f"{cls.__qualname__} cannot be created from its command's fields; give it to "
                        f"saga.sample_answers({declared.command.cls.__qualname__}, lambda command: [...])"
                    )
                else:
                    answers.append(answer)
            self._answers[step.command] = answers
        return self._answers[step.command]


def _reply(step: SagaStepRecord, what: str, value: object, *, is_of_undo: bool = False) -> SagaTransitionTrigger:
    return SagaTransitionTrigger(f"{step.name} {what}", IncomingStepReplySignal(step, value, is_of_undo))


def _build(cls: type[Any], source: object, values: dict[str, object]) -> object:
    """Makes an object from ``values``, and from the fields of ``source`` that have the same names."""
    names = [name for name in signature_of(cls).parameters if hasattr(source, name)]
    return cls(**{name: copy.copy(getattr(source, name)) for name in names} | values)
