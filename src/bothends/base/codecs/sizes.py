"""Refuses an event that is too large for the service's broker, by the limits in ``base/config/schemes.py``."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import parse_qsl

from bothends.base.codecs.confluent import SCHEMA, SUBJECT
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.config.schemes import SCHEMES, BrokerSizeLimit
from bothends.base.config.urls import parts_of
from bothends.errors import ConfigError, InvalidEvent

SMALL = 8_000
"""An event with at most so many bytes of body and own headers fits every broker, whatever its key and attributes."""
REPLY_BYTES = 8_000
"""Bytes that are reserved for the headers and the source that a reply gets after its handler has ended."""
_LATER_BYTES = 1_000
"""Bytes that are reserved for the envelope's fixed headers, and for what is added after the check: a trace's parent and a
request's reply address."""
_CONTROLS = bytes(set(range(32)) - set(b"\t\n\r"))


class BrokerSizeLimitChecker:
    """Checks events against the message size limit of a service's broker. ``url`` is called once, for the first event that is
    not small."""

    def __init__(self, url: Callable[[], str | None]) -> None:
        self._url = url
        self._known = False
        self._limit: BrokerSizeLimit | None = None

    def check(self, row: OutboxRow, more: int = 0) -> None:
        """Raises InvalidEvent if the broker would refuse this event with ``more`` bytes of headers."""
        if len(row.body or b"") + sum([4 * len(name) + len(value) for name, value in row.headers]) <= SMALL:
            return
        if not self._known:
            self._limit = _limit_of(self._url())
            self._known = True
        if (limit := self._limit) is None:
            return
        head = _head_bytes(row, limit) + more
        if limit.head_bytes is not None and head > limit.head_bytes:
            raise InvalidEvent(
                f"{row.type}: key and headers need {head} bytes on {limit.name}, whose limit for them is {limit.head_bytes}; "
                f"move the content of large headers into the body"
            )
        body = row.body or b""
        encoded = limit.text_only and not _is_text(body)
        if (size := head + ((len(body) + 2) // 3 * 4 if encoded else len(body))) > limit.bytes:
            how = " (the body as base64, since it is no text)" if encoded else ""
            higher = f", or set {limit.option} in the broker's URL if it takes more" if limit.option else ""
            raise InvalidEvent(
                f"{row.type}: body, key and headers need {size} bytes{how} on {limit.name}, whose limit is {limit.bytes}; keep "
                f"the content elsewhere and add a reference to it{higher}"
            )


def _limit_of(url: str | None) -> BrokerSizeLimit | None:
    if url is None or (limit := SCHEMES[url.partition("://")[0]].size) is None:
        return None
    option_value = dict(parse_qsl(parts_of(url)[3])).get(limit.option)
    if option_value is None:
        return limit
    if not (option_value.isascii() and option_value.isdigit() and len(option_value) < 10):
        raise ConfigError(f"the broker URL's option {limit.option} is a number of bytes, not {option_value!r:.40}")
    return limit._replace(bytes=int(option_value))


def _head_bytes(row: OutboxRow, limit: BrokerSizeLimit) -> int:
    """Returns an upper estimate of the bytes that an event needs besides its body. A relay sends the key twice and no schema,
    and these brokers may need base64 for a header."""
    texts = [row.id, row.source, row.type, row.content_type or "", *row.attributes.values()]
    event_headers = [(name, value) for name, value in row.headers if name not in (SCHEMA, SUBJECT)]
    size = _LATER_BYTES + 2 * len(row.key or b"") + sum(len(text.encode()) for text in texts)
    headers_size = sum(len(name.encode()) + len(value) + 16 for name, value in event_headers)
    return 2 * (size + headers_size) if limit.text_only else size + headers_size * 4 // 3


def _is_text(body: bytes) -> bool:
    """Returns whether ``body`` is UTF-8 of the characters that XML allows, and more than white space."""
    try:
        text = body.decode()
    except UnicodeDecodeError:
        return False
    return len(body.translate(None, _CONTROLS)) == len(body) and not ("\ufffe" in text or "\uffff" in text or text.isspace())
