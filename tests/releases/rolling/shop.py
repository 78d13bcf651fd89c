"""The application that two releases run at once. It uses only public names. As a program, it orders until it is ended.

``charge`` calls a gateway for each order and emits an event, which ``ledger`` books. The file ``journal`` stands for the world
outside the database: no rollback takes a line back. While the file ``jam-old`` or ``jam-new`` exists, that code fails for a
third of the accounts in each consumer. While ``slow-old`` or ``slow-new`` exists, it does not finish with one account
in each.
"""

import itertools
import json
import os
import sqlite3
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import bothends
from bothends import NOT_DONE, Permanent, Retry, Service, event

CODE = "old" if Path(bothends.__file__).is_relative_to(os.environ["SHOP_OLD_TREE"]) else "new"
NAME, DATABASE = os.environ["SHOP_NAME"], os.environ["BOTHENDS_DATABASE_URL"]
ON_SQLITE = DATABASE.startswith("sqlite")
PAUSE_S = 0.05
AHEAD_MAX = 30
"""Unbooked orders of the accounts that never jam, at which producers wait. Else a slow machine falls ever further behind."""


@event("order.placed", key="account", topic=f"{NAME}.charge")
@dataclass(frozen=True)
class Ordered:
    account: int
    number: int
    declined: bool
    details: dict[str, float]


@event("order.charged", key="account", topic=f"{NAME}.ledger")
@dataclass(frozen=True)
class Charged:
    account: int
    number: int


shop = Service(NAME)
PATIENT = Retry(attempts=None, first_s=0.05, cap_s=5.0, crashes=None)
"""The releases run due retries before all new messages. With a lower cap, the jammed keys alone occupy a slow machine."""


def sql(db, text, *values):
    return db.execute(text if ON_SQLITE else text.replace("?", "%s"), values)


def note(what, order, value=""):
    with open("journal", "ab", buffering=0) as journal:
        journal.write(json.dumps([what, order.account, order.number, CODE, value]).encode() + b"\n")


def fail_sometimes(consumer, jammed, order, ctx):
    if order.account % 3 == jammed and Path(f"jam-{CODE}").exists():
        note(f"{consumer} jammed", order)
        raise RuntimeError("jammed")
    if (order.account + order.number) % 7 == 0 and ctx.attempt == 1:
        raise RuntimeError("fails once")


def linger(consumer, account, order):
    slow = Path(f"slow-{CODE}")
    if order.account == account and slow.exists():
        note(f"{consumer} slow", order)
        while slow.exists():
            time.sleep(PAUSE_S)


@shop.consumer("charge", retry=PATIENT, timeout_s=600).handle(Ordered, effects=True)
def charge(order, ctx):
    def call(key):
        if order.declined:
            raise Permanent("the card is declined", reason="declined")
        note("called", order, key)
        linger("charge", 0, order)
        return f"receipt of {key}"

    def find(key):
        if key not in Path("journal").read_text():
            note("not found", order)
            return NOT_DONE
        return f"receipt of {key}"

    receipt = ctx.once("charge", call, result=str, if_unknown=find)
    sql(
        ctx.begin(),
        "insert into charge (account, number, code, value) values (?, ?, ?, ?)",
        order.account,
        order.number,
        CODE,
        receipt,
    )
    note("emitted", order, str(ctx.emit(Charged(order.account, order.number))))
    fail_sometimes("charge", 0, order, ctx)


@shop.consumer("ledger", retry=PATIENT, timeout_s=600).handle(Charged)
def book(order, ctx):
    sql(
        ctx.connection,
        "insert into ledger (account, number, code, value) values (?, ?, ?, ?)",
        order.account,
        order.number,
        CODE,
        ctx.message.id,
    )
    linger("ledger", 1, order)
    fail_sometimes("ledger", 1, order, ctx)


def connect():
    if ON_SQLITE:
        return sqlite3.connect(DATABASE.removeprefix("sqlite:///"), timeout=600, isolation_level="IMMEDIATE")
    import psycopg

    return psycopg.connect(DATABASE)


def ahead(db):
    [(count,)] = db.execute(
        "select (select count(*) from orders where account % 3 = 2 and value = '') "
        "- (select count(*) from ledger where account % 3 = 2)"
    ).fetchall()
    db.commit()
    return count


def produce():
    """Old and new producers order for the same accounts. An account's row lock gives its orders their sequence."""
    with closing(connect()) as db:
        for account in itertools.cycle(range(48)):
            [(number,)] = sql(
                db,
                "insert into accounts values (?, 1) on conflict (account) do update "
                "set orders = accounts.orders + 1 returning orders",
                account,
            ).fetchall()
            declined = (account + number) % 11 == 0
            sql(
                db,
                "insert into orders (account, number, code, value) values (?, ?, ?, ?)",
                account,
                number,
                CODE,
                "declined" if declined else "",
            )
            shop.outbox.add(db, Ordered(account, number, declined, {"tax": 0.19, "façon": 1.0}))
            db.commit()
            time.sleep(PAUSE_S)
            while ahead(db) >= AHEAD_MAX:
                time.sleep(PAUSE_S)


if __name__ == "__main__":
    produce()
