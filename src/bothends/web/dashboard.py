"""Handles the dashboard's requests: authenticates the user, reads the input, runs the work in a thread, and returns a page,
JSON or an error."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any
from urllib.parse import quote, unquote

from markupsafe import Markup
from starlette import routing
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response
from starlette.types import Receive, Scope, Send

from bothends.admin.console import AdminSession
from bothends.core.command_texts import what_and_fix
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound, TooSlow
from bothends.errors import Blame, BothendsError, MissingExtra, hint
from bothends.stores.faults import DatabaseErrorKind, fault_of, sqlstate_of
from bothends.telemetry import logs
from bothends.telemetry.metrics import CONTENT_TYPE
from bothends.web import formats, inputs
from bothends.web.access import SESSION_S, DashboardAuthenticator, User, cookie_name, is_same_origin
from bothends.web.acts import OperatorActionResult
from bothends.web.backend import DashboardBackend, DashboardRequestContext
from bothends.web.lost_events import ResendTooLarge
from bothends.web.routes import ROUTES, DashboardRoute, document
from bothends.web.sign_outs import SignOuts

_log = logs.get("web")
_HEADERS = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "x-content-type-options": "nosniff",
    "referrer-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}
_MESSAGE_COOKIE = "bothends-said"
"""The cookie that carries an action's result message to the next page. Unlike a query parameter, it cannot be forged by a
link."""
_CSRF = "csrfmiddlewaretoken"
"""The form field in which Django looks for its CSRF token, when Django hosts the dashboard."""
_CODES: dict[type, int] = {
    OperatorTargetNotFound: 404,
    OperatorCommandRefused: 409,
    ResendTooLarge: 409,
    TooSlow: 503,
    MissingExtra: 501,
}
_PAGES = {route.path: route for route in ROUTES if route.template}
Endpoint = Callable[[Request], Awaitable[Response]]


class Dashboard:
    """The ASGI application that serves the dashboard's pages and its JSON API."""

    def __init__(self, backend: DashboardBackend, access: DashboardAuthenticator) -> None:
        self.backend = backend
        self.access = access
        self._sign_outs = SignOuts(backend)
        table: list[tuple[str, list[str], Endpoint]] = [
            ("/livez", ["GET"], _alive),
            ("/static/{name}", ["GET"], _static),
            ("/login", ["GET", "POST"], self._sign_in),
            ("/logout", ["POST"], self._sign_out),
            *((route.path, [str(route.method)], partial(self._answer, route)) for route in ROUTES),
            ("/{rest:path}", ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"], self._unknown),
        ]
        routes = [routing.Route(path, partial(self._guarded, endpoint), methods=methods) for path, methods, endpoint in table]
        self.router = routing.Router(routes)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # the host application's path parameters must not become input
        await self.router({**scope, "path_params": {}}, receive, send)

    async def _guarded(self, endpoint: Endpoint, request: Request) -> Response:
        try:
            response = await endpoint(request)
        except Exception as error:
            response = self._error(request, error)
        for name, value in _HEADERS.items():
            response.headers.setdefault(name, value)
        return response

    async def _user(self, request: Request) -> User:
        user = await self.access.user(request, self._sign_outs.has)
        if user is None:
            raise HTTPException(401, "you are not signed in; send a token: `Authorization: Bearer TOKEN`")
        request.scope["bothends.user"] = user
        return user

    async def _answer(self, route: DashboardRoute, request: Request) -> Response:
        user = await self._user(request)
        api = route.format != "html"
        if route.method == "POST":
            _check_origin(request, api=api)
            if user.role != "operator":
                raise HTTPException(403, f"a viewer cannot change anything; ask for the operator role for {user.name}")
        values = await inputs.values_of(request, api=api) | request.path_params
        if "bothends.csrf_token" in request.scope:
            values.pop(_CSRF, None)
        back = None if api else values.pop("back", None)
        if route.template:  # chat programs add parameters to links
            values = {name: value for name, value in values.items() if name in route.takes.__struct_fields__}
        asked = inputs.checked(values, route.takes)

        def work(console: AdminSession) -> Response:
            visit = DashboardRequestContext(self.backend, console, user)
            data = route.work(visit, asked)
            if not isinstance(data, OperatorActionResult):
                return _data(request, route, data) if api else self._page(request, visit, route, asked, data)
            self.backend.changed()
            if api:
                return _json({name: value for name, value in data._asdict().items() if name != "page"})
            if data.page is None:
                form = _PAGES[route.path]
                return self._page(request, visit, form, asked, form.work(visit, asked) | {"preview": data})
            page = back if back in _PAGES else data.page
            return _redirect(request, page, _MESSAGE_COOKIE, quote(data.said[:250], safe=""), 60)

        return await self.backend.run(work)

    def _page(
        self, request: Request, visit: DashboardRequestContext, route: DashboardRoute, asked: inputs.Input, data: dict[str, Any]
    ) -> Response:
        message = "" if "hx-request" in request.headers else unquote(request.cookies.get(_MESSAGE_COOKIE, ""))
        status = visit.status()
        unused = self.backend.unused_pages(visit.console, status)
        response = self._html(
            request, route.template, 200, it=data, asked=asked, status=status, unused_pages=unused, said=message
        )
        if message:
            response.delete_cookie(_MESSAGE_COOKIE, _root(request) or "/")
        return response

    def _html(self, request: Request, template: str, code: int, **values: Any) -> Response:
        user = request.scope.get("bothends.user")
        query = request.scope["query_string"].decode("latin-1")
        token = request.scope.get("bothends.csrf_token")
        text = formats.render(
            template,
            _root(request),
            {
                "user": user,
                "may_act": user is not None and user.role == "operator",
                "status": None,
                "unused_pages": (),
                "said": "",
                "here": quote(_path(request)) + (f"?{query}" if query else ""),
                "csrf_field": Markup('<input type="hidden" name="{}" value="{}">').format(_CSRF, token) if token else "",
                "has_session": self.access.session_of(request) is not None,
                **values,
            },
        )
        return Response(text.encode(errors="backslashreplace"), code, media_type="text/html")

    def _error(self, request: Request, error: Exception) -> Response:
        code, text = _status_and_message(error)
        what, fix = what_and_fix(hint(text))
        more = {"command": error.command} if isinstance(error, ResendTooLarge) else {}
        if _path(request).startswith(("/api/", "/metrics")):
            response = _json({"error": what, "fix": fix, **more}, code)
        elif code == 401:
            response = self._login_page(request, wrong=False, then=None if request.method == "GET" else "/")
        else:
            response = self._html(request, "error", code, number=code, what=what, fix=fix, **more)
        if code == 401:
            response.headers["www-authenticate"] = "Bearer"
        if isinstance(error, HTTPException):
            response.headers.update(error.headers or {})
        return response

    def _login_page(self, request: Request, *, wrong: bool, then: str | None) -> Response:
        return self._html(
            request,
            "login",
            401,
            wrong=wrong,
            then=then,
            by_token=bool(self.access.tokens),
            by_link=self.access.by_link,
            login_url=self.access.login_url,
        )

    async def _sign_in(self, request: Request) -> Response:
        if request.method == "POST":
            _check_origin(request, api=False)
        values = await inputs.values_of(request, api=False) if request.method == "POST" or self.access.by_link else {}
        then = "/" + values.get("then", "").lstrip("/")  # never another host: the redirect quotes backslashes and tabs
        if (session := self.access.new_cookie(values.get("token", "").strip())) is None:
            return self._login_page(request, wrong="token" in values, then=then)
        return _redirect(request, then, cookie_name(request), session, SESSION_S)

    async def _sign_out(self, request: Request) -> Response:
        # The signature is enough here, so that a sign-out can be repeated, and needs no database to remove the cookie.
        if (session := self.access.session_of(request)) is None:
            await self._user(request)
        _check_origin(request, api=False)
        try:
            if session is not None:
                await self._sign_outs.add(session, self.access.clock())
        except Exception as error:
            code, text = _status_and_message(error)
            what = f"this browser is signed out, but the session has not ended: {what_and_fix(text)[0]}"
            fix = f"a copy of its cookie may work for up to {SESSION_S // 3600} hours, unless your token is replaced"
            page = self._html(request, "error", code, number=code, what=what, fix=fix, has_session=False)
            return _with_cookie(page, request, cookie_name(request), "", 0)
        return _redirect(request, "/", cookie_name(request), "", 0)

    async def _unknown(self, request: Request) -> Response:
        await self._user(request)
        if allowed := [route.method for route in ROUTES if routing.compile_path(route.path)[0].match(_path(request))]:
            raise HTTPException(405, f"this address does not accept {request.method}; use {allowed[0]}", {"allow": allowed[0]})
        raise HTTPException(404, "there is no such page; check the address")


async def _alive(_: Request) -> Response:
    return Response("ok\n", media_type="text/plain")


async def _static(request: Request) -> Response:
    if (file := formats.static_files().get(request.path_params["name"])) is None:
        raise HTTPException(404, "there is no such file; load the page again")
    return Response(file.content, media_type=file.type, headers={"cache-control": "max-age=86400"})


def _check_origin(request: Request, *, api: bool) -> None:
    if not is_same_origin(request, api=api):
        raise HTTPException(
            403,
            "this request did not come from the dashboard's own pages, so nothing was changed; if it "
            "did, use HTTPS, or configure your proxy to forward the Host header",
        )


def _status_and_message(error: Exception) -> tuple[int, str]:
    """Returns the HTTP status and the message for an error. The text of an unexpected error is only logged, since it may
    contain secrets."""
    if isinstance(error, HTTPException):
        return error.status_code, str(error.detail)
    if isinstance(error, ClientDisconnect):
        return 400, "the request was cut off; send it again"
    if isinstance(error, BothendsError):
        away = error.blame in (Blame.DATABASE, Blame.BROKER, Blame.TOPIC)
        return _CODES.get(type(error), 503 if away else 400), str(error)
    _log.error("request_failed", exc_info=error)
    if sqlstate_of(error) == "42501":  # insufficient privilege
        return (
            500,
            "the dashboard's database role lacks a privilege; `bothends schema sql --grants relay=ROLE` prints the grants",
        )
    if fault_of(error) not in (None, DatabaseErrorKind.OTHER):
        return 503, "the database is not responding; try again in a moment"
    return 500, "the dashboard had an internal error; see its log output for details"


def _data(request: Request, route: DashboardRoute, data: dict[str, Any]) -> Response:
    if route.format == "csv":
        return Response(
            formats.as_csv(data["dead_letters"]),
            media_type="text/csv",
            headers={"content-disposition": 'attachment; filename="dead-letters.csv"'},
        )
    if route.format == "prometheus":
        return Response(data["text"], media_type=CONTENT_TYPE)
    return _json(data | {"servers": [{"url": _root(request) or "/"}]} if route.work is document else data)


def _json(data: object, code: int = 200) -> Response:
    return Response(json.dumps(data, default=str) + "\n", code, media_type="application/json")


def _redirect(request: Request, page: str, cookie: str, value: str, seconds: int) -> Response:
    return _with_cookie(RedirectResponse(_root(request) + page, 303), request, cookie, value, seconds)


def _with_cookie(response: Response, request: Request, cookie: str, value: str, seconds: int) -> Response:
    secure = request.scope.get("scheme") == "https" or request.headers.get("origin", "").startswith("https:")
    response.set_cookie(cookie, value, seconds, path=_root(request) or "/", secure=secure, httponly=True, samesite="lax")
    return response


def _root(request: Request) -> str:
    return quote(request.scope.get("root_path", "").rstrip("/"))


def _path(request: Request) -> str:
    return str(request.scope["path"]).removeprefix(request.scope.get("root_path", "").rstrip("/"))
