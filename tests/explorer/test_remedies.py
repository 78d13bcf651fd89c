"""Remedies run as they are printed: the code in them is taken from the finding and put into the handler.

So do the alternatives that the page of the causes has.
"""

from __future__ import annotations

import re
import sqlite3
import uuid
from typing import Any

import pytest

from bothends import Permanent, Service, Transient
from bothends.explorer import explore, recorded
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted import script
from tests.explorer.planted.events import ONE, TWO, Paid, StockMoved
from tests.explorer.reference import documented
from tests.explorer.replaying import CRASH_AFTER_CALL, DUPLICATE, FAILED_STATEMENT, NO_FAULT, replay

pytestmark = pytest.mark.slow

TABLES = """
create table stock (units integer not null);
insert into stock values (10);
create table booked (id text, receipt text);
create unique index once on booked (id);
"""


class Gateway:
    """Answers by the key, and honours it."""

    def __init__(self) -> None:
        self.charges: dict[str, str] = {}

    def charge(self, order: Paid, idempotency_key: str | None = None) -> str:
        return self.charges.setdefault(idempotency_key or f"none {len(self.charges)}", f"receipt {order.order}")

    def tell(self, order: Paid, idempotency_key: str | None = None) -> None:
        self.charges[idempotency_key or f"none {len(self.charges)}"] = order.order


gateway = recorded(Gateway())
BOOK = 'ctx.connection.execute("insert into booked values (?, ?)", [order.order, "-"])'
TAKE = 'ctx.connection.execute("update stock set units = units - 1")'
CALL = FindingCause.CALL_WITHOUT_KEY
CASES: list[tuple[FindingCause, str, str, dict[str, Any]]] = [
    (
        CALL,
        "gateway.charge(order)",
        "{0}\n{1}\ndb.execute('insert into booked values (?, ?)', [order.order, receipt])",
        {"effects": True},
    ),
    (
        CALL,
        "gateway.tell(order)",
        "ctx.once('tell', lambda key: gateway.tell(order, idempotency_key=key), " + documented(CALL, "result=") + ")\n{1}",
        {"effects": True},
    ),
    (CALL, f"{TAKE}\ngateway.tell(order)", f"{TAKE}\n{documented(CALL, 'ctx.emit')}", {}),
    (FindingCause.CALL_WITH_NEW_KEY, "gateway.charge(order, idempotency_key=str(uuid.uuid4()))", "{0}", {}),
    (
        FindingCause.NEW_IDENTITY,
        "ctx.connection.execute('insert into booked (id) values (?)', [str(uuid.uuid4())])",
        "ctx.connection.execute('insert into booked (id) values (?) on conflict do nothing', [{0}])",
        {"inbox": False},
    ),
    (
        FindingCause.SWALLOWED,
        f"try:\n    {TAKE}\nexcept sqlite3.Error:\n    pass",
        f"try:\n    {TAKE}\nexcept sqlite3.Error as error:\n    {{0}}",
        {},
    ),
    (
        FindingCause.SWALLOWED,
        f"try:\n    {TAKE}\nexcept sqlite3.Error:\n    pass",
        f"try:\n    {TAKE}\nexcept sqlite3.Error as error:\n    {documented(FindingCause.SWALLOWED, 'raise Transient')}",
        {},
    ),
    (FindingCause.FAILS, "raise ValueError('not for us')", documented(FindingCause.FAILS, "raise Permanent"), {}),
    (FindingCause.ENDED_TRANSACTION, f"{TAKE}\nctx.connection.commit()", TAKE, {}),
]
SHOWN_BY = {
    CALL: CRASH_AFTER_CALL,
    FindingCause.CALL_WITH_NEW_KEY: CRASH_AFTER_CALL,
    FindingCause.NEW_IDENTITY: DUPLICATE,
    FindingCause.SWALLOWED: FAILED_STATEMENT,
    FindingCause.FAILS: NO_FAULT,
    FindingCause.ENDED_TRANSACTION: NO_FAULT,
}


def served(body: str, **options: Any) -> Service:
    effects = options.pop("effects", False)
    lines = "\n".join(f"    {line}" for line in body.splitlines())
    names: dict[str, Any] = {
        "Permanent": Permanent,
        "Transient": Transient,
        "gateway": gateway,
        "moved": moved,
        "sqlite3": sqlite3,
        "uuid": uuid,
    }
    exec(f"def handle(order, ctx):\n    event = moved(order)\n{lines}", names)
    service = Service("remedied")
    handle = names["handle"]
    handle.__module__ = __name__
    service.consumer("stock", **options).handle(Paid, effects=effects)(handle)
    return service


def moved(order: Paid) -> StockMoved:
    return StockMoved(order.order, order.units)


def tables(db: Any) -> None:
    script(db, TABLES)


@pytest.mark.parametrize(("cause", "wrong", "mended", "options"), CASES, ids=lambda value: getattr(value, "name", ""))
def test_a_remedy_runs_as_printed(cause: FindingCause, wrong: str, mended: str, options: dict[str, Any]) -> None:
    before = replay(SHOWN_BY[cause], served(wrong, inbox=options.get("inbox", True)), [ONE, TWO], start=tables)
    assert cause in {finding.cause for finding in before.findings + before.unchecked}, str(before)
    remedy = next(finding.remedy for finding in before.findings + before.unchecked if finding.cause is cause)
    after = explore(served(mended.format(*re.findall("`([^`]+)`", remedy)), **options), [ONE, TWO], start=tables)
    assert after.ok, str(after)


COUNTED = documented(FindingCause.RACE, "on conflict")
[LOCKED] = re.findall("`([^`]+)`", FindingCause.RACE.remedy)
TAKEN = documented(FindingCause.RACE, "set units")
READ_FIRST = (
    "units = ctx.connection.execute('select units from stock{0}').fetchone()[0]\n"
    "ctx.connection.execute('update stock set units = %s', [units - order.units])"
)


@pytest.mark.parametrize(
    ("body", "causes"),
    [
        (f"ctx.connection.execute('insert into booked values (1, 1) {COUNTED}')", []),
        (f"ctx.connection.execute('update stock {TAKEN}', [order.units])", []),
        (f"ctx.connection.execute({LOCKED.replace('orders where id', 'stock where 1')!r}, [1])\n{READ_FIRST.format('')}", []),
        (READ_FIRST.format(""), [FindingCause.RACE]),
    ],
    ids=["counted", "taken", "locked", "wrong"],
)
def test_the_remedies_of_a_race_run_as_printed(body: str, causes: list[FindingCause], postgresql_url: str) -> None:
    report = explore(served(body), [ONE, TWO], start=tables, database=postgresql_url)
    assert [finding.cause for finding in report.findings + report.unchecked] == causes, str(report)
