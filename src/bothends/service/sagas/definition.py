"""Holds a saga's declaration, and the three notifications that its handlers can get besides messages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

from bothends.base.codecs.cloudevents import is_name
from bothends.base.events import EventType, topic_of
from bothends.base.versions import check_upcasters
from bothends.errors import ConfigError, Permanent

KEY_BYTES_MAX = 1_000


@dataclass(frozen=True)
class StepFailed:
    """The message that a saga receives when a step's ``command`` has failed without a reply. ``step`` is the command's class.
    ``reason`` and ``error`` come from the receiver's dead letter. If that dead letter is later redriven and succeeds, the step
    is compensated."""

    step: type[Any]
    command: Any
    reason: str
    error: str


@dataclass(frozen=True)
class TimedOut:
    """The message that a saga receives when a ``within=`` deadline has passed. ``step`` is the class of ``command``. The saga
    stops waiting for the command, and compensates it if it succeeds later. For a deadline set with ``expect``, ``step`` is the
    first class passed to ``expect``, and ``command`` is None."""

    step: type[Any]
    command: Any = None


@dataclass(frozen=True)
class AbortRequested:
    """The message that a saga receives when an operator runs ``bothends sagas abort``. ``reason`` is the reason that the
    operator gave."""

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
        """Returns the topics that the saga reads: those of its events, and its reply topic."""
        return (*{topic_of(event, self.service): None for event in self.events}, self.replies)

    def check(self) -> None:
        """Validates the complete saga declaration. Raises ConfigError if the state or a message lacks an upcaster."""
        for declared in (self.state, *self.messages.values()):
            check_upcasters(declared)

    def is_own(self, event: object) -> bool:
        """Returns whether the saga's ``accepts`` filter lets ``event`` through. Raises ConfigError if the filter returns no
        bool, since a forgotten ``return`` would drop every event."""
        result = True if self.accepts is None else self.accepts(event)
        if not isinstance(result, bool):
            raise ConfigError(f"saga {self.name}: accepts= returned a {type(result).__qualname__}; return True or False")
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
            raise ConfigError(f"saga {self.name} can receive {name}, but has no handler for it; add one with @saga.on({name})")
        return self.handlers[cls]

    def step_of(self, command: str) -> SagaStepDeclaration:
        if command not in self.steps:
            raise ConfigError(
                f"saga {self.name} does not declare which replies to {command} mean that it succeeded; declare them with "
                "saga.step(TheCommand, done=..., refused=...)"
            )
        return self.steps[command]

    def event_of(self, type: str) -> EventType:
        if type not in self.messages:
            raise ConfigError(
                f"saga {self.name} no longer has a handler for {type}, but this instance needs it; restore the handler"
            )
        return self.messages[type]
