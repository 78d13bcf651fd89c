"""Identifies an application by its handlers, because a copied service may share every other name with its original."""

import inspect
from collections.abc import Callable, Iterator
from functools import partial
from hashlib import sha256
from pathlib import PurePath
from types import CodeType
from typing import Any

from bothends.service import Consumer, name_of

_LABEL_MAX = 100


def application_of(consumer: Consumer) -> str:
    """Returns a label that identifies the consumer's application: its handlers' names and a checksum, such as ``app.py:reserve
    app.py:release #5d41402a``.

    The checksum covers each handler's event type, file name and name, and the names and strings in its code. It must not depend
    on the directory or on how the module was imported, which may differ permanently between workers of one application.
    """
    handlers = {type_: _describe_handler(handler.function) for type_, handler in sorted(consumer.handlers.items())}
    label = " ".join(name for name, _ in handlers.values())
    return f"{label[:_LABEL_MAX]} #{sha256(ascii(handlers).encode()).hexdigest()[:8]}"


def _describe_handler(function: Callable[..., Any]) -> tuple[str, list[str]]:
    function = inspect.unwrap(function.func if isinstance(function, partial) else function)
    body = function if inspect.isroutine(function) else type(function).__call__
    code = getattr(body, "__code__", None)
    if code is None:  # a compiled function has no code object
        return name_of(function), []
    return f"{PurePath(code.co_filename).name}:{name_of(function)}", sorted(set(_find_names_and_strings(code)) - {body.__doc__})


def _find_names_and_strings(code: CodeType) -> Iterator[str]:
    """Yields the names and string constants in a code object, recursively. Bytecode is not used because it changes with each
    Python version, nor the source file, which may have changed since its import."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _find_names_and_strings(constant)
        elif isinstance(constant, str):
            yield constant
