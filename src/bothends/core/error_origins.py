"""Tells which exception has failed a message and where, without the exception's text, which may quote the message."""

import re
from typing import NamedTuple

from bothends.core.begun import failed_runs
from bothends.core.display import users_line

_CLASS = re.compile(r"\w{1,100}(?=:|$| \(caused by )")
_STACK = re.compile(r"(?:\A.*|exception(?: occurred)?:\n\nTraceback \(most recent call last\):)\n((?:  .*\n)++)")
"""The frames of one exception in a traceback's chain. They end before its text, which may have lines that look like frames."""


class ErrorOrigin(NamedTuple):
    """The name of an exception's class, and the last line of the application's code that it passed. None is unknown."""

    error_class: str | None = None
    place: str | None = None


def origin_of(error: str, history: str) -> ErrorOrigin:
    """Returns the origin of a stored ``error``, given its message's failure ``history``.

    Only an error that was stored with a traceback is known to begin with its class. Any other may begin with any text.
    """
    try:
        last_run = failed_runs(history)[-1]
        named, frames = _CLASS.match(last_run["error"]), "".join(_STACK.findall(last_run["traceback"]))
        return ErrorOrigin(named[0], users_line(frames)) if named and error.startswith(named[0]) else ErrorOrigin()
    except ValueError, LookupError, TypeError, AttributeError:  # no run, no traceback, or a row that was edited by hand
        return ErrorOrigin()


def describe_origin(error_class: str | None, place: str | None, fingerprint: str | None, *, otherwise: str) -> str:
    """Formats a failure as ``KeyError at shop.py:12, in ship (fingerprint 8f31c0de)``, and leaves out what is unknown."""
    return (
        (error_class or otherwise)
        + (f" at {place}" if place else "")
        + (f" (fingerprint {fingerprint})" if fingerprint else "")
    )
