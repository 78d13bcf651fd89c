"""Makes an Avro schema from an event's class, and converts between its JSON and Avro.

Bodies are read with the writer's schema alone. Avro's own schema resolution would turn an unknown enum symbol into the enum's
default, so a new payment method could silently become an old one.
"""

from __future__ import annotations

import io
import json
import re
from functools import lru_cache
from typing import Any

import fastavro
import msgspec
from fastavro.read import LOGICAL_READERS
from fastavro.schema import fingerprint, to_parsing_canonical_form

from bothends.base.codecs.binary import Need, ParsedBody, UnreadableValue, as_parsed, encode_exactly
from bothends.base.codecs.schemas import json_schema
from bothends.base.events import EventType
from bothends.core.compatibility import Schema, alternatives
from bothends.core.error_texts import describe_error
from bothends.errors import ConfigError, Undecodable

_PRIMITIVES = {"string": "string", "integer": "long", "number": "double", "boolean": "boolean", "null": "null"}
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)


class AvroFormat:
    """The Avro encoding of one event class, for a schema registry."""

    kind, content_type = "AVRO", "application/x-confluent-avro"

    def __init__(self, event: EventType) -> None:
        self.contract = json_schema(event.cls)
        self.text = json.dumps(_type(self.contract, re.sub(r"\W|^\d", "_", event.type, flags=re.ASCII)))
        try:
            self._schema = _parsed(self.text.encode())
        except Undecodable as error:
            raise ConfigError(f"{event.cls.__qualname__}: {error}; change that field, or use codec='json-schema'") from error
        self.fingerprint: bytes | None = fingerprint_of(self.text.encode())

    def from_json(self, body: bytes) -> bytes:
        out = io.BytesIO()
        fastavro.schemaless_writer(out, self._schema, msgspec.json.decode(body))
        return out.getvalue()

    def needs_schema(self, payload: bytes, *, ours: bool) -> Need:
        return "yes"

    def to_json(self, payload: bytes, written_with: bytes) -> bytes | ParsedBody:
        try:
            value = _read(payload, _parsed(written_with), "strict")
        except ValueError, ArithmeticError:  # perhaps in a field that the event does not have
            return as_parsed(_read(payload, _tolerant(written_with), "surrogateescape"))
        return encode_exactly(value, floats=b'"double"' in written_with or b'"float"' in written_with)


def _read(payload: bytes, schema: Any, unicode_errors: str) -> Any:
    source = io.BytesIO(payload)
    value = fastavro.schemaless_reader(source, schema, None, handle_unicode_errors=unicode_errors)
    if source.read(1):
        raise Undecodable(
            "the body is longer than its Avro schema says: it was written with a different schema", reason="schema"
        )
    return value


@lru_cache(maxsize=1000)
def _tolerant(text: bytes) -> Any:
    """Parses an Avro schema so that a logical type whose value Python cannot hold is read as ``UnreadableValue`` instead of
    raising."""

    def wrapped(part: dict[str, Any]) -> dict[str, Any]:
        known = f"{part.get('type')}-{part.get('logicalType')}"
        return part | {"logicalType": "bothends", "reader": known} if known in LOGICAL_READERS else part

    return fastavro.parse_schema(json.loads(text, object_hook=wrapped))


def _read_logical(value: Any, schema: Any, reader_schema: Any) -> Any:
    readers: dict[str, Any] = LOGICAL_READERS
    try:
        return readers[schema["reader"]](value, schema, reader_schema)
    except ValueError, ArithmeticError:
        return UnreadableValue()


LOGICAL_READERS.update({f"{avro_type}-bothends": _read_logical for avro_type in ("int", "long", "string", "bytes", "fixed")})


@lru_cache(maxsize=1000)
def _parsed(text: bytes) -> Any:
    try:
        return fastavro.parse_schema(json.loads(text))
    except Exception as error:
        raise Undecodable(f"the schema is not a complete Avro schema: {describe_error(error)}", reason="schema") from error


def fingerprint_of(text: bytes) -> bytes:
    """Returns Avro's standard fingerprint, which is the same however a registry formats the text. Raises Undecodable."""
    return fingerprint(to_parsing_canonical_form(_parsed(text)), "CRC-64-AVRO").encode()


def _type(schema: Schema, name: str) -> Any:
    """Returns the Avro type for a JSON Schema. Records and enums are named by their path, so a class can be renamed."""
    members = sorted(alternatives(schema), key=lambda member: member.get("type") == "null")
    if len(members) > 1:
        union = [_type(member, f"{name}__{number}" if number else name) for number, member in enumerate(members)]
        if "default" in schema:  # it must belong to the first member
            union.sort(key=lambda member: not fastavro.validate(schema["default"], member, raise_errors=False))
        return [member for number, member in enumerate(union) if member not in union[:number]]
    json_type = schema.get("type")
    values = schema.get("enum")
    if values and all(isinstance(value, str) for value in values):
        return {"type": "enum", "name": name, "symbols": values} if all(map(_NAME.fullmatch, values)) else "string"
    if values and all(type(value) is int for value in values):
        return "long"
    if json_type in _PRIMITIVES:
        return _PRIMITIVES[json_type]
    if isinstance(schema.get("items"), dict):
        return {"type": "array", "items": _type(schema["items"], name)}
    if "properties" in schema and all(map(_NAME.fullmatch, schema["properties"])):
        return {
            "type": "record",
            "name": name,
            "fields": [
                {"name": field, "type": _type(field_schema, f"{name}__{field}")}
                | ({"default": field_schema["default"]} if "default" in field_schema else {})
                for field, field_schema in schema["properties"].items()
            ],
        }
    if isinstance(schema.get("additionalProperties"), dict):
        return {"type": "map", "values": _type(schema["additionalProperties"], name)}
    raise ConfigError(
        f"{name.replace('__', '.')} has no Avro type; avoid Any, fixed tuples, classes that contain themselves and field "
        "names with characters other than A-Z a-z 0-9 _, or use codec='json-schema'"
    )
