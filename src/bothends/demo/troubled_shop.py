"""The shop of ``bothends demo --trouble``: an ordinary application, whose bank, carrier and mail server are pretended."""

import sqlite3
from dataclasses import dataclass
from pathlib import Path

from bothends import BatchContext, Context, NotSent, Permanent, Retry, Service, event

WIKI = "https://wiki.example.com/runbooks"
COUNTRIES = {"Germany": "DE", "Spain": "ES", "France": "FR", "Italy": "IT"}
MAIL_DOWN = Path("mail-is-down")
"""While this file exists, the mail server refuses every mail with the file's text."""
TABLES = """
    create table orders (order_id text primary key, cents integer);
    create table payments (order_id text primary key, charge text);
    create table parcels (order_id text primary key, label text, grams integer);
    create table views (product text primary key, times integer);
"""

shop = Service("shop", redact=["email"])
payments = shop.consumer("payments", owner="team-payments", runbook=f"{WIKI}/payments", retry=Retry(first_s=4))
shipping = shop.consumer("shipping", owner="team-logistics", runbook=f"{WIKI}/shipping", retry=Retry(then="hold"))
mail = shop.consumer(
    "mail", owner="team-customer-care", runbook=f"{WIKI}/mail", retry=Retry(attempts=3, first_s=0.1, then="pass")
)
bestsellers = shop.consumer("bestsellers", owner="team-data", runbook=f"{WIKI}/bestsellers")


@event("order.placed", key="order_id", topic="shop.orders")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: str
    email: str
    product: str
    cents: int
    country: str
    card: str


@event("order.paid", key="order_id", topic="shop.orders")
@dataclass(frozen=True)
class OrderPaid:
    order_id: str
    email: str
    cents: int


@event("order.packed", key="order_id", topic="shop.orders")
@dataclass(frozen=True)
class OrderPacked:
    order_id: str
    grams: int


@event("product.viewed", key="product", topic="shop.views")
@dataclass(frozen=True)
class ProductViewed:
    product: str


@payments.handle(OrderPlaced, effects=True)
def take_payment(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
    if order.card == "test-card":
        raise Permanent("a load test placed this order, so it cannot be paid; discard it", reason="test_order")
    charge = ctx.once("charge", lambda key: charge_card(order, key, ctx.attempt), result=str, if_unknown="repeat")
    ctx.begin().execute("insert into payments values (?, ?)", [order.order_id, charge])
    ctx.emit(OrderPaid(order.order_id, order.email, order.cents))


@shipping.handle(OrderPlaced)
def prepare_parcel(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
    ctx.connection.execute("insert into parcels values (?, ?, null)", [order.order_id, print_label(order)])


@shipping.handle(OrderPacked)
def weigh_parcel(packed: OrderPacked, ctx: Context[sqlite3.Connection]) -> None:
    ctx.connection.execute("update parcels set grams = ? where order_id = ?", [packed.grams, packed.order_id])


@mail.handle(OrderPaid, effects=True)
def send_receipt(paid: OrderPaid, ctx: Context[sqlite3.Connection]) -> None:
    ctx.once("receipt", lambda key: send_mail(paid.email, key), result=str)


@bestsellers.handle(ProductViewed, batch=True)
def count_views(views: list[ProductViewed], ctx: BatchContext[sqlite3.Connection]) -> None:
    ctx.connection.executemany(
        "insert into views values (?, 1) on conflict do update set times = times + 1", [[view.product] for view in views]
    )


def charge_card(order: OrderPlaced, key: str, attempt: int) -> str:
    if order.card == "slow-bank" and attempt == 1:
        raise TimeoutError("the bank did not answer in time")
    return f"ch_{key[:8]}"


def print_label(order: OrderPlaced) -> str:
    if order.country not in COUNTRIES.values():
        code = COUNTRIES.get(order.country, "DE")
        raise Permanent(f'country must be a code such as "{code}", not "{order.country}"; edit the event', reason="bad_address")
    return f"{order.country}-{order.order_id}"


def send_mail(to: str, key: str) -> str:
    if MAIL_DOWN.exists():
        raise NotSent(f"no mail to {to}: {MAIL_DOWN.read_text()}")
    return f"<{key}@shop.example>"
