"""Asks for a short-lived password: ``password_from=module:function`` in a URL names the function that returns it.

The name travels with the URL, so it reaches every process and every connection.
"""

from __future__ import annotations

import importlib
import inspect
import os
import re
import sys
import threading
from collections.abc import Callable
from urllib.parse import unquote

from bothends.config.urls import parts_of
from bothends.core.thread_context import empty_context
from bothends.errors import ConfigError

__all__ = ["ANSWER_S", "PARAMETER", "NoPassword", "ask", "checked", "imported", "taken_from"]

PARAMETER = "password_from"
ANSWER_S = 10.0
_CALLS_MAX = 100
"""Most calls that run at once. A call that hangs keeps its thread."""
_TEXT_MAX = 500
_THREAD = "bothends-password"
_NAME = re.compile(r"[^\W\d]\w*(?:\.[^\W\d]\w*)*:[^\W\d]\w*")


class NoPassword(Exception):
    """Raised when the function gives no password now. Callers report it as an outage of their server."""


def checked(name: object) -> str:
    """Returns ``name``. Raises ConfigError unless it is ``module:function``, without showing it: it may be a password."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ConfigError(
            f"{PARAMETER}= in a URL must name the function that returns the password; write it like "
            f"{PARAMETER}=shop.secrets:token"
        )
    return name


def taken_from(url: str) -> tuple[str, str]:
    """Returns ``url`` without the parameter, and the function's name, which is empty if there is none. Raises ConfigError."""
    query = parts_of(url)[3]
    pairs = [pair.partition("=") for pair in query.split("&")]
    names = [checked(unquote(value)) for name, _, value in pairs if name == PARAMETER]
    if not names:
        return url, ""
    kept = "&".join("".join(pair) for pair in pairs if pair[0] != PARAMETER)
    return (url.removesuffix(query) + kept).removesuffix("?"), names[-1]


def ask(name: str) -> str:
    """Calls the function, in a thread of its own, and waits up to ``ANSWER_S`` for it. No error shows what it returned.

    Raises ConfigError if there is no such function, and NoPassword if it fails, hangs or returns no password.
    """
    function = imported(name)
    results: list[object] = []
    failures: list[NoPassword] = []

    def call() -> None:
        try:
            results.append(function())
        except (Exception, SystemExit) as error:
            failures.append(_raised(name, error))

    if sum(thread.name == _THREAD for thread in threading.enumerate()) >= _CALLS_MAX:
        raise NoPassword(f"{PARAMETER}={name} has {_CALLS_MAX} calls that have not returned; give its requests a timeout")
    thread = threading.Thread(target=call, name=_THREAD, daemon=True, **empty_context())
    thread.start()
    thread.join(ANSWER_S)
    if failures:
        raise failures[0]
    if not results:
        raise NoPassword(f"{PARAMETER}={name} has not returned within {ANSWER_S:g} s; check the service that it asks")
    [result] = results
    if not isinstance(result, str):
        raise NoPassword(f"{PARAMETER}={name} returned a {type(result).__name__}; return the password itself, as a str")
    password = result.rstrip("\r\n")  # as read from a file
    if not password or not password.isprintable():
        raise NoPassword(f"{PARAMETER}={name} returned a text that is empty or has control characters; return the password")
    return password


def imported(name: str) -> Callable[[], object]:
    """Returns the function. Raises as ``ask`` does."""
    module, _, attribute = name.partition(":")
    if module not in sys.modules and os.getcwd() not in sys.path:
        sys.path.append(os.getcwd())  # a command without an APP has not done so
    try:
        function: Callable[[], object] | None = getattr(importlib.import_module(module), attribute, None)
    except (ImportError, SyntaxError) as error:
        raise ConfigError(
            f"{PARAMETER}={name} cannot be imported ({error}); correct the name, or start in the folder that has the module"
        ) from error
    except Exception as error:  # it may ask a server while it is imported
        raise _raised(name, error) from None
    if not callable(function) or inspect.iscoroutinefunction(function):
        raise ConfigError(f"{PARAMETER}={name} is no plain function; write `def {attribute}() -> str` in {module}")
    return function


def _raised(name: str, error: BaseException) -> NoPassword:
    said = " ".join(str(error).split())[:_TEXT_MAX]
    return NoPassword(
        f"{PARAMETER}={name} raised {type(error).__name__} ({said}); check the function and the service that it asks"
    )
