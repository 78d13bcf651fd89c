"""Holds a saga's declaration, and the three notifications that its handlers can get besides messages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

from bothends.base.codecs.cloudevents import is_name
from bothends.base.events import EventType
from bothends.base.versions import check_upcasters
from bothends.errors import ConfigError, Permanent

KEY_BYTES_MAX = 1_000


@dataclass(frozen=True)
class StepFailed:
    """Tells a saga that ``command`` has no answer, and is given up. ``step`` is its class. ``reason`` and ``error`` are those
    of the receiver's dead letter. If that is redriven and succeeds, the step is undone."""

    step: type[Any]
    command: Any
    reason: str
    error: str


@dataclass(frozen=True)
class TimedOut:
    """Tells a saga that the time of ``within=`` is over. ``step`` is the class of ``command``, which is given up, and undone if
    it still succeeds. After ``expect`` it is the first class given there, and ``command`` is None."""

    step: type[Any]
    command: Any = None


@dataclass(frozen=True)
class AbortRequested:
    """Tells a saga that an operator has run ``bothends sagas abort``, with this ``reason``."""

    reason: str = ""


NOTICES = (StepFailed, TimedOut, AbortRequested)


class SagaStepDeclaration(NamedTuple):
    """The declaration of a saga step: its command, and the reply classes that mean done or refused."""

    command: EventType
    done: tuple[type[Any], ...]
    refused: tuple[type[Any], ...]


class SagaSampleMessages(NamedTuple):
    """Sample messages for checking a saga, of which at most one arrives. If ``after`` is set, it arrives only after the saga
    has sent a message of that type."""

    messages: tuple[object, ...]
    after: str | None


@dataclass(eq=False)
class SagaDefinition:
    """Everything that one saga has declared: its state, key, steps, handlers, samples and invariants."""

    name: str
    service: str
    state: EventType
    key: str | Callable[[Any], object]
    replies: str
    """The topic of the saga's replies and deadlines."""
    accepts: Callable[[Any], bool] | None = None
    messages: dict[str, EventType] = field(default_factory=dict)
    """The saga's events and replies, by type."""
    steps: dict[str, SagaStepDeclaration] = field(default_factory=dict)
    starts: dict[type[Any], Callable[[Any, Any], object]] = field(default_factory=dict)
    handlers: dict[type[Any], Callable[[Any, Any], object]] = field(default_factory=dict)
    samples: list[SagaSampleMessages] = field(default_factory=list)
    sample_answers: dict[type[Any], Callable[[Any], Any]] = field(default_factory=dict)
    invariants: list[Callable[[Any], object]] = field(default_factory=list)

    def is_answer(self, cls: type[Any]) -> bool:
        return any(cls in step.done or cls in step.refused for step in self.steps.values())

    @property
    def events(self) -> list[EventType]:
        """The event types that the saga handles, without the replies to its steps."""
        return [message for message in self.messages.values() if not self.is_answer(message.cls)]

    def topics(self) -> tuple[str, ...]:
        """Returns the topics that the saga reads: those of its events, and its reply topic. Raises ConfigError for an event
        without a topic."""
        topics = {}
        for event in self.events:
            if event.topic is None:
                name = event.cls.__qualname__
                raise ConfigError(
                    f"saga {self.name}: {name} has no topic, and answers no step; give it @event(topic=...), or name it in "
                    f"saga.step(TheCommand, done=..., refused=...)"
                )
            topics[event.topic] = True
        return (*topics, self.replies)

    def check(self) -> None:
        """Validates the complete saga declaration. Raises ConfigError if an event has no topic, or if the state lacks an
        upcaster."""
        self.topics()
        check_upcasters(self.state)

    def is_own(self, event: object) -> bool:
        """Returns whether the saga's ``accepts`` filter lets ``event`` through. Raises ConfigError if the filter returns no
        bool, since a forgotten ``return`` would drop every event."""
        result = True if self.accepts is None else self.accepts(event)
        if not isinstance(result, bool):
            raise ConfigError(f"saga {self.name}: accepts= has returned a {type(result).__qualname__}; return True or False")
        return result

    def key_of(self, event: object) -> str:
        """Returns the key of the saga instance that ``event`` belongs to. Raises Permanent if the event has no valid key."""
        key = getattr(event, self.key, None) if isinstance(self.key, str) else self.key(event)
        if isinstance(key, bool) or not isinstance(key, str | int | UUID) or not is_name(str(key), KEY_BYTES_MAX):
            raise Permanent(
                f"saga {self.name}: key= finds no key in this {type(event).__qualname__}; it needs an int, a UUID, or text of "
                f"1 to {KEY_BYTES_MAX} bytes without control characters",
                reason="saga_key",
            )
        return str(key)

    def handler_of(self, cls: type[Any]) -> Callable[[Any, Any], object]:
        if cls not in self.handlers:
            name = cls.__qualname__
            raise ConfigError(f"saga {self.name} can get {name}, and has no handler for it; add one with @saga.on({name})")
        return self.handlers[cls]

    def step_of(self, command: str) -> SagaStepDeclaration:
        if command not in self.steps:
            raise ConfigError(
                f"saga {self.name} does not know which answers to {command} say that it was carried out; declare them with "
                f"saga.step(TheCommand, done=..., refused=...)"
            )
        return self.steps[command]

    def event_of(self, type: str) -> EventType:
        if type not in self.messages:
            raise ConfigError(f"saga {self.name} has no handler for {type} any more, which this instance needs; put it back")
        return self.messages[type]
