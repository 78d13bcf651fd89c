"""Lets a sample request into a Django project: from any host, without a CSRF token, and as a user who is logged in."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any

from bothends.testing.patches import Put, replacing


def has_django() -> bool:
    return "django.apps" in sys.modules and bool(sys.modules["django.apps"].apps.ready)


def django_application(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
    """The WSGI application of the project's settings."""
    from django.core.handlers.wsgi import WSGIHandler

    return WSGIHandler()(environ, start_response)


@contextmanager
def admitting(user: str | None, reach: Callable[[object], None]) -> Iterator[None]:
    """Makes Django accept a sample request within the block: from any host, without a CSRF token, and logged in as ``user`` if
    one is given. ``reach`` is called with the view to which the request leads."""
    from django.core.handlers.base import BaseHandler
    from django.http import HttpRequest, HttpResponse

    resolve = BaseHandler.resolve_request

    def resolve_request(handler: BaseHandler, request: HttpRequest) -> object:
        match = resolve(handler, request)
        reach(match.func)
        return match

    def answer_plainly(request: HttpRequest, *error: object, status_code: int = 500) -> HttpResponse:
        """Replaces Django's ``DEBUG`` error page, which is slow, and runs each query that a local variable holds."""
        return HttpResponse(status=status_code)

    with replacing() as put:
        put(import_module("django.http.request"), "validate_host", lambda host, allowed: True)
        put(HttpRequest, "_dont_enforce_csrf_checks", True)
        put(BaseHandler, "resolve_request", resolve_request)
        put(import_module("django.views.debug"), "technical_500_response", answer_plainly)
        if user is not None:
            _log_in(user, put)
        yield


def _log_in(name: str, put: Put) -> None:
    from asgiref.sync import sync_to_async
    from django.contrib import auth

    def get_user(request: Any) -> Any:
        users: Any = auth.get_user_model()._default_manager
        return users.get_by_natural_key(name)

    put(auth, "get_user", get_user)
    put(auth, "aget_user", sync_to_async(get_user))
