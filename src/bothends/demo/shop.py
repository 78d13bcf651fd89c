"""The application's own tables and statements, for PostgreSQL and for SQLite.

Each service has its own schema on PostgreSQL, or its own file on SQLite. Money is ``numeric`` on PostgreSQL. SQLite stores
it as text, since its ``sum()`` uses binary floats: there the handler adds, in the transaction that holds the write lock.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Mapping
from decimal import Decimal
from typing import TYPE_CHECKING, Any

from bothends.demo import money
from bothends.demo.names import schema_of

if TYPE_CHECKING:
    import psycopg


type Connection = psycopg.Connection[Any] | sqlite3.Connection

_EFFECTS = (
    "effects_log (seq {serial}, consumer text not null, event_id text not null, invoice text not null, key text not null)"
)
_TABLES = {
    "orders": ["orders (invoice text primary key, key text not null, country text not null, total {money} not null)"],
    "inventory": ["stock (product text primary key, units bigint not null)", _EFFECTS],
    "payments": ["payments (invoice text primary key, amount {money} not null, receipt text)", _EFFECTS],
    "analytics": [
        "revenue (product text primary key, revenue {money} not null)",
        "confirmed (seq {serial}, invoice text not null, amount {money} not null)",
        _EFFECTS,
    ],
}


def open_database(url: str) -> Connection:
    """Opens the service's own connection, as an application does."""
    if url.startswith("sqlite:///"):
        lite = sqlite3.connect(url.removeprefix("sqlite:///"), isolation_level=None, timeout=5)
        lite.execute("pragma journal_mode = wal")
        lite.execute("pragma synchronous = full")
        return lite
    import psycopg

    from bothends.stores.postgresql.pooler import has_fake_backend_pid

    db = psycopg.connect(url, connect_timeout=5, autocommit=True)
    try:
        [(pid,)] = db.execute("select pg_backend_pid()").fetchall()
    except BaseException:
        db.close()
        raise
    if has_fake_backend_pid(db, pid):  # a pooler may lose prepared statements
        db.prepare_threshold = None
    return db


class DemoShopTables:
    """The application tables of one demo service in one run, and the queries on them."""

    def __init__(self, run: str, service: str) -> None:
        self.service = service
        self._schema = f'"{schema_of(run, service)}".'

    @property
    def tables(self) -> list[str]:
        return [text.partition(" ")[0] for text in _TABLES[self.service]]

    def create_tables(self, db: Connection) -> None:
        lite = isinstance(db, sqlite3.Connection)
        words = {
            "serial": f"{'integer' if lite else 'bigint generated always as identity'} primary key",
            "money": "text" if lite else "numeric",
        }
        for table in _TABLES[self.service]:
            prefix = "" if lite else self._schema
            db.execute(f"create table if not exists {prefix}{table.format(**words)}")

    def _run(self, db: Connection, text: str, *values: object) -> Any:
        """Runs a statement, in which ``{s}`` stands for the schema and ``?`` for a value."""
        if isinstance(db, sqlite3.Connection):
            return db.execute(text.replace("{s}", ""), values)
        return db.execute(text.replace("{s}", self._schema).replace("?", "%s"), values)

    def place(self, db: Connection, invoice: str, key: str, country: str, total: Decimal) -> None:
        insert = "insert into {s}orders (invoice, key, country, total) values (?, ?, ?, ?)"
        self._run(db, insert, invoice, key, country, _value(db, total))

    def is_placed(self, db: Connection, invoice: str) -> bool:
        return self._run(db, "select 1 from {s}orders where invoice = ?", invoice).fetchone() is not None

    def add_units(self, db: Connection, units: Mapping[str, int]) -> None:
        """Adds units per product. Locks the products in sorted order, so that two orders cannot deadlock."""
        rows = sorted(units.items())
        if isinstance(db, sqlite3.Connection):
            db.executemany(
                "insert into stock (product, units) values (?, ?)"
                " on conflict (product) do update set units = units + excluded.units",
                rows,
            )
            return
        self._run(
            db,
            "insert into {s}stock as held (product, units) select * from unnest(?::text[], ?::bigint[])"
            " on conflict (product) do update set units = held.units + excluded.units",
            [product for product, _ in rows],
            [count for _, count in rows],
        )

    def add_revenue(self, db: Connection, revenue: Mapping[str, Decimal]) -> None:
        products = sorted(revenue)
        if isinstance(db, sqlite3.Connection):
            query = "select product, revenue from revenue where product in (select value from json_each(?))"
            known = db.execute(query, [json.dumps(products)]).fetchall()
            held = {product: Decimal(amount) for product, amount in known}
            db.executemany(
                "insert into revenue (product, revenue) values (?, ?)"
                " on conflict (product) do update set revenue = excluded.revenue",
                [(p, str(money.add(held.get(p, money.ZERO), revenue[p]))) for p in products],
            )
            return
        self._run(
            db,
            "insert into {s}revenue as held (product, revenue) select * from unnest(?::text[], ?::numeric[])"
            " on conflict (product) do update set revenue = held.revenue + excluded.revenue",
            products,
            [revenue[product] for product in products],
        )

    def book_payment(self, db: Connection, invoice: str, amount: Decimal, receipt: str | None) -> None:
        insert = "insert into {s}payments (invoice, amount, receipt) values (?, ?, ?)"
        self._run(db, insert, invoice, _value(db, amount), receipt)

    def count_confirmed(self, db: Connection, invoice: str, amount: Decimal) -> None:
        self._run(db, "insert into {s}confirmed (invoice, amount) values (?, ?)", invoice, _value(db, amount))

    def log_effect(self, db: Connection, consumer: str, event_id: str, invoice: str, key: str) -> None:
        """Adds a row per effect. The table has no unique constraint, so that double effects become visible."""
        insert = "insert into {s}effects_log (consumer, event_id, invoice, key) values (?, ?, ?, ?)"
        self._run(db, insert, consumer, event_id, invoice, key)

    def effects(self, db: Connection, consumer: str) -> list[tuple[int, str, str, str]]:
        query = "select seq, event_id, invoice, key from {s}effects_log where consumer = ? order by seq"
        return [tuple(row) for row in self._run(db, query, consumer).fetchall()]

    def count_effects(self, db: Connection, consumer: str | None = None) -> int:
        if consumer is not None:
            return int(self._run(db, "select count(*) from {s}effects_log where consumer = ?", consumer).fetchone()[0])
        return int(self._run(db, "select count(*) from {s}effects_log").fetchone()[0])

    def count_orders(self, db: Connection) -> int:
        return int(self._run(db, "select count(*) from {s}orders").fetchone()[0])

    def units(self, db: Connection) -> dict[str, int]:
        return dict(self._run(db, "select product, units from {s}stock").fetchall())

    def revenue(self, db: Connection) -> dict[str, Decimal]:
        rows = self._run(db, "select product, revenue from {s}revenue").fetchall()
        return {product: Decimal(amount) for product, amount in rows}

    def confirmed(self, db: Connection) -> list[tuple[str, Decimal]]:
        rows = self._run(db, "select invoice, amount from {s}confirmed order by seq").fetchall()
        return [(invoice, Decimal(amount)) for invoice, amount in rows]


def _value(db: Connection, amount: Decimal) -> Decimal | str:
    return str(amount) if isinstance(db, sqlite3.Connection) else amount
