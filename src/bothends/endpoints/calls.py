"""Records an idempotent request and its response in the inbox, in the same way for HTTP and gRPC.

All web frameworks share the rules in this module: when two HTTP requests are the same, and what is stored and replayed.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from hashlib import sha256
from http import HTTPStatus
from typing import Any
from uuid import UUID, uuid4

from bothends.core.content_hash import content_hash
from bothends.errors import ConfigError, InProgress, InvalidEvent, NoResult, PayloadConflict
from bothends.inbox import Inbox

Caller = str | int | UUID

KEY = "idempotency-key"
REPLAYED = "idempotent-replayed"
_VALID_KEY = re.compile(r"[ -~]{1,255}")
_tasks: set[asyncio.Task[Any]] = set()
SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
REQUEST_MAX = 1_048_576
# In bytes. The body, in base64 and with its headers, must fit into the result column of an inbox row.
RESPONSE_MAX = 700_000
_NOT_STORED = frozenset(
    {b"set-cookie", b"date", b"connection", b"keep-alive", b"transfer-encoding", b"upgrade", b"authentication-info"}
)
_BOUNDARY = re.compile(r'multipart/.*\bboundary="?([^";]+)', re.IGNORECASE)


@dataclass(frozen=True)
class ReplayableResponse:
    """An HTTP or gRPC response that is stored and replayed to retries. It is stored as JSON, so a new field needs a default."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes


class IdempotentRequestRefused(Exception):
    """An idempotent request is rejected without running. ``status`` is the HTTP status, and the message is meant for the
    client."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class RollBackRequestTransaction(Exception):
    """Raised to leave a transaction's ``with`` block without committing, when the response reports a failure."""


class IdempotentRequest:
    """An HTTP or gRPC request with an idempotency key, and the inbox row that deduplicates it. Keys are scoped by ``caller``
    and ``target``, so the same key from another user or for another endpoint is a different request."""

    def __init__(
        self,
        inbox: Inbox,
        consumer: str,
        *,
        caller: object,
        target: str,
        keys: Sequence[str],
        request: object,
        keep: timedelta | None,
    ) -> None:
        if not isinstance(caller, Caller) or isinstance(caller, bool) or caller == "":
            raise ConfigError(
                f"{target}: caller must be the id of the authenticated user (a str that is not empty, an int or a UUID), and "
                f"this {type(caller).__name__} is not. Use a constant only if all clients may read each other's answers"
            )
        if len(keys) != 1 or not _VALID_KEY.fullmatch(keys[0]):
            raise IdempotentRequestRefused(
                400, "Send one Idempotency-Key of 1 to 255 ASCII characters, and the same one with each retry."
            )
        source = sha256(json.dumps([str(caller), target]).encode()).hexdigest()
        self._row: dict[str, Any] = {"consumer": consumer, "source": source, "id": keys[0]}
        self._inbox = inbox
        self._request = request
        self._keep = keep

    def claim(self, tx: Any) -> ReplayableResponse | None:
        """Inserts the request's inbox row in ``tx``. Returns None if the request is new and must run, or the stored response if
        it is a retry. Raises ``IdempotentRequestRefused`` if the key is in use or cannot be replayed."""
        with _refusing():
            if self._inbox.add(tx, **self._row, body=self._request, keep=self._keep, wait=False):
                return None
            return self._inbox.result(tx, **self._row, type=ReplayableResponse)

    async def claim_async(self, tx: Any) -> ReplayableResponse | None:
        with _refusing():
            if await self._inbox.add_async(tx, **self._row, body=self._request, keep=self._keep, wait=False):
                return None
            return await self._inbox.result_async(tx, **self._row, type=ReplayableResponse)

    def store(self, tx: Any, answer: ReplayableResponse) -> None:
        """Stores the response in the request's inbox row. Fails if the transaction of ``claim`` was rolled back, so that a
        false success is never sent."""
        self._inbox.set_result(tx, **self._row, result=answer)

    async def store_async(self, tx: Any, answer: ReplayableResponse) -> None:
        await self._inbox.set_result_async(tx, **self._row, result=answer)


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except InProgress as error:
        raise IdempotentRequestRefused(
            409, "The first request with this Idempotency-Key is still running. Retry with the same key."
        ) from error
    except PayloadConflict as error:
        raise IdempotentRequestRefused(
            422, "This Idempotency-Key was used for another request. Give each request its own key."
        ) from error
    except NoResult as error:
        raise IdempotentRequestRefused(
            500,
            "The first request with this Idempotency-Key took effect, but the application committed before its answer "
            "was stored. Do not repeat it with a new key.",
        ) from error


def disable_autobegin(begin: object, tx: Any) -> None:
    """Turns off autobegin on a session from ``sessionmaker.begin``, so that using it later cannot start a transaction that
    nothing would commit. A session or connection from any other ``begin`` may be shared, so it is left unchanged."""
    session = getattr(tx, "sync_session", tx)
    if hasattr(getattr(begin, "__self__", None), "class_") and hasattr(session, "autobegin"):
        session.autobegin = False


def start[T](work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task and keeps it from being garbage collected."""
    task = asyncio.create_task(work)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


async def outcome[T](task: asyncio.Task[T]) -> T:
    """Awaits a task without cancelling it if the caller is cancelled. Unlike with ``asyncio.shield``, an error that the task
    raises afterwards is still logged."""
    await asyncio.wait([task])
    return task.result()


def call(
    inbox: Inbox,
    *,
    caller: object,
    method: str,
    path: str,
    keys: Sequence[str],
    fingerprint: list[str],
    required: bool,
    keep: timedelta | None,
) -> IdempotentRequest:
    """Builds the ``IdempotentRequest`` for an HTTP request whose ``Idempotency-Key`` headers are ``keys``. Raises
    ``IdempotentRequestRefused`` if the key is invalid, or missing although it is required."""
    keys = [key.removeprefix('"').removesuffix('"') for key in keys]
    return IdempotentRequest(
        inbox,
        "http",
        caller=caller,
        target=f"{method} {path}",
        keys=keys if keys or required else [str(uuid4())],
        request=fingerprint,
        keep=keep if keys else timedelta(seconds=1),
    )


def fingerprint(query: bytes, content_type: str, body: bytes) -> list[str]:
    """Returns a fingerprint of a request's query and body, which must be the same in a retry. The multipart boundary is left
    out, since clients choose a new one for each attempt."""
    if boundary := _BOUNDARY.match(content_type):
        body = body.replace(f"--{boundary[1]}".encode("latin-1"), b"--")
    return [query.hex(), content_hash(body).hex()]


def stored(answer: ReplayableResponse) -> ReplayableResponse:
    """Returns the response as it is stored, without the headers that must not be replayed, such as ``Set-Cookie`` and
    ``Date``."""
    headers = [(name, value) for name, value in answer.headers if name.lower() not in _NOT_STORED]
    return ReplayableResponse(answer.status, headers, answer.body)


def replayed(answer: ReplayableResponse) -> ReplayableResponse:
    return ReplayableResponse(answer.status, [*answer.headers, (REPLAYED.encode(), b"true")], answer.body)


def problem(refused: IdempotentRequestRefused) -> ReplayableResponse:
    body = json.dumps({"title": HTTPStatus(refused.status).phrase, "status": refused.status, "detail": str(refused)}).encode()
    headers = [(b"content-type", b"application/problem+json"), (b"content-length", b"%d" % len(body))]
    if refused.status == 409:
        headers.append((b"retry-after", b"1"))
    return ReplayableResponse(refused.status, headers, body)


def request_too_large(limit: int) -> IdempotentRequestRefused:
    return IdempotentRequestRefused(413, f"Send a body of at most {limit} bytes.")


def response_too_large() -> InvalidEvent:
    return InvalidEvent(f"an idempotent route must answer with a body of at most {RESPONSE_MAX} bytes; return a link")
