"""Identifies the dashboard's user, and checks that a changing request comes from the dashboard's own pages.

The client's address and forwarded headers are never read: behind a proxy, every request looks local.
"""

from __future__ import annotations

import hmac
import inspect
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.requests import Request

from bothends.errors import ConfigError

SESSION_S = 12 * 3600
_SECRET_MIN = 16
_COOKIE = re.compile(r"([0-9]{1,11})\.([0-9a-f]{32})\.[0-9a-f]{64}")
"""A session's expiry, its id, and the signature."""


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


class DashboardSession(NamedTuple):
    """The content of a cookie that is correctly signed and has not expired. The session may still have been signed out."""

    id: str
    user: User
    expires_s: int
    is_shared: bool
    """Whether other processes, or this one after a restart, would accept the cookie."""


SignOutCheck = Callable[[DashboardSession], Awaitable[bool]]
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

    A session cookie is a random id and an expiry time, signed with the user's token. So signing in writes nothing, every
    replica accepts the cookie, and it becomes invalid when the token is removed.
    """

    tokens: Mapping[str, User] = field(repr=False)
    login: Login | None = None
    login_url: str | None = None
    by_link: bool = False
    """Whether a login link may carry the token. Allowed only for a token that expires with the process, because links end up in
    logs."""
    clock: Callable[[], float] = time.time
    services: Sequence[str] = ()
    """The names of the dashboard's services. A dashboard of other services does not accept its cookies, since that dashboard
    may not see its sign-outs."""

    async def user(self, request: Request, is_signed_out: SignOutCheck) -> User | None:
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer" and (user := self._owner(token)) is not None:
            return user
        try:
            if (session := self.session_of(request)) is not None and not await is_signed_out(session):
                return session.user
        except HTTPException:
            if (user := await self._of_login(request)) is None:
                raise
            return user
        return await self._of_login(request)

    async def _of_login(self, request: Request) -> User | None:
        if self.login is None:
            return None
        try:
            answer: object = await run_in_threadpool(self.login, request)
            if inspect.isawaitable(answer):
                answer = await answer
            if answer is None or isinstance(answer, User):
                return answer
            raise ConfigError(f"login= returned a {type(answer).__name__}; return a bothends.web.User, or None to deny access")
        except HTTPException:
            raise
        except Exception as error:  # do not show its text to an unauthenticated user
            raise RuntimeError("the function given as login= has failed") from error

    def new_cookie(self, token: str) -> str | None:
        """Returns the cookie of a new session, or None if the token is wrong."""
        return None if self._owner(token) is None else self._signed(token, int(self.clock()) + SESSION_S, secrets.token_hex(16))

    def session_of(self, request: Request) -> DashboardSession | None:
        match = _COOKIE.fullmatch(cookie := request.cookies.get(cookie_name(request), ""))
        if match is None or self.clock() >= (expires_s := int(match[1])):
            return None
        for token, user in self.tokens.items():
            if _same(cookie, self._signed(token, expires_s, match[2])):
                return DashboardSession(match[2], user, expires_s, is_shared=not self.by_link)
        return None

    def _signed(self, token: str, expires_s: int, id_: str) -> str:
        text = f"bothends session {expires_s} {id_} {' '.join(sorted(self.services))}"
        return f"{expires_s}.{id_}.{hmac.new(token.encode(), text.encode(), 'sha256').hexdigest()}"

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


def _same(left: str, right: str) -> bool:
    return hmac.compare_digest(left.encode(), right.encode())
