"""Converts between an event's JSON and a message class that ``protoc`` has generated. Fields are matched by name."""

import base64
import io
import json
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import msgspec
from google.protobuf import json_format
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

from bothends.base.codecs.binary import Need, ParsedBody, encode_exactly
from bothends.base.codecs.schemas import json_schema
from bothends.base.events import EventType
from bothends.core.compatibility import Schema, alternatives
from bothends.errors import ConfigError, Undecodable

_WELL_KNOWN = "google/protobuf/"
_TO_URL = str.maketrans("+/", "-_")
_TOKEN = re.compile(r"""//[^\n]*|/\*.*?(?:\*/|\Z)|"(?:[^"\\]|\\.)*+"?|'(?:[^'\\]|\\.)*+'?|([\w.]+|[{}])""", re.DOTALL)


class ProtobufFormat:
    """The Protobuf encoding of one event class, for a schema registry."""

    kind, content_type = "PROTOBUF", "application/x-confluent-protobuf"
    fingerprint: bytes | None = None

    def __init__(self, event: EventType) -> None:
        self._message = event.codec
        descriptor = self._message.DESCRIPTOR
        file = FileDescriptorProto.FromString(descriptor.file.serialized_pb)
        imports = [name for name in file.dependency if not name.startswith(_WELL_KNOWN)]
        if file.syntax != "proto3" or imports or descriptor.containing_type is not None:
            raise ConfigError(
                f"{descriptor.full_name} cannot be a codec; use a top-level message of a proto3 file that imports only from "
                f"{_WELL_KNOWN}"
            )
        self.text = "\n".join(_file_lines(file)) + "\n"
        self.contract = json_schema(event.cls)
        _add_numbers(self.contract, descriptor)
        # A body begins with the message's path in its file: a count, then indexes. The first message has the short form 0.
        index = [message_type.name for message_type in file.message_type].index(descriptor.name)
        self._path = bytes([*_varint(1), *_varint(index)]) if index else b"\0"
        self._indexes = [index]
        self._messages = len(file.message_type)
        self._floats = bool(re.search(r"\b(double|float|google)\b", self.text))
        self._has_bytes = bool(re.search(r"\b(bytes|BytesValue)\b", self.text))

    def from_json(self, body: bytes) -> bytes:
        if self._has_bytes and (b"+" in body or b"/" in body):
            body = json.dumps(_with_url_alphabet(json.loads(body), self._message.DESCRIPTOR)).encode()
        return self._path + bytes(json_format.Parse(body, self._message()).SerializeToString(deterministic=True))

    def needs_schema(self, payload: bytes, *, ours: bool) -> Need:
        """Returns whether the writer's schema is needed to check that ``payload`` holds the expected Protobuf message.

        A different index path means another message, or a .proto file in another order. An index beyond the end of our file is
        usual if our file is an excerpt of the producer's, so the schema is then optional. A body that bothends wrote (``ours``)
        is identified by its event type.
        """
        if ours or payload.startswith(self._path) or (path := _read_path(io.BytesIO(payload))) == self._indexes:
            return "no"
        return "yes" if path[0] < self._messages else "optional"

    def to_json(self, payload: bytes, written_with: bytes) -> bytes | ParsedBody:
        source = io.BytesIO(payload)
        path = _read_path(source)
        wanted = self._message.DESCRIPTOR.name
        if written_with and path != self._indexes and (name := _names(written_with).get(tuple(path))) != wanted:
            raise Undecodable(
                f"the body is the Protobuf message {name or path[:10]}, not {wanted}; give each message its own event type",
                reason="schema",
            )
        return encode_exactly(_fields(self._message.FromString(source.read()), self.contract), floats=self._floats)


def _read_path(source: io.BytesIO) -> list[int]:
    return [_read_varint(source) for _ in range(_read_varint(source))] or [0]


@lru_cache(maxsize=1000)
def _names(schema: bytes) -> dict[tuple[int, ...], str]:
    """Returns the names of a file's top-level messages by their paths. ``schema`` is text, or a descriptor in base64."""
    if b"{" not in schema:
        names = [message_type.name for message_type in FileDescriptorProto.FromString(base64.b64decode(schema)).message_type]
    else:
        names = []
        depth = 0
        words = [word for word in _TOKEN.findall(schema.decode()) if word]
        for at, word in enumerate(words):
            if word == "{" and depth == 0 and words[at - 2] == "message":
                names.append(words[at - 1])
            depth += (word == "{") - (word == "}")
    return {(index,): name for index, name in enumerate(names)}


def _file_lines(file: Any) -> Iterator[str]:
    """Yields the lines of a .proto file for a file descriptor, without services and options. The registry gets text, because
    Apicurio cannot compare binary descriptors."""
    yield 'syntax = "proto3";'
    if file.package:
        yield f"package {file.package};"
    yield from (f'import "{name}";' for name in file.dependency)
    yield from _type_lines(file.message_type, file.enum_type)


def _type_lines(messages: Any, enums: Any) -> Iterator[str]:
    for message in messages:
        if not message.options.map_entry:
            yield f"message {message.name} {{"
            yield from _field_lines(message)
            yield from _reserved(message, 1)
            yield from _type_lines(message.nested_type, message.enum_type)
            yield "}"
    for enum in enums:
        yield f"enum {enum.name} {{{' option allow_alias = true;' if enum.options.allow_alias else ''}"
        yield from (f"{value.name} = {value.number};" for value in enum.value)
        yield from _reserved(enum, 0)
        yield "}"


def _reserved(owner: Any, beyond: int) -> Iterator[str]:
    """Yields the ``reserved`` statements of a Protobuf message or enum. ``beyond`` is 1 for a message, whose ranges end after
    their last number, and 0 for an enum, whose ranges end at it."""
    for span in owner.reserved_range:
        yield f"reserved {span.start};" if span.start == span.end - beyond else f"reserved {span.start} to {span.end - beyond};"
    yield from (f'reserved "{name}";' for name in owner.reserved_name)


def _field_lines(message: Any) -> Iterator[str]:
    maps: dict[tuple[str, ...], Any]
    maps = {(message.name, nested.name): nested.field for nested in message.nested_type if nested.options.map_entry}
    oneofs: dict[str, list[str]] = {}
    for field in message.field:
        type_name = field.type_name or _scalar(field)
        rest = f"{field.name} = {field.number};"
        if entry := maps.get(tuple(type_name.split(".")[-2:])):
            yield f"map<{_scalar(entry[0])}, {entry[1].type_name or _scalar(entry[1])}> {rest}"
        elif field.proto3_optional:
            yield f"optional {type_name} {rest}"
        elif field.HasField("oneof_index"):
            oneofs.setdefault(message.oneof_decl[field.oneof_index].name, []).append(f"{type_name} {rest}")
        else:
            yield f"{'repeated ' if field.label == field.LABEL_REPEATED else ''}{type_name} {rest}"
    yield from (f"oneof {name} {{ {' '.join(fields)} }}" for name, fields in oneofs.items())


def _scalar(field: Any) -> str:
    return str(FieldDescriptorProto.Type.Name(field.type)).removeprefix("TYPE_").lower()


def _varint(number: int) -> Iterator[int]:
    number *= 2  # zigzag encoding
    while number > 0x7F:
        yield number & 0x7F | 0x80
        number >>= 7
    yield number


def _read_varint(source: io.BytesIO) -> int:
    number = 0
    for shift in range(0, 35, 7):
        byte = source.read(1)[0]
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number // 2
    raise Undecodable("the body does not begin with the index of a Protobuf message")


def _properties(schema: Schema) -> Schema:
    """Returns the field schemas of the class that a JSON Schema describes, looking inside a list, a dict or an optional
    field."""
    for alternative in alternatives(schema):
        if "properties" in alternative:
            return dict(alternative["properties"])
        if isinstance(inner := alternative.get("items") or alternative.get("additionalProperties"), dict):
            return _properties(inner)
    return {}


def _entry(field: Any) -> Any:
    """Returns the field for the values of a map, or None if ``field`` is no map."""
    message = field.message_type
    return message.fields_by_name["value"] if message is not None and message.GetOptions().map_entry else None


def _with_url_alphabet(value: Any, message: Any) -> Any:
    """Rewrites the bytes in the parsed JSON of a message in Base64's URL alphabet. ``json_format`` uses the decoder for that
    alphabet, which warns about ``+`` and ``/``, and will drop them in a future Python."""
    if isinstance(value, str) and message.full_name == "google.protobuf.BytesValue":
        return value.translate(_TO_URL)
    if not isinstance(value, dict) or message.file.name.startswith(_WELL_KNOWN):
        return value

    def rewritten(item: Any, field: Any) -> Any:
        if isinstance(item, list):
            return [rewritten(member, field) for member in item]
        if isinstance(item, dict) and (entry := _entry(field)) is not None:
            return {key: rewritten(member, entry) for key, member in item.items()}
        if field.message_type is not None:
            return _with_url_alphabet(item, field.message_type)
        return item.translate(_TO_URL) if isinstance(item, str) and field.type == field.TYPE_BYTES else item

    fields = message.fields_by_name
    return {name: rewritten(item, fields[name]) if name in fields else item for name, item in value.items()}


def _add_numbers(schema: Schema, descriptor: Any) -> None:
    """Adds each field's type and number to the contract, since a change of either breaks readers."""
    for name, declared in _properties(schema).items():
        field = descriptor.fields_by_name.get(name)
        if field is None:
            raise ConfigError(f"{descriptor.full_name} has no field {name!r}; add it there, or remove it from the event")
        value = _entry(field) or field
        for alternative in alternatives(declared):
            alternative["protobuf"] = f"{_scalar(value)} = {field.number}"
            if value.enum_type is not None:
                alternative["numbers"] = {known.name: known.number for known in value.enum_type.values}
        _check_default(declared, field)
        if value.message_type is not None:
            _add_numbers(declared, value.message_type)


def _check_default(declared: Schema, field: Any) -> None:
    """Raises ConfigError for a default that would never apply: proto3 reads a missing field as zero, unless it is optional."""
    if "default" in declared and not field.has_presence and not field.is_repeated:
        zero = msgspec.to_builtins(_value(field.default_value, field, declared))
        if declared["default"] != zero:
            raise ConfigError(
                f"a message without {field.full_name} would be read as {zero!r}, not as the default {declared['default']!r}; "
                f"mark the field optional in the .proto file, or remove the default"
            )


def _fields(message: Any, schema: Schema) -> dict[str, Any]:
    """Converts a Protobuf message to a dict. ``json_format`` is not used, because it would write 64-bit integers as text and
    leave out fields that were None."""
    values: dict[str, Any] = {}
    properties = _properties(schema)
    for name in properties or message.DESCRIPTOR.fields_by_name:
        field = message.DESCRIPTOR.fields_by_name[name]
        value = getattr(message, name)
        declared = properties.get(name, {})
        if (entry := _entry(field)) is not None:
            values[name] = {key: _value(value[key], entry, declared) for key in sorted(value)}
        elif field.is_repeated:
            values[name] = [_value(item, field, declared) for item in value]
        elif not field.has_presence or message.HasField(name):
            values[name] = _value(value, field, declared)
        elif any(alternative.get("type") == "null" for alternative in alternatives(declared)):
            values[name] = None
    return values


def _value(value: Any, field: Any, schema: Schema) -> Any:
    if field.enum_type is not None:
        if value not in field.enum_type.values_by_number:
            raise Undecodable(
                f"{field.full_name} has the unknown value {value}; upgrade this consumer, then redrive", reason="schema"
            )
        return field.enum_type.values_by_number[value].name
    if field.message_type is None:
        return value
    return json_format.MessageToDict(value) if field.message_type.file.name.startswith(_WELL_KNOWN) else _fields(value, schema)
