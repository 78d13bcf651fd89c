"""Defines what ``bothends erase`` leaves in place of content. Earlier releases read each of these as a failure (ADR 74)."""

from __future__ import annotations

import msgspec

from bothends.codecs.requests import failure

__all__ = ["ERROR", "NOT_BEGUN_REPLY", "REPLY", "RESULT"]

ERROR = "an operator has erased its content"
"""The error of a dead letter, of an outside call and of a task."""
REPLY = failure("erased", "an operator has erased the request and its reply; it may have been carried out")
NOT_BEGUN_REPLY = failure("dropped", "an operator has dropped the request before it began, so it was not carried out")
"""The reply to a request that was erased or dropped while it was not begun. Sagas of all releases take it for a refusal."""
RESULT = msgspec.msgpack.encode(REPLY)
"""The result in an inbox row. It is a stored reply, and no JSON."""
