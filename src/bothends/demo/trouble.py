"""Runs ``bothends demo --trouble``: a shop that had failures overnight, for the user to fix as its operator.

Real workers create every dead letter. Only the times are invented: the night is simulated in seconds, and its timestamps are
then moved into the past.
"""

import asyncio
import json
import os
import random
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import chdir, closing, contextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from bothends import Service, running
from bothends.admin.console import console
from bothends.admin.consumers import set_paused
from bothends.demo.processes import STOP_S, terminate_with_parent
from bothends.demo.troubled_shop import COUNTRIES, MAIL_DOWN, TABLES, OrderPacked, OrderPlaced, ProductViewed
from bothends.engine.repairs.audit import AuditActor
from bothends.errors import BothendsError, ConfigError
from bothends.service.application import load
from bothends.stores import open_store
from bothends.stores.rows import pack_headers, unpack_headers
from bothends.stores.schema import apply
from bothends.telemetry import logs

OPEN_HOURS = 8
"""Hours after which the demo ends by itself, in case it was forgotten."""
_NIGHT_MAX_S = 120.0
_HOUR_S = 3600.0
_MAIL_DOWN_H, _MAIL_BACK_H, _PAUSED_H = 6.0, 1.0, 0.5
"""How many hours ago the mail server went down, the mail server came back, and a consumer was paused."""
_SETTINGS = """app = "shop"
database_url = "sqlite:///shop.db"
broker_url = "embedded:///events.db"
create_topics = true
partitions = 2
poll_busy_s = 0.1
poll_idle_s = 0.1
"""
_PRICES = {"teapot": 3490, "oak tray": 2250, "linen apron": 2900, "candle": 890, "two mugs": 1800}
_OPEN = "select count(*) from bothends_dead_letters where state in ('open', 'redriven')"
_TROUBLES = {
    "receipts that were never sent": f"{_OPEN} and owner = 'team-customer-care'",
    "parcels that cannot leave": f"{_OPEN} and owner = 'team-logistics'",
    "orders that cannot be paid": f"{_OPEN} and owner = 'team-payments'",
    "a bestseller list that is out of date": "select paused from bothends_consumers where name = 'shop.bestsellers'",
}
"""The problems that the user must fix, each with a query that returns 0 once it is fixed."""


def run(port: int | None, seed: int, say: Callable[[str], object]) -> None:
    """Runs the demo shop until a signal stops it, with a dashboard if ``port`` is given. It replaces this process's bothends
    settings and logging configuration."""
    for name in [name for name in os.environ if name.startswith("BOTHENDS_")]:
        del os.environ[name]  # they may lead to a real database
    with suppress(asyncio.CancelledError):
        asyncio.run(_run(port, seed, say))
    say("The shop is closed, and its files are removed.")


async def _run(port: int | None, seed: int, say: Callable[[str], object]) -> None:
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, lambda: task.cancelling() or task.cancel())
    with _folder() as folder, closing(sqlite3.connect("shop.db", timeout=STOP_S, isolation_level="IMMEDIATE")) as db:
        customers = _SimulatedCustomers(load("shop").services[0], db, seed)
        say("A little shop is having a bad night ...")
        await _night(customers, db)
        async with running(customers.shop):
            with nullcontext() if port is None else _dashboard(port) as url:
                say("Orders keep coming in, and you are on call. Find and fix:")
                say("".join(f"  - {trouble}\n" for trouble in _TROUBLES))
                if url is not None:
                    say(f"Open the dashboard:   {url}")
                say(f"In another terminal:  cd {folder} && bothends health\nCtrl-C ends the demo.\n")
                await _day(customers, db, say)


@contextmanager
def _folder() -> Iterator[str]:
    """Creates a temporary project directory, and makes it the working directory for the block. The shop's module is copied
    there, since tracebacks leave out frames from the bothends package."""
    with tempfile.TemporaryDirectory(prefix="shop-") as folder, chdir(folder), open("shop.log", "w", encoding="utf-8") as log:
        logs.setup("text", stream=log)
        shutil.copy(Path(__file__).with_name("troubled_shop.py"), "shop.py")
        Path("bothends.toml").write_text(_SETTINGS)
        apply(open_store(f"sqlite:///{folder}/shop.db"))
        try:
            yield folder
        finally:
            logs.setup("text")


@contextmanager
def _dashboard(port: int) -> Iterator[str]:
    """Runs ``bothends web``, and yields the link that signs in."""
    command = [sys.executable, "-m", "bothends", "web", "--port", str(port), "--json"]
    with (
        open("web.log", "wb") as log,
        subprocess.Popen(terminate_with_parent(command), stdout=subprocess.PIPE, stderr=log) as web,
    ):
        try:
            assert web.stdout is not None
            if (url := json.loads(web.stdout.readline() or "{}").get("login_url")) is None:
                web.wait(STOP_S)
                raise ConfigError(Path(log.name).read_text().strip().removeprefix("error: ").replace("\n  do:", ";"))
            yield url
        finally:
            web.kill()


class _SimulatedCustomers:
    """Generates the demo shop's orders and product views, as its customers would."""

    def __init__(self, shop: Service, db: sqlite3.Connection, seed: int) -> None:
        self.shop, self.random, self._db, self._number = shop, random.Random(seed), db, 4100
        db.executescript(TABLES)

    def order(self, country: str | None = None, card: str = "visa") -> str:
        self._number += 1
        product, cents = self.random.choice(list(_PRICES.items()))
        country = country or self.random.choice(list(COUNTRIES.values()))
        order = OrderPlaced(f"order-{self._number}", f"customer{self._number}@example.org", product, cents, country, card)
        with self._db:
            self._db.execute("insert into orders values (?, ?)", [order.order_id, cents])
            self.shop.outbox.add_many(self._db, [order, OrderPacked(order.order_id, self.random.randrange(200, 2000, 10))])
        return order.order_id

    def browse(self, views: int) -> None:
        with self._db:
            self._db.execute("begin immediate")
            self.shop.outbox.add_many(self._db, map(ProductViewed, self.random.choices(list(_PRICES), k=views)))


async def _night(customers: _SimulatedCustomers, db: sqlite3.Connection) -> None:
    """Simulates the night's failures. The mail server is down throughout, so each order is either unpaid or has no receipt."""
    MAIL_DOWN.write_text(f"the mail server is down for maintenance until {_time(_MAIL_BACK_H)}; try again then")
    countries = {4.2: "Germany", 2.4: "Spain"}
    tests = (9.02, 9.01)
    usual = [customers.random.triangular(_MAIL_BACK_H, _MAIL_DOWN_H, 2.5) for _ in range(35)]
    ages_h = {
        customers.order(countries.get(age), "test-card" if age in tests else "visa"): age
        for age in sorted([*usual, *countries, *tests], reverse=True)
    }
    async with running(customers.shop):
        await _until(db, f"({_OPEN}) = {len(ages_h) + len(countries)} and count(*) = {len(countries)} from bothends_parked")
    MAIL_DOWN.unlink()
    with console("shop") as app_console:
        database = app_console.database(customers.shop)
        dana = AuditActor("dana", f"during the backup; resume it after {_time(_PAUSED_H / 2)}")
        database.transact(lambda: set_paused(database.store.admin, "shop.bestsellers", True, dana))
    customers.browse(3_600)
    async with running(customers.shop, workers=False):
        await _until(db, "count(*) = 0 from bothends_outbox")
    with db:
        _backdate(db, ages_h)


async def _until(db: sqlite3.Connection, condition: str) -> None:
    deadline = time.monotonic() + _NIGHT_MAX_S
    while db.execute(f"select {condition}").fetchone() != (1,):
        if time.monotonic() > deadline:
            raise BothendsError(f"the shop's setup did not finish in {_NIGHT_MAX_S:.0f} s; check whether the disk is full")
        await asyncio.sleep(0.05)


async def _day(customers: _SimulatedCustomers, db: sqlite3.Connection, say: Callable[[str], object]) -> None:
    left = dict(_TROUBLES)
    for second in range(int(OPEN_HOURS * _HOUR_S)):
        customers.order(card="slow-bank" if second % 40 == 39 else "visa")
        customers.browse(customers.random.randint(1, 3))
        for trouble in [trouble for trouble, query in left.items() if db.execute(query).fetchone() == (0,)]:
            del left[trouble]
            say(f"Done: {trouble}. " + (f"{len(left)} to go." if left else "All is well again."))
        await asyncio.sleep(customers.random.uniform(0.5, 1.5))


def _time(hours_ago: float) -> str:
    return f"{datetime.now(UTC) - timedelta(hours=hours_ago):%H:%M} UTC"


def _backdate(db: sqlite3.Connection, ages_h: dict[str, float]) -> None:
    """Moves all timestamps of each order's failed messages into the past, by that order's age in ``ages_h``."""
    failed = db.execute(
        "select message_id, key, headers from bothends_dead_letters union select id, key, headers from bothends_parked"
    ).fetchall()
    for id, key, packed in failed:
        by_s = ages_h[key.decode()] * _HOUR_S
        headers = [
            (name, _earlier(value.decode(), by_s).encode() if name == "ce_time" else value)
            for name, value in unpack_headers(packed)
        ]
        for change in (
            "dead_letters set at = at - :by, changed_at = changed_at - :by, headers = :headers where message_id = :id",
            "parked set parked_at = parked_at - :by, headers = :headers where id = :id",
            "inbox set changed_at = changed_at - :by where id = :id",
            "effects set started_at = started_at - :by, changed_at = changed_at - :by where message_id = :id",
            "blocked_keys set since = strftime('%s') - :by where key = :key",
        ):
            db.execute(f"update bothends_{change}", {"id": id, "key": key, "by": by_s, "headers": pack_headers(headers)})
    for number, key, history in db.execute("select id, key, history from bothends_dead_letters").fetchall():
        runs = [attempt | {"at": _earlier(attempt["at"], ages_h[key.decode()] * _HOUR_S)} for attempt in json.loads(history)]
        db.execute("update bothends_dead_letters set history = ? where id = ?", [json.dumps(runs), number])
    for table in ("audit", "relay_progress"):
        db.execute(f"update bothends_{table} set at = at - ?", [_PAUSED_H * _HOUR_S])
    db.execute("delete from bothends_dead_counts where hour > 0")
    db.execute(
        "insert into bothends_dead_counts (hour, consumer, fingerprint, letters) "
        "select cast(at / 3600 as integer), consumer, fingerprint, count(*) from bothends_dead_letters group by 1, 2, 3"
    )


def _earlier(rfc3339: str, seconds: float) -> str:
    earlier = datetime.fromisoformat(rfc3339) - timedelta(seconds=seconds)
    return earlier.isoformat(timespec="milliseconds").replace("+00:00", "Z")
