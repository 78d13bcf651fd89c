"""The base class for calling WSGI and ASGI applications: it finds the view that a request reaches, and interprets the
response."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from bothends.explorer.functions.applications import parts_of
from bothends.explorer.functions.callables import class_of, functions_in, is_users_function
from bothends.explorer.functions.django_requests import admitting, django_application
from bothends.explorer.functions.entry_watcher import FunctionEntryWatcher
from bothends.explorer.functions.plain_caller import FunctionCaller
from bothends.explorer.functions.samples import SampleHttpRequest
from bothends.explorer.functions.sources import has_class
from bothends.explorer.loops.code import Rejected, UnreachedCodeReason
from bothends.explorer.world.workers import defined_at
from bothends.testing.guard import SourceLocation, is_user_file

_SHOWN_MAX = 200
_ANNOUNCERS = ("django.core.signals", "flask.signals")
"""Modules of frameworks that answer an error with status 500, and send it as ``got_request_exception``."""
_CREDENTIALS = "add a header with credentials to the request, such as Cookie:session=... or Authorization:Bearer ..."


@dataclass(slots=True)
class CapturedHttpResponse:
    """The parts of an application's HTTP response that the check looks at."""

    status: int = 500
    location: str = ""
    start: bytes = b""
    """The beginning of the body."""
    errors: list[BaseException] = field(default_factory=list)
    """The exceptions that the framework caught while it handled the request."""

    def begin(self, status: int, headers: Iterable[tuple[str, str]]) -> None:
        self.status = status
        self.location = next((value for name, value in headers if name.lower() == "location"), "")

    def add(self, body: bytes) -> None:
        self.start = (self.start + body[:_SHOWN_MAX])[:_SHOWN_MAX]


class WebAppCaller(FunctionCaller):
    """Base class of the callers that send sample requests to a web application. ``code`` is the check's target: ``app`` itself,
    or one of its views."""

    def __init__(self, code: Any, samples: list[object], app: Any) -> None:
        super().__init__(code, samples, "app" if code is app and not inspect.isfunction(app) else "")
        self.app = app
        self.reached: dict[Any, None] = {}
        """The views to which the requests have led, if the framework reports that."""
        self._redirect = ""
        parts = [] if app is django_application else list(parts_of(app).values())
        self.is_django = not parts or any(has_class(part, "django.core.handlers.base", "BaseHandler") for part in parts)
        self._roots = [root for part in parts for root in _roots_in(part)]
        if self.is_django:
            from django.urls import get_resolver

            get_resolver().url_patterns  # noqa: B018  (imports the views, whose memory must be known from the start)
            self._roots.append(sys.modules.get(str(get_resolver().urlconf_name)))
        elif any(isinstance(sample, SampleHttpRequest) and sample.user for sample in samples):
            self.notes.append(f"--user is for Django; {_CREDENTIALS}")

    @cached_property
    def written(self) -> Any:
        if self.function is self.app:
            return self.app
        function = super().written
        held = [] if inspect.isroutine(function) or inspect.isclass(function) else functions_in(function)  # Litestar's handlers
        return inspect.unwrap(held[0]) if held else function

    @property
    def where(self) -> SourceLocation | None:
        views = map(_written_view, self.reached if self.function is self.app else ())
        return next(filter(None, map(defined_at, filter(is_users_function, views))), None) or super().where

    @property
    def modules(self) -> list[str]:
        names = [root.__name__ if inspect.ismodule(root) else getattr(root, "__module__", "") for root in self._roots]
        return [*super().modules, *(name for name in dict.fromkeys(names) if _is_users_module(name))]

    @cached_property
    def entry(self) -> FunctionEntryWatcher:
        return FunctionEntryWatcher(None if self.function is self.app else self.written)

    def roots(self) -> list[object]:
        return self._roots

    def obstacle(self, *, has_failed: bool) -> UnreachedCodeReason | None:
        if has_failed:
            return None
        if self.function is self.app:  # only Django always tells which view it has reached
            is_turned_away = self.is_django and self._redirect and not self.reached
            return self._never_reach("a view") if is_turned_away else None
        views = [*map(_written_view, self.reached)]
        names = [getattr(view, "__qualname__", "<") for view in views]
        is_other = not any(
            target in (*views, *self.reached) for target in (self.written, self.function, class_of(self.function))
        )
        if views and is_other and not any("<" in name or name == self.name for name in names):
            if self.entry.is_awaited or inspect.isclass(self.written):
                return UnreachedCodeReason(
                    f"the requests lead to {', '.join(names)}, not to {self.name}", "correct the name or the path"
                )
        elif self.entry.is_awaited and not (views and inspect.isclass(self.written)):
            return self._never_reach(self.name)
        return None

    def _never_reach(self, view: str) -> UnreachedCodeReason:
        return UnreachedCodeReason(f"the requests never reach {view}{self._redirect}", f"correct the path, or {self._login}")

    @property
    def _login(self) -> str:
        return "name a user with --user" if self.is_django else _CREDENTIALS

    def headers_of(self, request: SampleHttpRequest) -> dict[str, str]:
        host = "testserver" if self.is_django else "localhost"
        return {"host": host, "content-length": str(len(request.body)), **request.headers}

    @contextmanager
    def answering(self, request: SampleHttpRequest) -> Iterator[CapturedHttpResponse]:
        """Surrounds one request, and yields a response object to fill in. Afterwards it raises the application's error, or
        Rejected, unless the request succeeded."""
        response = CapturedHttpResponse()

        def note_error(*_: object, **__: object) -> None:
            response.errors.extend(filter(None, [sys.exception()]))

        with ExitStack() as stack:
            for signals in filter(None, map(sys.modules.get, _ANNOUNCERS)):
                if getattr(signals, "signals_available", True):  # an old Flask without blinker has none
                    signals.got_request_exception.connect(note_error)
                    stack.callback(signals.got_request_exception.disconnect, note_error)
            if self.is_django:
                stack.enter_context(admitting(request.user, self.reached.setdefault))
            yield response
        if response.status >= 500 and response.errors:
            raise response.errors[-1]
        if response.status >= 400:
            text = response.start.decode(errors="replace").strip()
            raise Rejected(response.status, "" if text.startswith("<") else text.partition("\n")[0])
        if self._leads_to_login(request, response):
            raise Rejected(response.status, f"to the login page; {self._login}")
        self._redirect = f", and are redirected to {response.location}" if response.location else ""

    def is_success(self, request: SampleHttpRequest, response: CapturedHttpResponse) -> bool:
        return response.status < 400 and not self._leads_to_login(request, response)

    def _leads_to_login(self, request: SampleHttpRequest, response: CapturedHttpResponse) -> bool:
        """Returns whether ``response`` redirects to a login page.

        Such a redirect has the request's path in its ``next`` parameter. So may a redirect that a view makes after its work, so
        that only counts if the view was not entered.
        """
        if self.is_django and response.location.startswith(f"{sys.modules['django.conf'].settings.LOGIN_URL}?"):
            return True
        if self.function is not self.app and not self.entry.is_awaited:
            return False
        returns = parse_qs(response.location.partition("?")[2]).get("next", ())
        return unquote(request.path.partition("?")[0]) in (unquote(urlsplit(url).path) for url in returns)


def _written_view(view: Any) -> Any:
    return inspect.unwrap(getattr(view, "view_class", None) or getattr(view, "cls", view))


def _is_users_module(name: object) -> bool:
    return isinstance(name, str) and is_user_file(getattr(sys.modules.get(name), "__file__", None) or "<")


def _roots_in(part: Any) -> list[object]:
    """Returns the objects in one ``part`` of a web application that hold the user's data, and are reset after a crash. What the
    framework builds for itself is left out."""
    if has_class(part, "starlette.applications", "Starlette"):
        return [getattr(part, "dependency_overrides", None), vars(part.state)["_state"]]
    is_own = is_users_function(part) or (callable(part) and _is_users_module(type(part).__module__))
    return [part] if is_own or (issubclass(type(part), type) and _is_users_module(part.__module__)) else []
