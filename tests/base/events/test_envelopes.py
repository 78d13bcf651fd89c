"""The JSON envelopes of other houses: read by consumers, written by services whose old consumers go on."""

import json
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

import pytest

from bothends import ConfigError, ForeignJson, InvalidEvent, Message, Service, Tombstone, event, upcast
from bothends.base.codecs.outbox_rows import outbox_row
from bothends.engine.handling.transactions.delivery import DecodeStatus, read
from bothends.errors import Undecodable
from bothends.message import Record, RecordPosition

HOUSE = ForeignJson(
    id="id",
    type_field="tipus",
    version="versio",
    source_field="origen",
    time="moment",
    time_unit="ms",
    data="dades",
)
MASSTRANSIT = ForeignJson(
    id="messageId",
    type_field="messageType.0",
    source_field="sourceAddress",
    time="sentTime",
    data="message",
)
NESTJS = ForeignJson(id="data.orderId", type_field="pattern", data="data")


@event("order.placed", key="order_id", topic="orders", version=2)
@dataclass(frozen=True)
class OrderPlaced:
    order_id: int
    price: str


@event("order.placed", key="order_id", topic="orders")
@dataclass
class OrderPlacedV1:
    order_id: int
    price: str


@upcast(OrderPlacedV1, OrderPlaced)
def from_v1(old: OrderPlacedV1) -> OrderPlaced:
    return OrderPlaced(old.order_id, old.price)


@event("order.cancelled", key="order_id", topic="orders")
@dataclass(frozen=True)
class OrderCancelled:
    order_id: int


def record(value: Any, key: bytes | None = b"7") -> Record:
    return Record(RecordPosition("orders", 1, 42), key, value if value is None else json.dumps(value).encode(), (), 0)


def test_an_envelope_with_data_under_a_name_of_its_own() -> None:
    message = HOUSE.message(
        record(
            {
                "id": "a-1",
                "tipus": "order.placed",
                "versio": 2,
                "origen": "botiga",
                "moment": 1767225600123,
                "dades": {"order_id": 7, "price": "1.10"},
            }
        )
    )
    assert message == Message(
        id="a-1",
        source="botiga",
        type="order.placed",
        key=b"7",
        body=b'{"order_id": 7, "price": "1.10"}',
        version=2,
        time="2026-01-01T00:00:00.123000Z",
        content_type="application/json",
        topic="orders",
        partition=1,
        offset=42,
    )


def test_the_envelope_of_masstransit() -> None:
    message = MASSTRANSIT.message(
        record(
            {
                "messageId": "08dd0000-5d2a-0015-0000-08dc0b0e5d2a",
                "requestId": None,
                "correlationId": None,
                "sourceAddress": "rabbitmq://localhost/shop",
                "destinationAddress": "rabbitmq://localhost/Shop:OrderPlaced",
                "messageType": ["urn:message:Shop:OrderPlaced", "urn:message:Shop:OrderEvent"],
                "message": {"orderId": 7},
                "sentTime": "2026-01-01T00:00:00.5Z",
                "headers": {},
                "host": {"machineName": "a"},
            }
        )
    )
    assert (message.id, message.type) == ("08dd0000-5d2a-0015-0000-08dc0b0e5d2a", "urn:message:Shop:OrderPlaced")
    assert (message.source, message.time) == ("rabbitmq://localhost/shop", "2026-01-01T00:00:00.5Z")
    assert message.body == b'{"orderId": 7}'


def test_the_envelope_of_nestjs() -> None:
    message = NESTJS.message(record({"pattern": "order.placed", "data": {"orderId": 17}}))
    assert (message.id, message.type, message.source, message.body) == (
        "17",
        "order.placed",
        "topic:orders",
        b'{"orderId": 17}',
    )


def test_a_field_whose_own_name_has_a_dot_comes_first() -> None:
    rule = ForeignJson(id="a.b", type="t")
    assert rule.message(record({"a.b": "whole", "a": {"b": "nested"}})).id == "whole"
    assert rule.message(record({"a": {"b": "nested"}})).id == "nested"


def test_several_types_in_one_topic_find_their_handlers() -> None:
    consumer = Service("stock").consumer("all", format=HOUSE)
    consumer.handle(OrderPlaced)(lambda event: None)
    consumer.handle(OrderCancelled)(lambda event: None)

    def seen(type: str, data: dict[str, Any]) -> Any:
        return read(consumer, record({"id": "1", "tipus": type, "versio": 1, "origen": "x", "moment": 0, "dades": data}))

    assert seen("order.placed", {"order_id": 7, "price": "1"}).event == OrderPlaced(7, "1")
    assert seen("order.cancelled", {"order_id": 7}).event == OrderCancelled(7)
    assert seen("order.shipped", {}).decoded is DecodeStatus.IGNORE


def test_functions_make_what_no_field_has() -> None:
    rule = ForeignJson(
        id=lambda m: f"{m.type}/{json.loads(m.body or b'')['n']}",
        type=lambda m: m.topic.rstrip("s"),
        source=lambda m: "erp",
        version=lambda m: "3",
        key=lambda m: "k",
        time=lambda m: "then",
    )
    message = rule.message(record({"n": 5}))
    assert (message.id, message.type, message.source) == ("order/5", "order", "erp")
    assert (message.version, message.key, message.time) == (3, b"k", "then")


@pytest.mark.parametrize(
    ("broken", "said"),
    [
        ({"tipus": None}, "its type rule"),
        ({"origen": ""}, "its source rule"),
        ({"versio": "v2"}, "its version 'v2'"),
        ({"versio": -1}, "its version '-1'"),
        ({"versio": 2**40}, "its version"),
        ({"dades": ...}, "no field 'dades'"),
    ],
)
def test_a_broken_envelope_is_a_dead_letter_that_says_why(broken: dict[str, Any], said: str) -> None:
    whole = {"id": "1", "tipus": "t", "versio": 1, "origen": "x", "moment": 0, "dades": {}} | broken
    with pytest.raises(Undecodable, match=said) as problem:
        HOUSE.message(record({name: value for name, value in whole.items() if value is not ...}))
    assert problem.value.reason == "undecodable"


def test_a_time_that_is_no_time_stops_nothing() -> None:
    for moment, text in ((10**30, "1" + "0" * 30), ("soon", "soon")):
        assert (
            HOUSE.message(record({"id": "1", "tipus": "t", "versio": 1, "origen": "x", "moment": moment, "dades": 1})).time
            == text
        )


@pytest.mark.parametrize("rule", [HOUSE, MASSTRANSIT])
def test_a_service_writes_the_envelope_that_it_reads(rule: ForeignJson) -> None:
    service = Service("shop", format=rule)
    service.outbox.tell("poll")
    made = service.outbox._row(OrderPlaced(7, "1.10"), {})
    message = rule.message(Record(RecordPosition(made.topic, 0, 0), made.key, made.body, (), 0))
    assert (message.id, message.type, message.source) == (made.id, "order.placed", "shop")
    assert message.body == b'{"order_id":7,"price":"1.10"}'
    assert message.version == (2 if rule is HOUSE else None)
    assert message.time is not None
    assert abs(datetime.fromisoformat(message.time) - datetime.fromisoformat(made.time)) <= timedelta(milliseconds=1)


def test_only_what_can_be_written_is_taken_for_a_service() -> None:
    with pytest.raises(ConfigError, match=r"type_field, data must name a field"):
        Service("shop", format=ForeignJson(id="id", type="t"))
    with pytest.raises(ConfigError, match="id must name a field"):
        Service("shop", format=ForeignJson(id=ForeignJson.POSITION, type_field="t", data="d"))


def test_a_body_that_is_no_json_is_refused_and_a_tombstone_stays_one() -> None:
    with pytest.raises(InvalidEvent, match="format is JSON"):
        outbox_row(b"<xml/>", source="shop", default_topic="t", type="t", format=HOUSE)
    assert outbox_row(Tombstone("t", key="k"), source="shop", default_topic="t", format=HOUSE).body is None


@pytest.mark.parametrize(
    "wrong",
    [
        {"id": "i"},
        {"id": "i", "type": "t", "type_field": "t"},
        {"id": "i", "type": "t", "source": "s", "source_field": "s"},
        {"id": "i", "type": "t", "data": ""},
        {"id": "i", "type": "t", "time_unit": "h"},
    ],
)
def test_contradictions_are_refused(wrong: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        ForeignJson(**wrong)
