"""Recognises WSGI and ASGI applications by their parameters, and finds the one that has a view."""

from __future__ import annotations

import gc
import inspect
import logging
import sys
from collections import deque
from collections.abc import Iterable, Sequence
from types import FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Literal

from bothends.explorer.functions.callables import is_users_function
from bothends.explorer.functions.django_requests import django_application, has_django
from bothends.testing.guard import is_user_file

_PARTS_MAX = 200_000
"""Largest number of objects that are looked at behind one application."""
_CANDIDATES_MAX = 20
_ENDS = (ModuleType, type, FrameType, logging.Logger)
"""The types at which the search through an application's objects stops, since they lead to the whole process."""


def protocol_of(value: object) -> Literal["wsgi", "asgi"] | None:
    """Returns whether ``value`` is a WSGI or an ASGI application, judged by its parameter names, or None if it is neither."""
    cls = type(value)
    function = value if cls in (FunctionType, MethodType) else inspect.getattr_static(cls, "__call__", None)
    if inspect.ismemberdescriptor(function):  # each instance chooses its own
        function = getattr(value, "__call__", None)  # noqa: B004
    if not inspect.isfunction(function) and not inspect.ismethod(function):
        return None
    code = getattr(inspect.unwrap(function), "__code__", function.__code__)
    names = [name.strip("_") for name in code.co_varnames[: code.co_argcount] if name != "self"]
    if len(names) == 3 and len({"scope", "receive", "send"}.intersection(names)) > 1:  # a view may well have one of them
        return "asgi"
    is_wsgi = len(names) == 2 and (names[0] == "environ" or names[1] == "start_response" or names == ["env", "start"])
    return "wsgi" if is_wsgi else None


def parts_of(application: object) -> dict[int, Any]:
    """Returns the objects that an application holds, such as inner applications and views, by id and the nearest first."""
    parts = {id(application): application}
    waiting = deque([application])
    while waiting and len(parts) < _PARTS_MAX:
        for part in _held_by(waiting.popleft()):
            if id(part) not in parts and gc.is_tracked(part):
                parts[id(part)] = part
                waiting.append(part)
    return parts


def _held_by(value: Any) -> Iterable[object]:
    if type(value) is not FunctionType:
        return () if issubclass(type(value), _ENDS) else gc.get_referents(value)
    names = value.__code__.co_names if is_users_function(value) and protocol_of(value) else ()
    return [value.__closure__, value.__defaults__, vars(value), *map(value.__globals__.get, names)]


def application_of(views: Sequence[object]) -> Any:
    """Returns an application that has one of ``views``, with its middleware, or None."""
    starlette = getattr(sys.modules.get("starlette.applications"), "Starlette", None)
    if starlette is not None:  # a mounted application takes paths without its prefix
        applications = (instance for instance in gc.get_objects() if issubclass(type(instance), starlette))
        if (
            application := next(
                (candidate for candidate in applications if any(_has_route(candidate, view) for view in views)), None
            )
        ) is not None:
            return application
    modules = [vars(module) for module in list(sys.modules.values()) if type(module) is ModuleType]
    variables = [value for names in modules if is_user_file(names.get("__file__") or "<") for value in names.values()]
    if (application := _outermost(filter(protocol_of, variables), views)) is not None:
        return application
    if has_django():
        return django_application
    objects = [
        instance for instance in gc.get_objects() if callable(instance) and type(instance) not in (FunctionType, MethodType)
    ]
    classes = {cls for cls, instance in {type(instance): instance for instance in objects}.items() if protocol_of(instance)}
    return _outermost((instance for instance in reversed(objects) if type(instance) in classes), views)


def is_view(code: object) -> bool:
    """Returns whether an application is known to have ``code`` as a view. Django's are not known."""
    return inspect.isfunction(code) and application_of([code]) not in (None, django_application)


def _has_route(router: Any, view: object) -> bool:
    inner = getattr(router, "original_router", router)  # FastAPI's record of include_router
    return any(getattr(route, "endpoint", None) is view or _has_route(route, view) for route in getattr(inner, "routes", ()))


def _outermost(applications: Iterable[object], views: Sequence[object]) -> object:
    candidates = list({id(application): application for application in applications}.values())[:_CANDIDATES_MAX]
    sizes = [
        (len(parts), application)
        for application in candidates
        if not (parts := parts_of(application)).keys().isdisjoint(map(id, views))
    ]
    return max(sizes, key=lambda pair: pair[0], default=(0, None))[1]
