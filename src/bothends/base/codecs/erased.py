"""Defines what ``bothends erase`` leaves in place of content. Earlier releases read each of these as a failure (ADR 74)."""

import msgspec

from bothends.base.codecs.requests import failure

ERROR = "an operator has erased its content"
"""The error text that is stored for an erased dead letter, outside call or task."""
REPLY = failure("erased", "an operator has erased the request and its reply; it may have been carried out")
NOT_BEGUN_REPLY = failure("dropped", "an operator has dropped the request before it began, so it was not carried out")
"""The reply to a request that was erased or dropped before it began. Sagas of all releases treat it as a refusal."""
RESULT = msgspec.msgpack.encode(REPLY)
"""The result in an erased inbox row. It is encoded as a stored reply, and is not JSON."""
