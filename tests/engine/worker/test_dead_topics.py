"""Dead letters that are published for other tools, and copies that such a tool publishes again."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from bothends import ConfigError, Context, Permanent, Retry, Service, event
from bothends.brokers.contract import Outgoing
from bothends.brokers.memory import MemoryBroker
from bothends.message import Record
from bothends.stores.rows import unpack_headers
from bothends.testing import Harness
from bothends.testing.clock import table
from bothends.testing.relay_driver import records_of
from tests.engine.worker.conftest import Desk
from tests.engine.worker.working import Run
from tests.waiting import HANG_S

TOPIC, DEAD = "shop.orders", "shop.orders.dead"


@event("order.placed", key="order", topic=TOPIC)
@dataclass(frozen=True)
class Placed:
    order: str
    amount: int = 1


class Shop:
    """Two consumers of one topic. ``stock`` refuses the orders in ``refused``, ``mail`` takes all."""

    def __init__(self, url: str, **options: Any) -> None:
        self.refused: set[str] = set()
        self.runs: list[tuple[str, str, int]] = []
        self.service = Service("shop")

        @self.service.consumer("stock", dead_letter_topic=DEAD, **options).handle(Placed)
        def stock(placed: Placed, ctx: Context[Any]) -> None:
            self.runs.append(("stock", placed.order, placed.amount))
            if placed.order in self.refused:
                raise Permanent("no shelf", reason="no_shelf")

        @self.service.consumer("mail").handle(Placed)
        def mail(placed: Placed, ctx: Context[Any]) -> None:
            self.runs.append(("mail", placed.order, placed.amount))

        self.harness = Harness(self.service, database=url)

    def add(self, *orders: Placed) -> None:
        with self.harness.session() as session:
            for order in orders:
                self.service.outbox.add(session, order)
            session.commit()
        self.harness.settle()

    def dead(self) -> list[Record]:
        return list(records_of(self.harness.broker, DEAD))

    def publish(self, *records: Record) -> None:
        """As a tool does that knows nothing of bothends: key, value and headers as they are."""
        publisher = self.harness.broker.publisher("tool")
        publisher.send(1, [Outgoing(TOPIC, r.key, r.value, list(r.headers)) for r in records])
        assert publisher.poll(HANG_S)[0].failures == {}
        publisher.close(HANG_S)
        self.harness.settle()

    def states(self) -> list[tuple[Any, ...]]:
        store = self.harness._stage.database_of(None).store
        text = f"select reason, state, redrives from {table(store, 'dead_letters')} order by id"
        return [tuple(row) for row in self.harness.connection().execute(text).fetchall()]


@pytest.fixture(params=["sqlite", "postgresql"])
def open_shop(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[..., Shop]]:
    url = request.getfixturevalue("pg_database") if request.param == "postgresql" else f"sqlite:///{tmp_path / 'shop.db'}"
    opened: list[Shop] = []

    def open_it(**options: Any) -> Shop:
        shop = Shop(url, **options)
        shop.harness.__enter__()
        opened.append(shop)
        return shop

    yield open_it
    for shop in opened:
        shop.harness.__exit__(None, None, None)


def headers(record: Record) -> dict[str, bytes]:
    assert len(dict(record.headers)) == len(record.headers)
    return dict(record.headers)


@pytest.mark.slow
def test_a_dead_letter_is_published_as_it_was_delivered_with_its_reason(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop()
    shop.refused.add("1")
    shop.add(Placed("1"), Placed("2"))
    [copy] = shop.dead()
    [source, _] = records_of(shop.harness.broker, TOPIC)
    assert (copy.key, copy.value) == (source.key, source.value)
    ours = {
        "bothends-reason": b"no_shelf",
        "bothends-attempts": b"1",
        "bothends-error": b"Permanent: no shelf",
        "bothends-origin": f"{TOPIC}:0:0".encode(),
        "bothends-redrive": b"shop.stock 1",
    }
    assert headers(copy) == headers(source) | ours
    assert shop.harness.published(Placed) == [Placed("1"), Placed("2")]


@pytest.mark.slow
@pytest.mark.parametrize("then", ["hold", "pass"])
def test_what_a_tool_publishes_again_is_handled_once_and_by_its_consumer_alone(
    open_shop: Callable[..., Shop], then: Any
) -> None:
    shop = open_shop(retry=Retry(then=then))
    shop.refused.add("1")
    shop.add(Placed("1"), Placed("1", amount=2))
    [copy, *_] = shop.dead()
    shop.refused.clear()
    shop.runs.clear()
    shop.publish(copy, copy)
    shop.publish(copy)
    assert shop.runs[0] == ("stock", "1", 1)
    assert shop.runs.count(("stock", "1", 1)) == 1
    assert [run for run in shop.runs if run[0] == "mail"] == []
    assert shop.states()[0] == ("no_shelf", "done", 1)
    assert shop.harness.dead == [] if then == "hold" else len(shop.harness.dead) == 1


@pytest.mark.slow
def test_a_copy_of_a_redrive_that_failed_is_no_further_redrive(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop()
    shop.refused.add("1")
    shop.add(Placed("1"))
    [first] = shop.dead()
    shop.runs.clear()
    shop.publish(first)
    assert shop.runs == [("stock", "1", 1)]
    [_, second] = shop.dead()
    assert headers(second)["bothends-redrive"] == b"shop.stock 2"
    shop.publish(first, first)
    assert shop.runs == [("stock", "1", 1)]
    shop.refused.clear()
    shop.publish(second, second, first)
    assert shop.runs == [("stock", "1", 1)] * 2
    assert (shop.states(), len(shop.dead())) == ([("no_shelf", "done", 2)], 2)


@pytest.mark.slow
def test_a_body_that_a_tool_has_mended_is_handled_and_its_copies_are_no_conflict(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop()
    shop.refused.add("1")
    shop.add(Placed("1"))
    [copy] = shop.dead()
    mended = replace(
        copy,
        value=b'{"order":"2","amount":7}',
        headers=[(name, b"by hand" if name == "bothends-redrive" else value) for name, value in copy.headers],
    )
    shop.runs.clear()
    shop.publish(mended, mended)
    shop.publish(mended, copy)
    assert [run for run in shop.runs if run[0] == "stock"] == [("stock", "2", 7)]
    assert [dead.consumer for dead in shop.harness.dead if dead.reason == "conflict"] == ["shop.mail"] * 3
    other = replace(mended, value=b'{"order":"3"}')
    shop.publish(other)
    assert [dead.consumer for dead in shop.harness.dead if dead.consumer == "shop.stock"] == ["shop.stock"], "another fact"


@pytest.mark.slow
def test_without_the_header_a_copy_is_a_copy(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop()
    shop.refused.add("1")
    shop.add(Placed("1"))
    [copy] = shop.dead()
    shop.runs.clear()
    shop.publish(replace(copy, headers=[header for header in copy.headers if header[0] != "bothends-redrive"]))
    assert shop.runs == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "more"),
    [
        (b"k" * 5_000, []),
        (None, [("odd \0 name", b"\0"), ("\udcff", b"x"), ("twice", b"1"), ("twice", b"2")]),
    ],
)
def test_whatever_a_broker_delivers_can_be_published(
    open_shop: Callable[..., Shop], key: bytes | None, more: Sequence[tuple[str, bytes]]
) -> None:
    shop = open_shop()
    shop.publish(Record(None, key, b"\xff no event", [("ce_id", b"1"), *more], 0))  # type: ignore[arg-type]
    [copy] = shop.dead()
    assert copy.value == b"\xff no event"
    found = dict(copy.headers)
    assert (copy.key, found.get("bothends-key")) == (None, key)
    assert found["bothends-reason"] == b"undecodable"
    assert [value for name, value in copy.headers if name == "twice"] == [value for name, value in more if name == "twice"]
    assert "ce_type" not in found


def test_a_later_message_of_the_key_waits_for_the_redrive_before_it(desk: Desk) -> None:
    broken = [True]

    def handler(placed: Any, ctx: Any) -> None:
        if broken[0]:
            raise Permanent("no")
        desk.note(ctx)

    desk.declare(handler, dead_letter_topic=DEAD)
    desk.deliver(first := desk.record("1", "k"))
    broken[0] = False
    again = replace(first, headers=[*first.headers, ("bothends-redrive", b"now")])
    assert desk.deliver(again, desk.record("2", "k"), desk.record("3", "other")) == ["parked", "parked", "processed"]
    assert desk.retry_keys(forward_s=0.0) == [("1", "processed"), ("2", "processed")]


def test_a_consumer_does_not_read_its_own_dead_letters(desk: Desk) -> None:
    desk.declare(lambda event: None, topic=DEAD, dead_letter_topic=DEAD)
    run = Run(desk, MemoryBroker("memory://own"))
    with pytest.raises(ConfigError, match="reads its own dead letters"):
        run.stop()
    with pytest.raises(ConfigError, match="not a valid topic name"):
        Service("shop").consumer("stock", dead_letter_topic="no topic")


def test_copies_are_judged_by_the_policy_of_their_service_and_a_conflict_asks_for_no_redrive(desk: Desk) -> None:
    def handler(event: object, ctx: Context[Any]) -> None:
        raise Permanent("no")

    desk.declare(handler, dead_letter_topic="stock.dead")
    assert desk.deliver(desk.record("1", "a"), desk.record("1", "a", body=b'{"order":"b"}')) == ["dead", "conflict"]
    found = desk.sql(
        f"select headers from {desk.table('outbox')} where source = :source order by seq", source=desk.service.outbox.source
    )
    asks = [dict(unpack_headers(bytes(headers))).get("bothends-redrive") for (headers,) in found]
    assert asks == [None, f"{desk.config.group} 1".encode()]
