"""Supports the deprecated case of an event with a version above 1 and no upcaster: consumers read older messages as their own
version."""

from __future__ import annotations

import inspect
import warnings
import weakref
from typing import Any

_warned: weakref.WeakSet[type] = weakref.WeakSet()


def reads_older_as_is(event: Any) -> bool:
    """Returns whether older messages of an EventType are read without conversion: its version is above 1, and it uses neither
    upcasters nor any feature that was introduced with or after them."""
    return bool(event.version > 1 and not (event.casts or event.oldest or event.codec or event.command or event.sequence))


def warn_once(event: Any) -> bool:
    """Warns, at the definition of the event's class, that it has no upcaster. Returns False if that class was already warned
    about."""
    if event.cls in _warned:
        return False
    try:
        file, line = inspect.getfile(event.cls), inspect.getsourcelines(event.cls)[1]
    except OSError, TypeError:  # it has no source
        file = event.cls.__module__
        line = 0
    warnings.warn_explicit(
        f"handling version {event.version} of {event.type} without an upcaster is deprecated, since older messages are read "
        f"as that version; use @upcast, or oldest=True if none can arrive",
        DeprecationWarning,
        file,
        line,
        event.cls.__module__,
    )
    _warned.add(event.cls)
    return True
