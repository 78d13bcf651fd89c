"""Fetches short-lived passwords: ``password_from=module:function`` in a URL names the function that returns one.

The function's name travels with the URL, so it reaches every process and every connection.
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

from bothends.base.config.urls import parts_of
from bothends.core.credentials import mask_credentials
from bothends.core.error_texts import text_of
from bothends.core.thread_context import empty_context
from bothends.errors import ConfigError

PARAMETER = "password_from"
ANSWER_S = 10.0
_CALLS_MAX = 100
"""The most calls of password functions that may run at once. A call that hangs keeps its thread."""
_TEXT_MAX = 500
_THREAD = "bothends-password"
_NAME = re.compile(r"[^\W\d]\w*(?:\.[^\W\d]\w*)*:[^\W\d]\w*")


class NoPassword(Exception):
    """The ``password_from`` function failed, hung or returned no password. Callers report this as an outage of their server."""


def checked(name: object) -> str:
    """Returns ``name`` if it has the form ``module:function``. Otherwise raises ConfigError without showing the value, which
    may be a password."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ConfigError(
            f"{PARAMETER}= in a URL must name the function that returns the password; write it like "
            f"{PARAMETER}=shop.secrets:token"
        )
    return name


def taken_from(url: str) -> tuple[str, str]:
    """Splits the parameter ``password_from`` off a URL. Returns the remaining URL and the function's name, which is empty if
    there is none. Raises ConfigError for an invalid name."""
    query = parts_of(url)[3]
    pairs = [pair.partition("=") for pair in query.split("&")]
    names = [checked(unquote(value)) for name, _, value in pairs if name == PARAMETER]
    if not names:
        return url, ""
    kept = "&".join("".join(pair) for pair in pairs if pair[0] != PARAMETER)
    return (url.removesuffix(query) + kept).removesuffix("?"), names[-1]


def ask(name: str) -> str:
    """Returns the password from the function ``name`` (``module:function``). Calls it in a separate thread, and waits up to
    ``ANSWER_S``. No error shows what the function returned.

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
        raise NoPassword(
            f"{PARAMETER}={name} has {_CALLS_MAX} calls that have not returned; add a timeout to the requests that the "
            "function makes"
        )
    thread = threading.Thread(target=call, name=_THREAD, daemon=True, **empty_context())
    thread.start()
    thread.join(ANSWER_S)
    if failures:
        raise failures[0]
    if not results:
        raise NoPassword(f"{PARAMETER}={name} has not returned within {ANSWER_S:g} s; check the service that it queries")
    [result] = results
    if not isinstance(result, str):
        raise NoPassword(f"{PARAMETER}={name} returned a {type(result).__name__}; return the password itself, as a str")
    password = result.rstrip("\r\n")  # A password that was read from a file may end with a line break.
    if not password or not password.isprintable():
        raise NoPassword(f"{PARAMETER}={name} returned a string that is empty or has control characters; return the password")
    return password


def imported(name: str) -> Callable[[], object]:
    """Imports and returns the password function ``name`` (``module:function``). Raises ConfigError if there is no such plain
    function, and NoPassword if its module raises an error during the import."""
    module, _, attribute = name.partition(":")
    if module not in sys.modules and os.getcwd() not in sys.path:
        # A command that loads no APP has not put the working directory on the path.
        sys.path.append(os.getcwd())
    try:
        function: Callable[[], object] | None = getattr(importlib.import_module(module), attribute, None)
    except (ImportError, SyntaxError) as error:
        raise ConfigError(
            f"{PARAMETER}={name} cannot be imported ({error}); correct the name, or start in the folder that has the module"
        ) from error
    except Exception as error:  # The module may call a server while it is imported.
        raise _raised(name, error) from None
    if not callable(function) or inspect.iscoroutinefunction(function):
        raise ConfigError(f"{PARAMETER}={name} is not a plain function; write `def {attribute}() -> str` in {module}")
    return function


def _raised(name: str, error: BaseException) -> NoPassword:
    error_text = " ".join(mask_credentials(text_of(error)).split())[:_TEXT_MAX]
    return NoPassword(
        f"{PARAMETER}={name} raised {type(error).__name__} ({error_text}); check the function and the service that it queries"
    )
