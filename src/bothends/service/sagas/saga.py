"""Saga: the object with which an application declares a saga's steps, handlers and samples."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Generic

from typing_extensions import TypeVar

from bothends.base.codecs.requests import FailureReply, is_reply_topic
from bothends.base.events import EventType, describe, find_event_type, is_event_like
from bothends.errors import ConfigError
from bothends.service.handlers import Handler, gives_coroutines, name_of
from bothends.service.sagas.definition import NOTICES, SagaDefinition, SagaSampleMessages, SagaStepDeclaration
from bothends.service.sagas.handler import SagaDeadlineMessage, handle
from bothends.service.sagas.saga_context import SagaContext
from bothends.service.sagas.values import pack_state

S = TypeVar("S", default=Any)
C = TypeVar("C")
F = TypeVar("F", bound=Callable[[Any, SagaContext[Any]], None])
P = TypeVar("P", bound=Callable[[Any], object])


def define(service: str, name: str, state: Any, key: Any, replies: str | None, accepts: Any) -> SagaDefinition:
    """Validates the arguments of ``Service.saga``, and returns the saga's definition. Raises ConfigError."""
    name = f"{service}.{name}"
    replies = f"{name}.replies" if replies is None else replies
    if not is_reply_topic(str(replies)):
        raise ConfigError(f"saga {name}: {replies!r} cannot take its answers; give replies= a topic that ends with '.replies'")
    if not isinstance(key, str) and not callable(key):
        raise ConfigError(f"saga {name}: key={key!r} finds no instance; give the name of an attribute, or a function")
    if callable(key):
        _check_function(key, "event")
    if accepts is not None:
        _check_function(accepts, "event")
    if not isinstance(state, type) or not is_event_like(state):
        raise ConfigError(f"saga {name}: state={state!r} cannot be stored; give a dataclass, a Struct or a pydantic model")
    declared = find_event_type(state) or EventType("state", 1, None, None, False, state)
    try:
        first = state()
    except (TypeError, ValueError) as error:
        raise ConfigError(f"saga {name}: an instance begins with {state.__qualname__}(); give each field a default") from error
    pack_state(first, declared, None)
    return SagaDefinition(name, service, declared, key, replies, accepts)


Failed = FailureReply
"""The names in a handler's code are part of the checksum by which workers recognise their application. With another name in
``Saga._subscribe``, ``health`` would report two applications during a rolling upgrade."""


class Saga(Generic[S]):
    """A process of several steps, which are undone if it aborts. Made by ``Service.saga``.

    Its handlers are functions ``(message, s)``, where ``s`` is a ``SagaContext``. They must be pure: no database, outside call,
    clock or random value. All methods raise ConfigError for a wrong declaration.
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
        """Declares the answers to a command. An undo needs this only if its receiver replies.

        Args:
            command: A class with ``@command``.
            done: The answers which say that it was carried out. Only then is it undone.
            refused: The answers which say that it had no effect.

        Raises:
            ConfigError: For a class of another kind, and for one that is declared twice.
        """
        saga = self.definition
        step = SagaStepDeclaration(describe(command), _classes(done), _classes(refused))
        named = f"saga {saga.name}: {command.__qualname__}"
        if not step.command.command:
            raise ConfigError(f"{named} is an event, which nobody answers; declare it with @command")
        if step.command.type in saga.steps or set(step.done) & set(step.refused):
            raise ConfigError(f"{named} or one of its answers is declared twice; name each once")
        saga.steps[step.command.type] = step
        for cls in step.done + step.refused:
            self._add_message(cls, cls)

    def starts(self, event: type[Any], *others: type[Any]) -> Callable[[F], F]:
        """Registers the handler that begins an instance, for the class ``event`` and any ``others``. If the instance has
        started already, the event goes to its handler of ``on``. Without one it is logged and ignored while the instance runs,
        and becomes a dead letter after the end."""
        for cls in (event, *others):
            describe(cls)
        return self._make_decorator(self.definition.starts, (event, *others))

    def on(self, message: type[Any], *others: type[Any]) -> Callable[[F], F]:
        """Registers a handler of running instances, for the class ``message`` and any ``others``: answers, events,
        ``StepFailed``, ``TimedOut`` and ``AbortRequested``."""
        for cls in {message, *others}.difference(NOTICES):
            describe(cls)
        return self._make_decorator(self.definition.handlers, (message, *others))

    def sample(self, *events: object, after: type[Any] | None = None) -> None:
        """Gives ``bothends check`` the events of one instance. Each can come once, at any time, or never.

        Args:
            events: Starts and other events. Of those in a tuple, only one comes.
            after: The class of a command or event. They come only once the saga has sent one of it.

        Raises:
            ConfigError: For what is no object of a class with ``@event``.
        """
        for sample in events:
            messages = sample if isinstance(sample, tuple) else (sample,)
            if any(find_event_type(type(message)) is None for message in messages):
                raise ConfigError(
                    f"saga {self.definition.name}: {sample!r:.80} is no sample; give objects of classes with @event"
                )
            self.definition.samples.append(SagaSampleMessages(messages, None if after is None else describe(after).type))

    def sample_answers(self, command: type[C], answers: Callable[[C], Iterable[object]]) -> None:
        """Gives ``bothends check`` the function ``answers``, which lists what the receiver can say to an object of the class
        ``command``. Each declared answer that it leaves out is made from the command's fields."""
        describe(command)
        if not inspect.isgeneratorfunction(answers):
            _check_function(answers, "command")
        self.definition.sample_answers[command] = answers

    def invariant(self, function: P) -> P:
        """Registers a ``function`` that ``bothends check`` calls with each possible ``SagaEnd``. It fails by raising, or by
        returning a false value other than None."""
        _check_function(function, "end")
        self.definition.invariants.append(function)
        return function

    def _make_decorator(self, handlers: dict[type[Any], Any], classes: Sequence[type[Any]]) -> Callable[[F], F]:
        def register(function: F) -> F:
            _check_function(function, "message", "s")
            for cls in classes:
                if cls in handlers:
                    raise ConfigError(f"saga {self.definition.name} has two handlers for {cls.__qualname__}; join them")
                handlers[cls] = function
                if cls not in NOTICES:
                    self._add_message(cls, function)
            return function

        return register

    def _add_message(self, cls: type[Any], owner: Callable[..., object]) -> None:
        saga = self.definition
        declared = describe(cls)
        if cls in saga.starts and saga.is_answer(cls):
            raise ConfigError(f"saga {saga.name}: {cls.__qualname__} is both a start and an answer; make a class for each")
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
        raise ConfigError(f"{name_of(function)} belongs to a saga, which does no I/O; {advice}")
    try:
        inspect.signature(function).bind(*parameters)
    except ValueError:  # a built-in without a signature, such as operator.attrgetter
        return
    except TypeError as error:
        raise ConfigError(f"{name_of(function)} cannot be called ({error}); {advice}") from None
