"""``init``: writes a first project with settings, one event with a handler and a case, and a test."""

import shlex
from pathlib import Path
from typing import Annotated

import typer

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
requires-python = ">=3.11"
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


# With outbox_keep, `bothends health` names each event that the broker loses, and how to send it again.
shop = Service("shop", outbox_keep=timedelta(days=7))
# These errors mean that a system which a handler calls is down: events then wait for it, and spend no attempt.
stock = shop.consumer("stock", owner="you", retry=Retry(unavailable=[ConnectionError, TimeoutError]))


def place(connection: sqlite3.Connection, order: OrderPlaced) -> None:
    """State and event commit together, or not at all."""
    with connection:
        connection.execute("insert into orders values (?, ?, ?)", (order.order_id, order.sku, order.quantity))
        shop.outbox.add(connection, order)


@stock.handle(OrderPlaced)
def reserve(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
    """Runs once per order, however often it is delivered."""
    ctx.connection.execute(
        "insert into reserved values (?, ?) on conflict (sku) do update set quantity = quantity + excluded.quantity",
        (order.sku, order.quantity),
    )


@case
def two_orders(connection: sqlite3.Connection) -> list[OrderPlaced]:
    """`bothends check` delivers these with a crash at every step. Give the consumer inbox=False to see a finding."""
    connection.executescript(TABLES)
    return [OrderPlaced("1001", "brie", 2), OrderPlaced("1002", "brie", 1)]


if __name__ == "__main__":  # python shop.py: tables, and one order; then `bothends run` publishes and handles it
    import uuid

    connection = sqlite3.connect("shop.db")
    connection.executescript(TABLES)
    place(connection, OrderPlaced(str(uuid.uuid4()), "brie", 2))
'''

_TEST = '''\
"""What the handler does, without a broker and without a worker."""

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
    directory: Annotated[Path, typer.Argument(metavar="[DIR]", help="Created if it is missing.")] = Path("."),
    json: Annotated[bool, typer.Option("--json", help="One JSON document instead of text.")] = False,
) -> None:
    """Write a project table, one event with its handler, a case for `bothends check`, and a test. Nothing that exists is
    changed, but pyproject.toml gets its table."""
    directory.mkdir(parents=True, exist_ok=True)
    written: list[str] = []
    kept: list[str] = []
    for name, text in (("shop.py", _SHOP), ("test_shop.py", _TEST), ("pyproject.toml", _PROJECT + _TABLE)):
        path = directory / name
        if not path.exists():
            path.write_text(text, "utf-8")
        elif name == "pyproject.toml" and "[tool.bothends" not in path.read_text("utf-8"):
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
        say(f"kept {directory / name}: it was there")
    there = "" if directory.resolve() == Path.cwd() else f"cd {shlex.quote(str(directory))} && "
    say(f"next: {there}bothends schema apply && python shop.py && bothends run")
    say("to try it with a crash at every step: bothends check")
