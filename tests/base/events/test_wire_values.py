"""No step between the wire and the handler changes a value."""

import io
import json
import math
from dataclasses import make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import fastavro
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, wrappers_pb2
from pydantic import AfterValidator, Base64Bytes, ConfigDict, create_model

from bothends import InvalidEvent, Message, Service, event
from bothends.base.codecs.casts import event_of
from bothends.base.codecs.json import encode_for_redaction
from bothends.base.codecs.outbox_rows import outbox_row
from bothends.base.events import describe
from bothends.errors import Undecodable
from bothends.testing import Harness

# Python announces that it will refuse or drop the characters of the other Base64 alphabet.
pytestmark = pytest.mark.filterwarnings("error:invalid character .* Base64")

KINDS = {
    "dataclass": None,
    "model": ConfigDict(strict=True),
    "asks": ConfigDict(ser_json_bytes="base64", val_json_bytes="base64"),
}
both = pytest.mark.parametrize("kind", ["dataclass", "model"])


def declared(kind: str, codec: Any = None, **fields: Any) -> Any:
    cls = (
        make_dataclass("E", list(fields.items()))
        if kind == "dataclass"
        else create_model("E", __config__=KINDS[kind], **{name: (one, ...) for name, one in fields.items()})
    )
    return event("e", codec=codec)(cls)


def arrives(cls: Any, body: bytes, headers: Any = (), content_type: str | None = None) -> Any:
    return event_of(Message("1", "s", "e", body=body, headers=headers, content_type=content_type), describe(cls))


def sent(value: Any, reader: Any, **options: Any) -> Any:
    row = outbox_row(value, source="s", default_topic="t", **options)
    return arrives(reader, row.body, row.headers, row.content_type)


@pytest.mark.parametrize("codec", [None, "avro"])
@pytest.mark.parametrize("reader", KINDS)
@pytest.mark.parametrize("writer", KINDS)
def test_bytes_arrive_whatever_class_wrote_them(writer: str, reader: str, codec: Any) -> None:
    fields = {"blob": bytes, "more": dict[str, list[bytes | None]], "note": str, "total": Decimal, "ratio": float}
    blob = b"abcd" if writer == "model" else b"\xfb\xff\xfe"
    values = {"blob": blob, "more": {"a": [None, blob]}, "note": "abcd", "total": Decimal("1.10"), "ratio": 1e-7}
    assert vars(sent(declared(writer, codec, **fields)(**values), declared(reader, codec, **fields))) == values


@pytest.mark.parametrize(
    ("writer", "reader", "blob", "kind", "value"),
    [
        ("dataclass", "model", b"\xff", Any, 1e-5),
        ("dataclass", "asks", b"\xff", Any, 1e-5),
        ("model", "asks", b"abcd", UUID | str, UUID(int=3)),
        ("asks", "model", b"abcd", UUID | str, UUID(int=3)),
    ],
)
def test_converting_bytes_leaves_the_other_fields_alone(writer: str, reader: str, blob: bytes, kind: Any, value: Any) -> None:
    got = sent(declared(writer, blob=bytes, other=kind)(blob=blob, other=value), declared(reader, blob=bytes, other=kind))
    assert (got.blob, repr(got.other)) == (blob, repr(value))


def test_the_bodies_stay_and_one_without_the_mark_is_read_as_before() -> None:
    rows = [outbox_row(declared(kind, blob=bytes)(blob=b"abcd"), "s", "t") for kind in ("dataclass", "model")]
    assert [row.body for row in rows] == [b'{"blob":"YWJjZA=="}', b'{"blob":"abcd"}']
    assert arrives(declared("model", blob=bytes), rows[0].body, [("other", b"")]).blob == b"YWJjZA=="


@pytest.mark.parametrize(
    ("kind", "blob"),
    [
        (Base64Bytes, b"abcd"),
        (str, "YWJjZA=="),
        (Annotated[bytes, AfterValidator(lambda text: text[:4])], b"YWJj"),
    ],
)
def test_a_model_that_reads_base64_itself_gets_it(kind: Any, blob: Any) -> None:
    assert sent(declared("dataclass", blob=bytes)(b"abcd"), declared("model", blob=kind)).blob == blob


def test_a_copied_mark_is_replaced_and_a_wrong_one_is_said() -> None:
    model = declared("model", blob=bytes)
    assert sent(model(blob=b"abcd"), model, headers=[("bothends-bytes", b'{"/blob":"base64"}')]).blob == b"abcd"
    own = declared("model", blob=Annotated[bytes, AfterValidator(bytes)])
    assert sent(own(blob=b"abcd"), model, headers=[("bothends-bytes", b'{"/blob":"base64"}')]).blob == b"abcd"
    for mark in (b"[", b'{"/blob":"base64"}'):
        with pytest.raises(Undecodable, match="bothends-bytes"):
            arrives(model, b'{"blob":"no base64"}', [("bothends-bytes", mark)])


def test_a_model_with_binary_bytes_is_told_what_to_ask_for() -> None:
    with pytest.raises(InvalidEvent, match=r'E\.blob: .*ser_json_bytes="base64", val_json_bytes="base64"'):
        outbox_row(declared("model", blob=bytes)(blob=b"\xff"), source="s", default_topic="t")


def avro(**fields: tuple[Any, Any]) -> tuple[bytes, Any]:
    """Returns body and headers. A field is its type and its value."""
    schema = {"type": "record", "name": "R", "fields": [{"name": name, "type": one[0]} for name, one in fields.items()]}
    out = io.BytesIO()
    for kind, value in fields.values():
        fastavro.schemaless_writer(out, "bytes" if isinstance(value, bytes) else kind, value)
    return (1).to_bytes(5) + out.getvalue(), [("bothends-schema", json.dumps(schema).encode())]


MILLIS = {"type": "long", "logicalType": "timestamp-millis"}


@both
@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_avros_nan_and_infinity_arrive(kind: str, number: float) -> None:
    cls = declared(kind, "avro", level=float | None, at=datetime)
    got = arrives(cls, *avro(level=(["null", "double"], number), at=(MILLIS, 0)))
    assert (repr(got.level), got.at) == (repr(number), datetime(1970, 1, 1, tzinfo=UTC))
    assert json.loads(encode_for_redaction(got))["at"] == "1970-01-01T00:00:00Z"  # redaction still finds the other values


@both
@pytest.mark.parametrize(
    "odd",
    [
        (MILLIS, 2**63 - 1),
        ({"type": "int", "logicalType": "date"}, 2**31 - 1),
        ({"type": "string", "logicalType": "uuid"}, b""),
        ("string", b"\xff"),
    ],
)
def test_an_odd_avro_value_stops_only_those_who_read_it(kind: str, odd: Any) -> None:
    message = avro(until=odd, at=(MILLIS, 0))
    assert arrives(declared(kind, "avro", at=datetime), *message).at == datetime(1970, 1, 1, tzinfo=UTC)
    with pytest.raises(Undecodable, match="until"):
        arrives(declared(kind, "avro", until=str | None), *message)


def test_avro_with_its_id_in_a_header_is_read_from_its_first_byte() -> None:
    cls = declared("dataclass", "avro", count=int, note=str)
    body, headers = avro(count=("long", 0), note=("string", "a long note"))
    headers += [("__value_schema_id", b"\1" + bytes(16))]
    edited = b'{"count": 0, "note": "a long note"}'
    assert arrives(cls, body[5:], headers) == arrives(cls, edited, headers) == cls(0, "a long note")
    for header in (b"", b"\1\0", b"\2" * 17):
        with pytest.raises(Undecodable, match="__value_schema_id"):
            arrives(cls, body[5:], [("__value_schema_id", header)])


def proto(*names: str) -> Any:
    """Returns the message Paid of a file with these messages."""
    pool = descriptor_pool.DescriptorPool()
    pool.Add(
        text_format.Parse(
            "name: 'a.proto' syntax: 'proto3' "
            + " ".join(
                f"message_type {{name: '{name}' field {{name: 'level' number: 1 type: TYPE_DOUBLE}}}}" for name in names
            ),
            descriptor_pb2.FileDescriptorProto(),
        )
    )
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Paid"))


@both
def test_protobufs_infinity_arrives(kind: str) -> None:
    message = proto("Paid")
    body = bytes(6) + message(level=math.inf).SerializeToString()
    assert arrives(declared(kind, message, level=float | None), body).level == math.inf


def test_a_protobuf_message_is_known_by_its_name_where_its_place_differs() -> None:
    cls = declared("dataclass", proto("Paid", "Refunded"), level=float)
    body = bytes(5) + b"\2\2" + proto("Paid")(level=2).SerializeToString()
    text = '// message No {\noption a = "message No {"; message %s { message Inner {} } enum E {} message /* } */ %s {}'
    assert arrives(cls, body, [("bothends-schema", (text % ("Refunded", "Paid")).encode())]) == cls(2)
    with pytest.raises(Undecodable, match="message Refunded, not Paid"):
        arrives(cls, body, [("bothends-schema", (text % ("Paid", "Refunded")).encode())])
    with pytest.raises(Undecodable, match="registry_url"):
        arrives(cls, body)


def test_our_own_protobuf_messages_outlive_a_new_order_of_their_file() -> None:
    row = outbox_row(declared("dataclass", proto("New", "Paid"), level=float)(2.0), source="s", default_topic="t")
    assert arrives(declared("dataclass", proto("Paid"), level=float), row.body, (), row.content_type).level == 2


def test_without_a_registry_only_another_message_of_our_own_file_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    service, seen = Service("books"), []
    cls = event("paid", codec=proto("Paid", "Refunded"), topic="paid")(make_dataclass("Paid", [("level", float)]))
    service.consumer("ledger").handle(cls)(lambda one: seen.append(one))
    with Harness(service) as h:
        with h.session() as session, session.begin():
            for index in (1, 2, 2):
                body = bytes([0, 0, 0, 0, 7, 2, 2 * index]) + proto("Paid")(level=index).SerializeToString()
                service.outbox.add(session, body, type="paid", topic="paid")
        [dead] = h.settle().dead
    assert "registry_url" in dead.error
    assert (seen, caplog.text.count("protobuf_unchecked")) == ([cls(2)] * 2, 1)


BLOBS = """
name: 'blobs.proto' syntax: 'proto3' dependency: 'google/protobuf/wrappers.proto'
message_type {
    name: 'Blobs'
    field {name: 'one' number: 1 type: TYPE_BYTES}
    field {name: 'note' number: 2 type: TYPE_STRING}
    field {name: 'parts' number: 3 label: LABEL_REPEATED type_name: 'Part'}
    field {name: 'named' number: 4 label: LABEL_REPEATED type_name: 'NamedEntry'}
    field {name: 'wrapped' number: 5 type_name: '.google.protobuf.BytesValue'}
    nested_type {
        name: 'NamedEntry' options {map_entry: true}
        field {name: 'key' number: 1 type: TYPE_STRING} field {name: 'value' number: 2 type: TYPE_BYTES}
    }
}
message_type {name: 'Part' field {name: 'many' number: 1 label: LABEL_REPEATED type: TYPE_BYTES}}
"""


def test_protobuf_gets_bytes_in_the_alphabet_that_it_decodes() -> None:
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(wrappers_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(text_format.Parse(BLOBS, descriptor_pb2.FileDescriptorProto()))
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("Blobs"))
    part, blob = make_dataclass("Part", [("many", list[bytes])]), b"\xfb\xff\xfe"
    cls = declared("dataclass", message, one=bytes, note=str, parts=list[part], named=dict[str, bytes], wrapped=bytes | None)
    for value in (cls(blob, "+/", [part([blob])], {"+/": blob}, blob), cls(blob, "", [], {}, None)):
        assert sent(value, cls) == value
