"""Serves the dashboard in a process of its own, for ``bothends web``."""

from __future__ import annotations

import asyncio
import ipaddress
import secrets
import signal
import socket
from collections.abc import Callable
from contextlib import closing

from bothends.engine.repairs.audit import os_user
from bothends.errors import ConfigError, MissingExtra
from bothends.service.application import LoadedApplication
from bothends.telemetry import logs
from bothends.web.access import DashboardAuthenticator, User, tokens_of
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard

try:
    import uvicorn
except ImportError as error:
    raise MissingExtra("bothends web", "web") from error


_log = logs.get("web")
_WATCH_S = 10.0


def serve(app: LoadedApplication, host: str, port: int, ready: Callable[[str, str], None]) -> None:
    """Serves the dashboard until SIGINT or SIGTERM. Calls ``ready`` with the dashboard's URL and the link that signs in."""
    tokens = tokens_of(app.settings[app.services[0].name].web_tokens)
    token = secrets.token_urlsafe(24)
    access = (
        DashboardAuthenticator(tokens, services=[service.name for service in app.services])
        if tokens
        else DashboardAuthenticator({token: User(os_user(), "operator")}, by_link=True)
    )
    with _listen(host, port, anywhere=bool(tokens)) as listener, closing(DashboardBackend(lambda: app)) as backend:
        server = uvicorn.Server(
            uvicorn.Config(
                Dashboard(backend, access),
                log_config=None,
                log_level="warning",
                access_log=False,
                proxy_headers=False,
                server_header=False,
                lifespan="off",
                ws="none",
                timeout_graceful_shutdown=5,
            )
        )
        for number in (signal.SIGINT, signal.SIGTERM):  # uvicorn raises the signal again when it has stopped
            signal.signal(number, lambda *_: setattr(server, "should_exit", True))
        url = f"http://{f'[{host}]' if ':' in host else host}:{listener.getsockname()[1]}/"
        ready(url, url if tokens else f"{url}login?token={token}")
        asyncio.run(_serve(server, listener, backend))


def _listen(host: str, port: int, *, anywhere: bool) -> socket.socket:
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        if not anywhere and not ipaddress.ip_address(address[0]).is_loopback:
            raise ConfigError(
                f"other machines can reach {host}, and no login is configured; set "
                f"BOTHENDS_WEB_TOKENS=NAME:operator:SECRET, or omit --host"
            )
        listener = socket.create_server(address, family=family)
    except (OSError, UnicodeError) as error:
        raise ConfigError(f"cannot listen on {host}, port {port}: {error}; use a different --host or --port") from error
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # else a short answer waits 40 ms behind its headers
    return listener


async def _serve(server: uvicorn.Server, listener: socket.socket, backend: DashboardBackend) -> None:
    watching = asyncio.create_task(_watch(backend))
    try:
        await server.serve([listener])
    finally:
        watching.cancel()


async def _watch(backend: DashboardBackend) -> None:
    """Reads the status periodically, even while no page is open, so that the first page can already show trends."""
    while True:
        try:
            await backend.run(backend.status)
        except Exception as error:
            _log.error("status_failed", exc_info=error)
        await asyncio.sleep(_WATCH_S)
