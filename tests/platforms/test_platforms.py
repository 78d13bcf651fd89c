"""Linux and macOS run everything; on Windows events are added and the test kit runs. Here Linux lacks what they lack."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.test_processes import Project
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
WINDOWS = """
import tests.platforms.windows
import sqlite3
from dataclasses import dataclass
from bothends import Context, Service, event
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.explorer import explore
from bothends.testing import Harness

@event("order.placed", key="order_id", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: str

shop = Service("shop", database="sqlite:///shop.db", broker="embedded:///events.db")
stock = shop.consumer("stock")
seen = []

@stock.handle(OrderPlaced)
def reserve(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
    seen.append(order.order_id)

apply(open_store("sqlite:///shop.db"))
with sqlite3.connect("shop.db") as db:
    db.execute("create table orders (id text)")
    db.execute("insert into orders values ('o-1')")
    shop.outbox.add(db, OrderPlaced("o-1"))
assert db.execute("select count(*) from bothends_outbox").fetchone() == (1,)

with Harness(shop) as harness:
    with harness.connection() as connection:
        connection.execute("begin")
        shop.outbox.add(connection, OrderPlaced("o-2"))
        connection.commit()
    harness.settle()
assert seen == ["o-2"], seen
assert explore(shop, [OrderPlaced("o-3")], budget=10).runs > 3
"""


@pytest.fixture
def macos(monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    """Every interpreter that is started in the test lacks what macOS lacks. In a folder with a short name: those of sockets are
    limited to 104 bytes there."""
    tmp_path = Path(tempfile.mkdtemp(prefix="mac"))
    (tmp_path / "lack").mkdir()
    (tmp_path / "lack" / "sitecustomize.py").write_text((HERE / "macos.py").read_text())
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "lack"))
    (tmp_path / "project").mkdir()
    project = Project(tmp_path / "project")
    yield project
    for running in project.started:
        running.process.kill()
        running.process.wait()
    shutil.rmtree(tmp_path, ignore_errors=True)


def test_relays_and_workers_run_on_macos_and_do_not_take_one_another_for_dead(macos: Project) -> None:
    one, two = macos.start("run", BOTHENDS_LEASE_S="20"), macos.start("relay", BOTHENDS_LEASE_S="20")
    one.ready(2)
    two.ready(1)
    macos.place(0, 50)
    one.until(lambda: macos.handled() == 50)

    def relays() -> int:
        return len(json.loads(macos.call("status", "--json"))["outboxes"][0]["relays"])

    one.until(lambda: relays() == 2)
    # One that is killed is known to be dead at once, by its start: both looks at processes are at work.
    victim = two.lines("ready")[0]["pid"]
    os.kill(victim, signal.SIGKILL)
    two.ready(2)
    macos.place(50, 50)
    one.until(lambda: macos.handled() == 100)
    macos.audit(100)
    one.stop()
    two.stop()
    assert not one.lines("relay_fenced") + two.lines("relay_fenced")


def test_events_are_added_and_the_test_kit_runs_on_windows(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", WINDOWS],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=HANG_S,
        check=False,
        env=os.environ | {"PYTHONPATH": str(HERE.parents[1])},
    )
    assert done.returncode == 0, done.stderr
