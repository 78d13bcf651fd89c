"""Serves the dashboard inside a synchronous web framework, such as Django, that has already authenticated the user.

Everything happens on the caller's thread, without an event loop, and no connection outlives the request. So it does not matter
whether the framework forks, uses greenlets, or drops its test database.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextlib import closing

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.types import Message

from bothends.admin.console import AdminSession
from bothends.endpoints.calls import ReplayableResponse
from bothends.service.application import LoadedApplication
from bothends.web.access import DashboardAuthenticator, SignOutCheck, User
from bothends.web.backend import BUSY, QUERY_S, THREADS, DashboardBackend
from bothends.web.dashboard import Dashboard


class SyncDashboardAdapter:
    """Serves dashboard requests for a synchronous web framework, without an event loop."""

    def __init__(self, load: Callable[[], LoadedApplication]) -> None:
        self._dashboard = Dashboard(_SyncDashboardBackend(load), _PreauthenticatedAccess({}))

    def answer(
        self,
        user: User,
        csrf_token: str,
        *,
        method: str,
        scheme: str,
        root: str,
        path: str,
        query: bytes,
        headers: Iterable[tuple[str, str]],
        body: bytes,
    ) -> ReplayableResponse:
        """Returns the dashboard's response for ``path`` below ``root``. Each form sends ``csrf_token`` back, for the web
        framework to check."""
        sent: list[Message] = []

        async def receive() -> Message:
            return {"type": "http.request", "body": body}

        async def send(message: Message) -> None:
            sent.append(message)

        scope = {
            "type": "http",
            "method": method,
            "scheme": scheme,
            "root_path": root,
            "path": root + path,
            "query_string": query,
            "headers": [(name.lower().encode("latin-1"), value.encode("latin-1", "replace")) for name, value in headers],
            "bothends.user": user,
            "bothends.csrf_token": csrf_token,
        }
        with closing(self._dashboard(scope, receive, send)) as running:
            try:
                running.send(None)
            except StopIteration:
                content = b"".join(message["body"] for message in sent[1:])
                return ReplayableResponse(sent[0]["status"], sent[0]["headers"], content)
        raise RuntimeError("the dashboard tried to use an event loop in a synchronous request; please report this bug")


class _PreauthenticatedAccess(DashboardAuthenticator):
    """Accepts the user whom the surrounding web framework has authenticated."""

    async def user(self, request: Request, is_signed_out: SignOutCheck) -> User | None:
        user: User = request.scope["bothends.user"]
        return user


class _SyncDashboardBackend(DashboardBackend):
    """Runs the dashboard's database work on the caller's thread, with connections that are closed after each request."""

    def __init__(self, load: Callable[[], LoadedApplication]) -> None:
        super().__init__(load)
        self._turn = threading.Semaphore(THREADS)

    async def run[T](self, work: Callable[[AdminSession], T]) -> T:
        if not self._capacity.acquire(blocking=False):
            raise HTTPException(503, BUSY)
        try:
            with self._turn, closing(AdminSession(self._app(), limit_s=QUERY_S)) as console:
                return work(console)
        finally:
            self._capacity.release()
