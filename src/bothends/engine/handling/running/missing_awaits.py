"""Finds coroutines that a handler has received from its context and not awaited, and fails its run.

A coroutine that never started has done nothing, although the message would count as processed. A coroutine that an asyncio task
is still running would write in another message's transaction. (Python itself only warns about the first kind, once per line of
code.)

A session, connection, cursor or savepoint is watched by changing its class to a subclass, which is created once. The user's own
coroutines are found through Python's warning hook, which fires when a coroutine that never started is garbage collected. That
adds nothing to the cost of a run.
"""

from __future__ import annotations

import gc
import inspect
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import cache, lru_cache, wraps
from typing import Any

from bothends.base.contexts import PURE_CALL, RUNNING, AsyncBatchContext, AsyncContext, BatchContext, Context
from bothends.errors import NotAwaited
from bothends.stores.caller_transaction import like_aiosqlite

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
"""The coroutine methods of psycopg, aiosqlite and SQLAlchemy that are tracked. No class has all of them."""
_PRUNE_MIN = 128
"""The number of tracked coroutines from which the finished ones are removed from the list."""
_CONTEXTS = (Context, AsyncContext, BatchContext, AsyncBatchContext)
_LIBRARIES = ("sqlalchemy", "psycopg", "aiosqlite")
"""Libraries whose garbage-collected coroutines are ignored. Those that matter are tracked through ``_AWAITED``."""
_DROPPED = sentinel("_DROPPED")
"""A placeholder for a coroutine that was not awaited and is no longer available."""


def _track_coroutine[T](call_name: str, coroutine: T) -> T:
    """Tracks a coroutine for the current run, so that a missing ``await`` is found, and returns it. ``call_name`` is how the
    handler would name the call."""
    run = RUNNING.get()
    if run is not None and not run.over:
        expected = run.expected
        expected.append((call_name, coroutine))
        if (count := len(expected)) >= _PRUNE_MIN and count.bit_count() == 1:  # at each doubling, so that the cost is linear
            expected[:] = [entry for entry in expected if _get_state(entry[1]) != inspect.CORO_CLOSED]
    return coroutine


def note_unfinished(expected: list[tuple[str, Any]]) -> None:
    """Counts the coroutines that are running now as not awaited, even if they end before ``close_unawaited``."""
    expected += [(call_name, _DROPPED) for call_name, coroutine in expected if _get_state(coroutine) == inspect.CORO_SUSPENDED]


def close_unawaited(expected: list[tuple[str, Any]]) -> NotAwaited | None:
    """Closes the coroutines that never started, at the end of a run. Returns an error if any coroutine was not awaited."""
    names = set()
    for call_name, coroutine in expected:
        if (state := _get_state(coroutine)) != inspect.CORO_CLOSED:
            names.add(call_name)
            if state == inspect.CORO_CREATED:
                coroutine.close()
    expected.clear()
    if not names:
        return None
    return NotAwaited(f"the handler called {', '.join(sorted(names))} without await, or did not wait for it: write await")


def _get_state(tracked: Any) -> str:
    if tracked is _DROPPED:
        return inspect.CORO_SUSPENDED
    coroutine = getattr(tracked, "_coro", tracked)  # aiosqlite wraps its coroutines
    return inspect.getcoroutinestate(coroutine) if inspect.iscoroutine(coroutine) else inspect.CORO_CLOSED


@cache
def watch_dropped() -> None:
    """Installs a hook that fails the current run when a coroutine that never started is garbage collected while it refers to
    the run's context, session or connection. The hook replaces the function with which CPython warns about that, because a
    warning can be filtered, and is shown only once per line."""
    original = getattr(warnings, "_warn_unawaited_coroutine", None)

    def dropped(coroutine: Any) -> None:
        run = RUNNING.get()
        context, names = PURE_CALL.get() or (None, [])
        if context is not None and any(value is context for value in _list_arguments_and_attributes(coroutine)):
            names.append(coroutine.__qualname__)
        elif run is not None and not run.over and _has_object_of_run(run, _list_arguments_and_attributes(coroutine)):
            run.expected.append((coroutine.__qualname__, _DROPPED))
        elif original is not None and (
            coroutine.cr_origin is not None or original.__module__ not in ("warnings", "_py_warnings")
        ):
            original(coroutine)
        else:  # the original function would attribute the warning to this line
            warnings.warn(f"coroutine '{coroutine.__qualname__}' was never awaited", RuntimeWarning, 2, coroutine)

    vars(warnings)["_warn_unawaited_coroutine"] = dropped


def _list_arguments_and_attributes(coroutine: Any) -> list[Any]:
    """Returns a coroutine's arguments and their attributes, without executing any code of theirs."""
    frame = coroutine.cr_frame
    if frame is None or frame.f_globals.get("__name__", "").partition(".")[0] in _LIBRARIES:
        return []
    values = list(frame.f_locals.values())
    values += gc.get_referents(*values)
    return values + gc.get_referents(*(value for value in values if type(value) is dict))


def _has_object_of_run(run: object, values: list[Any]) -> bool:
    """Returns whether any of ``values`` is the run's context, or a watched session or connection."""
    return any(
        value._scope is run if issubclass(type(value), _CONTEXTS) else "bothends_expects" in vars(type(value))
        for value in values
    )


class AwaitTrackingContext(AsyncContext[Any]):
    """The ``ctx`` of coroutine handlers. It tracks the coroutines of ``begin`` and ``once``, so that a missing ``await`` fails
    the run."""

    def begin(self) -> Any:
        return _track_coroutine("ctx.begin", super().begin())

    def once(self, *arguments: Any, **options: Any) -> Any:
        return _track_coroutine("ctx.once", super().once(*arguments, **options))


def watch[T](owner: T, called: str) -> T:
    """Tracks the coroutines that the methods of ``owner`` return from now on, and those of its cursors and savepoints. Returns
    ``owner``. ``called`` is how the handler would name the object, for error texts."""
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


def _wrap_coroutine_method(call_name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    return wraps(method)(lambda *arguments, **options: _track_coroutine(call_name, method(*arguments, **options)))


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
