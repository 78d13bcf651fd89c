"""Builds the outbox row that sends a reply to the caller of a request. Workers use it, and so does an operator's command that
abandons a request."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from fnmatch import fnmatchcase

import msgspec

from bothends.base.codecs import requests
from bothends.base.codecs.binary import find_mark
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.codecs.requests import EncodedReply
from bothends.base.codecs.stored_values import split_mark, with_mark
from bothends.base.events import queue_of
from bothends.base.ids import uuid7
from bothends.telemetry import logs

_log = logs.get("worker")
_AMQP_NAME_MAX = 255
_ID_MAX = 1_024


def is_over(asked: Mapping[str, bytes], now: str, header: str = requests.DEADLINE) -> bool:
    """Returns whether a request with the headers ``asked`` has a deadline before ``now`` (RFC 3339)."""
    try:
        return datetime.fromisoformat(asked.get(header, b"").decode()) < datetime.fromisoformat(now)
    except ValueError, TypeError:  # The header is missing, or is not a time with a time zone.
        return False


def _find_obstacle(address: str, allowed: Sequence[str]) -> str | None:
    """Returns what must be done before replies can be sent to ``address``, or None if they can."""
    if not any(fnmatchcase(address, pattern) for pattern in allowed):
        return "if this caller may receive replies, add its address to the consumer's reply_to="
    if _reply_queue_of(address) is None and not requests.is_reply_topic(address):
        return "the caller must name a topic or queue that ends with '.replies'"
    return None


def _reply_queue_of(address: str) -> str | None:
    queue = queue_of(address)
    return queue if queue and len(queue.encode()) <= _AMQP_NAME_MAX and requests.is_reply_queue(queue) else None


def can_reply(asked: Mapping[str, bytes], allowed: Sequence[str]) -> bool:
    """Returns whether a command with the headers ``asked`` names an address to which its reply can be sent."""
    address = asked.get(requests.REPLY_TO)
    return address is not None and _find_obstacle(address.decode(errors="replace"), allowed) is None


def reply_row(
    id: str, asked: Mapping[str, bytes], reply: EncodedReply, *, source: str, allowed: Sequence[str], now: str
) -> OutboxRow | None:
    """Returns the outbox row for the reply to the request ``id``, whose headers are ``asked``. Logs a warning and returns None
    if the reply address does not match the patterns in ``allowed``, or is not a reply topic or queue."""
    topic = asked[requests.REPLY_TO].decode(errors="replace")
    if (advice := _find_obstacle(topic, allowed)) is not None:
        _log.warning("reply_undeliverable", request=id, to=topic[:_AMQP_NAME_MAX], do=advice)
        return None
    request_id = asked.get(requests.REQUEST_ID) or asked.get("ce_id") or id.encode()
    headers = [(requests.REQUEST_ID, request_id), (requests.REQUEST_SOURCE, asked.get("ce_source", b""))]
    headers += [(name, asked[name]) for name in ("ce_correlationid", "ce_traceparent") if name in asked]
    if (queue := _reply_queue_of(topic)) is not None:
        topic = requests.TO_QUEUES
        headers.append((requests.REPLY_QUEUE, queue.encode()))
    body, mark = split_mark(reply.body)
    return OutboxRow(
        id=uuid7(),
        source=source,
        type=reply.type,
        topic=topic,
        key=None,
        body=body,
        content_type=reply.content_type,
        time=now,
        version=reply.version,
        attributes={"causationid": id} if id else {},
        headers=[*((name, value) for name, value in headers if len(value) <= _ID_MAX), *mark],
        deliver_at=None,
        delay_s=None,
        strict=False,
        given_id=False,
    )


class BufferedReply(OutboxRow, frozen=True):
    """A reply to a request. It is buffered with the emitted events, so that rolling back a savepoint discards it like them.
    ``source`` and ``id`` are those of the request."""

    key_digest: bytes

    def as_reply(self) -> EncodedReply:
        return EncodedReply(self.type, self.version, with_mark(self.body or b"", find_mark(self.headers)), self.content_type)


def waiting_commands(commands: Sequence[str], headers: Mapping[str, bytes]) -> list[str]:
    """Returns the command types whose consumers are blocked while the handler of a message with these ``headers`` waits:
    the ``commands`` of its own consumer, and those of its callers."""
    try:
        callers = msgspec.json.decode(headers.get(requests.WAITING, b"[]"), type=list[str])
    except msgspec.DecodeError, UnicodeError:  # another program's header of that name
        callers = []
    return sorted({*callers, *commands})
