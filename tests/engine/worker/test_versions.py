"""Handlers get the version that they declare, once, whatever versions the producer publishes."""

from __future__ import annotations

import asyncio
import threading
from base64 import b64encode
from dataclasses import make_dataclass
from decimal import Decimal
from typing import Any

import pytest
from msgspec.structs import replace

from bothends import ConfigError, ForeignJson, InvalidEvent, Permanent, Retry, Service, Tombstone, downcast, event, upcast
from bothends.base.codecs.outbox_rows import outbox_row
from bothends.brokers import open_broker
from bothends.core.redaction import Redactor
from bothends.engine.worker import Worker
from bothends.features import wiring
from bothends.message import Record
from bothends.service.application import of
from bothends.testing import Harness
from tests.engine.worker.conftest import TOPIC, Booked, Desk


def version(number: int, *, oldest: bool = False, codec: Any = None, **fields: Any) -> Any:
    cls = make_dataclass(f"V{number}", [("order", str), *fields.items()])
    return event("order.placed", version=number, key="order", topic=TOPIC, oldest=oldest, codec=codec)(cls)


V1, V2, V3 = version(1, euros=Decimal), version(2, cents=int), version(3, cents=int, currency=str)
upcast(V1, V2, may_drop=True)(lambda old: V2(old.order, int(old.euros * 100)) if old.euros else None)
upcast(V2, V3)(lambda old: V3(old.order, old.cents, "EUR"))
downcast(V3, V2)(lambda new: V2(new.order, new.cents))
downcast(V2, V1)(lambda new: V1(new.order, Decimal(new.cents) / 100))


def published(desk: Desk, id: str, added: object) -> Record:
    row = outbox_row(added, source="orders", default_topic=TOPIC)
    return desk.record(id, body=row.body, version=row.version, headers=row.headers)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sync", "async", "batch"])
def test_each_consumer_gets_each_event_once_in_its_own_version(kind: str) -> None:
    service = Service("orders")
    seen: dict[Any, list[Any]] = {V1: [], V2: [], V3: []}

    def one(placed: Any) -> None:
        seen[type(placed)].append(placed)

    async def awaited(placed: Any) -> None:
        one(placed)

    handler = {"sync": one, "async": awaited, "batch": lambda many: seen[type(many[0])].extend(many)}[kind]
    for cls in seen:
        service.consumer(cls.__name__, inbox=False).handle(cls, batch=kind == "batch")(handler)
    with Harness(service) as h:
        with h.session() as session, session.begin():
            service.outbox.add_many(session, [V1("a", Decimal("0.29")), V3("a", 150, "CHF")])
        assert h.settle().published(V3) == seen[V3] == [V3("a", 29, "EUR"), V3("a", 150, "CHF")]
    assert seen[V2] == [V2("a", 29), V2("a", 150)]
    assert seen[V1] == [V1("a", Decimal("0.29")), V1("a", Decimal("1.5"))]


@pytest.mark.parametrize(("before", "after"), [(V1, V3), (V3, V1)])
def test_an_upgrade_or_a_rollback_repeats_no_effect(desk: Desk, before: Any, after: Any) -> None:
    first, second = (published(desk, id, V3("o1", 150, "CHF")) for id in "12")
    assert desk.declare(lambda _, ctx: desk.note(ctx), event=before).deliver(first) == ["processed"]
    assert desk.declare(lambda _, ctx: desk.note(ctx), event=after).deliver(first, second) == ["duplicate", "processed"]
    assert desk.effects() == ["1", "2"]


def test_an_edited_body_wins_over_the_newer_versions(desk: Desk) -> None:
    edited = replace(published(desk, "1", V3("o1", 150, "EUR")), value=b'{"order":"o1","euros":"2"}')
    assert desk.declare(lambda _: None, event=V3).read(edited)[0].event == V3("o1", 200, "EUR")


@pytest.mark.parametrize("known", [V1, V3])
def test_a_tombstone_reaches_old_and_new_consumers(desk: Desk, known: Any) -> None:
    assert desk.declare(lambda _: None, event=known).deliver(published(desk, "1", Tombstone(V3, key="o1"))) == ["processed"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "said"),
    [
        (lambda old: 1 / 0, "raised ZeroDivisionError"),
        (lambda old: None, "returned a NoneType"),
        (lambda old: [old, old], "returned a list"),
        (None, "the oldest version that this consumer can read is 2"),
        (lambda old: asyncio.sleep(0), "is asynchronous"),
    ],
)
def test_what_cannot_be_upcast_is_dead_with_its_original_bytes(desk: Desk, function: Any, said: str) -> None:
    new, record = version(2, oldest=function is None), published(desk, "1", V1("o1", Decimal(1)))
    if function is not None:
        upcast(V1, new)(function)
    assert desk.declare(lambda _: None, event=new).deliver(record) == ["dead"]
    [(reason, body, error)] = desk.rows("reason, body, error", "dead_letters")
    assert (reason, bytes(body)) == ("schema", record.value)
    assert said in error


def test_a_dropped_event_is_ignored_also_if_it_was_parked(desk: Desk) -> None:
    records = [published(desk, str(n), V1("o1", Decimal(euros))) for n, euros in enumerate([0, 1, 0])]
    assert desk.declare(lambda _: 1 / 0, event=V1).deliver(*records[:2]) == ["parked", "parked"]
    assert desk.declare(lambda _, ctx: desk.note(ctx), event=V3).deliver(records[2]) == ["ignored"]
    assert desk.retry_keys() == [("0", "ignored"), ("1", "processed")]
    assert (desk.effects(), desk.rows("state", "blocked_keys")) == (["1"], [])
    assert len(set(desk.rows("state", "inbox"))) == 1


def test_one_event_becomes_two_also_after_a_failure_between_them() -> None:
    service, seen = Service("orders"), []

    @service.consumer("split").handle(Booked)
    def split(old: Booked, ctx: Any) -> None:
        ctx.emit(V2(old.order, 1))
        if ctx.attempt == 1:
            raise OSError
        ctx.emit(V3(old.order, 2, "CHF"))

    service.consumer("parts").handle(V3)(lambda part, ctx: seen.append((part, ctx.message.causation_id)))
    with Harness(service, deliver_twice=True) as h:
        with h.session() as session, session.begin():
            cause = service.outbox.add(session, Booked("a"))
        h.settle()
    assert seen == [(V3("a", 1, "EUR"), cause), (V3("a", 2, "CHF"), cause)]


def test_a_gap_in_the_chain_is_refused_at_start(desk: Desk) -> None:
    new, stop = version(3), threading.Event()
    upcast(version(2), new)(lambda old: new(old.order))
    desk.declare(lambda _: None, event=new)
    stop.set()
    worker = Worker(desk.consumer, desk.store, open_broker("memory://"), features=wiring)
    for start in (lambda: worker.run(stop, stop), of(desk.service).consumers, Harness(desk.service).__enter__):
        with pytest.raises(ConfigError, match="no upcaster from version 1 to 2"):
            start()


@pytest.mark.parametrize(("old", "new"), [(V1, V3), (V2, V1), (Booked, V2), (V1, V2)])
def test_a_wrong_or_second_step_is_refused(old: Any, new: Any) -> None:
    with pytest.raises(ConfigError, match="@upcast"):
        upcast(old, new)(lambda old: old)


def test_add_refuses_what_cannot_travel_side_by_side() -> None:
    new = version(2)
    downcast(new, V1)(lambda same: same)
    for added, said in ((new("a"), "return a V1"), (V3("a", 1, "x" * 100_000), "the limit is 100000")):
        with pytest.raises(InvalidEvent, match=said):
            outbox_row(added, source="orders", default_topic=TOPIC)


def test_an_envelope_without_a_version_field_keeps_the_version() -> None:
    envelope, seen = ForeignJson(id="id", type_field="type", data="data"), []
    old = event("tip.given", topic="tips")(make_dataclass("InEuros", [("amount", int)]))
    new = event("tip.given", topic="tips", version=2)(make_dataclass("InCents", [("amount", int)]))
    upcast(old, new)(lambda tip: new(tip.amount * 100))
    shop = Service("shop", format=envelope)
    shop.consumer("tips", format=envelope).handle(new)(lambda tip: seen.append(tip))
    with Harness(shop) as h:
        with h.session() as session, session.begin():
            for tip in (old(2), new(200)):
                shop.outbox.add(session, tip)
        h.settle()
    assert seen == [new(200)] * 2


def test_a_consumer_without_an_upcaster_reads_its_own_version_beside_an_older_body(desk: Desk) -> None:
    euros, cents, alone = version(1, amount=int), version(2, amount=int), version(2, oldest=True, amount=int)
    downcast(cents, euros)(lambda new: euros(new.order, new.amount // 100))
    assert desk.declare(lambda _: None, event=alone).read(published(desk, "1", cents("o1", 200)))[0].event == alone("o1", 200)


def test_an_upcaster_that_changes_its_argument_begins_anew_for_each_run(desk: Desk) -> None:
    new, seen = version(2, euros=Decimal), []

    @upcast(V1, new)
    def doubled(old: Any) -> Any:
        old.euros *= 2
        return new(old.order, old.euros)

    desk.declare(lambda one: seen.append(one.euros) or 1 / 0, event=new).deliver(published(desk, "1", V1("o1", Decimal(1))))
    desk.retry_keys()
    assert seen == [2, 2]


def test_a_handler_never_gets_an_event_that_is_dropped_between_two_runs(desk: Desk) -> None:
    new, seen = version(2), []
    upcast(V1, new, may_drop=True)(lambda old: None if seen else new(old.order))
    desk.declare_batch(lambda many: seen.extend(many) or 1 / (len(many) - 2), event=new, retry=Retry(then="pass"))
    assert desk.deliver(*(published(desk, id, V1("o1", Decimal(1))) for id in "12")) == ["dead", "dead"]
    assert seen == [new("o1")] * 2


def refuse(event: Any) -> None:
    raise Permanent(f"no {event}")


@pytest.mark.slow
@pytest.mark.parametrize("case", ["renamed", "beside", "avro", "avro-upcaster"])
def test_an_error_does_not_quote_a_hidden_value_of_any_version(desk: Desk, case: str) -> None:
    avro = case.startswith("avro")
    old, new = version(1, codec="avro", card=str) if avro else version(1, pan=str), version(2, card=str)
    upcast(old, new)(refuse if case == "avro-upcaster" else lambda one: new(*vars(one).values()))
    if case == "beside":
        downcast(new, old)(lambda one: old(one.order, ""))
    desk.service.redactor = Redactor(["card"])
    record = published(desk, "1", (new if case == "beside" else old)("o1", "4242-4242"))
    assert desk.declare(refuse, event=new).deliver(record) == ["dead"]
    [(error,)] = desk.rows("error", "dead_letters")
    assert "card='[redacted]'" in error


@pytest.mark.parametrize("name", ["Ada", "Zoë\x7f"])
def test_the_header_of_a_newer_version_is_redacted_like_a_body(name: str) -> None:
    [(header, raw), _] = outbox_row(V3(name, 150, "CHF"), source="orders", default_topic=TOPIC).headers[1:]
    for value in (raw, raw.decode() if name == "Ada" else f"base64:{b64encode(raw).decode()}"):
        [[_, shown]] = Redactor(["order"]).headers([(header, value)])
        assert "[redacted]" in str(shown)
        assert name[:2] not in str(shown)
