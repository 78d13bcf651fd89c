"""Records an idempotent request and its response in the inbox, in the same way for HTTP and gRPC."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from hashlib import sha256
from typing import Any, TypeVar
from uuid import UUID

from bothends.errors import ConfigError, InProgress, NoResult, PayloadConflict
from bothends.inbox import Inbox

T = TypeVar("T")
Caller = str | int | UUID

KEY = "idempotency-key"
REPLAYED = "idempotent-replayed"
_VALID_KEY = re.compile(r"[ -~]{1,255}")
_tasks: set[asyncio.Task[Any]] = set()


@dataclass(frozen=True)
class ReplayableResponse:
    """An HTTP or gRPC response that is stored and replayed to retries. It is stored as JSON, so a new field needs a default."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes


class IdempotentRequestRefusedError(Exception):
    """An idempotent request is rejected without running. ``status`` is the HTTP status, and the message is meant for the
    client."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class RollBackRequestTransaction(Exception):
    """Raised to leave a transaction's ``with`` block without committing, when the response reports a failure."""


class IdempotentIncomingRequest:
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
            raise IdempotentRequestRefusedError(
                400, "Send one Idempotency-Key of 1 to 255 ASCII characters, and the same one with each retry."
            )
        source = sha256(json.dumps([str(caller), target]).encode()).hexdigest()
        self._row: dict[str, Any] = {"consumer": consumer, "source": source, "id": keys[0]}
        self._inbox = inbox
        self._request = request
        self._keep = keep

    def claim(self, tx: Any) -> ReplayableResponse | None:
        """Inserts the request's inbox row in ``tx``. Returns None if the request is new and must run, or the stored response if
        it is a retry. Raises ``IdempotentRequestRefusedError`` if the key is in use or cannot be replayed."""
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
        raise IdempotentRequestRefusedError(
            409, "The first request with this Idempotency-Key is still running. Retry with the same key."
        ) from error
    except PayloadConflict as error:
        raise IdempotentRequestRefusedError(
            422, "This Idempotency-Key was used for another request. Give each request its own key."
        ) from error
    except NoResult as error:
        raise IdempotentRequestRefusedError(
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


def start(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task and keeps it from being garbage collected."""
    task = asyncio.create_task(work)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


async def outcome(task: asyncio.Task[T]) -> T:
    """Awaits a task without cancelling it if the caller is cancelled. Unlike with ``asyncio.shield``, an error that the task
    raises afterwards is still logged."""
    await asyncio.wait([task])
    return task.result()
