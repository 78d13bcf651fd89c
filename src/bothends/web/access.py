"""Identifies the dashboard's user, and checks that a changing request comes from the dashboard's own pages.

The client's address and forwarded headers are never read: behind a proxy, every request looks local.
"""

from __future__ import annotations

import hmac
import inspect
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Literal

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request

from bothends.errors import ConfigError

SESSION_S = 12 * 3600
_SECRET_MIN = 16


@dataclass(frozen=True, slots=True)
class User:
    """A person who may use the dashboard. With the ``role`` "viewer", the user has read-only access. An "operator" may
    also make changes, which are recorded in the audit log under ``name``. Raises ConfigError for any other role, and for an
    empty or very long name."""

    name: str
    role: Literal["viewer", "operator"] = "viewer"

    def __post_init__(self) -> None:
        if not 0 < len(self.name) <= 200 or self.role not in ("viewer", "operator"):
            raise ConfigError("a User needs a name of at most 200 characters, and the role 'viewer' or 'operator'")


Login = Callable[[Request], User | Awaitable[User | None] | None]


def tokens_of(setting: str | None) -> dict[str, User]:
    """Parses the setting ``web_tokens`` into a user for each secret. Errors never quote the setting, which contains secrets."""
    tokens: dict[str, User] = {}
    entries = [entry.strip() for entry in (setting or "").replace("\n", ",").split(",") if entry.strip()]
    for n, entry in enumerate(entries, 1):
        name, role, secret = [*entry.split(":", 2), "", ""][:3]
        if not name or role not in ("viewer", "operator") or len(secret) < _SECRET_MIN or secret in tokens:
            raise ConfigError(
                f"entry {n} of web_tokens is invalid; write NAME:viewer:SECRET or NAME:operator:SECRET, each with a unique "
                f"secret of at least {_SECRET_MIN} characters, such as the output of `openssl rand -hex 24`"
            )
        tokens[secret] = User(name, "operator" if role == "operator" else "viewer")
    return tokens


@dataclass(frozen=True, slots=True)
class DashboardAuthenticator:
    """Identifies dashboard users by bearer token, session cookie or the host application's login function.

    A session cookie is its expiry time, signed with the user's token. So every replica accepts it without a session table, and
    it becomes invalid when the token is removed.
    """

    tokens: Mapping[str, User] = field(repr=False)
    login: Login | None = None
    login_url: str | None = None
    by_link: bool = False
    """Whether a login link may carry the token. Allowed only for a token that expires with the process, because links end up in
    logs."""
    clock: Callable[[], float] = time.time

    async def user(self, request: Request) -> User | None:
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        user = (self._owner(token) if scheme.lower() == "bearer" else None) or self.of_session(request)
        if user is not None or self.login is None:
            return user
        answer: object = await run_in_threadpool(self.login, request)
        if inspect.isawaitable(answer):
            answer = await answer
        if answer is None or isinstance(answer, User):
            return answer
        raise ConfigError(f"login= returned a {type(answer).__name__}; return a bothends.web.User, or None to deny access")

    def session(self, token: str) -> str | None:
        """Returns the cookie of a new session, or None if the token is wrong."""
        return None if self._owner(token) is None else _signed(token, str(int(self.clock()) + SESSION_S))

    def of_session(self, request: Request) -> User | None:
        cookie = request.cookies.get(cookie_name(request), "")
        until = cookie.partition(".")[0]
        if not (until.isdecimal() and len(until) < 12 and self.clock() < int(until)):
            return None
        return next((user for token, user in self.tokens.items() if _same(cookie, _signed(token, until))), None)

    def _owner(self, candidate: str) -> User | None:
        return next((user for token, user in self.tokens.items() if _same(candidate, token)), None)


def cookie_name(request: Request) -> str:
    """Returns the name of the session cookie, which includes the port. Browsers send a cookie to all ports of a host, and a
    laptop may run several dashboards."""
    port = request.headers.get("host", "").rpartition(":")[2]
    return f"bothends{port if port.isascii() and port.isdecimal() else ''}"


def is_same_origin(request: Request, *, api: bool) -> bool:
    """Returns whether a request comes from the dashboard's own origin, as a protection against CSRF.

    Browsers set ``Sec-Fetch-Site`` or ``Origin``, and no page can forge them. Programs send neither, and may use the API: it
    takes only JSON, which no form can send.
    """
    if (site := request.headers.get("sec-fetch-site")) is not None:
        return site == "same-origin"
    if (origin := request.headers.get("origin")) is not None:
        return origin.partition("://")[2] == (request.headers.get("host") or None)
    return api


def _signed(token: str, until: str) -> str:
    return f"{until}.{hmac.new(token.encode(), f'bothends session {until}'.encode(), 'sha256').hexdigest()}"


def _same(left: str, right: str) -> bool:
    return hmac.compare_digest(left.encode(), right.encode())
