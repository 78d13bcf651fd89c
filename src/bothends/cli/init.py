"""``init``: writes a first project with settings, one event with a handler and a case, and a test."""

import shlex
from pathlib import Path
from typing import Annotated

import typer

from bothends.base.text import decode_file
from bothends.cli.output import as_json, say

_TABLE = """\
[tool.bothends]
app = "shop"
database_url = "sqlite:///shop.db"
broker_url = "embedded:///events.db"
create_topics = true
"""

_PROJECT = """\
[project]
name = "shop"
version = "0.1.0"
requires-python = ">=3.15"
dependencies = ["bothends"]

"""

_SHOP = '''\
"""A service that takes orders, and a consumer that reserves stock for them."""

import sqlite3
from dataclasses import dataclass
from datetime import timedelta

from bothends import Context, Retry, Service, event
from bothends.explorer import case

TABLES = """
create table if not exists orders (id text primary key, sku text not null, quantity integer not null);
create table if not exists reserved (sku text primary key, quantity integer not null);
"""


@event("order.placed", key="order_id", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: str
    sku: str
    quantity: int


# With outbox_keep, `bothends health` reports events that the broker has lost, and shows how to resend them.
shop = Service("shop", outbox_keep=timedelta(days=7))
# These errors mean that an external system is down. Events then wait for it to recover, without using a retry.
stock = shop.consumer("stock", owner="you", retry=Retry(unavailable=[ConnectionError, TimeoutError]))


def place(connection: sqlite3.Connection, order: OrderPlaced) -> None:
    """The order row and its event commit together, or not at all."""
    with connection:
        connection.execute("insert into orders values (?, ?, ?)", (order.order_id, order.sku, order.quantity))
        shop.outbox.add(connection, order)


@stock.handle(OrderPlaced)
def reserve(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
    """Takes effect once per order, even if the event is delivered several times."""
    ctx.connection.execute(
        "insert into reserved values (?, ?) on conflict (sku) do update set quantity = quantity + excluded.quantity",
        (order.sku, order.quantity),
    )


@case
def two_orders(connection: sqlite3.Connection) -> list[OrderPlaced]:
    """`bothends check` delivers these events with a crash at every step. To see a finding, set inbox=False on the consumer."""
    connection.executescript(TABLES)
    return [OrderPlaced("1001", "brie", 2), OrderPlaced("1002", "brie", 1)]


if __name__ == "__main__":  # Creates the tables and places one order. `bothends run` then publishes and handles it.
    import uuid

    connection = sqlite3.connect("shop.db")
    connection.executescript(TABLES)
    place(connection, OrderPlaced(str(uuid.uuid4()), "brie", 2))
'''

_TEST = '''\
"""Tests the handler without a broker or a worker."""

import sqlite3

from bothends.testing import context

from shop import TABLES, OrderPlaced, reserve


def test_orders_of_one_product_add_up() -> None:
    connection = sqlite3.connect(":memory:")
    connection.executescript(TABLES)
    for n in range(2):
        reserve(OrderPlaced(f"o{n}", "brie", 2), context(connection))
    assert connection.execute("select * from reserved").fetchall() == [("brie", 4)]
'''


def init(
    directory: Annotated[
        Path, typer.Argument(metavar="[DIR]", help="The project directory. It is created if it does not exist.")
    ] = Path("."),
    json: Annotated[bool, typer.Option("--json", help="Print one JSON document instead of text.")] = False,
) -> None:
    """Create a small example project.

    This writes shop.py, with an event, its handler and a case for `bothends check`, as well as a test and a pyproject.toml.
    Existing files are not overwritten. An existing pyproject.toml gets a [tool.bothends] table if it has none.
    """
    directory.mkdir(parents=True, exist_ok=True)
    written: list[str] = []
    kept: list[str] = []
    for name, text in (("shop.py", _SHOP), ("test_shop.py", _TEST), ("pyproject.toml", _PROJECT + _TABLE)):
        path = directory / name
        if not path.exists():
            path.write_text(text, "utf-8")
        elif name == "pyproject.toml" and "[tool.bothends" not in decode_file(path.read_bytes(), path):
            with path.open("a", encoding="utf-8") as file:
                file.write("\n" + _TABLE)
        else:
            kept.append(name)
            continue
        written.append(name)
    if json:
        as_json({"directory": str(directory), "written": written, "kept": kept})
        return
    for name in written:
        say(f"wrote {directory / name}")
    for name in kept:
        say(f"kept {directory / name}: the file already exists")
    there = "" if directory.resolve() == Path.cwd() else f"cd {shlex.quote(str(directory))} && "
    say(f"next: {there}bothends schema apply && python shop.py && bothends run")
    say("to test the example with a crash at every step: bothends check")
