"""Writes several versions of an event into one message, and reads a message as the version that a handler wants.

The body is the oldest published version, and each newer one is a header (docs/adr/0039).
"""

import inspect
from collections.abc import Iterator
from contextlib import suppress

from bothends.base.codecs.binary import read, read_version, version_mark
from bothends.base.codecs.confluent import as_json
from bothends.base.codecs.foreign import json_in_string
from bothends.base.codecs.json import codec_for, encode, encode_for_redaction
from bothends.base.events import EventType, Tombstone
from bothends.base.versions import chain
from bothends.core.content_hash import content_hash
from bothends.core.error_texts import quote_error
from bothends.core.redaction import VERSION_HEADER
from bothends.errors import InvalidEvent, Undecodable
from bothends.message import Message

DROPPED = sentinel("DROPPED")
"""Stands for an event that an upcaster has dropped. None would be a tombstone."""
NEWER_BYTES_MAX = 100_000
"""The most bytes of all newer versions together. RabbitMQ needs all headers to fit into one frame of 128 KiB."""
_BODY_HASH = "bothends-body-hash"
"""The header that ties the newer versions to the body. After an operator has edited the body, those versions are ignored."""


def encode_all_versions(event: object, declared: EventType) -> tuple[object, int, list[tuple[str, bytes]]]:
    """Returns the oldest published version of ``event``, its number, and the headers with the newer versions."""
    *newer, oldest = chain(declared, "down")
    headers: list[tuple[str, bytes]] = []
    if isinstance(event, Tombstone):
        return event, oldest.version, headers
    for version in newer:
        headers.append((f"{VERSION_HEADER}{version.version}", encode(event)))
        headers += version_mark(version.cls, version.version)
        cast = version.casts["down"]
        event = cast.function(event)
        if type(event) is not cast.older.cls:
            raise InvalidEvent(
                f"the downcaster of {version.cls.__qualname__} returned a {type(event).__qualname__}; return a "
                f"{cast.older.cls.__qualname__}"
            )
    if (size := sum(len(value) for _, value in headers)) > NEWER_BYTES_MAX:
        raise InvalidEvent(
            f"the newer versions of {declared.type} have {size} bytes, the limit is {NEWER_BYTES_MAX}; upgrade its consumers "
            f"first, and publish one version without @downcast"
        )
    return event, oldest.version, [*headers, (_BODY_HASH, _hash(encode(event)))]


def event_of(message: Message, wanted: EventType) -> object:
    """Returns the event in ``message`` as the version ``wanted``, None for a tombstone, or ``DROPPED``. Raises Undecodable."""
    written = message.version or 1
    if message.body is None:
        return None
    if written < wanted.version:
        headers = dict(message.headers)
        newer = headers.get(f"{VERSION_HEADER}{wanted.version}")
        if newer is not None and headers.get(_BODY_HASH) == _hash(message.body):
            return read_version(newer, headers, wanted.cls, wanted.version)
    if written >= wanted.version or (message.version is None and "up" not in wanted.casts):  # no version: the oldest
        if wanted.codec is not None:
            return read(as_json(message.body, message.headers, message.content_type, wanted), message.headers, wanted.cls)
        try:
            if message.headers:
                return read(message.body, message.headers, wanted.cls)
            return codec_for(wanted.cls).decode(message.body)
        except Undecodable:
            # Only a class that refuses the string gets the JSON inside it. The message keeps its body, and so its hash.
            if (inner := json_in_string(message.body)) is None:
                raise
        return read(inner, message.headers, wanted.cls)
    cast = wanted.casts.get("up")
    if cast is None:
        raise Undecodable(
            f"{message.type} has version {written}, but the oldest version that this consumer can read is {wanted.version}; "
            "write a function with @upcast, then redrive",
            reason="schema",
        )
    old = event_of(message, cast.older)
    if old is DROPPED:
        return DROPPED
    name = f"the upcaster of {message.type} to version {wanted.version}"
    try:
        new = cast.function(old)
    except Exception as error:
        raise Undecodable(f"{name} raised {quote_error(error)}", reason="schema") from error
    if new is None and cast.may_drop:
        return DROPPED
    if inspect.iscoroutine(new):
        new.close()
        raise Undecodable(f"{name} is asynchronous; write it with def and without I/O, then redrive", reason="schema")
    if not isinstance(new, wanted.cls):
        raise Undecodable(
            f"{name} returned a {type(new).__qualname__}; return a single {wanted.cls.__qualname__} (to drop events, set "
            "may_drop=True; to split an event, emit the parts from a handler)",
            reason="schema",
        )
    return new


def readings(message: Message, wanted: EventType) -> Iterator[tuple[str, bytes]]:
    """Yields the event as JSON in each version up to ``wanted`` in which it can be read, as version headers, so that redaction
    can search them. Errors may quote any of these versions, and an upcaster or a codec may give a value a field name that it
    does not have in the body."""
    for version in chain(wanted, "up"):
        if version.codec is not None or "up" in version.casts:
            with suppress(Undecodable, InvalidEvent):  # then only patterns and functions can find the values
                if (message.version or 1) <= version.version and (event := event_of(message, version)) is not DROPPED:
                    yield f"{VERSION_HEADER}{version.version}", encode_for_redaction(event)


def _hash(body: bytes) -> bytes:
    return content_hash(body).hex().encode()
