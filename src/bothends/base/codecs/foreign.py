"""ForeignJson: reads and writes the JSON envelopes of producers and consumers that do not use CloudEvents."""

from __future__ import annotations

import copy
import re
from codecs import BOM_UTF8
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from bothends.base.codecs.cloudevents import ATTRIBUTE_MAX, STRUCTURED, from_record, is_name
from bothends.base.events import VERSION_MAX
from bothends.core.content_hash import canonical, content_hash
from bothends.errors import ConfigError, InvalidEvent, Undecodable
from bothends.message import Message, Record

type Rule = str | Callable[[Message], str]
_Fields = dict[str, msgspec.Raw]
_UNITS = {"ms": timedelta(milliseconds=1), "s": timedelta(seconds=1)}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NUMBER = re.compile(r"-?[0-9]{1,40}(\.[0-9]{1,40})?([eE][-+]?[0-9]{1,2})?")


def _position(message: Message) -> str:
    """Makes a message id from the message's position in the broker: topic, partition, offset and the topic's id."""
    position = f"{message.topic}:{message.partition}:{message.offset}"
    return f"{position}:{message.log}" if message.log else position


def _body_hash(message: Message) -> str:
    """Makes an id from the body of ``message``."""
    return content_hash(message.body).hex()


def _cloud_event(record: Record) -> Message | None:
    """Returns the record's event if it declares itself a CloudEvent, and is a complete one."""
    declared = any(name.lower() == "ce_specversion" or value.startswith(STRUCTURED.encode()) for name, value in record.headers)
    try:
        return from_record(record) if declared else None
    except Undecodable:
        return None


class ForeignJson:
    """Describes a JSON message format other than CloudEvents, by naming the fields that hold the id, type, source, time and
    data.

    ``id``, ``key``, ``time`` and ``version`` are field names, or functions that take the message (whose body is then the whole
    record). ``type`` and ``source`` are constants or functions; use ``type_field`` and ``source_field`` to name a field
    instead. ``data`` names the field that holds the event itself; without ``data``, the event is the whole object. Use dots to
    reach into nested objects and lists: ``"headers.traceId"``, ``"messageType.0"``. Set ``time_unit`` to ``"ms"`` or ``"s"`` if
    the time is a number since 1970; otherwise the time is a string. A key or version such as ``2.0`` is read as an integer.
    ``source`` defaults to ``topic:<name>``. If ``key`` is not given, or the field is absent, the record's own key is used for
    ordering. The record, or any field, may hold its JSON inside a JSON string.

    Deduplication is only as reliable as the id. ``ForeignJson.POSITION`` uses the record's position (topic, partition, offset
    and the topic's id) as the id, so a message that a producer sends twice is handled twice. A topic that was deleted and
    recreated has a new topic id. ``ForeignJson.BODY_HASH`` treats equal bodies as one event, so of two distinct events with the
    same body, only one is handled.

    A CloudEvent in the same topic keeps its own id, source and type, so the inbox still recognises it after you add a format.

    Raises ConfigError if a name other than ``key`` and ``time`` is empty, if both or neither of ``type`` and ``type_field`` are
    given, or if both ``source`` and ``source_field`` are given.
    """

    POSITION: Final[Callable[[Message], str]] = staticmethod(_position)
    BODY_HASH: Final[Callable[[Message], str]] = staticmethod(_body_hash)
    _every_record = False

    def __init__(
        self,
        *,
        id: Rule,
        type: Rule | None = None,
        type_field: str | None = None,
        version: Rule | None = None,
        key: Rule | None = None,
        time: Rule | None = None,
        time_unit: Literal["ms", "s"] | None = None,
        source: Rule | None = None,
        source_field: str | None = None,
        data: str | None = None,
    ) -> None:
        names = (id, type, type_field, version, source, source_field, data)
        if "" in names or (type is None) == (type_field is None) or (source is not None and source_field is not None):
            raise ConfigError(
                "ForeignJson: id and exactly one of type and type_field are required, source and source_field cannot be used "
                "together, and only key and time may be empty"
            )
        if time_unit not in (None, *_UNITS):
            raise ConfigError(f"ForeignJson: time_unit must be 'ms' or 's', not {time_unit!r}")
        self.id = id
        self.version = version
        self.key = key
        self.time = time
        self.time_unit = time_unit
        self.data = data
        self.type = type
        self.type_field = type_field
        self.source = source
        self.source_field = source_field

    # Reading

    def message(self, record: Record) -> Message:
        """Reads the event in ``record``.

        Raises ``Undecodable``, with the reason ``no_id`` if the id is missing, empty or neither text nor a whole number,
        else ``undecodable``.
        """
        native = None if self._every_record else _cloud_event(record)
        if native is not None and self._is_native(record, native):
            return native
        fields = self._fields(record)
        topic, partition, offset = record.origin
        constant = self.type if isinstance(self.type, str) else ""
        message = Message(
            id="",
            source=f"topic:{topic}",
            type=constant,
            key=record.key,
            headers=record.headers,
            body=record.value,
            content_type="application/json",
            topic=topic,
            partition=partition,
            offset=offset,
            log=record.log,
        )
        if not constant:
            message = replace(message, type=_required_value(message, fields, "type", self.type_field or self.type))
        if self.source_field is not None or callable(self.source):
            message = replace(message, source=_required_value(message, fields, "source", self.source_field or self.source))
        elif self.source is not None:
            message = replace(message, source=self.source)
        key = _apply_rule(message, fields, "key", self.key)
        time = _apply_rule(message, fields, "time", self.time)
        version = _apply_rule(message, fields, "version", self.version)
        message = replace(
            message,
            key=record.key if key is None else key.encode("utf-8", "surrogatepass"),
            time=time if time is None or self.time_unit is None else _as_text(time, _UNITS[self.time_unit]),
            version=_version(message, version, self.version) or (native.version if native else None),
        )
        # An id function may use the key, time or version, and its result must never change. So compute the id before the lines
        # below fill in values that are neither text nor integers.
        id = _required_value(message, fields, "id", self.id, "no_id")
        if key is None and self.key and (other := _non_text_value(fields, self.key)) is not None:
            message = replace(message, key=other.encode())
        if time is None and self.time and (other := _non_text_value(fields, self.time)) is not None:
            time = other if self.time_unit is None else _fractional_time_text(other, _UNITS[self.time_unit])
            message = replace(message, time=time)
        if version is None and self.version and (other := _non_text_value(fields, self.version)) is not None:
            message = replace(message, version=_version(message, other, self.version))
        return replace(message, id=id, body=self._data(message, fields))

    def _is_native(self, record: Record, native: Message) -> bool:
        """Returns whether a record that is a CloudEvent is read as one, and not in this foreign format.

        If this format needs no parsing, a structured CloudEvent that begins with a byte order mark is still read in this
        format, because inboxes know it by this format's id.
        """
        if record.value is not None and record.value.startswith(BOM_UTF8):
            return native.body == record.value or self._names_fields()
        return not self._wraps(record, native)

    def _names_fields(self) -> bool:
        rules = (self.id, self.key, self.time, self.version, self.type_field, self.source_field, self.data)
        return any(isinstance(rule, str) and rule for rule in rules)

    def _wraps(self, record: Record, native: Message) -> bool:
        """Returns whether a CloudEvent's body is this envelope, as ``Service(format=...)`` writes it."""
        try:
            fields = self._fields(record)
            return (
                native.body == record.value
                and self.data is not None
                and _field(fields, self.data) is not None
                and _apply_rule(native, fields, "id", self.id) == native.id
            )
        except Undecodable:
            return False

    def _fields(self, record: Record) -> _Fields:
        """Returns the top-level fields, each still undecoded. Empty if no rule names a field."""
        if record.value is None or not self._names_fields():
            return {}
        try:
            return _object.decode(json_in_string(record.value) or record.value.removeprefix(BOM_UTF8))
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise Undecodable(f"record {':'.join(map(str, record.origin))} is not a JSON object: {error}") from error

    def _data(self, message: Message, fields: _Fields) -> bytes | None:
        if self.data is None or message.body is None:
            return message.body
        data = _field(fields, self.data)
        if data is None:
            raise Undecodable(f"record {_position(message)} has no field {self.data!r}, which data= names")
        return bytes(data)

    # Writing

    def check_writable(self) -> None:
        """Raises ConfigError if events cannot be written in this format. A rule that is a function can only be read."""
        rules = {"id": self.id, "type_field": self.type_field, "data": self.data}
        missing = [name for name, rule in rules.items() if not isinstance(rule, str)]
        missing += [name for name in ("version", "time") if callable(getattr(self, name))]
        if missing:
            raise ConfigError(
                f"Service(format=...) is also used to write events, so {', '.join(missing)} must name a field; functions and "
                "constants are only allowed in consumer(format=...)"
            )

    def written(self, data: bytes, *, id: str, type: str, source: str, time: str, version: int) -> bytes:
        """Returns the envelope with ``data`` in it, byte for byte, and with ``id``, ``type``, ``source``, ``time`` and
        ``version`` in the fields that the format names. The key is not written, since the record has it.

        Raises InvalidEvent if ``data`` is not JSON.
        """
        data = data.removeprefix(BOM_UTF8)
        try:
            msgspec.json.decode(data, type=msgspec.Raw)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise InvalidEvent(f"the service's format is JSON, but the body of {type!r} is not valid JSON: {error}") from error
        when: str | int = time
        if self.time_unit is not None:
            when = (datetime.fromisoformat(time) - _EPOCH) // _UNITS[self.time_unit]
        envelope: dict[str, Any] = {}
        for path, value in (
            (self.id, id),
            (self.type_field, type),
            (self.version, version),
            (self.source_field, source),
            (self.time, when),
            (self.data, msgspec.Raw(data)),
        ):
            if isinstance(path, str) and path:
                _put(envelope, path.split("."), value)
        return msgspec.json.encode(envelope)


def for_every_record(format: ForeignJson) -> ForeignJson:
    """Returns a copy of ``format`` that also applies to CloudEvents, as in the release ``deacb9c``. A format that this old
    release could not declare is returned unchanged."""
    if not isinstance(format.type, str) or format.data is not None:
        return format
    format = copy.copy(format)
    format._every_record = True
    return format


_object = msgspec.json.Decoder(_Fields)
_list = msgspec.json.Decoder(list[msgspec.Raw])


def json_in_string(body: bytes) -> bytes | None:
    """Returns the JSON object or list that ``body`` holds as the text of a JSON string, as Debezium's outbox router and
    Eventuate send it. Returns None for any other body."""
    body = body.removeprefix(BOM_UTF8).lstrip()
    if not body.startswith(b'"'):
        return None
    try:
        inner = msgspec.json.decode(body, type=str).encode().lstrip()
        msgspec.json.decode(inner, type=msgspec.Raw)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    return inner if inner.startswith((b"{", b"[")) else None


def _required_value(message: Message, fields: _Fields, what: str, rule: Rule | None, reason: str = "undecodable") -> str:
    """Returns the text that ``rule`` extracts from a foreign message. Raises Undecodable if there is none, or if CloudEvents
    does not allow it."""
    value = _apply_rule(message, fields, what, rule, reason)
    if not isinstance(value, str) or not is_name(value):
        rule_name = f"field {rule!r}" if isinstance(rule, str) else getattr(rule, "__name__", "function")
        raise Undecodable(
            f"record {_position(message)}: its {what} rule ({rule_name}) did not return a valid {what} of 1 to "
            f"{ATTRIBUTE_MAX} bytes of text",
            reason=reason,
        )
    return value


def _apply_rule(message: Message, fields: _Fields, what: str, rule: Rule | None, reason: str = "undecodable") -> str | None:
    if rule is None:
        return None
    if isinstance(rule, str):
        return _text(_field(fields, rule))
    try:
        value: object = rule(message)
        if value is None or isinstance(value, str):
            return value
        if type(value) is int:
            return str(value)
        raise TypeError(f"it must return text or a whole number, not {type(value).__name__}")
    except Exception as error:
        name = getattr(rule, "__name__", "function")
        raise Undecodable(f"record {_position(message)}: the {what} rule {name} raised {error!r}", reason=reason) from error


def _field(fields: _Fields, path: str) -> msgspec.Raw | None:
    """Returns the field named ``path``, or the nested field that the dotted path leads to; still undecoded."""
    if path in fields:
        return fields[path]
    first, _, rest = path.partition(".")
    inner = fields.get(first)
    if inner is None or not rest:
        return None
    body = json_in_string(bytes(inner)) or bytes(inner)
    try:
        if not body.startswith(b"["):
            return _field(_object.decode(body), rest)
        return _field({str(n): item for n, item in enumerate(_list.decode(body))}, rest)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None


def _put(envelope: dict[str, Any], path: list[str], value: object) -> None:
    """Sets one field of the envelope. A number in ``path`` means a list, which is written with a single element."""
    step, *rest = path
    if not rest:
        envelope[step] = value
    elif rest[0].isdigit():
        envelope[step] = [value]
    else:
        _put(envelope.setdefault(step, {}), rest, value)


def _text(raw: msgspec.Raw | None) -> str | None:
    """Returns a text field as it is, a whole number as its digits, and None for any other value."""
    if raw is None:
        return None
    try:
        value = msgspec.json.decode(raw)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    if isinstance(value, str):
        return value
    if isinstance(value, int) and not isinstance(value, bool):
        return bytes(raw).decode()
    return None


def _non_text_value(fields: _Fields, rule: Rule) -> str | None:
    """Returns a field that is neither text nor an integer: ``4711.0`` as ``4711``, any other value as its canonical JSON.
    Returns None for a function, an absent field and null."""
    raw = _field(fields, rule) if isinstance(rule, str) else None
    if raw is None or (text := canonical(bytes(raw)).decode(errors="replace")) == "null":
        return None
    if not _NUMBER.fullmatch(text):
        return text
    digits = format(Decimal(text), "f")
    return digits.rstrip("0").rstrip(".") if "." in digits else digits


def _fractional_time_text(number: str, unit: timedelta) -> str:
    """Formats a fractional number of time units since 1970 as an RFC 3339 time, to the microsecond. Other text stays
    unchanged."""
    if not _NUMBER.fullmatch(number):
        return number
    micros = str(int(Decimal(number) * (unit // timedelta.resolution)))
    return number if (text := _as_text(micros, timedelta.resolution)) == micros else text


def _version(message: Message, text: str | None, rule: Rule | None) -> int | None:
    if text is None:
        return None
    if not text.isdecimal() or not text.isascii() or len(text) > 40 or not 1 <= int(text) <= VERSION_MAX:
        field = f" (field {rule!r})" if isinstance(rule, str) else ""
        raise Undecodable(f"record {_position(message)}: its version {text[:40]!r} is not a positive integer{field}")
    return int(text)


def _as_text(number: str, unit: timedelta) -> str:
    """Formats a number as an RFC 3339 time. Other text stays unchanged: the time is for people, and never decides order."""
    try:
        return (_EPOCH + int(number) * unit).isoformat().replace("+00:00", "Z")
    except ValueError, OverflowError:
        return number
