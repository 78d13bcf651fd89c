"""Registers ``on_dead`` functions, which run in the transaction that stores a dead letter."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from bothends.base.events import describe
from bothends.core.signatures import signature_of
from bothends.errors import ConfigError
from bothends.service.handlers import Handler, is_async_handler, is_required, name_of, refuse_uncallable

_ARGUMENTS_MAX = 3


@dataclass(frozen=True, slots=True)
class HandlerFailure:
    """The third argument of an ``on_dead`` function, which describes why a message became a dead letter.

    ``reason`` is the dead letter's reason code, such as ``handler_error`` or the code passed to ``Permanent``. ``error`` is the
    last exception as one line, with the ``redact=`` rules applied. ``attempts`` is the number of failed attempts, not counting
    crashes.
    """

    reason: str
    error: str = ""
    attempts: int = 1


class _OnDeadConsumerProtocol(Protocol):
    """The attributes of a ``Consumer`` that are needed to register an ``on_dead`` function."""

    short_name: str
    handlers: dict[str, Handler]
    on_dead_handlers: dict[str, Handler]

    @property
    def name(self) -> str: ...


def build_on_dead_decorator[F: Callable[..., object]](consumer: _OnDeadConsumerProtocol, event: object) -> Callable[[F], F]:
    """Returns the decorator of ``Consumer.on_dead``."""
    if not isinstance(event, type):
        named = getattr(event, "__qualname__", repr(event))
        raise ConfigError(f"{named}: consumer.on_dead takes the event's class; write @{consumer.short_name}.on_dead(TheEvent)")

    def register(function: F) -> F:
        handler = _find_handler(consumer, event)
        called = name_of(function)
        signature = signature_of(function, evaluate=True)
        parameters = _list_positional_parameters(signature)
        required = list(filter(is_required, signature.parameters.values()))
        if not parameters or any(parameter not in parameters[:_ARGUMENTS_MAX] for parameter in required):
            raise ConfigError(f"{called}: an on_dead function takes (event), (event, ctx) or (event, ctx, failure)")
        refuse_uncallable(function, parameters, batch=False)
        if is_async_handler(function, parameters) != handler.is_async:
            raise ConfigError(
                f"{called} must be {'async def' if handler.is_async else 'a plain function'}, as the handlers of consumer "
                f"{consumer.name} are"
            )
        on_dead = Handler(handler.event, function, is_async=handler.is_async, takes_context=True, effects=False)
        consumer.on_dead_handlers[handler.event.type] = on_dead
        return function

    return register


def count_arguments(function: Callable[..., object]) -> int:
    """Returns how many of the arguments (event, context, failure) an ``on_dead`` function takes."""
    return min(len(_list_positional_parameters(signature_of(function))), _ARGUMENTS_MAX)


def _find_handler(consumer: _OnDeadConsumerProtocol, event: type) -> Handler:
    """Returns the consumer's handler for ``event``, to which an ``on_dead`` function will belong. Raises ConfigError if there
    is no such handler, or if it already has an ``on_dead`` function."""
    type_ = describe(event).type
    handler = consumer.handlers.get(type_)
    if handler is None:
        raise ConfigError(
            f"consumer {consumer.name} has no handler for {type_!r}, so its on_dead function would never run; declare "
            f"@{consumer.short_name}.handle({event.__qualname__}) before it"
        )
    if handler.event.cls is not event:
        raise ConfigError(
            f"consumer {consumer.name} handles {type_!r} as {handler.event.cls.__qualname__}, not as {event.__qualname__}; "
            f"give on_dead the handler's class"
        )
    if type_ in consumer.on_dead_handlers:
        raise ConfigError(
            f"consumer {consumer.name} has two on_dead functions for {type_!r}; register only one, and call the other from it"
        )
    return handler


def _list_positional_parameters(signature: inspect.Signature) -> list[inspect.Parameter]:
    positional = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    return [parameter for parameter in signature.parameters.values() if parameter.kind in positional]
