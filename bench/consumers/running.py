"""Runs one contender's worker in a database of its own, gives it messages, and watches their effects."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import redis

from bench import places
from bench.delayed_link import DelayedLink, delayed_link
from bench.peers import fetching

HERE = Path(__file__).parent
PEERS = ("pgqueuer", "celery", "procrastinate")
_FROM, _TO = 0.2, 0.95
"""The part of the backlog that is timed."""
_LOOK_S, _LOOK_CLOSELY_S, _RUN_S = 0.02, 0.0003, 90.0


@dataclass
class Contender:
    """A running worker. ``messages`` is the size of its backlog, and ``link`` lies between it and the database."""

    label: str
    messages: int
    process: subprocess.Popen[bytes]
    database: psycopg.Connection[Any]
    link: DelayedLink | None

    def handle_backlog(self) -> float:
        """Adds a backlog, and returns the messages that were handled per second."""
        changes: list[tuple[float, int]] = []
        before = 0
        for done in self._add_and_watch(self.messages, _LOOK_S):
            if before < done >= _FROM * self.messages and before < _TO * self.messages:
                changes.append((time.monotonic(), done))
            before = done
        if len(changes) < 2:
            raise RuntimeError(f"{self.label} was done between two looks; give it more than {self.messages} messages")
        (began_s, first), (ended_s, last) = changes[0], changes[-1]
        return (last - first) / (ended_s - began_s)

    def handle_one(self) -> float:
        """Adds one message, and returns the seconds until its effect is committed."""
        began_s = time.monotonic()
        for _ in self._add_and_watch(1, _LOOK_CLOSELY_S):
            pass
        return time.monotonic() - began_s

    def _add_and_watch(self, messages: int, every_s: float) -> Iterator[int]:
        """Yields how many of the messages have had their effect, until all have."""
        earlier, done, until_s = self._count_handled(), 0, time.monotonic() + _RUN_S
        assert self.process.stdin is not None
        self.process.stdin.write(b"%d\n" % messages)
        while done < messages:
            if self.process.poll() is not None or time.monotonic() > until_s:
                raise RuntimeError(f"{self.label} has ended or stalled after {done} of {messages} messages")
            time.sleep(every_s)
            yield (done := self._count_handled() - earlier)

    def _count_handled(self) -> int:
        return int(self.database.execute("select sum(balance) from account").fetchall()[0][0])


@contextmanager
def contender(
    handler: str, name: str, messages: int, *, connections: int = 8, round_trip_s: float = 0.0, code: Path | None = None
) -> Iterator[Contender]:
    """Starts a contender. A peer's handlers get ``connections``, and bothends keeps its default. ``code`` is an older
    commit's source, which runs on today's tables."""
    with (
        places.database(tables=name not in PEERS) as url,
        psycopg.connect(url, autocommit=True) as database,
        delayed_link(url, round_trip_s) if round_trip_s else nullcontext() as link,
    ):
        database.execute("create table account as select id, 0 as balance from generate_series(0, 999) id")
        database.execute("alter table account add primary key (id)")
        with _running(url, link.url if link else url, handler, name, messages, connections, code) as process:
            yield Contender(f"{name} with {handler}", messages, process, database, link)


@contextmanager
def _running(
    url: str, worker_url: str, handler: str, contender: str, messages: int, connections: int, code: Path | None
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a contender, which makes a backlog for each line of its input. Shows its output if the block fails."""
    program = "bothends" if contender in ("one_thread", "before") else contender
    paths = [os.environ.get("PYTHONPATH", ""), HERE.parents[1]] if code is None else [code, code.parent]
    if contender in PEERS:
        paths.append(fetching.packages("consumers", HERE / "peers.txt"))
    environment = os.environ | {
        "BENCH_DATABASE": worker_url,
        "BENCH_PRODUCER_DATABASE": url,
        "BENCH_CONNECTIONS": str(connections),
        "BENCH_HANDLER": handler,
        "BENCH_MESSAGES": str(messages),
        "C_FORCE_ROOT": "1",
        "BENCH_CONCURRENCY": str(int(contender == "one_thread")),
        "PYTHONPATH": os.pathsep.join(map(str, filter(None, paths))),
    }
    with tempfile.TemporaryFile("w+") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", f"bench.consumers.with_{program}"],
            env=environment,
            cwd=code and code.parent,
            stdout=output,
            stderr=output,
            stdin=subprocess.PIPE,
            bufsize=0,
            start_new_session=True,
        )
        try:
            yield process
        except Exception as error:
            output.seek(0)
            error.add_note(output.read()[-2000:])
            raise
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
            if contender == "celery":
                queue = url.rpartition("/")[2]
                with redis.Redis.from_url(places.service_url("redis")) as server:
                    server.delete(queue, f"_kombu.binding.{queue}", "unacked", "unacked_index")
