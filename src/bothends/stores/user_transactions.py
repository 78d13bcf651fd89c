"""Enters the transaction that the user's ``begin=`` function opens, and rejects a function whose transaction would not
commit."""

from __future__ import annotations

import inspect
from contextlib import AsyncContextDecorator, ContextDecorator
from typing import Any

from bothends.errors import ConfigError
from bothends.stores.caller_transaction import handle_of_class


def check_begin(begin: object) -> None:
    """Raises ConfigError if calling ``begin`` cannot give a new context manager each time."""
    # A context manager made by @contextmanager is callable too, but only as a decorator.
    is_already_called = isinstance(begin, ContextDecorator | AsyncContextDecorator)
    if is_already_called or not callable(begin) or inspect.isgeneratorfunction(begin) or inspect.isasyncgenfunction(begin):
        raise ConfigError(
            "begin= takes a function that opens a transaction: pass Session.begin or engine.begin, without parentheses. "
            "A function with `yield` needs @contextmanager or @asynccontextmanager, and must commit at its end"
        )


def check_commits(manager: object) -> None:
    """Raises ConfigError if ``manager`` is a session or connection whose ``with`` block ends without a commit."""
    cls: Any = type(manager)
    handle = handle_of_class(cls)
    if handle is not None and handle.name in ("session", "sqlalchemy", "aiosqlite"):
        raise ConfigError(
            f"begin= returned a {cls.__name__}, which does not commit at the end of a `with` block: pass "
            f"Session.begin, engine.begin, or a context manager of your own that commits"
        )


class NonSuppressingContextManager:
    """Wraps the context manager that the user's ``begin=`` function returned, and never lets it suppress an exception.
    Otherwise a ``begin`` that only logs errors would make a failed transaction look successful."""

    def __init__(self, block: Any) -> None:
        self._block = block

    def __enter__(self) -> Any:
        return self._needed("__enter__", "synchronous, such as engine.begin of create_engine")()

    def __exit__(self, *reason: object) -> None:
        self._block.__exit__(*reason)

    async def __aenter__(self) -> Any:
        return await self._needed("__aenter__", "asynchronous, such as engine.begin of create_async_engine")()

    async def __aexit__(self, *reason: object) -> None:
        await self._block.__aexit__(*reason)

    def _needed(self, method: str, kind: str) -> Any:
        if not hasattr(self._block, method):
            raise ConfigError(f"begin= returned a {type(self._block).__name__}: pass one whose context manager is {kind}")
        return getattr(self._block, method)
