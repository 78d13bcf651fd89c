"""Declares the consumer that stores the replies to a service's requests."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from bothends.base.codecs.binary import find_mark
from bothends.base.codecs.foreign import ForeignJson
from bothends.base.codecs.requests import REQUEST_ID, REQUEST_SOURCE, EncodedReply, is_reply_topic
from bothends.base.codecs.stored_values import with_mark
from bothends.base.events import event
from bothends.core.retry import BUILT_IN_RETRY
from bothends.errors import ConfigError
from bothends.message import Message, Record
from bothends.stores import open_store
from bothends.stores.caller_transaction import join
from bothends.stores.requests.request_rows import record_reply
from bothends.telemetry import logs

_TYPE = "bothends.reply"
_log = logs.get("worker")
_store = cache(open_store)

Reply = EncodedReply
"""The names in a handler's code are part of the checksum by which workers recognise their application. With another name in
``store_reply``, ``health`` would report two applications during a rolling upgrade."""


@event(_TYPE)
class _RawReplyBody(bytes):
    """The undecoded body of any record in the reply topic. The caller that waits for the reply decodes it."""


class _SingleTypeReplyFormat(ForeignJson):
    """The format of the reply topic. It gives every record, even a CloudEvent, the single type that the reply consumer handles,
    and leaves the headers unchanged. The body is in the form in which it is stored."""

    def message(self, record: Record) -> Message:
        topic, partition, offset = record.origin
        body = record.value and with_mark(record.value, find_mark(record.headers))
        return Message(f"{partition}:{offset}:{record.log}", f"topic:{topic}", _TYPE, headers=record.headers, body=body)


def declare_replies(consumer: Callable[..., Any], topic: str, source: str, schema: str) -> None:
    """Declares the built-in consumer ``replies``, which stores each reply in its request's row. ``consumer`` is the method
    ``Service.consumer``. It needs no inbox, because the request's row recognises and counts duplicates."""
    if not is_reply_topic(str(topic)):
        raise ConfigError(f"replies={topic!r} cannot be used; give the name of a topic that ends with '.replies'")

    def store_reply(body: bytes | None, ctx: Any) -> None:
        headers = {name: value.decode(errors="replace").replace("\0", "\ufffd") for name, value in ctx.message.headers}
        by_bothends = REQUEST_ID in headers
        id = headers.get(REQUEST_ID if by_bothends else "ce_correlationid", "")
        version = headers.get("ce_dataversion", "")
        reply = Reply(
            headers.get("ce_type", "") if by_bothends else "",
            int(version[:9]) if version.isdecimal() else 1,
            bytes(body or b""),
        )
        if headers.get(REQUEST_SOURCE, source) != source or not join(
            ctx.connection, lambda dialect: record_reply(_store(f"{dialect}://", schema).admin, source, id, reply)
        ):
            _log.warning("reply_unexpected", request=id, effect="this service knows no such request; the reply is dropped")

    any_reply = _SingleTypeReplyFormat(id=ForeignJson.POSITION, type=_TYPE)
    replies = consumer("replies", topic=topic, format=any_reply, inbox=False, retry=BUILT_IN_RETRY)
    replies.built_in = True
    replies.handle(_RawReplyBody)(store_reply)
