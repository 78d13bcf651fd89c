"""A shop with default settings, which today's code and the last release can run. As a program it makes its table."""

import os
from dataclasses import dataclass
from datetime import timedelta

import psycopg

from bothends import Service, event


@event("order.placed", key="customer", topic="shop.orders")
@dataclass(frozen=True)
class OrderPlaced:
    customer: str
    address: str


shop = Service("shop")
_EMBEDDED = os.environ.get("BOTHENDS_BROKER_URL", "").startswith("embedded")  # whose consumers would keep their inbox for ever


@shop.consumer("books", inbox_keep=timedelta(days=8) if _EMBEDDED else None).handle(OrderPlaced)
def book(order, ctx):
    ctx.connection.execute("insert into effects (id) values (%s)", [ctx.message.id])


def place(connection, name, **options):
    return shop.outbox.add(connection, OrderPlaced("ada", f"{name} Street"), id=name, **options)


if __name__ == "__main__":
    with psycopg.connect(os.environ["BOTHENDS_DATABASE_URL"]) as connection:
        connection.execute("create table if not exists effects (n bigint generated always as identity, id text)")
