"""A handler that holds the interpreter's lock, under real supervisors, with PostgreSQL as database and broker."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends import Service
from tests.cli.test_processes import Running
from tests.runtime.computing import Holding, Task
from tests.waiting import HANG_S, freeze, until

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
STAND_INS = (
    "select count(*) from pg_stat_activity where datname = current_database() and application_name = 'bothends supervisor'"
)


class Shop:
    def __init__(self, folder: Path, url: str, database: psycopg.Connection[Any]) -> None:
        self.folder, self.database = folder, database
        self.started: list[Running] = []
        self.variables = {
            "PYTHONPATH": os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", "")]),
            "BOTHENDS_APP": "tests.runtime.computing:service",
            "BOTHENDS_DATABASE_URL": url,
            "BOTHENDS_BROKER_URL": url,
        }
        for words in (["schema", "apply"], ["topics", "create"]):
            command = [sys.executable, "-m", "bothends", *words]
            subprocess.run(command, cwd=folder, env=os.environ | self.variables, check=True, timeout=HANG_S)
        database.execute("create table effects (consumer text, id text, attempt int)")
        (folder / "notes").touch()

    def start(self, verb: str, holding: Holding) -> Running:
        self.started.append(Running(self.folder, verb, watchdog=True, HOLDING=json.dumps(holding), **self.variables))
        self.started[-1].ready(2 if verb == "run" else 1)
        return self.started[-1]

    def until(self, what: Any) -> Any:
        return until(what, said=lambda: "\n".join(one.log.read_text()[-3000:] for one in self.started))

    def send(self, consumer: str, id: str) -> None:
        with self.database.transaction():
            Service("shop").outbox.add(self.database, Task(id), topic=consumer)

    def begin(self, *messages: tuple[str, str]) -> int:
        """Sends each message when the one before has begun, so that no two share a batch. Returns the last one's process."""
        for message in messages:
            self.send(*message)
            pids = self.until(lambda message=message: [pid for *note, pid in self.notes() if tuple(note) == message])
        return int(pids[0])

    def notes(self) -> list[list[str]]:
        return [line.split() for line in (self.folder / "notes").read_text().splitlines()]

    def runs(self) -> Counter[tuple[str, str]]:
        return Counter((consumer, id) for consumer, id, _ in self.notes() if consumer != "password")

    def hold(self) -> None:
        (self.folder / "go").touch()
        self.until((self.folder / "holding").exists)

    def sql(self, query: str) -> list[tuple[Any, ...]]:
        return self.database.execute(query.encode()).fetchall()

    def effects(self, count: int) -> list[tuple[str, str, int]]:
        self.until(lambda: len(self.sql("select * from effects")) >= count)
        return sorted(self.sql("select * from effects"))

    def said(self, *events: str) -> list[dict[str, Any]]:
        return [line for one in self.started for event in events for line in one.lines(event)]


@pytest.fixture
def shop(tmp_path: Path, pg_database: str) -> Iterator[Shop]:
    with psycopg.connect(pg_database, autocommit=True) as database:
        made = Shop(tmp_path, pg_database, database)
        yield made
        for one in made.started:
            one.process.kill()
            one.process.wait()


TROUBLES = ("child_silent", "child_died", "frozen_worker_ended", "handler_abandoned", "leases_not_renewed")


@pytest.mark.parametrize(("holder", "seconds"), [("plain", 20), ("coroutine", 10)])
def test_a_handler_that_has_the_interpreters_lock_finishes_and_its_neighbours_begin_once(
    shop: Shop, holder: str, seconds: int
) -> None:
    holding = Holding(seconds, timeout_s=3600.0, holder=holder)
    shop.variables["BOTHENDS_DATABASE_URL"] += "?password_from=tests.runtime.computing:password"
    first = shop.start("run", holding)
    messages = [(name, "waits") for name in ("plain", "coroutine", "calling", "awaiting")]
    messages += [("plain", "retried"), (holder, "holds")]
    shop.begin(*messages)
    shop.start("work", holding)
    shop.hold()
    assert shop.effects(len(messages)) == sorted((*message, 1 + (message[1] == "retried")) for message in messages)
    assert (shop.runs(), shop.said(*TROUBLES)) == (Counter(messages), [])
    assert len(first.lines("child_computes")) == 1
    assert ["password", "asked", str(first.process.pid)] in shop.notes()
    shop.until(lambda: shop.sql(STAND_INS) == [(0,)])


def test_messages_that_have_not_begun_move_to_another_worker(shop: Shop) -> None:
    holding = Holding(3600, timeout_s=7200.0)
    shop.start("run", holding)
    shop.begin(("plain", "holds"))
    shop.start("work", holding)
    shop.hold()
    quick = [(name, f"quick{number}") for name in ("plain", "coroutine") for number in range(16)]
    for message in quick:
        shop.send(*message)
    assert shop.effects(len(quick)) == sorted((*message, 1) for message in quick)
    assert (shop.runs()["plain", "holds"], shop.said(*TROUBLES)) == (1, [])


def test_the_timeouts_of_its_neighbours_stand_still(shop: Shop) -> None:
    shop.start("run", Holding(12, timeout_s=3600.0, others_timeout_s=10.0, others_wait_for="looked"))
    messages = [("plain", "holds"), ("calling", "waits"), ("awaiting", "waits")]
    shop.begin(*messages)
    shop.hold()
    shop.until((shop.folder / "held").exists)
    messages += [("calling", "quick"), ("awaiting", "quick")]
    shop.begin(*messages[-2:])  # a worker looks at its deadlines before it takes more
    (shop.folder / "looked").touch()
    assert shop.effects(5) == sorted((*message, 1) for message in messages)
    assert (shop.runs(), shop.said(*TROUBLES)) == (Counter(messages), [])


def test_a_neighbour_whose_transaction_the_server_ends_meanwhile_is_not_charged(shop: Shop) -> None:
    """The server ends a transaction that is idle for ``timeout_s`` and a lease."""
    shop.start("run", Holding(12, timeout_s=3600.0, others_timeout_s=5.0))
    shop.begin(("plain", "holds"), ("coroutine", "waits"))
    shop.hold()
    assert shop.effects(2) == [("coroutine", "waits", 1), ("plain", "holds", 1)]
    assert shop.runs() == {("plain", "holds"): 1, ("coroutine", "waits"): 2}


def test_a_process_that_is_stopped_meanwhile_is_replaced(shop: Shop) -> None:
    shop.start("run", Holding(3600, timeout_s=7200.0, once=True))
    pid = shop.begin(("plain", "holds"))
    shop.hold()
    shop.until(lambda: shop.sql(STAND_INS) == [(1,)])
    freeze(pid)
    assert shop.effects(1) == [("plain", "holds", 1)]
    assert [line["child_pid"] for line in shop.said("child_silent")] == [pid]


@pytest.mark.parametrize("holder", ["plain", "coroutine"])
def test_beyond_its_timeout_the_process_is_ended_and_the_message_charged(shop: Shop, holder: str) -> None:
    shop.start("run", Holding(3600, timeout_s=2.0, holder=holder))
    (shop.folder / "go").touch()
    shop.send(holder, "holds")
    assert shop.until(lambda: shop.sql("select reason from bothends.dead_letters")) == [("worker_lost",)]
    assert shop.said("child_silent")
