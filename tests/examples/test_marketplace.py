"""The marketplace: each of its figures, without processes. `test_marketplace_runs.py` starts them."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from bothends import Permanent, Service, Transient
from bothends.explorer import answering, explore, explore_saga
from bothends.testing import Harness, context
from examples.marketplace import couriers, services
from examples.marketplace.catalogue import Product
from examples.marketplace.delivery import MAPS, Courier, Parcel, delivery, plan
from examples.marketplace.delivery import Base as DeliveryBase
from examples.marketplace.events import MARKET, CancelRequested, Charge, Line, OrderCancelled, OrderPlaced, Refund, StockUpdated
from examples.marketplace.inventory import Base as InventoryBase
from examples.marketplace.inventory import Reservation, Stock, count, inventory
from examples.marketplace.orders import Order, orders, place
from examples.marketplace.payments import GATEWAY, Payment, payments
from examples.marketplace.payments import Base as PaymentsBase
from examples.marketplace.play.market import SHELVES, TABLES
from examples.marketplace.saga import DEADLINE, TIME_TO_CANCEL, checkout

pytestmark = pytest.mark.slow

ANNA = OrderPlaced("P-2026-000123", "anna", "girona", [Line("formatge-curat", 2, 1450)])
SERVICES = (services.orders, services.inventory, services.payments, services.delivery, services.catalogue, services.analytics)
booked: dict[str, int] = {}
busy: list[str] = []


def gateway(verb: str, path: str, headers: Mapping[str, str], body: bytes) -> tuple[int, bytes]:
    if headers["Idempotency-Key"] == "charge-declined":
        return 402, b""
    booked.setdefault(headers["Idempotency-Key"], json.loads(body)["cents"])
    return 201, b'{"receipt": "r-1"}'


def maps(verb: str, path: str, headers: Mapping[str, str], body: bytes) -> tuple[int, bytes]:
    if busy:
        busy.pop()
        return 503, b""
    return (404, b"") if path.endswith("atlantis") else (200, b'{"km": 4}')


bank = answering(GATEWAY, gateway)
atlas = answering(MAPS, maps)


@pytest.fixture
def market() -> Iterator[Harness]:
    booked.clear()
    with Harness(*SERVICES, servers=[bank, atlas], deliver_twice=True) as harness:
        with harness.session() as session:
            for base in TABLES.values():
                base.metadata.create_all(session.connection())
            for product, pieces in SHELVES.items():
                count(session, product, pieces)
            session.commit()
        yield harness


def send(market: Harness, act: Callable[[Session], object]) -> Session:
    """Acts in one transaction, lets everything settle, and returns a session to look at what came of it."""
    with market.session() as session:
        act(session)
        session.commit()
    market.settle()
    return market.session()


def regret(session: Session) -> None:
    orders.outbox.add(session, CancelRequested(ANNA.order_id, "customer"))


def test_an_order_of_two_of_five_leaves_three_and_is_charged_once(market: Harness) -> None:
    with send(market, lambda session: place(session, ANNA)) as session:
        assert session.get_one(Stock, "formatge-curat").left == 3
        assert session.get_one(Product, "formatge-curat").available == 3
        assert session.get_one(Order, ANNA.order_id).status == "paid"
        assert session.get_one(Payment, ANNA.order_id).cents == 2900
    assert booked == {"charge-P-2026-000123": 2900}
    assert market.published(StockUpdated)[-1] == StockUpdated("formatge-curat", 5, 3, "order P-2026-000123")
    assert not market.dead


def test_too_little_stock_takes_nothing_and_the_order_is_refunded(market: Harness) -> None:
    order = OrderPlaced("p", "anna", "girona", [Line("carbasso", 1, 120), Line("formatge-curat", 6, 1450)])
    with send(market, lambda session: place(session, order)) as session:
        assert {item.product: item.left for item in session.scalars(select(Stock))} == SHELVES
        assert session.get_one(Order, "p").status == "refunded"
    assert [(letter.consumer, letter.reason, letter.attempts) for letter in market.dead] == [
        ("inventory.stock", "out_of_stock", 1)
    ]
    assert booked == {"charge-p": 8820, "refund-p": 8820}


def test_a_city_that_is_not_served_is_a_dead_letter_and_the_order_is_refunded(market: Harness) -> None:
    order = OrderPlaced("p", "anna", "atlantis", ANNA.lines)
    with send(market, lambda session: place(session, order)) as session:
        assert session.get_one(Stock, "formatge-curat").left == 5
        assert session.get_one(Order, "p").status == "refunded"
    assert [(letter.consumer, letter.reason) for letter in market.dead] == [("delivery.parcels", "city_not_covered")]


def test_a_cancelled_order_gives_stock_money_and_courier_back(market: Harness) -> None:
    send(market, lambda session: place(session, ANNA)).close()
    with market.session() as session:
        session.add(Courier(name="marta"))
        session.flush()
        couriers.assign(session)
        session.commit()
    market.settle().advance(DEADLINE).settle()

    with send(market, regret) as session:
        assert session.get_one(Stock, "formatge-curat").left == 5
        assert session.get_one(Order, ANNA.order_id).status == "refunded"
        assert session.get_one(Courier, "marta").order_id is None
    assert booked == {"charge-P-2026-000123": 2900, "refund-P-2026-000123": 2900}


def test_a_dead_letter_that_is_redriven_after_the_cancellation_reserves_nothing() -> None:
    with Harness(inventory) as market:
        with market.session() as session:
            InventoryBase.metadata.create_all(session.connection())
            session.add_all([Stock(product="formatge-curat", left=5), Reservation(order_id=ANNA.order_id, products={})])
            orders.outbox.add(session, ANNA)
            session.commit()
        market.settle()
        with market.session() as session:
            assert session.get_one(Stock, "formatge-curat").left == 5


@pytest.mark.parametrize(
    ("order_id", "courier", "expected"),
    [
        ("p", True, ("paid", 3, [], ["charge-p"])),
        ("p", False, ("refunded", 5, ["no_courier"], ["charge-p", "refund-p"])),
        ("declined", True, ("cancelled", 5, ["no_money"], [])),
    ],
)
def test_the_saga_undoes_what_is_not_complete(market: Harness, order_id: str, courier: bool, expected: object) -> None:
    send(market, lambda session: place(session, OrderPlaced(order_id, "anna", "girona", ANNA.lines))).close()
    if courier:
        send(market, lambda session: session.add(Courier(name="marta"))).close()
        send(market, couriers.assign).close()
    with market.advance(timedelta(hours=2)).settle().session() as session:
        status, left = session.get_one(Order, order_id).status, session.get_one(Stock, "formatge-curat").left
    assert (status, left, [one.reason for one in market.published(OrderCancelled)], list(booked)) == expected
    assert not market.dead


def test_a_charge_that_succeeds_after_the_cancellation_is_refunded(market: Harness) -> None:
    with market.session() as session:  # the saga reads both before its command is published
        place(session, ANNA)
        regret(session)
        session.commit()
    with market.settle().session() as session:
        assert session.get_one(Order, ANNA.order_id).status == "refunded"
    assert booked == {"charge-P-2026-000123": 2900, "refund-P-2026-000123": 2900}
    assert not market.dead


def test_a_completed_order_cannot_be_cancelled(market: Harness) -> None:
    send(market, lambda session: place(session, ANNA)).close()
    send(market, lambda session: session.add(Courier(name="marta"))).close()
    send(market, couriers.assign).close()
    market.advance(TIME_TO_CANCEL).settle()
    with send(market, regret) as session:
        assert session.get_one(Order, ANNA.order_id).status == "completed"
    assert booked == {"charge-P-2026-000123": 2900}
    assert not market.published(OrderCancelled)


def test_the_saga_is_proven_for_every_order_of_its_messages() -> None:
    report = explore_saga(checkout)
    assert report, str(report)


def test_an_overloaded_maps_service_is_asked_again(market: Harness) -> None:
    busy.extend(["503", "503"])
    with send(market, lambda session: place(session, ANNA)) as session:
        assert session.get_one(Parcel, ANNA.order_id).km == 4
    assert not busy
    assert not market.dead


def test_the_kinds_of_failure_of_delivery() -> None:
    busy.append("503")
    with Harness(delivery, servers=[bank, atlas]):
        with pytest.raises(Transient):
            plan(ANNA, context(effects={}))
        with pytest.raises(Permanent, match="atlantis"):
            plan(OrderPlaced("p", "anna", "atlantis", []), context(effects={}))


def test_a_missing_field_is_a_dead_letter(market: Harness) -> None:
    old = {"order_id": "old", "customer": "anna", "lines": []}
    topic = f"{MARKET}.orders"
    send(market, lambda session: orders.outbox.add(session, old, type="order.placed", topic=topic, key="old")).close()
    assert {(letter.consumer, letter.reason) for letter in market.dead} == {
        ("inventory.stock", "schema"),
        ("orders.checkout", "schema"),
        ("delivery.parcels", "schema"),
    }


def test_a_parcel_waits_for_a_courier_as_a_state(market: Harness) -> None:
    with send(market, lambda session: place(session, ANNA)) as session:
        couriers.assign(session)
        assert session.get_one(Parcel, ANNA.order_id).state == "awaiting assignment"
        session.rollback()
    assert not market.dead

    def begin_shift(session: Session) -> None:
        session.add(Courier(name="marta"))
        session.flush()
        couriers.assign(session)

    with send(market, begin_shift) as session:
        assert session.get_one(Parcel, ANNA.order_id).state == "assigned"
        assert session.get_one(Order, ANNA.order_id).courier == "marta"


# whatever dies, before, inside and after each transaction, and each delivery twice


def shelves(session: Session) -> list[OrderPlaced | OrderCancelled]:
    InventoryBase.metadata.create_all(session.connection())
    session.add(Stock(product="formatge-curat", left=5))
    return [ANNA]


def accounts(session: Session) -> list[Charge | Refund]:
    PaymentsBase.metadata.create_all(session.connection())
    return [Charge(ANNA.order_id, ANNA.total), Refund(ANNA.order_id)]


def garage(session: Session) -> list[OrderPlaced | OrderCancelled]:
    DeliveryBase.metadata.create_all(session.connection())
    return [ANNA, OrderCancelled(ANNA.order_id, "customer")]


@pytest.mark.parametrize(
    ("service", "start"),
    [(inventory, shelves), (payments, accounts), (delivery, garage)],
    ids=["inventory", "payments", "delivery"],
)
def test_each_service_ends_alike_whatever_dies(service: Service, start: Callable[[Session], Sequence[object]]) -> None:
    report = explore(service, start=start, modules=[__name__])
    assert report, str(report)
