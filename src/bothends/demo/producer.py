"""A producer process of the demo. It places its share of the orders, one per transaction, keeping each customer's input order.

    python -m bothends.demo.producer SPEC        SPEC is the JSON of ``DemoOrderShard``; ends with status 0 when all are
    placed

Customers are divided among the producers by a hash of the key, so two processes never place orders of the same customer. If
a COMMIT is not answered, it may or may not have happened: the producer looks the invoice up before it tries again.
"""

from __future__ import annotations

import json
import sqlite3
import sys
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from bothends.demo.app import order_event, place_order, was_placed
from bothends.demo.events import OrderLine
from bothends.demo.orders import Order, make_orders, read_orders
from bothends.demo.shop import Connection, open_database

GIVE_UP_S = 300.0
"""Seconds for which the database may be unavailable. After that the process ends with the error."""
_PAUSE_FIRST_S, _PAUSE_MAX_S = 0.05, 1.0


@dataclass(frozen=True)
class DemoOrderSource:
    """Where the demo's orders come from: CSV files, or a random seed and the number of orders to generate."""

    files: list[str]
    seed: int
    count: int

    def orders(self) -> list[Order]:
        return read_orders([Path(file) for file in self.files]) if self.files else make_orders(self.seed, self.count)


@dataclass(frozen=True)
class DemoOrderShard:
    """The orders that one producer process places: those in positions ``begin`` to ``end`` (exclusive) whose key hash, modulo
    ``among``, equals ``number``."""

    source: DemoOrderSource
    number: int
    among: int
    database: str
    begin: int = 0
    end: int | None = None

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @staticmethod
    def from_json(text: str) -> DemoOrderShard:
        read = json.loads(text)
        return DemoOrderShard(DemoOrderSource(**read.pop("source")), **read)

    def orders(self) -> Iterator[Order]:
        some = self.source.orders()[self.begin : self.end]
        return (o for o in some if zlib.crc32(o.key.encode()) % self.among == self.number)


def retryable_errors() -> tuple[type[Exception], ...]:
    """Returns the types of errors after which a transaction must be checked or tried again. Imports psycopg only if it is
    used."""
    errors: list[type[Exception]] = [sqlite3.OperationalError, sqlite3.IntegrityError]
    if "psycopg" in sys.modules:
        import psycopg

        # Includes unique violations: the unanswered COMMIT may take effect just after the look-up.
        errors += [psycopg.OperationalError, psycopg.errors.UniqueViolation]
    return tuple(errors)


def place_all(orders: Iterator[Order], connect: Callable[[], Connection], *, give_up_s: float = GIVE_UP_S) -> int:
    """Places every order, reconnecting and retrying after errors. Returns how many orders turned out to be committed although
    their COMMIT was not answered."""
    db: Connection | None = None
    already_placed = 0
    for order in orders:
        event = order_event(order.invoice, order.key, order.country, [OrderLine(*line) for line in order.lines])
        asked = time.monotonic()
        pause_s = _PAUSE_FIRST_S
        doubtful = False
        while True:
            try:
                if db is None:
                    db = connect()
                if doubtful and was_placed(db, order.invoice):
                    already_placed += 1
                    break
                db.execute("begin immediate" if isinstance(db, sqlite3.Connection) else "begin")
                place_order(db, event)
                db.execute("commit")
                break
            except retryable_errors():
                if time.monotonic() - asked > give_up_s:
                    raise
                _drop(db)
                db = None
                doubtful = True
                time.sleep(pause_s)
                pause_s = min(_PAUSE_MAX_S, pause_s * 2)
    _drop(db)
    return already_placed


def _drop(db: Connection | None) -> None:
    """Closes the connection, which ends any open transaction."""
    if db is not None:
        with suppress(*retryable_errors()):
            db.close()


def main() -> None:
    share = DemoOrderShard.from_json(sys.argv[1])
    already_placed = place_all(share.orders(), lambda: open_database(share.database))
    print(json.dumps({"found_after_unanswered_commit": already_placed}))


if __name__ == "__main__":
    main()
