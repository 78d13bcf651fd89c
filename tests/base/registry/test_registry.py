"""Avro, Protobuf and JSON Schema with a real registry. confluent-kafka's serialisers are the other side."""

from __future__ import annotations

import asyncio
import base64
import json
from contextlib import closing
from dataclasses import make_dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from uuid import uuid4

import httpx
import msgspec
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.common.serde import SchemaId
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_tools import protoc

from bothends import ConfigError, ForeignJson, InvalidEvent, Service, event, running
from bothends.admin.contracts import ContractFileCheckResult, compare
from bothends.base.codecs.cloudevents import pack_headers
from bothends.base.codecs.confluent import format_of, subject_of
from bothends.base.codecs.outbox_rows import outbox_row
from bothends.base.config.urls import normal_registry
from bothends.base.events import describe
from bothends.base.registry import ConfluentRegistryClient
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.core.compatibility import SchemaCompatibilityMode, breaks
from bothends.engine.relay.events import PublishRejectedNotice, TopicBecameUnavailable
from bothends.errors import RegistryError
from bothends.message import Record
from bothends.service.application import of
from bothends.stores.rows import unpack_headers
from bothends.testing import Harness, context
from tests.base.registry.conftest import CODECS, Line, Proxy, paid
from tests.engine.relay.conftest import Rig
from tests.engine.worker.conftest import Desk, prepared
from tests.engine.worker.working import working
from tests.waiting import HANG_S, until

VALUES = ("o1", "CASH", [Line(Decimal("14.50"), 2**62)], None)
PLAIN = {"order": "o1", "method": "CASH", "lines": [{"price": "14.50", "pieces": 2**62}], "note": None}
BY_TOPIC = {"subject.name.strategy.type": "TOPIC"}


def add(rig: Rig, added: object, id: str) -> None:
    row = outbox_row(added, source="test", default_topic="none")
    rig.add(row.topic, row.key, row.body, id=id, type=row.type, headers=pack_headers(row.headers))


def register(url: str, cls: Any) -> int:
    declared = describe(cls)
    format = format_of(declared)
    return ConfluentRegistryClient(url).register(subject_of(declared, declared.topic), format.kind, format.text, wait_s=60)


def record(desk: Desk, added: object, schema_id: int, id: str = "1") -> Record:
    row = outbox_row(added, source="test", default_topic="none")
    return desk.record(id, id, body=schema_id.to_bytes(5) + row.body[5:], version=1, headers=row.headers[:-2])


def restarted(desk: Desk, cls: Any, url: str, handler: Any = None, **options: Any) -> list[Any]:
    """Declares the consumer, with an empty cache. Returns the list of the events that it handles."""
    seen: list[Any] = []
    desk.declare(handler or (lambda one: seen.append(one)), event=cls, **options)
    desk._config = replace(desk.config, registry=ConfluentRegistryClient(url))
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("codec", CODECS)
def test_confluent_reads_ours_and_we_read_confluents(codec: str, sqlite: Rig, registry_url: str, topic: str) -> None:
    cls, client = paid(codec, topic), SchemaRegistryClient({"url": registry_url, "timeout": HANG_S})
    text, message, value = format_of(describe(cls)).text, describe(cls).codec, PLAIN
    context = SerializationContext(topic, MessageField.VALUE)
    if codec == "avro":
        write, read = AvroSerializer(client, text, conf=BY_TOPIC), AvroDeserializer(client, conf=BY_TOPIC)
    elif codec == "protobuf":
        write, read = ProtobufSerializer(message, client, BY_TOPIC), ProtobufDeserializer(message, BY_TOPIC)
        value = message(**PLAIN)
    else:
        write = JSONSerializer(text, client, conf=BY_TOPIC)
        read = JSONDeserializer(None, schema_registry_client=client, conf=BY_TOPIC)
    sqlite.broker.create_topic(topic, 1)
    add(sqlite, cls(*VALUES), "1")
    sqlite.start(registry=ConfluentRegistryClient(registry_url))
    [ours] = sqlite.until(lambda: sqlite.records(topic))
    assert read(ours.value, context) == value
    assert int.from_bytes(ours.value[:5]) == client.get_latest_version(f"{topic}-order.placed.v1").schema_id
    assert "bothends-schema" not in dict(ours.headers)

    desk, newer = Desk(sqlite.store), paid(codec, topic, vat=int)
    seen = restarted(desk, newer, registry_url, format=ForeignJson(id=ForeignJson.BODY_HASH, type="order.placed"))
    desk.deliver(msgspec.structs.replace(ours, value=write(value, context), headers=[]))
    desk.close()
    assert seen == [newer(*VALUES, 0)]


def test_a_schema_in_a_senders_header_is_not_used(desk: Desk, registry_url: str, topic: str) -> None:
    """With a schema of the sender's choice, ten bytes can stand for an endless list of nulls."""
    cls, broker = paid("avro", topic), open_broker(f"memory://{topic}")
    seen, one = restarted(desk, cls, registry_url), record(desk, cls(*VALUES), register(registry_url, cls))
    forged = format_of(describe(cls)).text.encode().replace(b'"CARD", "CASH"', b'"CASH", "CARD"')
    broker.create_topic(topic, 1)
    with working(desk, broker, registry_url=registry_url):
        publisher = broker.publisher("test")
        publisher.send(1, [Outgoing(topic, one.key, one.value, [*one.headers, ("bothends-schema", forged)])])
        publisher.close(HANG_S)
        until(lambda: bool(seen))
    assert seen == [cls(*VALUES)]


@pytest.mark.slow
def test_logical_types_of_other_producers_arrive_exactly(desk: Desk, registry_url: str, topic: str) -> None:
    cls = event("order.placed", codec="avro")(make_dataclass("E", [("total", Decimal), ("at", datetime)]))
    write = AvroSerializer(
        SchemaRegistryClient({"url": registry_url, "timeout": HANG_S}),
        json.dumps(
            {
                "type": "record",
                "name": "Other",
                "fields": [
                    {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
                    {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
                ],
            }
        ),
        conf=BY_TOPIC,
    )
    sent, seen = cls(Decimal("0.10"), datetime(2026, 1, 1, 0, 0, 0, 7, UTC)), restarted(desk, cls, registry_url)
    desk.deliver(desk.record("1", version=1, body=write(vars(sent), SerializationContext(topic, MessageField.VALUE))))
    assert seen == [sent]


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["registry", "schema_refused"])
def test_without_an_id_a_topic_waits_in_order_at_no_cost(rig: Rig, proxy: Proxy, topic: str, reason: str) -> None:
    cls, config = paid("avro", topic, vat=int), f"/config/{topic}-order.placed.v1"
    register(proxy.url, paid("avro", topic, vat=str))
    proxy.api.put(config, json={"compatibility": "BACKWARD"}).raise_for_status()
    if reason == "registry":
        proxy.open.clear()
    for name in (topic, "other"):
        rig.broker.create_topic(name, 1)
    rig.add(topic, b"o1", b"{}", id="1")
    add(rig, cls(*VALUES), "2")
    rig.add(topic, b"o1", b"{}", id="3")
    rig.add("other", b"o1", b"{}")
    relay = rig.start(registry=ConfluentRegistryClient(proxy.url))
    rig.until(lambda: rig.bodies("other") and [row[1:3] for row in rig.held()] == [("unavailable", 0)] * 2)
    assert relay.saw(TopicBecameUnavailable)[0].reason in (reason, "registry")  # a refusal may come too late for the first try
    assert set(rig.bodies(topic)) == {b"{}"}
    proxy.api.put(config, json={"compatibility": "NONE"}).raise_for_status()
    proxy.open.set()
    rig.until(lambda: not rig.held())
    proxy.status = 500  # the id is cached now
    add(rig, cls(*VALUES), "4")
    rig.until(lambda: list(dict.fromkeys(dict(r.headers)["ce_id"] for r in rig.records(topic))) == [b"1", b"2", b"3", b"4"])
    assert not relay.saw(PublishRejectedNotice)


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_worker_waits_out_an_outage(
    desk: Desk,
    proxy: Proxy,
    topic: str,
    is_async: bool,
    caplog: Any,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("bothends.telemetry.outages.APART_S", 0.0)
    cls, broker, attempts = paid("avro", topic), open_broker(f"memory://{topic}"), []
    schema_id, loop = register(proxy.url, cls), asyncio.get_running_loop()

    async def awaited(_: Any, ctx: Any) -> None:
        attempts.append(ctx.attempt)

    def publish(id: str) -> None:
        one, publisher = record(desk, cls(*VALUES), schema_id, id), broker.publisher("test")
        publisher.send(1, [Outgoing(topic, one.key, one.value, list(one.headers))])
        publisher.close(HANG_S)

    def story() -> None:
        with working(desk, broker, registry_url=proxy.url, loop=loop):
            publish("1")
            until(lambda: len(proxy.logins) > 2)
            assert attempts == desk.rows("state", "inbox") == []
            proxy.status = 0
            until(lambda: attempts == [1])
            proxy.status = 500  # the schema is cached now
            publish("2")
            until(lambda: attempts == [1, 1])

    desk.declare(awaited if is_async else lambda _, ctx: attempts.append(ctx.attempt), event=cls, concurrency=1)
    broker.create_topic(topic, 1)
    proxy.status = 500
    await asyncio.to_thread(story)
    assert "engine_broke" not in caplog.text
    assert f"/schemas/ids/{schema_id} answered 500" in caplog.text


def test_no_error_of_the_registry_kills_a_message_or_shows_the_password(
    desk: Desk, proxy: Proxy, topic: str, nowhere: str
) -> None:
    cls = paid("avro", topic)
    for status, url in ((401, proxy.url), (404, proxy.url), (200, proxy.url), (0, f"http://me:s%40cr%2Ft@{nowhere}")):
        proxy.status = status
        restarted(desk, cls, url)
        with pytest.raises(RegistryError, match=r"^http://127[^@%]*$"):
            desk.deliver(record(desk, cls(*VALUES), 1))
    assert desk.rows("state", "inbox") == []
    assert set(proxy.logins) == {"Basic " + base64.b64encode(b"me:s@cr/t").decode()}
    with pytest.raises(ConfigError, match=r"^the registry URL cannot be parsed"):
        normal_registry("http://me:s@cr/t@host")


@pytest.mark.slow
def test_a_missing_or_different_schema_is_never_guessed(desk: Desk, registry_url: str, topic: str) -> None:
    cls = paid("avro", topic)
    other = register(registry_url, paid("avro", topic, methods=("BIZUM", "CARD")))  # would read CASH as CARD
    restarted(desk, cls, registry_url)
    assert desk.deliver(record(desk, cls(*VALUES), 2**31 - 1), record(desk, cls(*VALUES), other, "2")) == ["dead"] * 2
    for (reason, attempts, error), said in zip(
        desk.rows("reason, attempts, error", "dead_letters", "id"), ("no", "another"), strict=True
    ):
        assert (reason, attempts, f"has {said} schema" in error) == ("schema", 0, True)


def test_a_retry_fetches_a_schema_that_was_not_stored(desk: Desk, registry_url: str, topic: str) -> None:
    cls = paid("avro", topic)
    restarted(desk, event("order.placed")(type("Raw", (bytes,), {})), registry_url, lambda _: 1 / 0)
    assert desk.deliver(record(desk, cls(*VALUES), register(registry_url, cls))) == ["parked"]
    seen = restarted(desk, cls, registry_url)
    assert (desk.retry_keys(), seen) == ([("1", "processed")], [cls(*VALUES)])


@pytest.mark.slow
@pytest.mark.parametrize("codec", CODECS)
def test_a_new_enum_value_is_dead_and_its_dead_letter_needs_no_registry(
    desk: Desk,
    registry_url: str,
    topic: str,
    codec: str,
) -> None:
    newer = paid(codec, topic, methods=("CARD", "CASH", "BIZUM"))
    sent = newer("o1", "BIZUM", [], "")
    first = record(desk, sent, register(registry_url, newer))
    restarted(desk, paid(codec, topic), registry_url)
    assert desk.deliver(first) == ["dead"]
    [(reason, body, headers)] = desk.rows("reason, body, headers", "dead_letters")
    assert (reason, bytes(body)) == ("schema", first.value)
    restarted(desk, newer, "")
    stored, edited, damaged = desk.read(
        *(
            msgspec.structs.replace(first, value=value, headers=unpack_headers(bytes(headers)))
            for value in (first.value, msgspec.json.encode(sent), first.value[:5] + b"\xff" * 9)
        )
    )
    assert (stored.event, edited.event, damaged.problem.reason) == (sent, sent, "undecodable")


@pytest.mark.slow
@pytest.mark.parametrize("codec", CODECS)
def test_add_and_the_test_kit_need_no_registry(codec: str) -> None:
    cls, service, seen = paid(codec, "orders"), Service("orders"), []
    service.consumer("mail").handle(cls)(lambda one: seen.append(one))
    with Harness(service, deliver_twice=True) as h:
        with h.session() as session, session.begin():
            service.outbox.add(session, cls(*VALUES))
        assert h.settle().published(cls) == seen == [cls(*VALUES)]


@pytest.mark.parametrize(
    ("codec", "kind", "value", "error", "said"),
    [
        ("avro", Any, 1, ConfigError, "x.value has no Avro type"),
        ("protobuf", int, 1, ConfigError, "a class that protoc generated"),
        (describe(paid("protobuf", "t")).codec, int, 1, ConfigError, "has no field 'value'"),
    ],
)
def test_what_a_format_cannot_carry_is_refused(codec: Any, kind: Any, value: Any, error: Any, said: str) -> None:
    with pytest.raises(error, match=said):
        outbox_row(event("x", codec=codec)(make_dataclass("E", [("value", kind)]))(value), source="s", default_topic="t")


def test_a_value_that_would_change_is_refused() -> None:
    cls = event("x", codec=describe(paid("protobuf", "t")).codec)(make_dataclass("E", [("order", str | None)]))
    with pytest.raises(InvalidEvent, match=r"E\.order: the value would change when it is encoded and decoded"):
        outbox_row(cls(None), source="s", default_topic="t")


def test_a_default_that_protobuf_would_turn_into_zero_is_refused() -> None:
    """Messages from before the field existed would be read with no VAT."""
    declare = event("x", codec=describe(paid("protobuf", "t", vat=int)).codec)
    for field in (("vat", int, 21), ("vat", int | None, None), ("method", Literal["CARD", "CASH"], "CASH")):
        with pytest.raises(ConfigError, match="optional"):
            format_of(describe(declare(make_dataclass("E", [field]))))
    format_of(
        describe(
            declare(
                make_dataclass(
                    "E", [("vat", int, 0), ("method", str, "CARD"), ("note", str, "none"), ("lines", tuple[Line, ...], ())]
                )
            )
        )
    )


def test_renumbered_values_of_a_protobuf_enum_are_a_break() -> None:
    old, appended, inserted = (
        format_of(describe(paid("protobuf", "t", methods=methods))).contract
        for methods in (("CARD", "CASH"), ("CARD", "CASH", "BIZUM"), ("CARD", "BIZUM", "CASH"))
    )  # the last would read CASH as BIZUM
    assert breaks(old, appended, SchemaCompatibilityMode.BACKWARD, 1) == []
    assert "changed the numbers of `method`" in "".join(breaks(old, inserted, SchemaCompatibilityMode.BACKWARD, 1))


@pytest.mark.slow
async def test_each_format_travels_over_kafka(
    kafka_url: str,
    registry_url: str,
    topic_prefix: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("BOTHENDS_REGISTRY_URL", registry_url)
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", topic_prefix[-20:])
    store, seen = prepared(f"sqlite:///{tmp_path}/shop.db"), []
    shop = Service("shop", database=store.url, broker=kafka_url)
    sent = {codec: paid(codec, topic_prefix + codec)(*VALUES) for codec in CODECS}
    with closing(open_broker(kafka_url)) as broker, closing(store.connect()) as connection:
        connection.begin()
        for codec, one in sent.items():
            broker.create_topic(topic_prefix + codec, 1)
            shop.consumer(codec).handle(type(one))(lambda got: seen.append(got))
            shop.outbox.add(connection.driver, one)
        connection.commit()
        async with running(shop):
            await asyncio.to_thread(until, lambda: all(one in seen for one in sent.values()))
        for codec in CODECS:
            broker.delete_topic(topic_prefix + codec)


def test_a_reply_cannot_have_a_codec() -> None:
    with pytest.raises(InvalidEvent, match="a reply cannot"):
        context().reply(paid("avro", "t")(*VALUES))


PROTO = """
syntax = "proto3"; package a.b; import "google/protobuf/timestamp.proto";
message Rich {
  map<string, Line> lines = 1; google.protobuf.Timestamp at = 2; bytes raw = 3; repeated Kind kinds = 4;
  optional sint64 vat = 5; oneof payer { string card = 6; Line credit = 7; }
  reserved 8, 10 to 12; reserved "old";
  message Line { string price = 1; int64 pieces = 2; }
  enum Kind { A = 0; B = 1; reserved 2 to 3; }
}"""


def compiled(text: str, folder: Path) -> Any:
    (folder / "rich.proto").write_text(text)
    includes = [f"-I{folder}", f"-I{Path(protoc.__file__).parent / '_proto'}"]
    assert protoc.main(["protoc", *includes, "--include_imports", f"-o{folder / 'out'}", "rich.proto"]) == 0
    return descriptor_pb2.FileDescriptorSet.FromString((folder / "out").read_bytes())


@pytest.mark.slow
@pytest.mark.parametrize("codec", CODECS)
def test_maps_unions_times_and_bytes_arrive(desk: Desk, registry_url: str, topic: str, tmp_path: Path, codec: Any) -> None:
    files, pool = compiled(PROTO, tmp_path), descriptor_pool.DescriptorPool()
    for file in files.file:
        pool.Add(file)
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("a.b.Rich"))
    cls = event("order.placed", topic=topic, codec=message if codec == "protobuf" else codec)(
        make_dataclass(
            "Rich",
            [
                ("lines", dict[str, Line]),
                ("at", datetime),
                ("raw", bytes),
                ("kinds", list[Literal["A", "B"]]),
                ("vat", int | None, 21),
                ("card", str | None, None),
                ("credit", Line | None, None),
            ],
        )
    )
    if codec == "protobuf":
        assert compiled(format_of(describe(cls)).text, tmp_path) == files
    line = Line(Decimal("0.10"), -1)
    sent = cls({"z": line, "a": line}, datetime(2026, 1, 1, 0, 0, 0, 7, UTC), b"\xff\xfe", ["B", "A"], None, None, line)
    seen = restarted(desk, cls, registry_url)
    desk.deliver(record(desk, sent, register(registry_url, cls)))
    assert seen == [sent]


def contract(cls: Any, folder: Path, compat: SchemaCompatibilityMode) -> ContractFileCheckResult:
    def handler(_: Any) -> None: ...

    service, handler.__module__ = Service("orders"), "none"
    service.consumer("mail").handle(cls)(handler)
    [found] = compare(of(service), folder, compat)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("compat", list(SchemaCompatibilityMode))
@pytest.mark.parametrize("before", [None, str], ids=["new optional field", "other type"])
def test_contracts_and_the_registry_give_the_same_verdict(
    api: httpx.Client,
    registry_url: str,
    topic: str,
    tmp_path: Path,
    monkeypatch: Any,
    codec: str,
    compat: SchemaCompatibilityMode,
    before: Any,
) -> None:
    monkeypatch.setenv("BOTHENDS_REGISTRY_URL", registry_url)
    old, new = paid(codec, topic, vat=before), paid(codec, topic, vat=int)
    first = contract(old, tmp_path, compat)
    assert first.breaks == []
    first.path.write_text(first.text)
    register(registry_url, old)
    api.put(f"/config/{topic}-order.placed.v1", json={"compatibility": compat.upper()}).raise_for_status()
    breaks = contract(new, tmp_path, compat).breaks
    if before is None and (
        compat is SchemaCompatibilityMode.BACKWARD
        or codec == "avro"
        or (codec, compat) == ("protobuf", SchemaCompatibilityMode.FULL)
    ):
        assert breaks == []
        register(registry_url, new)
        return
    assert "the registry rejects the schema" in breaks[-1]
    assert ("may need BACKWARD" if (before, codec) == (None, "protobuf") else "`vat`") in breaks[0]
    with pytest.raises(RegistryError, match="answered 409"):
        register(registry_url, new)


def test_a_ping_notices_a_refused_login(proxy: Proxy) -> None:
    ConfluentRegistryClient(proxy.url).ping()
    proxy.status = 403
    with pytest.raises(RegistryError, match="403"):
        ConfluentRegistryClient(proxy.url).ping()


@pytest.mark.slow
def test_a_worker_asks_the_registry_which_protobuf_message_it_has(desk: Desk, registry_url: str, topic: str) -> None:
    cls, broker = paid("protobuf", topic), open_broker(f"memory://{topic}")
    line = message_factory.GetMessageClass(describe(cls).codec.DESCRIPTOR.file.message_types_by_name["Line"])
    write = ProtobufSerializer(line, SchemaRegistryClient({"url": registry_url, "timeout": HANG_S}), BY_TOPIC)
    one = desk.record("1", version=1, body=write(line(price="14.50"), SerializationContext(topic, MessageField.VALUE)))
    seen = restarted(desk, cls, registry_url)
    broker.create_topic(topic, 1)
    with working(desk, broker, registry_url=registry_url):
        publisher = broker.publisher("test")
        publisher.send(1, [Outgoing(topic, one.key, one.value, list(one.headers))])
        publisher.close(HANG_S)
        until(lambda: bool(seen or desk.rows("error", "dead_letters")))
    assert seen == []
    assert "message Line, not Paid" in desk.rows("error", "dead_letters")[0][0]


@pytest.mark.slow
@pytest.mark.parametrize("codec", CODECS)
def test_a_schemas_id_may_be_in_a_header(desk: Desk, registry_url: str, topic: str, codec: str, monkeypatch: Any) -> None:
    """The tests' registry has no GUIDs, so the path for one is led to the schema's id."""
    cls, guid, exchange = paid(codec, topic), uuid4(), ConfluentRegistryClient._exchange
    schema_id, seen = register(registry_url, cls), restarted(desk, cls, registry_url)
    monkeypatch.setattr(
        ConfluentRegistryClient,
        "_exchange",
        lambda self, path, request: exchange(
            self, path.replace(f"/schemas/guids/{guid}", f"/schemas/ids/{schema_id}"), request
        ),
    )
    ids = [
        SchemaId(format_of(describe(cls)).kind, schema_id, str(one), [1] if codec == "protobuf" else None)
        for one in (guid, uuid4())
    ]
    body = record(desk, cls(*VALUES), schema_id).value[len(ids[0].id_to_bytes()) :]
    ends = desk.deliver(
        *(
            desk.record(str(n), str(n), version=1, body=body, headers=[("__value_schema_id", header)])
            for n, header in enumerate((ids[0].id_to_bytes(), ids[0].guid_to_bytes(), ids[1].guid_to_bytes()))
        )
    )
    assert ends == ["processed", "processed", "dead" if codec == "avro" else "processed"]
    assert seen == [cls(*VALUES)] * ends.count("processed")
