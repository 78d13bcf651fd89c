"""Sends sample requests through a Django project or an ASGI application, with their middleware."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any
from urllib.parse import unquote

from bothends.explorer.functions.plain_caller import Caller
from bothends.explorer.functions.samples import Request
from bothends.explorer.loops.code import Rejected
from bothends.testing.patches import Put, replacing

__all__ = ["DjangoView", "Route", "app_of", "has_django"]

_SHOWN_MAX = 200


def has_django() -> bool:
    return "django.apps" in sys.modules and bool(sys.modules["django.apps"].apps.ready)


def app_of(code: Any) -> Any:
    """Returns ``code`` if it is an application of FastAPI or Starlette, else the one that has it as a route, or None."""
    kind = getattr(sys.modules.get("starlette.applications"), "Starlette", None)
    if kind is None or isinstance(code, kind):
        return code if kind else None
    return next((one for one in gc.get_objects() if issubclass(type(one), kind) and _has(one, code)), None)


def _has(router: Any, code: Any) -> bool:
    inner = getattr(router, "original_router", router)  # FastAPI's record of include_router
    return any(getattr(route, "endpoint", None) is code or _has(route, code) for route in getattr(inner, "routes", ()))


def _rejected(status: int, body: bytes) -> Rejected:
    text = body[:_SHOWN_MAX].decode(errors="replace").strip()
    return Rejected(status, "" if text.startswith("<") else text.partition("\n")[0])


class DjangoView(Caller):
    def __init__(self, view: Any, samples: list[object]) -> None:
        from django.urls import get_resolver

        super().__init__(view, samples)
        get_resolver().url_patterns  # noqa: B018  (imports the views, whose memory must be known from the start)

    def invoke(self, message: Request, acknowledge: Callable[[], None]) -> None:
        from django.conf import settings
        from django.db import connections
        from django.test import Client

        with replacing() as put:
            put(import_module("django.http.request"), "validate_host", lambda host, allowed: True)
            if message.user is not None:
                _log_in(message.user, put)
            headers = {name: value for name, value in message.headers.items() if name != "content-type"}
            try:
                response = Client().generic(
                    message.verb, message.path, message.body, message.headers["content-type"], secure=True, headers=headers
                )
                body = b"".join(response) if response.streaming else response.content  # a generator's code runs only now
            finally:
                connections.close_all()
        if response.status_code >= 400:
            raise _rejected(response.status_code, body)
        if (match := response.wsgi_request.resolver_match) is not None:
            self.reached[match.func] = None
        if response.get("Location", "").startswith(f"{settings.LOGIN_URL}?"):
            raise Rejected(response.status_code, "to the login page; name a user with --user")


def _log_in(name: str, put: Put) -> None:
    from asgiref.sync import sync_to_async
    from django.contrib import auth

    def get_user(request: Any) -> Any:
        users: Any = auth.get_user_model()._default_manager
        return users.get_by_natural_key(name)

    put(auth, "get_user", get_user)
    put(auth, "aget_user", sync_to_async(get_user))


class Route(Caller):
    def __init__(self, code: Any, samples: list[object], app: Any) -> None:
        super().__init__(code, samples)
        self._app = app
        self._state: dict[str, Any] | None = None
        """What the lifespan has given to this process."""
        self._lifespans: list[Any] = []
        """Kept, since collecting one would run its end in the middle of a later run."""
        self.late_remedy = (
            "do the work and commit before `return`: a background task, and a dependency's code after `yield`, run later. Or "
            "write a row for it in the transaction, which a periodic task handles; name that task with --then"
        )

    @property
    def name(self) -> str:
        return "app" if self.function is self._app else super().name

    def roots(self) -> list[object]:
        routes = [getattr(route, "endpoint", None) for route in self._app.routes]
        return [getattr(self._app, "dependency_overrides", None), vars(self._app.state)["_state"], *routes]

    def forget(self) -> None:
        self._state = None

    async def invoke(self, message: Request, acknowledge: Callable[[], None]) -> None:
        path, _, query = message.path.partition("?")
        headers = {"host": "localhost", "content-length": str(len(message.body)), **message.headers}
        scope = {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "http_version": "1.1",
            "method": message.verb,
            "scheme": "https",
            "path": unquote(path),
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "root_path": "",
            "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
            "client": ("127.0.0.1", 1),
            "server": ("localhost", 443),
            "state": dict(await self._started()),
        }
        inbox: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        inbox.put_nowait({"type": "http.request", "body": message.body})
        status = 500
        body = b""

        async def send(part: dict[str, Any]) -> None:
            nonlocal status, body
            status, body = part.get("status", status), body + part.get("body", b"")[:_SHOWN_MAX]
            if part["type"] == "http.response.body" and not part.get("more_body") and status < 400:
                acknowledge()

        await self._app(scope, inbox.get, send)
        if status >= 400:
            raise _rejected(status, body)
        if "endpoint" in scope and self.function is not self._app:
            self.reached[scope["endpoint"]] = None

    async def _started(self) -> dict[str, Any]:
        """Enters the lifespan once per process. Tasks that it starts, such as pollers, do not run."""
        if self._state is None:
            before = asyncio.all_tasks()
            self._lifespans.append(self._app.router.lifespan_context(self._app))
            with self.unrecorded():
                self._state = dict(await self._lifespans[-1].__aenter__() or {})
                started = asyncio.all_tasks() - before
                for task in started:
                    task.cancel()
                await asyncio.gather(*started, return_exceptions=True)
        return self._state
