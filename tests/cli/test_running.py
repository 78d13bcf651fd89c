"""``running`` and ``status`` show what runs now, also under real processes and kills."""

from __future__ import annotations

import json
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends.admin.health import findings
from bothends.base.system.processes import lives, this_process
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.features.wiring import status_hooks
from bothends.stores.steps import run
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli
from tests.cli.test_processes import Running
from tests.waiting import HANG_S, freeze, until

pytestmark = pytest.mark.slow


def begin(shelf: Shelf, *ids: str, age_s: float, call: StartMarkerCallInfo | None = None, worker: str | None = None) -> None:
    names, said = json.dumps([["orders", id] for id in ids]), call.encoded() if call else ""
    number = run(
        shelf.store.inbox.mark_start(
            shelf.consumer(), worker or this_process(shelf.store.dialect.has_server), names, call=said
        ),
        shelf.connection,
    )
    shelf.sql("update {s}.runs set opened = {ago:age_s} where id = :id", id=number, age_s=age_s)


def test_the_command_lists_the_longest_first(bothends: Cli, shelf: Shelf) -> None:
    assert (bothends("running"), bothends.json("running", "--consumer", "stock")) == ("nothing runs\n", [])
    begin(shelf, "a", "b", age_s=0.0, worker="elsewhere/1:7:7")
    begin(shelf, "m1", age_s=7_200.0, call=StartMarkerCallInfo("orders", "m1", "order.\x1b[2Jcreated", b"[red]o-1", 2))
    begin(shelf, "m2", "m3", "m4", age_s=3_600.0, call=StartMarkerCallInfo("orders", "m2", "order.created", None, 1, 3))
    head, *lines = (line.split("\t") for line in bothends("running").splitlines())
    assert head == ["running for", "consumer", "name", "key", "attempt", "message", "worker"]
    assert [line[3:] for line in lines] == [
        ["[red]o-1", "2", "m1", this_process(shelf.store.dialect.has_server)],
        ["", "1", "m2 and 2 more", this_process(shelf.store.dialect.has_server)],
        ["", "", "one of 2 messages", "elsewhere/1:7:7 (may have died)"],
    ]
    assert "\x1b" not in bothends.out
    assert [one["message_id"] for one in bothends.json("running", "--consumer", "stock", "--limit", "1")] == ["m1"]
    assert "the 1 longest of 3 running calls" in bothends.err
    bothends("running", "--consumer", "nobody", status=2)


def test_status_counts_the_runs_and_health_names_a_long_one(bothends: Cli, shelf: Shelf) -> None:
    assert [(one["running"], one["long_runs"]) for one in bothends.json("status")["consumers"]] == [(0, [])]
    for number in range(7):
        begin(
            shelf,
            f"m{number}",
            age_s=600.0 * (number + 1),
            call=StartMarkerCallInfo("orders", f"m{number}", "order.created", b"k", 1),
        )
    numbers = bothends.json("status")
    [stock] = numbers["consumers"]
    assert (stock["running"], [one["message_id"] for one in stock["long_runs"]]) == (7, ["m6", "m5", "m4", "m3", "m2"])
    assert "inventory.stock\torder.created\tk\t1\tm6" in bothends("status")
    assert "to list all 7 running calls: bothends running" in bothends.out
    assert "Running now in inventory.stock, attempt 1" in bothends("trace", "m0")
    stock |= {"stalled_s": 500.0, "lag": 3}
    [stalled] = [one for one in findings(numbers, status_hooks()) if one.kind == "stalled"]
    assert "a handler has been running for 4" in stalled.what
    assert "`bothends running --consumer inventory.stock`" in stalled.fix


def test_the_run_of_a_killed_process_is_gone_before_its_parent_notices(bothends: Cli, shelf: Shelf) -> None:
    name = f"this_process({shelf.store.dialect.has_server})"
    asks = f"from bothends.base.system.processes import this_process; print({name}, flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", asks], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        begin(shelf, "m1", age_s=0.0, worker=child.stdout.readline().strip())
        assert [one["worker_alive"] for one in bothends.json("running")] == [True]
        child.kill()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert bothends.json("running") == []


@pytest.fixture(
    params=[
        "sqlite",
        pytest.param("postgresql", marks=pytest.mark.needs("postgresql")),
        pytest.param("pooler", marks=[pytest.mark.needs("postgresql"), pytest.mark.needs("pgbouncer")]),
    ]
)
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/shop.db"
    direct = request.getfixturevalue("pg_database")
    return direct if request.param == "postgresql" else request.getfixturevalue("pooled")(direct, size=8)


APP = """
import ctypes
from dataclasses import dataclass
from pathlib import Path
from bothends import Service, event

@event("task.given", key="id", topic="tasks")
@dataclass(frozen=True)
class Task:
    id: str

shop = Service("shop")

@shop.consumer("work", timeout_s=3600).handle(Task)
def compute(task, ctx):
    Path("holding").touch()
    ctypes.PyDLL(None).sleep(3600)
"""


def test_a_handler_that_holds_the_interpreters_lock_is_seen_until_it_is_killed(
    bothends: Cli, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("shop.py").write_text(APP)
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", url)
    bothends("schema", "apply")
    bothends("topics", "create")
    shop = sys.modules["shop"]
    with closing(sqlite3.connect("shop.db") if url.startswith("sqlite") else psycopg.connect(url)) as database:
        database.execute("begin immediate" if url.startswith("sqlite") else "select")
        shop.shop.outbox.add(database, shop.Task("k1"), id="m1")
        database.commit()

    def from_another_host() -> list[dict[str, Any]]:
        with monkeypatch.context() as patch:
            patch.setattr("bothends.stores.common.running.lives", lambda *_: None)
            return list(bothends.json("running"))

    started = Running(bothends.folder, "run", watchdog=True, BOTHENDS_DATABASE_URL=url)
    try:
        started.until(Path("holding").exists)
        started.until(lambda: bothends.json("running")[0]["age_s"] > 6)  # longer than a lease
        [seen] = bothends.json("running")
        assert (seen["name"], seen["key"], seen["message_id"], seen["attempt"]) == ("task.given", "k1", "m1", 1)
        if not url.startswith("sqlite"):
            started.until(lambda: [one["worker_alive"] for one in from_another_host()] == [True])
        freeze(started.process.pid)  # so that it starts no other child
        for line in started.lines("ready"):
            os.kill(line["pid"], signal.SIGKILL)
    finally:
        started.process.kill()
        started.process.wait(HANG_S)
    until(lambda: not lives(seen["worker"], not url.startswith("sqlite")))
    assert bothends.json("running") == []
    if not url.startswith("sqlite"):
        until(lambda: not from_another_host())
