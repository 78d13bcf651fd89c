"""Declares how one version of an event becomes the next (``@upcast``) or the one before (``@downcast``)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal

from bothends.base.events import EventType, EventVersionConverter, describe
from bothends.core.signatures import check_function
from bothends.errors import ConfigError


def upcast[F: Callable[[Any], Any]](old: type[Any], new: type[Any], *, may_drop: bool = False) -> Callable[[F], F]:
    """Registers a function that converts an event to its next version. Handlers of ``new`` then receive old events too.

    The function may run several times for one message, so it must do no I/O. If it raises, the message becomes a dead
    letter with the reason ``schema``.

    Args:
        old: The class of the function's argument.
        new: The class of the function's result: the same event type, one version higher.
        may_drop: If True, the function may return None, and the message is then ignored.

    Raises:
        ConfigError: If the classes are not consecutive versions of one type, or if ``new`` already has an upcaster.
    """
    return _registering("up", describe(old), describe(new), may_drop)


def downcast[F: Callable[[Any], Any]](new: type[Any], old: type[Any]) -> Callable[[F], F]:
    """Registers a function that converts an event to its previous version. Both versions are then published in one message.

    Define the function in the same module as ``new``, so that every producer imports it.

    Args:
        new: The class of the function's argument.
        old: The class of the function's result: the same event type, one version lower.

    Raises:
        ConfigError: If the classes are not consecutive versions of one type, have a ``codec``, or have a downcaster already.
    """
    return _registering("down", describe(old), describe(new), False)


def _registering[F: Callable[[Any], Any]](
    way: Literal["up", "down"], old: EventType, new: EventType, may_drop: bool
) -> Callable[[F], F]:
    if (old.type, old.version + 1) != (new.type, new.version):
        raise ConfigError(
            f"@{way}cast: {old.cls.__qualname__} ({old.type}, version {old.version}) is not the version before "
            f"{new.cls.__qualname__} ({new.type}, version {new.version}); write one function for each step, and name the "
            f"class of its argument first"
        )
    if way == "down" and (old.codec is not None or new.codec is not None):
        raise ConfigError(f"@downcast is for plain JSON, and {new.type} has codec=; upgrade its consumers before its producer")

    def register(function: F) -> F:
        check_function(f"the @{way}cast function", function, "event")
        if way in new.casts:
            raise ConfigError(f"{new.cls.__qualname__} has two functions with @{way}cast; remove one")
        new.casts[way] = EventVersionConverter(old, function, may_drop)
        return function

    return register


def chain(event: EventType, way: Literal["up", "down"]) -> list[EventType]:
    """Returns ``event`` and the older versions that upcasters, or downcasters, link to it; the newest first."""
    versions = [event]
    while (cast := versions[-1].casts.get(way)) is not None:
        versions.append(cast.older)
    return versions


def check_upcasters(event: EventType) -> None:
    """Raises ConfigError unless upcasters lead from the oldest version to ``event``."""
    last = chain(event, "up")[-1]
    if last.version > 1 and not last.oldest:
        raise ConfigError(
            f"{event.type} has no upcaster from version {last.version - 1} to {last.version}; write a function with "
            f"@upcast(TheOldClass, {last.cls.__name__}), or, if no older message can arrive any more, add oldest=True to the "
            f"@event of {last.cls.__name__}"
        )
