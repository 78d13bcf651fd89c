"""Records of producers that know nothing of CloudEvents."""

import contextlib
import json
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bothends import ConfigError, ForeignJson, Message, Service, event
from bothends.base.codecs.cloudevents import from_record
from bothends.core.content_hash import content_hash
from bothends.engine.handling.transactions.delivery import read
from bothends.errors import Undecodable
from bothends.message import Record, RecordPosition

SHIPMENT = ForeignJson(type="shipment.sent", id="shipmentId", key="orderNo", time="sentAt")


def record(value: bytes | None, key: bytes | None = b"raw", headers: Any = ()) -> Record:
    return Record(RecordPosition("legacy.shipments", 1, 42), key, value, headers, 0)


def test_fields_make_the_envelope() -> None:
    body = b'{"shipmentId":"S-1","orderNo":"17","sentAt":"2026-01-01T00:00:00Z","price":1.10,"x":{"y":[]}}'
    assert SHIPMENT.message(record(body, headers=[("a", b"\xff")])) == Message(
        id="S-1",
        source="topic:legacy.shipments",
        type="shipment.sent",
        key=b"17",
        headers=[("a", b"\xff")],
        body=body,
        time="2026-01-01T00:00:00Z",
        content_type="application/json",
        topic="legacy.shipments",
        partition=1,
        offset=42,
    )


@pytest.mark.parametrize(
    ("token", "id"),
    [(b"7", "7"), (b"616581622363398142", "616581622363398142"), (b'"\\u00e9"', "é"), (b'" "', " ")],
)
def test_ids_are_text_or_whole_numbers(token: bytes, id: str) -> None:
    assert SHIPMENT.message(record(b'{"shipmentId":' + token + b"}")).id == id


@pytest.mark.parametrize(
    "token",
    [b'""', b"null", b"true", b"1.5", b"1e3", b"[1]", b"{}", b'"a\\u0000"', b'"%s"' % (b"x" * 1025)],
)
def test_what_is_no_id_is_said(token: bytes) -> None:
    with pytest.raises(Undecodable, match=r"legacy\.shipments:1:42: its id rule \(field 'shipmentId'\)") as problem:
        SHIPMENT.message(record(b'{"shipmentId":' + token + b"}"))
    assert problem.value.reason == "no_id"


def test_without_the_field_or_a_value_there_is_no_id() -> None:
    for value in (b"{}", None):
        with pytest.raises(Undecodable) as problem:
            SHIPMENT.message(record(value))
        assert problem.value.reason == "no_id"


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"<xml/>",
        b"[1]",
        b"null",
        b'"x"',
        b"{",
        b'{"a":NaN}',
        b"\xff",
        b'{"a":' + b"[" * 50_000,
    ],
)
def test_what_is_no_json_object_is_undecodable(value: bytes) -> None:
    with pytest.raises(Undecodable, match=r"legacy\.shipments:1:42 is not a JSON object") as problem:
        SHIPMENT.message(record(value))
    assert problem.value.reason == "undecodable"


def test_without_the_key_field_the_records_key_orders() -> None:
    assert SHIPMENT.message(record(b'{"shipmentId":"1"}')).key == b"raw"
    assert SHIPMENT.message(record(b'{"shipmentId":"1","orderNo":null}', None)).key is None
    assert SHIPMENT.message(record(b'{"shipmentId":"1","orderNo":""}')).key == b""
    assert SHIPMENT.message(record(b'{"shipmentId":"1","orderNo":5}')).key == b"5"
    assert ForeignJson(type="t", id="i").message(record(b'{"i":1}', b"\x83")).key == b"\x83"


def test_a_source_may_be_given() -> None:
    assert ForeignJson(type="t", id="i", source="erp").message(record(b'{"i":1}')).source == "erp"


def test_position_and_body_hash_on_request() -> None:
    by_position = ForeignJson(type="t", id=ForeignJson.POSITION)
    by_hash = ForeignJson(type="t", id=ForeignJson.BODY_HASH)
    for value in (None, b"", b"not json", b'{"a":1}'):
        assert by_position.message(record(value)).id == "legacy.shipments:1:42"
        assert by_hash.message(record(value)).id == content_hash(value).hex()
    assert by_hash.message(record(b'{"a":1,"b":2}')).id == by_hash.message(record(b'{"b":2, "a":1}')).id


def test_a_function_sees_the_message() -> None:
    rule = ForeignJson(type="t", id=lambda m: dict(m.headers)["id"].decode())
    assert rule.message(record(b"x", headers=[("id", b"7")])).id == "7"
    with pytest.raises(Undecodable, match=r"the id rule <lambda> raised KeyError\('id'\)") as problem:
        rule.message(record(b"x"))
    assert problem.value.reason == "no_id"
    with pytest.raises(Undecodable, match="did not return a valid id"):
        ForeignJson(type="t", id=lambda m: None).message(record(b"x"))  # type: ignore[arg-type, return-value]


@pytest.mark.parametrize("wrong", [{"id": "", "type": "t"}, {"id": "i", "type": ""}, {"id": "i", "type": "t", "source": ""}])
def test_empty_rules_are_refused(wrong: dict[str, str]) -> None:
    with pytest.raises(ConfigError):
        ForeignJson(**wrong)


@given(st.binary(max_size=80))
def test_no_bytes_stop_a_consumer(value: bytes) -> None:
    with contextlib.suppress(Undecodable):
        SHIPMENT.message(record(value))


@pytest.mark.parametrize(
    "format",
    [
        ForeignJson(id=ForeignJson.POSITION, type="paid"),
        ForeignJson(id="no", type="paid"),
        ForeignJson(id="id", type_field="kind", data="data"),
    ],
)
@pytest.mark.parametrize(
    ("headers", "value"),
    [
        ([("ce_specversion", b"1.0"), ("ce_id", b"e1"), ("ce_source", b"shop"), ("ce_type", b"placed")], b'{"no":7}'),
        (
            [("content-type", b"application/cloudevents+json")],
            b'{"specversion":"1.0","id":"e1","source":"shop","type":"placed","data":{"no":7}}',
        ),
    ],
    ids=["binary", "structured"],
)
def test_a_cloud_event_keeps_its_identity_when_a_format_is_added(
    format: ForeignJson,
    headers: list[tuple[str, bytes]],
    value: bytes,
) -> None:
    """Under another id, an event that was handled before the format was declared would take effect again."""
    message = format.message(Record(RecordPosition("orders", 0, 5), None, value, headers, 0))
    assert (message.id, message.source, message.type, message.body) == ("e1", "shop", "placed", b'{"no":7}')


FLOATS = {"id": "id", "type": "t", "key": "customer", "version": "version", "time": "time", "time_unit": "s"}


def test_numbers_with_a_point_are_read() -> None:
    read = ForeignJson(**FLOATS).message(record(b'{"id": "a-1", "customer": 4711.0, "version": 2.0, "time": 1772366400.5}'))
    assert (read.key, read.version, read.time) == (b"4711", 2, "2026-03-01T12:00:00.500000Z")


@pytest.mark.parametrize(
    ("token", "key"),
    [
        (b"4.7E3", b"4700"),
        (b"100.00", b"100"),
        (b"1.50", b"1.5"),
        (b"true", b"true"),
        (b'{"b": 1, "a": 2}', b'{"a":2,"b":1}'),
        (b"1e999999999", b"1e999999999"),
    ],
)
def test_no_key_is_dropped(token: bytes, key: bytes) -> None:
    assert ForeignJson(**FLOATS).message(record(b'{"id":1,"time":1e99,"customer":%s}' % token, None)).key == key


@pytest.mark.parametrize("token", [b"2.5", b"true", b"[2]", b"0.0"])
def test_what_is_no_version_names_its_field(token: bytes) -> None:
    with pytest.raises(Undecodable, match="field 'version'"):
        ForeignJson(**FLOATS).message(record(b'{"id":1,"version":%s}' % token))


def test_an_id_made_from_key_time_and_version_stays_what_inboxes_know() -> None:
    format = ForeignJson(**FLOATS | {"id": lambda m: f"{m.key} {m.time} {m.version}"})
    assert format.message(record(b'{"customer": 4711.0, "version": 2.0, "time": 1.5}')).id == "b'raw' None None"


def test_a_byte_order_mark_is_skipped_and_changes_no_id() -> None:
    body = b'\xef\xbb\xbf{"shipmentId": "S-1"}'
    assert SHIPMENT.message(record(body)).id == "S-1"
    assert ForeignJson(type="t", id=ForeignJson.BODY_HASH).message(record(body)).id == sha256(body).hexdigest()
    structured = record(
        b'\xef\xbb\xbf{"specversion":"1.0","id":"e1","source":"s","type":"t","data":{}}',
        headers=[("content-type", b"application/cloudevents+json")],
    )
    assert from_record(structured).id == SHIPMENT.message(structured).id == "e1"
    assert ForeignJson(type="t", id=ForeignJson.POSITION).message(structured).id == "legacy.shipments:1:42"


@event("order.placed")
@dataclass
class Order:
    n: int
    email: str


@event("order.placed")
class Text(pydantic.RootModel[str]): ...


@event("order.placed")
class Raw(bytes): ...


ORDER = '{"n": 7, "email": "anna@example.com"}'
QUOTED = json.dumps(ORDER).encode()


def delivered(cls: Any, value: bytes, **rules: Any) -> Any:
    consumer = Service("shop", redact=["email"]).consumer("c", topic="t", format=ForeignJson(type="order.placed", **rules))
    consumer.handle(cls)(lambda order: None)
    return read(consumer, record(value))


@pytest.mark.parametrize(
    ("value", "rules"),
    [(QUOTED, {"id": "n"}), (b'{"payload": %s}' % QUOTED, {"id": "payload.n", "data": "payload"})],
    ids=["the record", "a field"],
)
def test_json_inside_a_string_is_read_and_keeps_the_hash_of_the_string(value: bytes, rules: dict[str, str]) -> None:
    delivery = delivered(Order, value, **rules)
    assert (delivery.event, delivery.name[1], delivery.hash) == (Order(7, "anna@example.com"), "7", content_hash(QUOTED))
    assert delivery.hide("no mail to anna@example.com") == "no mail to [redacted]"
    assert b"anna" not in delivery.redactor.body(value)


def test_a_string_stays_a_string_for_a_class_that_takes_one() -> None:
    assert delivered(Text, QUOTED, id=ForeignJson.POSITION).event.root == ORDER
    assert delivered(Raw, QUOTED, id=ForeignJson.POSITION).event == QUOTED
    assert "got `str`" in str(delivered(Order, b'"{no JSON"', id=ForeignJson.POSITION).problem)
