"""Waiting in an exploration: for a lock it costs the explorer's time, not yours; and a check ends when it is told to."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends import Context, Retry, Service
from bothends.explorer.databases import ScratchDatabase
from bothends.explorer.simulations import CheckerSimulation
from tests.explorer.planted import connect, say, script
from tests.explorer.planted.events import ONE, STOCK, Paid
from tests.explorer.test_scratch import as_role, role
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

APP = """
import sys
import threading
from dataclasses import dataclass
from bothends import Context, Service, event
from bothends.explorer import case

@event("stuck.paid", key="order", topic="stuck.events")
@dataclass(frozen=True)
class Paid:
    order: str

shop = Service("stuck")

@shop.consumer("stock").handle(Paid)
{handler}

@case
def an_order(db):
    return [Paid("1")]
"""
WAITS = {
    "a lock": """
def take(paid: Paid, ctx: Context) -> None:
    lock = threading.Lock()
    lock.acquire()
    print("waiting", file=sys.stderr, flush=True)
    lock.acquire()
""",
    "whatever is raised": """
def take(paid: Paid, ctx: Context) -> None:
    print("waiting", file=sys.stderr, flush=True)
    while True:
        try:
            threading.Event().wait()
        except BaseException:
            pass
""",
    "a lock, with a file": """
def take(paid: Paid = None, ctx: Context = None) -> None:
    open("receipt", "w").close()
    (lock := threading.Lock()).acquire()
    print("waiting", file=sys.stderr, flush=True)
    lock.acquire()
""",
    "a coroutine": """
async def take(paid: Paid, ctx: Context) -> None:
    import asyncio
    print("waiting", file=sys.stderr, flush=True)
    await asyncio.to_thread(threading.Event().wait)
""",
}


@contextmanager
def waiting(folder: Path, handler: str, *options: str, name: str = "stuck") -> Iterator[subprocess.Popen[str]]:
    (folder / "stuck.py").write_text(APP.format(handler=WAITS[handler]), "utf-8")
    command = [sys.executable, "-m", "bothends", "check", name, "--json", *options]
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr is not None
            assert process.stderr.readline() == "waiting\n"
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("handler", WAITS)
@pytest.mark.parametrize("sent", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_a_check_whatever_its_handler_waits_for(tmp_path: Path, handler: str, sent: signal.Signals) -> None:
    with waiting(tmp_path, handler) as process:
        process.send_signal(sent)
        assert process.wait(HANG_S) == 128 + sent


def test_a_check_that_a_signal_ends_drops_its_scratch_database(tmp_path: Path, postgresql_url: str) -> None:
    """A role of its own tells its databases from those of other tests."""
    asked = "select datname from pg_database where datdba = %s::regrole"
    with psycopg.connect(postgresql_url, autocommit=True) as server, role(server, "superuser") as owner:
        with waiting(tmp_path, "a lock", "--database", as_role(postgresql_url, owner)) as process:
            assert server.execute(asked, [owner]).fetchall()
            process.send_signal(signal.SIGINT)
            assert process.wait(HANG_S) == 130
        assert server.execute(asked, [owner]).fetchall() == []


def test_a_check_that_a_signal_ends_removes_its_copies(tmp_path, monkeypatch):
    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    with waiting(tmp_path, "a lock, with a file", name="stuck:take") as process:
        assert {one.name.split("-")[1] for one in temporary.iterdir()} == {"check", "files"}
        process.terminate()
        assert process.wait(HANG_S) == 143
    assert list(temporary.iterdir()) == []


def test_a_wait_for_a_lock_takes_no_time_of_yours(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The handler writes on a connection of its own while the worker's transaction is open: that waits for itself."""
    file = tmp_path / "locked.db"
    monkeypatch.setenv("PLANTED_DATABASE", str(file))
    service = Service("locked")

    @service.consumer("stock", retry=Retry(attempts=1)).handle(Paid)
    def take(paid: Paid, ctx: Context[Any]) -> None:
        say(connect(), "update stock set units = units - 1")

    def prepare(db: Any, database: ScratchDatabase) -> None:
        script(db, STOCK)
        database.publish(db, [service], [ONE])

    waited: list[int] = []
    with CheckerSimulation([service], prepare, url=f"sqlite:///{file}").opened() as simulation:
        ending = simulation.run({})
        waited.append(int(simulation.clock.passed_s))
    assert "database is locked" in next(iter(ending.recording.given_up.values())).error
    assert waited[0] >= 5
