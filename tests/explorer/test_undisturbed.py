"""A case whose undisturbed run does not get through proves nothing: it could not be checked, and says why."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiosqlite
import pytest

from bothends import AsyncContext, Context, Permanent, Retry, Service
from bothends.explorer import explore
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted import script
from tests.explorer.planted.events import ONE, STOCK, Cancelled, Paid
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

Handler = Callable[[Any, Any], Any]


def tables(db: Any) -> None:
    script(db, STOCK)


def misspells_a_table(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
    ctx.connection.execute("update stok set units = units - 1")


def calls_wrongly(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
    ctx.connection.execute()  # type: ignore[call-arg]


async def misspells_in_a_coroutine(paid: Paid, ctx: AsyncContext[aiosqlite.Connection]) -> None:
    await ctx.connection.execute("update stok set units = units - 1")


HANDLERS = [
    (misspells_a_table, "no such table: stok"),
    (calls_wrongly, "TypeError"),
    (misspells_in_a_coroutine, "no such table: stok"),
]


def served(handler: Handler, **options: Any) -> Service:
    service = Service("undisturbed")
    service.consumer("stock", **options).handle(Paid)(handler)
    return service


@pytest.mark.parametrize(("handler", "error"), HANDLERS, ids=lambda value: getattr(value, "__name__", ""))
def test_a_handler_that_fails_undisturbed_fails_the_check(handler: Handler, error: str) -> None:
    report = explore(served(handler), [ONE], start=tables)
    assert (report.findings, report.ok) == ((), False)
    (finding,) = report.unchecked
    assert finding.cause is FindingCause.FAILS
    assert error in finding.ending[0]
    assert finding.where is not None
    assert (finding.where.file, finding.where.function) == (__file__, handler.__name__)


def test_a_handler_that_is_retried_without_end_fails_the_check() -> None:
    report = explore(served(misspells_a_table, retry=Retry(attempts=None)), [ONE], start=tables)
    assert (report.findings, report.ok) == ((), False)
    (finding,) = report.unchecked
    assert finding.cause is FindingCause.NO_END
    assert "no such table: stok" in finding.ending[1]


def test_a_handler_that_fails_undisturbed_on_postgresql_fails_the_check(postgresql_url: str) -> None:
    report = explore(served(misspells_a_table), [ONE], start=tables, database=postgresql_url)
    assert (report.findings, report.ok) == ((), False)
    assert [finding.cause for finding in report.unchecked] == [FindingCause.FAILS]
    assert 'relation "stok" does not exist' in report.unchecked[0].ending[0]


@pytest.mark.parametrize(
    "error",
    [
        Permanent("sold out", reason="sold_out"),
        LookupError("no such customer"),
        ExceptionGroup("tasks", [Permanent("sold out")]),
    ],
    ids=repr,
)
def test_a_message_that_the_handler_refuses_is_no_failure(error: Exception) -> None:
    def refuses(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        raise error

    report = explore(served(refuses, retry=Retry(permanent=[LookupError])), [ONE], start=tables)
    assert report.ok, str(report)
    assert "ends as a dead letter" in report.notes[0]


@pytest.mark.parametrize("events", [[], [Cancelled("1001")]], ids=["no event", "another event"])
def test_a_case_in_which_no_handler_runs_fails(events: list[object]) -> None:
    report = explore(served(misspells_a_table), events, start=tables)
    assert (report.findings, report.ok) == ((), False)
    assert [finding.cause for finding in report.unchecked] == [FindingCause.NOTHING_RAN]


def test_the_command_says_the_error_and_fails(tmp_path: Path) -> None:
    (tmp_path / "typo.py").write_text(
        """
from dataclasses import dataclass
from bothends import Context, Service, event
from bothends.explorer import case

@event("typo.paid", key="order", topic="typo.events")
@dataclass(frozen=True)
class Paid:
    order: str

shop = Service("typo")

@shop.consumer("stock").handle(Paid)
def take(paid: Paid, ctx: Context) -> None:
    ctx.connection.execute("update stok set units = 1")

@case
def an_order(db):
    db.execute("create table stock (units integer)")
    return [Paid("1")]
""",
        "utf-8",
    )
    done = subprocess.run(
        [sys.executable, "-m", "bothends", "check", "typo"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
        timeout=HANG_S,
    )
    assert done.returncode == 3, done.stdout + done.stderr
    assert "no such table: stok" in done.stdout
    assert "at typo.py:" in done.stdout
    assert done.stdout.splitlines()[-1].startswith("typo: could not check 1 of 1 case, ")
    assert "0 findings" not in done.stdout
