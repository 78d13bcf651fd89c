"""The cases: each does something to the marketplace, and says what must come of it."""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from sqlalchemy import func, select

from ..analytics import Booking
from ..catalogue import Product
from ..delivery import Courier, Parcel
from ..events import Line, OrderPlaced, OrderPlacedV1
from ..inventory import Stock, count
from ..orders import Order, orders
from .lost_answers import reserve_twice
from .market import SHELVES, Market, until
from .mortal import again

FIRST = "P-2026-000123"


class Case(NamedTuple):
    what: str
    expected: str
    look: Callable[[], str]


def cases(m: Market) -> Iterator[Case]:
    """Yields one case after the other. The next one begins when the last one has ended as expected."""
    yield from ordinary(m)
    yield from cards(m)
    yield from deaths(m)
    yield from versions(m)
    yield from reservations(m)
    yield from refusals(m)
    yield from saga(m)
    yield from patience(m)
    yield from accounts(m)


def ordinary(m: Market) -> Iterator[Case]:
    with m.session("inventory") as session, session.begin():
        for product, pieces in SHELVES.items():
            count(session, product, pieces)
    yield Case("The catalogue learns what is on the shelves", "5 products", lambda: f"{len(catalogue_of(m))} products")
    m.order(FIRST, "formatge-curat", 2, 1450)
    yield Case("Anna orders 2 of 5 formatge-curat", "3 left", lambda: left(m))
    yield Case("... the catalogue shows it", "3 available", lambda: f"{catalogue_of(m)['formatge-curat']} available")
    yield Case("... she has paid", "paid, 29.00 EUR", lambda: f"{status(m, FIRST)}, {charged(m, FIRST)}")
    yield Case("... no courier is free: a state, no failure", "awaiting assignment", lambda: parcel(m, FIRST))


def cards(m: Market) -> Iterator[Case]:
    def authorize(id: str) -> str:
        answer = m.request("PUT", f"/authorizations/{id}", params={"card": "anna", "cents": 2900})
        return f"{'approved' if answer['approved'] else 'declined'}, {euros(int(answer['cents_left']))} left"

    yield Case("Orders asks for 29 EUR of a card with 50", "approved, 21.00 EUR left", lambda: authorize("first"))
    yield Case("... the same request again", "approved, 21.00 EUR left", lambda: authorize("first"))
    yield Case("... another request", "declined, 21.00 EUR left", lambda: authorize("second"))


def deaths(m: Market) -> Iterator[Case]:
    for moment in ("before", "inside"):
        order_id = f"dies-{moment}"
        restock(m)
        (m.folder / f"{order_id}.{moment}").touch()
        m.order(order_id, "formatge-curat", 2, 1450)
        yield Case(f"Inventory dies {moment} its transaction", "3 left", lambda: left(m))

    restock(m)
    m.order("dies-after", "formatge-curat", 2, 1450)
    until(lambda: left(m), "3 left".__eq__)
    m.deliver_again("inventory.stock")  # the broker has not heard of the commit
    yield Case("... after its commit, so all comes again", "3 left", lambda: left(m))

    restock(m)
    order = OrderPlaced("sent-twice", "anna", "girona", [Line("formatge-curat", 2, 1450)])
    with m.session("orders") as session, session.begin():
        session.add(Order(id=order.order_id, customer=order.customer_id))
        orders.outbox.add(session, order, id="the-same-id")
    with m.session("again") as session, session.begin():
        again.outbox.add(session, order, id="the-same-id")
    until(lambda: left(m), "3 left".__eq__)
    m.settle()
    yield Case("A producer sends the same id twice", "3 left", lambda: left(m))

    m.outside.before_answer["charge-gateway"] = lambda: m.processes.end("payments")
    m.order("gateway", "vi-crianca", 1, 900)
    yield Case(
        "Payments dies between gateway and commit", "paid, 9.00 EUR", lambda: f"{status(m, 'gateway')}, {charged(m, 'gateway')}"
    )


def versions(m: Market) -> Iterator[Case]:
    with m.session("orders") as session, session.begin():
        session.add(Order(id="version-1", customer="anna"))
        orders.outbox.add(session, OrderPlacedV1("version-1", "anna", "girona", [Line("vi-crianca", 1, 900)]))
    yield Case(
        "An order of version 1 is upcast to 2", "paid, 9.00 EUR", lambda: f"{status(m, 'version-1')}, {charged(m, 'version-1')}"
    )


def reservations(m: Market) -> Iterator[Case]:
    restock(m)
    late = reserve_twice(m, "late")
    yield Case("gRPC answers too late; the caller asks again", "3 left, answered 3 and 3", lambda: f"{left(m)}, {late}")
    restock(m)
    killed = reserve_twice(m, "killed")
    yield Case("... its server dies between commit and answer", "3 left, answered 3 and 3", lambda: f"{left(m)}, {killed}")


def refusals(m: Market) -> Iterator[Case]:
    m.order("too-many", "formatge-curat", 4, 1450)
    yield Case("4 ordered, 3 left: cancelled, and refunded", "3 left, refunded", lambda: f"{left(m)}, {status(m, 'too-many')}")
    m.order("too-far", "carbasso", 1, 120, city="atlantis")
    yield Case(
        "Atlantis is not served: the same", "80 left, refunded", lambda: f"{left(m, 'carbasso')}, {status(m, 'too-far')}"
    )
    m.order("regretted", "tomaquet-rosa", 20, 50)
    until(lambda: status(m, "regretted"), "paid".__eq__)
    m.request("DELETE", "/orders/regretted")
    yield Case(
        "A customer cancels a paid order", "120 left, refunded", lambda: f"{left(m, 'tomaquet-rosa')}, {status(m, 'regretted')}"
    )
    old = {"order_id": "old", "customer": "anna", "lines": []}  # written before orders had a city
    with m.session("orders") as session, session.begin():
        orders.outbox.add(session, old, type="order.placed", topic=f"{m.run}.orders", key="old")


def saga(m: Market) -> Iterator[Case]:
    def outcome(order_id: str) -> str:
        return f"{status(m, order_id)}, parcel {parcel(m, order_id)}, {left(m, 'carbasso')}"

    m.order("no-courier", "carbasso", 5, 120, city="figueres")  # mortal.py gives it one second
    yield Case(
        "Saga: no courier in time, so all goes back", "refunded, parcel cancelled, 80 left", lambda: outcome("no-courier")
    )
    m.outside.declined.add("charge-no-money")
    m.order("no-money", "carbasso", 5, 120)
    yield Case("... no money: the stock goes back", "cancelled, parcel cancelled, 80 left", lambda: outcome("no-money"))
    with m.processes.without("payments"):
        m.order("paid-late", "carbasso", 5, 120)
        yield Case("... payments is down", "placed, parcel awaiting assignment, 75 left", lambda: outcome("paid-late"))
        m.request("DELETE", "/orders/paid-late")
        yield Case("... the customer cancels meanwhile", "cancelled, parcel cancelled, 80 left", lambda: outcome("paid-late"))
    yield Case("... the charge succeeds late, and is undone", "refunded", lambda: status(m, "paid-late"))


def patience(m: Market) -> Iterator[Case]:
    m.outside.overloaded["olot"] = 2
    m.order("overloaded", "vi-crianca", 1, 900, city="olot")
    yield Case("The maps service says 503, twice", "awaiting assignment", lambda: parcel(m, "overloaded"))
    with m.without_database("delivery"):
        m.order("restarted", "vi-crianca", 1, 900)
        until(lambda: status(m, "restarted"), "paid".__eq__)
    yield Case("The database of delivery was away", "awaiting assignment", lambda: parcel(m, "restarted"))
    with m.session("delivery") as session, session.begin():
        session.add(Courier(name="marta"))
    yield Case(
        "Marta begins her shift; the job finds her",
        "marta carries it",
        lambda: f"{m.request('GET', f'/orders/{FIRST}')['courier']} carries it",
    )


def accounts(m: Market) -> Iterator[Case]:
    earned = sum(cents if key.startswith("charge-") else -cents for key, cents in m.outside.booked.items())

    def revenue() -> str:
        with m.session("analytics") as session:
            return euros(session.scalar(select(func.sum(Booking.cents))) or 0)

    yield Case("Analytics and the gateway agree", euros(earned), revenue)

    m.settle()
    letters: list[dict[str, Any]] = m.bothends("dead", "list")

    def dead(order_id: str) -> str:
        found = [(letter["reason"], letter["owner"]) for letter in letters if letter["key"] == order_id]
        return ", ".join(found[0]) if len(found) == 1 else f"{len(found)} times {found[0][0]}" if found else "none"

    yield Case("Dead letters: too little stock", "out_of_stock, team-inventory", lambda: dead("too-many"))
    yield Case("... a city that is not served", "city_not_covered, team-delivery", lambda: dead("too-far"))
    yield Case("... an old producer leaves out the city", "3 times schema", lambda: dead("old"))
    yield Case("... and no other", "5 in all", lambda: f"{len(letters)} in all")


# how a case looks


def euros(cents: int) -> str:
    return f"{cents / 100:.2f} EUR"


def restock(m: Market) -> None:
    with m.session("inventory") as session, session.begin():
        count(session, "formatge-curat", 5)


def left(m: Market, product: str = "formatge-curat") -> str:
    with m.session("inventory") as session:
        return f"{session.get_one(Stock, product).left} left"


def catalogue_of(m: Market) -> dict[str, int]:
    with m.session("catalogue") as session:
        return {product.name: product.available for product in session.scalars(select(Product))}


def status(m: Market, order_id: str) -> str:
    return m.request("GET", f"/orders/{order_id}")["status"]


def charged(m: Market, order_id: str) -> str:
    """Returns what the gateway has taken for this order, under whatever key."""
    return euros(sum(cents for key, cents in list(m.outside.booked.items()) if key.endswith(order_id)))


def parcel(m: Market, order_id: str) -> str:
    with m.session("delivery") as session:
        found = session.get(Parcel, order_id)
        return found.state if found else "no parcel"
