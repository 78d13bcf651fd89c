"""The idempotency rules shared by all web frameworks: when two HTTP requests are the same, and what is stored and replayed."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from datetime import timedelta
from http import HTTPStatus
from uuid import uuid4

from bothends.core.content_hash import content_hash
from bothends.endpoints.calls import REPLAYED, IdempotentIncomingRequest, IdempotentRequestRefusedError, ReplayableResponse
from bothends.errors import InvalidEvent
from bothends.inbox import Inbox

SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
REQUEST_MAX = 1_048_576
# In bytes. The body, in base64 and with its headers, must fit into the result column of an inbox row.
RESPONSE_MAX = 700_000
_NOT_STORED = frozenset(
    {
        b"set-cookie",
        b"date",
        b"connection",
        b"keep-alive",
        b"transfer-encoding",
        b"upgrade",
        b"authentication-info",
    }
)
_BOUNDARY = re.compile(r'multipart/.*\bboundary="?([^";]+)', re.IGNORECASE)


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
) -> IdempotentIncomingRequest:
    """Builds the ``IdempotentIncomingRequest`` for an HTTP request whose ``Idempotency-Key`` headers are ``keys``. Raises
    ``IdempotentRequestRefusedError`` if the key is invalid, or missing although it is required."""
    keys = [key.removeprefix('"').removesuffix('"') for key in keys]
    return IdempotentIncomingRequest(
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


def problem(refused: IdempotentRequestRefusedError) -> ReplayableResponse:
    body = json.dumps({"title": HTTPStatus(refused.status).phrase, "status": refused.status, "detail": str(refused)}).encode()
    headers = [(b"content-type", b"application/problem+json"), (b"content-length", b"%d" % len(body))]
    if refused.status == 409:
        headers.append((b"retry-after", b"1"))
    return ReplayableResponse(refused.status, headers, body)


def request_too_large(limit: int) -> IdempotentRequestRefusedError:
    return IdempotentRequestRefusedError(413, f"Send a body of at most {limit} bytes.")


def response_too_large() -> InvalidEvent:
    return InvalidEvent(f"an idempotent route must answer with a body of at most {RESPONSE_MAX} bytes; return a link")
