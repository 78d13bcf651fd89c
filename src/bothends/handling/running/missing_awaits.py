"""Finds coroutines that a handler has got from its context and not awaited, and fails its run.

One that never began has done nothing, although the message would count as processed. One that a task still runs would
write in another message's transaction. (Python itself only warns of the first kind, once per line of code.)

A session, connection, cursor or savepoint is watched by giving it a subclass of its class, which is made once. Python itself
tells of a coroutine of the user's own, when it drops one that never began. That costs a run nothing.
"""

from __future__ import annotations

import gc
import inspect
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import cache, lru_cache, wraps
from typing import Any, TypeVar

from bothends.contexts import PURE_CALL, RUNNING, AsyncBatchContext, AsyncContext, BatchContext, Context
from bothends.errors import NotAwaited
from bothends.stores.executors import like_aiosqlite

__all__ = ["WatchedContext", "close_unawaited", "note_unfinished", "watch", "watch_dropped"]

T = TypeVar("T")

_AWAITED = (
    "execute",
    "executemany",
    "executescript",
    "execute_insert",
    "execute_fetchall",
    "exec_driver_sql",
    "fetchone",
    "fetchmany",
    "fetchall",
    "scalar",
    "scalars",
    "stream",
    "stream_scalars",
    "get",
    "get_one",
    "flush",
    "delete",
    "delete_all",
    "merge",
    "merge_all",
    "refresh",
    "run_sync",
    "connection",
    "execution_options",
    "commit",
    "rollback",
    "write",
    "write_row",
)
"""Methods in psycopg, aiosqlite and SQLAlchemy. No class has all."""
_PRUNE_MIN = 128
"""Coroutines that are remembered before those that have ended are dropped."""
_CONTEXTS = (Context, AsyncContext, BatchContext, AsyncBatchContext)
_LIBRARIES = ("sqlalchemy", "psycopg", "aiosqlite")
"""Those of their coroutines that matter are in ``_AWAITED``."""
_DROPPED = object()
"""Stands for a coroutine that is gone."""


def _track_coroutine(what: str, made: T) -> T:
    """Remembers a coroutine for the run that this task is in. ``what`` is the handler's name for the call."""
    run = RUNNING.get()
    if run is not None and not run.over:
        expected = run.expected
        expected.append((what, made))
        if (count := len(expected)) >= _PRUNE_MIN and count.bit_count() == 1:  # at each doubling, so that the cost is linear
            expected[:] = [one for one in expected if _get_coroutine_state(one[1]) != inspect.CORO_CLOSED]
    return made


def note_unfinished(expected: list[tuple[str, Any]]) -> None:
    """Counts the coroutines that are running now as not awaited, even if they end before ``close_unawaited``."""
    expected += [(what, _DROPPED) for what, one in expected if _get_coroutine_state(one) == inspect.CORO_SUSPENDED]


def close_unawaited(expected: list[tuple[str, Any]]) -> NotAwaited | None:
    """Closes the coroutines that never began, at the end of a run. Returns an error if one was not awaited."""
    names = set()
    for what, one in expected:
        if (state := _get_coroutine_state(one)) != inspect.CORO_CLOSED:
            names.add(what)
            if state == inspect.CORO_CREATED:
                one.close()
    expected.clear()
    if not names:
        return None
    return NotAwaited(f"the handler called {', '.join(sorted(names))} without await, or did not wait for it: write await")


def _get_coroutine_state(made: Any) -> str:
    if made is _DROPPED:
        return inspect.CORO_SUSPENDED
    coroutine = getattr(made, "_coro", made)  # aiosqlite wraps its coroutines
    return inspect.getcoroutinestate(coroutine) if inspect.iscoroutine(coroutine) else inspect.CORO_CLOSED


@cache
def watch_dropped() -> None:
    """Fails a run in which a coroutine is dropped that has its context, session or connection and never began. Replaces the
    function with which CPython warns of that, since a warning is filtered, and shown once per line."""
    plain = getattr(warnings, "_warn_unawaited_coroutine", None)

    def dropped(coroutine: Any) -> None:
        run = RUNNING.get()
        context, names = PURE_CALL.get() or (None, [])
        if context is not None and any(one is context for one in _list_given(coroutine)):
            names.append(coroutine.__qualname__)
        elif run is not None and not run.over and _has_object_of_run(run, _list_given(coroutine)):
            run.expected.append((coroutine.__qualname__, _DROPPED))
        elif plain is not None and (coroutine.cr_origin is not None or plain.__module__ not in ("warnings", "_py_warnings")):
            plain(coroutine)
        else:  # ``plain`` would name this line
            warnings.warn(f"coroutine '{coroutine.__qualname__}' was never awaited", RuntimeWarning, 2, coroutine)

    vars(warnings)["_warn_unawaited_coroutine"] = dropped


def _list_given(coroutine: Any) -> list[Any]:
    """Returns a coroutine's arguments and their attributes, without executing any code of theirs."""
    frame = coroutine.cr_frame
    if frame is None or frame.f_globals.get("__name__", "").partition(".")[0] in _LIBRARIES:
        return []
    values = list(frame.f_locals.values())
    values += gc.get_referents(*values)
    return values + gc.get_referents(*(one for one in values if type(one) is dict))


def _has_object_of_run(run: object, values: list[Any]) -> bool:
    """Returns whether one of these is the run's context, or a watched session or connection."""
    return any(
        one._scope is run if issubclass(type(one), _CONTEXTS) else "bothends_expects" in vars(type(one)) for one in values
    )


class WatchedContext(AsyncContext[Any]):
    """The context that a runner gives to coroutines."""

    def begin(self) -> Any:
        return _track_coroutine("ctx.begin", super().begin())

    def once(self, *arguments: Any, **options: Any) -> Any:
        return _track_coroutine("ctx.once", super().once(*arguments, **options))


def watch(owner: T, called: str) -> T:
    """Remembers the coroutines of ``owner`` from now on, and those of the cursors and savepoints that it gives. ``called``
    is the handler's name for it, for error texts."""
    base: Any = type(owner)
    if not hasattr(base, "bothends_expects"):
        owner.__class__ = _create_tracking_subclass(base, called)
    return owner


@lru_cache(maxsize=64)
def _create_tracking_subclass(base: Any, called: str) -> Any:
    methods = {name: getattr(base, name) for name in (*_AWAITED, "cursor", "begin_nested", "copy") if hasattr(base, name)}
    members: dict[str, Any] = {}
    for name, method in methods.items():
        if base.__module__ == "aiosqlite.core" and name in ("cursor", "execute", "executemany"):
            members[name] = _wrap_coroutine_method(f"{called}.{name}", _wrap_aiosqlite_cursor_method(method))
        elif name in ("cursor", "begin_nested"):
            members[name] = _wrap_factory_method(method, "cursor" if name == "cursor" else "savepoint")
        elif name == "copy":
            members[name] = _wrap_copy_method(method)
        elif inspect.iscoroutinefunction(inspect.unwrap(method)):
            members[name] = _wrap_coroutine_method(f"{called}.{name}", method)
    members["bothends_expects"] = staticmethod(_track_coroutine)  # for ``add_async``
    return type(base)(base.__name__, (base,), {"__slots__": (), "__module__": __name__, **members})


def _wrap_coroutine_method(what: str, method: Callable[..., Any]) -> Callable[..., Any]:
    return wraps(method)(lambda *arguments, **options: _track_coroutine(what, method(*arguments, **options)))


def _wrap_factory_method(method: Callable[..., Any], called: str) -> Callable[..., Any]:
    return wraps(method)(lambda *arguments, **options: watch(method(*arguments, **options), called))


def _wrap_aiosqlite_cursor_method(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a method of aiosqlite, whose cursor comes with ``await`` or ``async with``."""

    async def call(*arguments: Any, **options: Any) -> Any:
        return watch(await method(*arguments, **options), "cursor")

    return like_aiosqlite(call)


def _wrap_copy_method(method: Callable[..., Any]) -> Callable[..., Any]:
    @asynccontextmanager
    async def call(*arguments: Any, **options: Any) -> AsyncIterator[Any]:
        async with method(*arguments, **options) as copy:
            yield watch(copy, "copy")

    return call
