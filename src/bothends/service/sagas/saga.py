"""Saga: the object with which an application declares a saga's steps, handlers and samples."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from bothends.base.codecs.json import codec_for
from bothends.base.codecs.requests import FailureReply, is_reply_topic
from bothends.base.events import EventType, describe, find_event_type, is_event_like
from bothends.core.signatures import signature_of
from bothends.errors import ConfigError
from bothends.service.handlers import Handler, gives_coroutines, name_of
from bothends.service.sagas.definition import NOTICES, SagaDefinition, SagaSampleMessages, SagaStepDeclaration
from bothends.service.sagas.handler import SagaDeadlineMessage, handle
from bothends.service.sagas.saga_context import SagaContext
from bothends.service.sagas.values import pack_state


def define(service: str, name: str, state: Any, key: Any, replies: str | None, accepts: Any) -> SagaDefinition:
    """Validates the arguments of ``Service.saga``, and returns the saga's definition. Raises ConfigError."""
    name = f"{service}.{name}"
    replies = f"{name}.replies" if replies is None else replies
    if not is_reply_topic(str(replies)):
        raise ConfigError(
            f"saga {name}: {replies!r} cannot be used for replies; give replies= a topic that ends with '.replies'"
        )
    if not isinstance(key, str) and not callable(key):
        raise ConfigError(f"saga {name}: key={key!r} cannot identify an instance; give the name of an attribute, or a function")
    if callable(key):
        _check_function(key, "event")
    if accepts is not None:
        _check_function(accepts, "event")
    if not isinstance(state, type) or not is_event_like(state):
        raise ConfigError(f"saga {name}: state={state!r} cannot be stored; give a dataclass, a Struct or a pydantic model")
    declared = find_event_type(state) or EventType("state", 1, None, None, False, state)
    codec_for(state)  # names an undefined annotation, which would keep a pydantic model from being created
    try:
        first = state()
    except (TypeError, ValueError) as error:
        raise ConfigError(
            f"saga {name}: a new instance's state is created with {state.__qualname__}(); give each field a default"
        ) from error
    pack_state(first, declared, None)
    return SagaDefinition(name, service, declared, key, replies, accepts)


Failed = FailureReply
"""The names in a handler's code are part of the checksum by which workers recognise their application. With another name in
``Saga._subscribe``, ``health`` would report two applications during a rolling upgrade."""


class Saga[S = Any]:
    """A process of several steps that are compensated if the process aborts. Create a saga with ``Service.saga``.

    A saga's handlers are functions ``(message, s)``, where ``s`` is a ``SagaContext``. The handlers must be pure: they must not
    use the database, external calls, the clock or random values. All methods raise ConfigError for an invalid declaration.
    """

    def __init__(self, definition: SagaDefinition, register: Callable[[Handler], None]) -> None:
        self.definition = definition
        self._register = register
        for cls in (FailureReply, SagaDeadlineMessage):
            self._subscribe(describe(cls), definition.state.cls)

    def __repr__(self) -> str:
        return f"Saga({self.definition.name!r})"

    def step(
        self, command: type[Any], *, done: type[Any] | Sequence[type[Any]] = (), refused: type[Any] | Sequence[type[Any]] = ()
    ) -> None:
        """Declares the possible replies to a command. A compensating command needs this declaration only if its receiver
        replies.

        Args:
            command: A ``@command`` class.
            done: The reply classes which mean that the command was carried out. Only such a command is compensated.
            refused: The reply classes which mean that the command had no effect.

        Raises:
            ConfigError: If a class is of the wrong kind, or is declared twice.
        """
        saga = self.definition
        step = SagaStepDeclaration(describe(command), _classes(done), _classes(refused))
        named = f"saga {saga.name}: {command.__qualname__}"
        if not step.command.command:
            raise ConfigError(f"{named} is an event, and events have no replies; declare it with @command")
        if step.command.type in saga.steps or set(step.done) & set(step.refused):
            raise ConfigError(f"{named} or one of its replies is declared twice; name each once")
        saga.steps[step.command.type] = step
        for cls in step.done + step.refused:
            self._add_message(cls, cls)

    def starts[F: Callable[[Any, SagaContext[Any]], None]](self, event: type[Any], *others: type[Any]) -> Callable[[F], F]:
        """Registers the handler that starts a saga instance, for the class ``event`` and any ``others``.

        If the instance has already started, the event goes to the handler that ``on`` has registered for its class. Without
        such a handler, the event is logged and ignored while the instance is running, and becomes a dead letter after the
        instance has ended.
        """
        for cls in (event, *others):
            describe(cls)
        return self._make_decorator(self.definition.starts, (event, *others))

    def on[F: Callable[[Any, SagaContext[Any]], None]](self, message: type[Any], *others: type[Any]) -> Callable[[F], F]:
        """Registers a handler for running saga instances, for the class ``message`` and any ``others``. The classes can be
        replies, events, ``StepFailed``, ``TimedOut`` and ``AbortRequested``."""
        for cls in {message, *others}.difference(NOTICES):
            describe(cls)
        return self._make_decorator(self.definition.handlers, (message, *others))

    def sample(self, *events: object, after: type[Any] | None = None) -> None:
        """Gives ``bothends check`` sample events for one saga instance. In the check, each event can arrive once, at any time,
        or never.

        Args:
            events: Starting events and other events. A tuple lists alternatives, of which only one arrives.
            after: A command or event class. The ``events`` arrive only after the saga has sent a message of this class.

        Raises:
            ConfigError: If a sample is not an instance of an ``@event`` class.
        """
        for sample in events:
            messages = sample if isinstance(sample, tuple) else (sample,)
            if any(find_event_type(type(message)) is None for message in messages):
                raise ConfigError(
                    f"saga {self.definition.name}: {sample!r:.80} is not a valid sample; give instances of @event classes"
                )
            self.definition.samples.append(SagaSampleMessages(messages, None if after is None else describe(after).type))

    def sample_answers[C](self, command: type[C], answers: Callable[[C], Iterable[object]]) -> None:
        """Gives ``bothends check`` a function ``answers`` that lists the receiver's possible replies to an instance of the
        class ``command``. Declared replies that the function omits are built from the command's fields."""
        describe(command)
        if not inspect.isgeneratorfunction(answers):
            _check_function(answers, "command")
        self.definition.sample_answers[command] = answers

    def invariant[P: Callable[[Any], object]](self, function: P) -> P:
        """Registers a ``function`` that ``bothends check`` calls with each possible ``SagaEnd``. The invariant fails if the
        function raises an exception, or returns a false value other than None."""
        _check_function(function, "end")
        self.definition.invariants.append(function)
        return function

    def _make_decorator[F: Callable[[Any, SagaContext[Any]], None]](
        self, handlers: dict[type[Any], Any], classes: Sequence[type[Any]]
    ) -> Callable[[F], F]:
        def register(function: F) -> F:
            _check_function(function, "message", "s")
            for cls in classes:
                if cls in handlers:
                    raise ConfigError(
                        f"saga {self.definition.name} has two handlers for {cls.__qualname__}; merge them into one"
                    )
                handlers[cls] = function
                if cls not in NOTICES:
                    self._add_message(cls, function)
            return function

        return register

    def _add_message(self, cls: type[Any], owner: Callable[..., object]) -> None:
        saga = self.definition
        declared = describe(cls)
        if cls in saga.starts and saga.is_answer(cls):
            raise ConfigError(
                f"saga {saga.name}: {cls.__qualname__} is both a starting event and a reply; use a separate class for each"
            )
        if saga.messages.get(declared.type) != declared:
            self._subscribe(declared, owner)
            saga.messages[declared.type] = declared

    def _subscribe(self, declared: EventType, owner: Callable[..., object]) -> None:
        """Registers the consumer handler that passes messages of this type to the saga. The handler is named after ``owner``,
        so that tools can find the user's modules, and notice handlers that have moved."""

        def function(incoming: Any, ctx: Any) -> None:
            if declared.command:  # A command needs its own reply, so it is not handled in a batch.
                for note in handle(self.definition, [incoming], [ctx.message], ctx._scope):
                    if "replyto" in ctx.message.extensions:  # Without a reply, the ignored command would count as carried out.
                        ctx.reply(Failed("dropped", note))
            else:
                handle(self.definition, incoming, ctx.messages, ctx._scope)

        function.__module__ = owner.__module__
        function.__qualname__ = name_of(owner)
        self._register(
            Handler(declared, function, is_async=False, takes_context=True, effects=False, batch=not declared.command)
        )


def _classes(classes: type[Any] | Sequence[type[Any]]) -> tuple[type[Any], ...]:
    return tuple(describe(cls).cls for cls in (classes if isinstance(classes, Sequence) else [classes]))


def _check_function(function: Callable[..., object], *parameters: str) -> None:
    advice = f"write it as a plain function ({', '.join(parameters)}), without async and yield"
    if gives_coroutines(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigError(f"{name_of(function)} belongs to a saga, which must not do I/O; {advice}")
    try:
        signature_of(function).bind(*parameters)
    except ValueError:  # a built-in without a signature, such as operator.attrgetter
        return
    except TypeError as error:
        raise ConfigError(f"{name_of(function)} cannot be called ({error}); {advice}") from None
