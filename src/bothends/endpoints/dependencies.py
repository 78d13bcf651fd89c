"""Finds a route's transaction among its FastAPI dependencies, and ends those that hold it before it commits.

FastAPI has no public way for either. Where its scope lacks a key that is read here, these functions find and change nothing.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack
from typing import Any

__all__ = ["end_before_the_response", "is_idempotent", "mark"]

_MARK = "bothends_transaction"


def mark(dependency: object) -> None:
    """Marks the dependency that gives the transaction."""
    setattr(dependency, _MARK, True)


def is_idempotent(scope: Mapping[str, Any]) -> bool:
    """Returns whether the request has reached a route with a marked dependency."""
    return any(True for _ in _ways(_dependant(scope)))


def end_before_the_response(scope: Mapping[str, Any]) -> None:
    """Lets the dependencies that are entered from now on end when the route returns, if one with ``yield`` holds the
    transaction. FastAPI would run its code after the ``yield`` only after the response, and so after the commit."""
    request: AsyncExitStack | None = scope.get("fastapi_inner_astack")
    function: AsyncExitStack | None = scope.get("fastapi_function_astack")
    if request is None or function is None or not any(_yields(call) for way in _ways(_dependant(scope)) for call in way):
        return
    earlier = request.pop_all()

    async def end(*reason: Any) -> bool | None:
        later = request.pop_all()
        request.push_async_exit(earlier)
        return await later.__aexit__(*reason)

    function.push_async_exit(end)


def _dependant(scope: Mapping[str, Any]) -> Any:
    """Returns the tree of the route's dependencies, with those that ``include_router`` has added."""
    route = scope.get("fastapi", {}).get("effective_route_context") or scope.get("route")
    return getattr(route, "dependant", None)


def _ways(dependant: Any, above: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yields, for each use of the marked dependency, the dependencies between it and the route."""
    for one in getattr(dependant, "dependencies", ()):
        if getattr(one.call, _MARK, None) is True:
            yield above
        else:
            yield from _ways(one, (*above, one.call))


def _yields(call: Any) -> bool:
    functions = (call, inspect.unwrap(call), type(call).__call__)
    return any(inspect.isgeneratorfunction(one) or inspect.isasyncgenfunction(one) for one in functions)
