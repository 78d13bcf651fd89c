"""Finds the transaction among a route's FastAPI dependencies, and finishes the dependencies that use it before it commits.

FastAPI has no public API for either. If its ASGI scope lacks a key that is read here, these functions find and change nothing,
and the middleware refuses to commit while a dependency may still write.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

_MARK = "bothends_transaction"


def mark_idempotent(dependency: object) -> None:
    """Marks a FastAPI dependency as the one that provides the idempotent request's transaction."""
    setattr(dependency, _MARK, True)


def is_idempotent(scope: Mapping[str, Any]) -> bool:
    """Returns whether the request has been routed to a route that depends on the idempotent transaction."""
    return any(True for _ in _dependency_paths(_dependant(scope)))


def may_write_late(scope: Mapping[str, Any]) -> bool:
    """Returns whether a FastAPI dependency might write to the transaction after the response is sent. That is the case if a
    ``yield`` dependency uses the transaction, or if the route's dependencies are unknown."""
    paths = list(_dependency_paths(_dependant(scope)))
    return not paths or any(_yields(call) for path in paths for call in path)


def end_before_the_response(scope: Mapping[str, Any]) -> Callable[[], Awaitable[None]] | None:
    """Makes the FastAPI dependencies that are entered from now on finish when the route returns. FastAPI would otherwise run
    their code after ``yield`` only after the response, and so after the commit.

    FastAPI 0.118 to 0.120 run nothing between the route and the response. For those versions this returns a function that
    finishes the dependencies, provided that the route's own task calls it.
    """
    request = scope.get("fastapi_inner_astack")
    function = scope.get("fastapi_function_astack")
    if not isinstance(request, AsyncExitStack):
        return None
    earlier = request.pop_all()
    task = asyncio.current_task()
    request.push_async_exit(earlier)

    async def end(*reason: Any) -> bool | None:
        later: AsyncExitStack = request.pop_all()
        request.push_async_exit(earlier.pop_all())
        return await later.__aexit__(*reason)

    async def end_now() -> None:
        if asyncio.current_task() is task:
            await end(None, None, None)

    if not isinstance(function, AsyncExitStack):
        return end_now
    function.push_async_exit(end)
    return None


def _dependant(scope: Mapping[str, Any]) -> Any:
    """Returns the tree of the route's dependencies, with those that ``include_router`` has added."""
    route = scope.get("fastapi", {}).get("effective_route_context") or scope.get("route")
    return getattr(route, "dependant", None)


def _dependency_paths(dependant: Any, above: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yields, for each use of the marked dependency, the dependencies between it and the route."""
    for dependency in getattr(dependant, "dependencies", ()):
        if getattr(dependency.call, _MARK, None) is True:
            yield above
        else:
            yield from _dependency_paths(dependency, (*above, dependency.call))


def _yields(call: Any) -> bool:
    inner = inspect.unwrap(call)
    if isinstance(inner, partial):
        return _yields(inner.func)
    functions = (call, inner, type(inner).__call__, inspect.unwrap(type(inner).__call__))
    return any(inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function) for function in functions)
