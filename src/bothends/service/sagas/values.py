"""Encodes the messages and the state of a saga instance for storage, and decodes them as the current classes."""

from collections.abc import Iterator
from typing import Any

import msgspec

from bothends.base.codecs.binary import mark_of, marked
from bothends.base.codecs.casts import DROPPED, event_of, readings
from bothends.base.codecs.json import encode
from bothends.base.codecs.outbox_rows import LIMITS, outbox_row
from bothends.base.events import EventType, default_topic_of, describe
from bothends.errors import InvalidEvent, Transient, Undecodable
from bothends.message import Message
from bothends.stores.sagas.instance import EncodedSagaValue

_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def pack_outgoing(message: object, service: str) -> EncodedSagaValue:
    """Validates and encodes a message that a saga will send. Raises the same errors as ``Outbox.add``."""
    row = outbox_row(message, service, default_topic_of(service), derived_id="")
    describe(type(message))
    key = None if row.key is None else row.key.decode()
    return EncodedSagaValue(
        row.type, row.version, row.body or b"", row.topic, key, tuple(row.headers), row.content_type, row.strict
    )


def pack_value(value: object, declared: EventType) -> EncodedSagaValue:
    headers = marked((), mark_of(declared.cls))  # a later release's class may write bytes in another way
    return EncodedSagaValue(declared.type, declared.version, encode(value), headers=tuple(headers))


def unpack(packed: EncodedSagaValue, declared: EventType) -> Any:
    """Decodes a stored saga value and applies its upcasters. Returns ``DROPPED`` if an upcaster drops it. Raises Undecodable,
    and Transient if a newer release stored it."""
    if packed.version > declared.version:
        raise Transient(
            f"{packed.type} is stored with version {packed.version}, but this code only supports versions up to "
            f"{declared.version}; a worker of the newer release must handle it"
        )
    return event_of(_as_message(packed), declared)


def list_readings(packed: EncodedSagaValue, declared: EventType | None) -> Iterator[bytes]:
    """Yields a stored saga value's body, and then its JSON after the codec and each upcaster, for redaction to search."""
    yield packed.body
    if declared is not None and (packed.version != declared.version or declared.codec is not None):
        yield from (body for _, body in readings(_as_message(packed), declared))


def _as_message(packed: EncodedSagaValue) -> Message:
    return Message("", "", packed.type, headers=packed.headers, body=packed.body, version=packed.version)


def unpack_state(packed: EncodedSagaValue | None, declared: EventType) -> Any:
    state = declared.cls() if packed is None else unpack(packed, declared)
    if state is DROPPED:
        raise Undecodable(f"an upcaster dropped the state {declared.type}; the upcaster must return a value", reason="schema")
    return state


def pack_state(state: object, declared: EventType, before: EncodedSagaValue | None) -> EncodedSagaValue:
    """Encodes a saga's state for storage. Keeps the fields of ``before``, the stored state, that the class does not know, since
    in a rolling release they belong to newer workers."""
    if type(state) is not declared.cls:
        raise InvalidEvent(f"the state is a {type(state).__qualname__}; set it to a {declared.cls.__qualname__}")
    packed = pack_value(state, declared)
    if len(packed.body) > LIMITS.event_bytes:
        raise InvalidEvent(
            f"the state has {len(packed.body)} bytes, the limit is {LIMITS.event_bytes}; store large content elsewhere, and "
            "keep references in the state"
        )
    if before is None or before.body == packed.body or not (unknown := find_unknown_fields(before, declared)):
        return packed
    return msgspec.structs.replace(packed, body=msgspec.json.encode(unknown | _fields(packed.body)))


def find_unknown_fields(state: EncodedSagaValue, declared: EventType) -> dict[str, msgspec.Raw]:
    """Returns the fields of a stored saga state that the current class does not know. Returns none if the version differs,
    since an upcaster then decides about them."""
    if state.version != declared.version or state.body[:1] != b"{":
        return {}
    known = _fields(encode(unpack_state(state, declared)))
    return {name: value for name, value in _fields(state.body).items() if name not in known}
