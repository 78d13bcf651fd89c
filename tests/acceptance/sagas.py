"""A month of real orders goes through a saga of three steps while relays and workers are killed. Each order must end once, and
the ledgers must have what the file says of the confirmed ones, and nothing of the others.

Receivers refuse large sums, large quantities and two countries. They hold back one command of every twentieth order until that
is cancelled, and then answer it. The audit reads the file and the application's own tables.
"""

from __future__ import annotations

import csv
import gzip
import importlib
import os
import random
import subprocess
import sys
import tempfile
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

from bothends.brokers import open_broker
from bothends.demo.processes import DemoProcessGroup
from tests.acceptance.ground import ROOT, server_url
from tests.conftest import fresh_database
from tests.suite.services import ORDERS

APP = "tests.acceptance.saga_shop"
MONTH = ORDERS / "2010-12.csv.gz"
UNDOS = {"Charge": "Refund", "Reserve": "Release", "Assign": "Free"}
HELD_EVERY, KILL_EVERY = 20, 100
IN_FLIGHT = 200
"""Orders that are placed and have not ended, apart from the held ones."""
STALLED_S = 300
TABLES = """
create table ends (invoice text, outcome text);
create table ledger (invoice text, step text, item text, amount numeric);
create table held (invoice text, step text);
"""
Invoices = dict[str, list[dict[str, str]]]
Databases = dict[str, psycopg.Connection[Any]]


def _prove(broker: str, pg: int, tell: Callable[[str], None], count: int | None = None, seed: int = 0) -> dict[str, Any]:
    invoices = dict(list(_read_month().items())[:count])
    held = {invoice: list(UNDOS)[n % len(UNDOS)] for n, invoice in enumerate(list(invoices)[::HELD_EVERY])}
    with _deployed(os.environ[f"BOTHENDS_TEST_{broker}_URL"], pg) as (databases, fleet):
        for database in databases.values():
            database.cursor().executemany("insert into held values (%s, %s)", held.items())
        kills = _play(invoices, held, databases, fleet, random.Random(seed), tell=tell)
        ends = databases["orders"].execute("table ends").fetchall()
        ledger = [row for database in databases.values() for row in database.execute("table ledger")]
        dead = sum(database.execute("select from bothends.dead_letters").rowcount for database in databases.values())
    found = audit(invoices, ends, ledger)
    planned = {f"{step} {why}" for step in UNDOS for why in ("Refused", "TimedOut")} | {"confirmed"}
    has_met_all = set(found["outcomes"]) == planned and found["late_successes_undone"] > 0 and kills > 0
    return found | {"held": len(held), "kills": kills, "dead": dead, "ok": found["ok"] and has_met_all and not dead}


on_kafka, on_sqs, on_mqtt = (partial(_prove, broker) for broker in ("KAFKA", "SQS", "MQTT"))


def _read_month() -> Invoices:
    if not MONTH.exists():
        raise SystemExit(f"this case needs {MONTH}; set BOTHENDS_TEST_ORDERS to the folder of the Online Retail months")
    invoices: Invoices = defaultdict(list)
    with gzip.open(MONTH, "rt", encoding="utf-8", newline="") as file:
        for line in csv.DictReader(file):
            invoices[line["InvoiceNo"]].append(line)
    return invoices


@contextmanager
def _deployed(broker_url: str, pg: int) -> Iterator[tuple[Databases, DemoProcessGroup]]:
    prefix = f"prove-{uuid.uuid4().hex[:10]}-"
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bothends-prove-")))
        urls = {name: stack.enter_context(fresh_database(server_url(pg))) for name in ("orders", "payments", "depot")}
        os.environ |= {f"PROVE_{name.upper()}": url for name, url in urls.items()} | {
            "PROVE_PREFIX": prefix,
            "BOTHENDS_GROUP_PREFIX": prefix,
            "BOTHENDS_BROKER_URL": broker_url,
            "BOTHENDS_RUNTIME_DIR": str(folder / "run"),
            "PYTHONPATH": f"{ROOT / 'src'}:{ROOT}",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        databases = {name: stack.enter_context(psycopg.connect(url, autocommit=True)) for name, url in urls.items()}
        for words in (["schema", "apply", "--yes"], ["topics", "create"]):
            subprocess.run([sys.executable, "-m", "bothends", *words, "--app", APP], check=True, stdout=sys.stderr)
        broker = stack.enter_context(closing(open_broker(broker_url)))
        for topic in ("orders", "cards", "goods", "checkout.replies", *(f"{name}.events" for name in urls)):
            stack.callback(broker.delete_topic, prefix + topic)
        fleet = DemoProcessGroup(folder)
        stack.callback(fleet.stop)
        for name, database in databases.items():
            database.execute(TABLES)
            for verb in ("relay", "work"):
                fleet.add(f"{name}-{verb}", ["bothends", verb, f"{APP}:{name}"], os.environ, folder)
        fleet.add("orders-work-2", ["bothends", "work", f"{APP}:orders"], os.environ, folder)
        fleet.start()
        yield databases, fleet


def _play(
    invoices: Invoices, held: dict[str, str], databases: Databases, fleet: DemoProcessGroup, draw: random.Random, *, tell: Any
) -> int:
    """Returns the number of kills, once all instances are closed. Raises TimeoutError if none ends or closes for long."""
    orders, names, victims = databases["orders"], list(invoices), list(fleet.processes.values())
    placed = kills = 0
    progress, moved_at, told_at = (0, 0), time.monotonic(), 0.0
    while progress != (len(names), len(names)):
        ended = {invoice for (invoice,) in orders.execute("select invoice from ends")}
        for database in databases.values():
            database.execute("delete from held where invoice = any(%s)", [list(ended & held.keys())])
        for invoice in names[placed : placed + IN_FLIGHT - len(set(names[:placed]) - ended - held.keys())]:
            _place(orders, invoice, invoices[invoice])
            placed += 1
        if len(ended) >= (kills + 1) * KILL_EVERY:
            kills += victims[kills % len(victims)].kill(draw) is not None
        fleet.tend()
        before, progress = (
            progress,
            (len(ended), orders.execute("select count(closed) from bothends.sagas").fetchall()[0][0]),
        )
        if progress != before:
            moved_at = time.monotonic()
        elif time.monotonic() > moved_at + STALLED_S:
            raise TimeoutError("\n".join(f"--- {one.name}\n{one.last_words()}" for one in victims))
        if time.monotonic() > told_at + 10:
            told_at = time.monotonic()
            tell(f"{placed} placed, {progress[0]} ended, {progress[1]} closed, {kills} kills")
        time.sleep(0.25)
    return kills


def _place(database: psycopg.Connection[Any], invoice: str, lines: list[dict[str, str]]) -> None:
    shop = importlib.import_module(APP)
    goods = [(line["StockCode"], int(line["Quantity"])) for line in lines]
    pounds = sum(int(line["Quantity"]) * Decimal(line["UnitPrice"]) for line in lines)
    with database.transaction():
        shop.orders.outbox.add(database, shop.Placed(invoice, goods, pounds, lines[0]["Country"]))


def audit(invoices: Invoices, ends: list[tuple[str, str]], ledger: list[tuple[str, str, str, Decimal]]) -> dict[str, Any]:
    """Compares each invoice's money, courier and units of each product with the file."""
    outcomes, times = dict(ends), Counter(invoice for invoice, _ in ends)
    owed: dict[tuple[str, str], Decimal] = defaultdict(Decimal)
    booked: dict[tuple[str, str], Decimal] = defaultdict(Decimal)
    for invoice, lines in invoices.items():
        if outcomes.get(invoice) == "confirmed":
            owed[invoice, "courier"] += 1
            for line in lines:
                owed[invoice, line["StockCode"]] += int(line["Quantity"])
                owed[invoice, "pounds"] += int(line["Quantity"]) * Decimal(line["UnitPrice"])
    for invoice, _, item, amount in ledger:
        booked[invoice, item] += amount
    rows = Counter((invoice, step) for invoice, step, _, _ in ledger)
    faults = {
        "not_ended_once": sum(times[invoice] != 1 for invoice in invoices),
        "wrong_sums": sum(owed[key] != booked[key] for key in owed.keys() | booked.keys()),
        "repeated_steps": sum(
            count != (len(invoices[invoice]) if step in ("Reserve", "Release") else 1)
            for (invoice, step), count in rows.items()
        ),
    }
    timed_out = [(invoice, UNDOS[outcome.split()[0]]) for invoice, outcome in ends if outcome.endswith("TimedOut")]
    return faults | {
        "orders": len(invoices),
        "outcomes": dict(sorted(Counter(outcomes.values()).items())),
        "late_successes_undone": sum(undo in rows for undo in timed_out),
        "pounds": str(sum(amount for (_, item), amount in booked.items() if item == "pounds")),
        "units": int(sum(amount for (_, item), amount in booked.items() if item not in ("pounds", "courier"))),
        "ok": not any(faults.values()),
    }
