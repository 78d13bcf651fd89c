"""A site: a database, an embedded broker, and processes of ``shop.py``, seen only from outside.

The processes import the ``bothends`` that the tests import, so ``PYTHONPATH`` can turn these tests on a release.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, TypeVar

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.engine.ownership.network import Network
from tests.releases.listed import ROOT
from tests.waiting import HANG_S, until

T = TypeVar("T")
BOTH = ["async", "sync"]
"""The two consumers that do the same. A task for one of them is usually named like it."""


def let_pass(seconds: float) -> None:
    """Lets a fault, or a time in which nothing may happen, last so long. It waits for nothing, and longer does no harm."""
    time.sleep(seconds)


class Process(subprocess.Popen):
    def problems(self) -> list[str]:
        """Returns ``service.problems()``. Fails if the process has ended."""
        assert self.poll() is None, f"the application's process has ended with status {self.returncode}"
        print(file=self.stdin, flush=True)
        answer = self.stdout.readline()
        assert answer, f"the application's process has ended with status {self.wait(HANG_S)}"
        return json.loads(answer)

    def die(self) -> None:
        self.kill()
        self.wait(HANG_S)


class Site:
    def __init__(self, folder: Path, database: str, stack: ExitStack) -> None:
        self.folder, self.database, self._stack = folder, database, stack
        self._broker_url = f"embedded:///{folder}/events.db"
        self._connection = stack.enter_context(psycopg.connect(database, autocommit=True))
        self._broker = stack.enter_context(closing(open_broker(self._broker_url)))
        apply(open_store(database))
        self._connection.execute("create table effects (id text, attempt int); create table stock (id text primary key)")
        for topic in (*BOTH, "asking", "answering", "shop.replies"):
            self._broker.create_topic(topic, 1)
        for name in ("notes", "output"):
            (folder / name).touch()

    def environment(self, **settings: object) -> dict[str, str]:
        settings = {"database_url": self.database, "broker_url": self._broker_url, "relay_source": "poll"} | settings
        return {
            **{name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")},
            **{f"BOTHENDS_{name.upper()}": str(value) for name, value in settings.items()},
            "PYTHONPATH": os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(ROOT)])),
        }

    def start(
        self,
        *consumers: str,
        through: Network | None = None,
        lease_s: float = 4.0,
        module: str = "shop",
        **options: Any,
    ) -> Process:
        """Starts a process, and returns when it is ready. ``options`` are those of ``shop.Options``."""
        environment = self.environment(lease_s=lease_s, database_url=through.url if through else self.database)
        with (self.folder / "output").open("a") as output:
            process = self._stack.enter_context(
                Process(
                    [sys.executable, "-m", f"tests.engine.ownership.{module}", json.dumps({"consumers": consumers, **options})],
                    cwd=self.folder,
                    env=environment,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=output,
                    text=True,
                )
            )
        self._stack.callback(process.kill)
        self.until(lambda: not process.problems())
        return process

    def send(self, consumer: str, does: str = "nothing", id: str | None = None) -> None:
        id = id or consumer
        self._connection.execute("insert into stock values (%s) on conflict do nothing", [id])
        envelope = {"specversion": "1.0", "id": id, "source": "test", "type": "task.given"}
        headers = [(f"ce_{name}", value.encode()) for name, value in envelope.items()]
        publisher = self._broker.publisher("test")
        publisher.send(1, [Outgoing(consumer, id.encode(), json.dumps({"id": id, "does": does}).encode(), headers)])
        assert until(lambda: publisher.poll(HANG_S))[0].failures == {}
        publisher.close(HANG_S)

    def begin(self, *consumers: str) -> None:
        """Returns when a handler of each consumer has written, holds a row lock, and waits at its gate."""
        for consumer in consumers:
            self.send(consumer, "wait")
        self.until(lambda: all(map(self.runs, consumers)))

    def open_gates(self, *ids: str) -> None:
        for id in ids:
            (self.folder / f"gate-{id}").touch()

    def notes(self) -> list[str]:
        return (self.folder / "notes").read_text().splitlines()

    def runs(self, id: str) -> int:
        return self.notes().count(f"began {id}")

    def output(self) -> str:
        return (self.folder / "output").read_text(errors="replace")

    def sql(self, text: str) -> list[tuple[Any, ...]]:
        return self._connection.execute(text).fetchall()

    def effects(self) -> list[tuple[str, int]]:
        """Returns the id and the attempt of each committed run."""
        return self.sql("select id, attempt from effects order by 1")

    def dead(self) -> list[tuple[str, str, int]]:
        return self.sql("select message_id, reason, attempts from bothends.dead_letters order by 1")

    def settled(self, count: int) -> tuple[list[tuple[str, int]], list[tuple[str, str, int]]]:
        """Returns the effects and the dead letters, once they are ``count`` in all."""
        self.until(lambda: len(self.effects()) + len(self.dead()) >= count)
        return self.effects(), self.dead()

    def acknowledged(self) -> int:
        return sum(max(0, row.position) for name in BOTH for row in self._broker.lag(f"shop.{name}", [name]))

    def unlocked(self) -> list[str]:
        return [id for (id,) in self.sql("select id from stock order by 1 for update skip locked")]

    def ended_sessions(self) -> tuple[int, int]:
        """Returns how many sessions another one has ended, and how many the server has, as it does after a timeout."""
        return self.sql("select sessions_killed, sessions_fatal from pg_stat_database where datname = current_database()")[0]

    def until(self, what: Callable[[], T], **how: Any) -> T:
        return until(what, said=lambda: f"{self.notes()[-50:]}\n{self.output()[-5_000:]}", **how)


@pytest.fixture
def site(tmp_path: Path, pg_database: str) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, pg_database, stack)


@pytest.fixture
def network(pg_database: str) -> Iterator[Network]:
    with closing(Network(pg_database)) as made:
        yield made
