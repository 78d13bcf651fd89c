"""The dashboard and its JSON API, as an ASGI application. It only handles requests and presentation: the operations and the
statistics are in ``admin``."""

from __future__ import annotations

from functools import partial
from importlib.util import find_spec

from bothends.errors import ConfigError, MissingExtra

if not all(map(find_spec, ("starlette", "jinja2"))):
    raise MissingExtra("the dashboard", "web")

from starlette.types import ASGIApp, Receive, Scope, Send

from bothends.base.config.resolving import resolve
from bothends.service import Service
from bothends.service.application import observed
from bothends.web.access import DashboardAuthenticator, Login, User, tokens_of
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard

__all__ = ["User", "app", "mount"]


def app(service: Service, *others: Service, login: Login | None = None, login_url: str | None = None) -> ASGIApp:
    """Returns the dashboard of ``service`` and any ``others``, as an ASGI application to mount.

    ``login`` is your application's own login: a function, plain or ``async``, that gets Starlette's ``Request`` and returns a
    ``User``, or None if the visitor is not signed in. Such a visitor gets a link to ``login_url``. The tokens in the
    ``web_tokens`` setting are also accepted. Raises ConfigError if there is neither a login nor a token. Databases and brokers
    are opened at the first request.
    """
    tokens = tokens_of(resolve(service).web_tokens)
    if login is None and not tokens:
        raise ConfigError(
            "the dashboard has no login; pass login=, a function that takes a request and returns a bothends.web.User, or "
            "set BOTHENDS_WEB_TOKENS=NAME:operator:SECRET"
        )
    access = DashboardAuthenticator(tokens, login, login_url, services=[one.name for one in (service, *others)])
    return Dashboard(DashboardBackend(partial(observed, service, *others)), access)


def mount(application: ASGIApp, path: str, dashboard: ASGIApp) -> ASGIApp:
    """Returns an ASGI application that routes requests below ``path`` to ``dashboard``, and all others to ``application``.

    Use it with frameworks that cannot mount an ASGI application. Raises ConfigError unless ``path`` has the form ``/events``.
    """
    if not path.startswith("/") or not path.strip("/"):
        raise ConfigError(f"{path!r} is not a valid path for the dashboard; use a path such as '/events'")

    async def dispatch(scope: Scope, receive: Receive, send: Send) -> None:
        root = scope.get("root_path", "") + path.rstrip("/")
        if scope["type"] == "http" and f"{scope['path']}/".startswith(f"{root}/"):
            await dashboard({**scope, "root_path": root, "path": root + (scope["path"][len(root) :] or "/")}, receive, send)
        else:
            await application(scope, receive, send)

    return dispatch
