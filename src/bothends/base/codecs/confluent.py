"""Writes and reads Confluent's wire format: a zero byte, the schema's id in four bytes, then Avro, Protobuf or JSON.

This module does no I/O. ``add`` writes the id 0 and puts the schema into a header; the relay exchanges that header for the real
id (docs/adr/0040). Values pass through the JSON codec both ways, so its checks hold for every format. Other producers may
put the id into a header instead.
"""

import json
from codecs import BOM_UTF8
from collections.abc import Iterator
from functools import lru_cache
from typing import Protocol
from uuid import UUID

import msgspec

from bothends.base.codecs.binary import Need, ParsedBody
from bothends.base.codecs.json import codec_for
from bothends.base.codecs.schemas import json_schema
from bothends.base.events import EventType
from bothends.core.compatibility import Schema, alternatives
from bothends.core.content_hash import canonical
from bothends.core.error_texts import describe_error, quote_error
from bothends.errors import BothendsError, InvalidEvent, MissingExtra, Undecodable
from bothends.message import Headers

NO_ID = bytes(5)
SCHEMA = "bothends-schema"
"""The header with the schema's text. Outbox rows, parked messages and dead letters have it."""
SUBJECT = "bothends-subject"
"""The last header of an outbox row that needs a schema id. It has the schema's type, a space, and the subject. The header
``SCHEMA`` comes before it."""
FINGERPRINT = "bothends-fingerprint"
"""The header by which a consumer notices that its registry has another Avro schema under the message's id."""
_ID_HEADER = "__value_schema_id"
"""The header in which other producers may send what otherwise begins the body: a zero and the id, or a one and a GUID; then,
for Protobuf, the message's path."""
_ID_ENDS = {b"\0": len(NO_ID), b"\1": 17}


class SchemaNeeded(Undecodable):
    """A body cannot be read until the registry has supplied the schema that it was written with. With ``optional``, the schema
    is needed only for a check, and without a registry an empty header ``SCHEMA`` stands in for it."""

    def __init__(self, id: int | UUID, fingerprint: bytes | None, *, optional: bool) -> None:
        text = f"the body was written with schema {id}, which only a worker with a registry_url can fetch"
        super().__init__(text, reason="schema")
        self.id = id
        self.fingerprint = fingerprint
        self.optional = optional


class SchemaRegistryFormat(Protocol):
    """Encodes one event class in a schema registry's format: Avro, Protobuf or JSON Schema. ``kind`` and ``text`` are sent to
    the registry, and ``contract`` is written to the contract file."""

    kind: str
    text: str
    contract: Schema
    content_type: str
    fingerprint: bytes | None
    """The value of the header ``FINGERPRINT``, if the format has one."""

    def from_json(self, body: bytes) -> bytes: ...
    def needs_schema(self, payload: bytes, *, ours: bool) -> Need: ...
    def to_json(self, payload: bytes, written_with: bytes) -> bytes | ParsedBody: ...


class _JsonSchemaFormat:
    """The JSON Schema format for a schema registry. It registers a closed schema, which allows no other fields, because in
    their usual mode, BACKWARD, registries refuse to add an optional field to an open schema."""

    kind, content_type = "JSON", "application/x-confluent-json"
    fingerprint: bytes | None = None

    def __init__(self, event: EventType) -> None:
        self.contract = json_schema(event.cls)
        for object_schema in _objects(self.contract):
            object_schema.setdefault("additionalProperties", False)
        self.text = json.dumps({"$schema": "http://json-schema.org/draft-07/schema#", "title": event.type} | self.contract)

    def from_json(self, body: bytes) -> bytes:
        return body

    def needs_schema(self, payload: bytes, *, ours: bool) -> Need:
        return "no"

    def to_json(self, payload: bytes, written_with: bytes) -> bytes:
        return payload


def _objects(schema: Schema) -> Iterator[Schema]:
    """Yields the schema of every object nested in ``schema``. Also rewrites tuples in place for draft 7, which all registries
    support."""
    for alternative in alternatives(schema):
        inner = [
            *alternative.get("properties", {}).values(),
            *alternative.get("prefixItems", ()),
            alternative.get("items"),
            alternative.get("additionalProperties"),
        ]
        if "prefixItems" in alternative:
            alternative["items"] = alternative["prefixItems"]
        if "properties" in alternative:
            yield alternative
        for part in inner:
            if isinstance(part, dict):
                yield from _objects(part)


@lru_cache(maxsize=4096)
def format_of(event: EventType) -> SchemaRegistryFormat:
    """Returns the registry format (Avro, Protobuf or JSON Schema) that ``event`` declares. Raises ConfigError if that format
    cannot carry the class, and MissingExtra if its library is not installed."""
    if event.codec == "json-schema":
        return _JsonSchemaFormat(event)
    if event.codec != "avro":
        from bothends.base.codecs.protobuf import ProtobufFormat

        return ProtobufFormat(event)
    try:
        from bothends.base.codecs.avro import AvroFormat
    except ImportError as error:
        raise MissingExtra("codec='avro'", "avro") from error
    return AvroFormat(event)


def subject_of(event: EventType, topic: str) -> str:
    """Returns the schema registry subject for one version of one event type. Each gets its own, because a topic carries several
    types and a new version is incompatible."""
    return f"{topic}-{event.type}.v{event.version}"


def framed(body: bytes, event: EventType, topic: str) -> tuple[bytes, str, Headers]:
    """Converts a JSON body to Confluent's wire format. Returns the body, the content type and the last headers of the outbox
    row. Raises InvalidEvent if a value would not survive the conversion."""
    format = format_of(event)
    codec = codec_for(event.cls)
    schema = format.text.encode()
    name = event.cls.__qualname__
    try:
        payload = format.from_json(body)
        back = format.to_json(payload, schema)
        if isinstance(back, ParsedBody):
            raise ValueError("a number would become infinite")
        sent, got = (
            (body, back) if body == back else (canonical(codec.encode(codec.decode(json_body))) for json_body in (body, back))
        )
    except Exception as error:
        raise InvalidEvent(f"{name} does not fit its {format.kind} schema: {describe_error(error)}") from error
    if sent != got:
        before = msgspec.json.decode(sent)
        after = msgspec.json.decode(got)
        fields = ", ".join(field for field in before | after if before.get(field, ...) != after.get(field, ...))
        raise InvalidEvent(
            f"{name}.{fields}: the value would change when it is encoded and decoded; give the field a {format.kind} type "
            "that holds this value"
        )
    subject = f"{format.kind} {subject_of(event, topic)}".encode()
    fingerprint_headers = [] if format.fingerprint is None else [(FINGERPRINT, format.fingerprint)]
    return NO_ID + payload, format.content_type, [*fingerprint_headers, (SCHEMA, schema), (SUBJECT, subject)]


def as_json(body: bytes, headers: Headers, content_type: str | None, event: EventType) -> bytes | ParsedBody:
    """Converts a body in Confluent's wire format to JSON. A body without a schema id is JSON already, as after ``dead edit``.
    Raises Undecodable."""
    format = format_of(event)
    header_values = dict(headers)
    ours = content_type == format.content_type
    if not ours and format.kind != "JSON" and (begin := header_values.get(_ID_HEADER)) is not None and not _is_object(body):
        end = _ID_ENDS.get(begin[:1])
        if end is None or len(begin) < end:
            raise Undecodable(f"the header {_ID_HEADER} has neither a schema's id nor its GUID")
        body = begin + body
    elif len(body) < (end := len(NO_ID)) or body[0]:
        return body
    payload = body[end:]
    try:
        need = format.needs_schema(payload, ours=ours)
        if need != "no" and SCHEMA not in header_values:
            id = UUID(bytes=body[1:end]) if body[0] else int.from_bytes(body[1:end], signed=True)
            raise SchemaNeeded(id, header_values.get(FINGERPRINT), optional=need == "optional")
        return format.to_json(payload, b"" if need == "no" else header_values[SCHEMA])
    except BothendsError:
        raise
    except Exception as error:  # the libraries raise errors of many kinds for damaged bytes
        raise Undecodable(f"the body cannot be read as {format.kind}: {quote_error(error)}") from error


def _is_object(body: bytes) -> bool:
    try:
        msgspec.json.decode(body.removeprefix(BOM_UTF8), type=dict[str, msgspec.Raw])
    except msgspec.DecodeError, ValueError, RecursionError:
        return False
    return True
