"""Defines what ``bothends erase`` leaves in place of content. Earlier releases read each of these as a failure (ADR 74)."""

import msgspec

from bothends.base.codecs import resent
from bothends.base.codecs.requests import failure
from bothends.message import Headers, Record

ERROR = "an operator has erased its content"
"""The error text that is stored for an erased dead letter, outside call or task."""
REPLY = failure("erased", "an operator has erased the request and its reply; it may have been carried out")
NOT_BEGUN_REPLY = failure("dropped", "an operator has dropped the request before it began, so it was not carried out")
"""The reply to a request that was erased or dropped before it began. Sagas of all releases treat it as a refusal."""
RESULT = msgspec.msgpack.encode(REPLY)
"""The result in an erased inbox row. It is encoded as a stored reply, and is not JSON."""
TYPE = "bothends.erased"
"""The event type of a record that was blanked at the broker."""
_TYPE_HEADER = ("ce_type", TYPE.encode())
_FOR_NOBODY = resent.encode(resent.ResentEventHeader("erased", first=0.0, sent=0.0, to=[]))
"""The header of a copy that is meant for no consumer. It makes a worker of an earlier release ignore a blanked record even
where it would reject an unknown type, or read the record with a format."""


def blank_headers(source: str, id: str) -> Headers:
    """Returns the headers of a blanked record, which has neither key nor body."""
    return [("ce_specversion", b"1.0"), ("ce_id", id.encode()), ("ce_source", source.encode()), _TYPE_HEADER, _FOR_NOBODY]


def is_blank(record: Record) -> bool:
    return record.value is None and _TYPE_HEADER in record.headers


def is_notice(record: Record) -> bool:
    """Returns whether the record is a reply that only tells a caller of an erasure, and so has no content."""
    return record.value in (REPLY.body, NOT_BEGUN_REPLY.body)
