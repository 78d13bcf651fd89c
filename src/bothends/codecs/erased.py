"""Defines what ``bothends erase`` leaves in place of content. Earlier releases read each of these as a failure (ADR 74)."""

from __future__ import annotations

import msgspec

from bothends.codecs.requests import failure

__all__ = ["ERROR", "REPLY", "RESULT"]

ERROR = "an operator has erased its content"
"""The error of a dead letter, of an outside call and of a task."""
REPLY = failure("erased", "an operator has erased the request and its reply; it may have been carried out")
RESULT = msgspec.msgpack.encode(REPLY)
"""The result in an inbox row. It is a stored reply, and no JSON."""
