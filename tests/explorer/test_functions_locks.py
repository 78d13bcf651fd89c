"""A lock of the process, be it the code's own or a library's, hides no race that comes after it."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import pytest

from bothends.explorer import explore
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.world import turns

pytestmark = pytest.mark.slow

LAZY_ENGINE = """
    import os
    from sqlalchemy.ext.asyncio import create_async_engine
    from sqlalchemy.pool import NullPool

    URL = os.environ["DATABASE_URL"].replace("sqlite:", "sqlite+aiosqlite:").replace("postgresql:", "postgresql+asyncpg:")
    engine = None

    async def ship():
        global engine
        engine = engine or create_async_engine(URL, poolclass=NullPool)
        async with engine.begin() as db:
            if not (await db.exec_driver_sql("select paid from orders where id = 7")).scalar():
                await db.exec_driver_sql("update orders set paid = true, cents = cents + 1 where id = 7")
"""


def test_an_engine_s_first_connection_hides_no_race_and_is_in_no_story(folder):
    folder.write("app.py", LAZY_ENGINE)
    assert folder.check("app:ship") == ["race"], folder.report
    assert "pg_type" not in str(folder.report)
    assert "behind a lock" not in str(folder.report)


@pytest.fixture
def is_waiting(monkeypatch):
    """Ends the second call's turn when this event is set, instead of after some seconds."""
    event = threading.Event()
    go_on = turns.RacingMessageThread.go_on

    def until_it_waits(beside, *, to_the_end):
        event.clear()
        with monkeypatch.context() as patch:
            patch.setattr(turns.RacingMessageThread, "is_blocked", lambda _: event.is_set())
            go_on(beside, to_the_end=False)
        return beside.is_done

    monkeypatch.setattr(turns.RacingMessageThread, "go_on", until_it_waits)
    return event


def test_a_race_after_a_lock_around_the_first_step_is_found(lite, is_waiting, monkeypatch):
    monkeypatch.chdir(lite.path)
    holders = []

    async def ship():
        if holders:  # as with an asyncio.Lock, nothing wakes another event loop
            is_waiting.set()
            await asyncio.Event().wait()
        with closing(sqlite3.connect("shop.db", isolation_level=None)) as db:
            holders.append(db)
            try:
                db.execute("select units from stock").fetchall()
            finally:
                holders.clear()
            if db.execute("select 1 from orders where not paid").fetchall():
                db.execute("update orders set paid = true, cents = cents + 1")

    report = explore(ship, [()])
    assert [finding.cause for finding in report.findings] == [FindingCause.RACE], str(report)
    assert "bothends-concurrent-message" not in [thread.name for thread in threading.enumerate()]
