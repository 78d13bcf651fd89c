"""Consumers: one worker process with the handlers that people write, beside their bare loops and three task queues."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg
import redis

from bench import places
from bench.figures import figure, goal, ratios, report
from bench.peers import fetching

__all__ = ["measure"]

HERE = Path(__file__).parent
MESSAGES = {
    "driver": {"bare_loop": 20_000, "bothends": 14_000, "one_thread": 14_000, "pgqueuer": 8_000, "celery": 1_200,
               "procrastinate": 800},
    "sqlalchemy": {"bare_loop": 3_000, "bothends": 3_000, "one_thread": 3_000, "pgqueuer": 1_200, "celery": 500,
                   "procrastinate": 400},
    "sqlalchemy-async": {"bare_loop": 2_000, "bothends": 2_000, "one_thread": 2_000, "pgqueuer": 1_200, "procrastinate": 400},
    "django": {"bare_loop": 3_000, "bothends": 3_000, "one_thread": 3_000, "pgqueuer": 1_200, "celery": 500,
               "procrastinate": 400},
    "waiting": {"bothends": 300},
}
"""The backlog, by handler and contender: work for two to four seconds. Celery runs no coroutines."""
PEERS = {"pgqueuer": 1.5, "celery": 2.5, "procrastinate": 2.5}
"""How many times as fast as each bothends aims to be."""
_FROM, _TO = 0.2, 0.95
"""The part of the backlog that is timed."""
_LOOK_S, _RUN_S = 0.02, 90.0


def measure(rounds: int | None, quick: bool) -> dict[str, Any]:
    rounds = rounds or (1 if quick else 9)  # on a shared host, single rounds differ by a third
    rates: defaultdict[str, list[float]] = defaultdict(list)
    for _ in range(rounds):
        for handler, contenders in MESSAGES.items():
            for contender, messages in contenders.items():
                if not (quick and contender in PEERS):
                    seen = rate(handler, contender, messages // 4 if quick else messages)
                    rates[f"{handler.replace('-', '_')}_{contender}"].append(seen)
    figures, goals = {f"{name}_per_s": figure(seen, "events/s") for name, seen in rates.items()}, []
    for handler in (name.replace("-", "_") for name in MESSAGES):
        for other, limit in {"one_thread": 0.95, "bare_loop": 0.7, **PEERS}.items():
            if (name := f"{handler}_{other}") in rates:
                figures[f"{name}_ratio"] = figure(ratios(rates[f"{handler}_bothends"], rates[name]), "times as fast", 2)
                if name != "driver_bare_loop":
                    goals.append(goal(f"{handler}: defaults against {other}", figures[f"{name}_ratio"], "at least", limit))
    pins = dict(line.split("==") for line in (HERE / "peers.txt").read_text().splitlines())
    return report(
        "Consumers",
        """One worker process works off a backlog. Each message adds 1 to one of 1,000 rows. The rate is read from the table,
        between 20 and 95 % of the backlog. All contenders use the same interpreter and ORMs.""",
        "A database on another host, where more threads pay. The peers have no inbox: they run a redelivered message again.",
        setting={"rounds": rounds, "messages": MESSAGES, **{name: pins[name] for name in PEERS}}, figures=figures, goals=goals)


def rate(handler: str, contender: str, messages: int) -> float:
    """Returns the messages a second of one run."""
    with places.database(tables=contender not in PEERS) as url, psycopg.connect(url, autocommit=True) as database:
        database.execute("create table account as select id, 0 as balance from generate_series(0, 999) id")
        database.execute("alter table account add primary key (id)")
        changes: list[tuple[float, int]] = []
        with _running(url, handler, contender, messages) as process:
            done, until_s = 0, time.monotonic() + _RUN_S
            while done < _TO * messages:
                if process.poll() or time.monotonic() > until_s:
                    raise RuntimeError(f"{contender} with {handler} has ended or stalled after {done} of {messages} messages")
                time.sleep(_LOOK_S)
                before, [(done,)] = done, database.execute("select sum(balance) from account").fetchall()
                if done > before and (changes or done >= _FROM * messages):
                    changes.append((time.monotonic(), done))
    if len(changes) < 2:
        raise RuntimeError(f"{contender} with {handler} was done between two looks; give it more than {messages} messages")
    (began_s, first), (ended_s, last) = changes[0], changes[-1]
    return (last - first) / (ended_s - began_s)


@contextmanager
def _running(url: str, handler: str, contender: str, messages: int) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a contender, which first makes its backlog. Shows its output if the block fails."""
    program = "bothends" if contender == "one_thread" else contender
    paths = [os.environ.get("PYTHONPATH", ""), HERE.parents[1]]
    if contender in PEERS:
        paths.append(fetching.packages("consumers", HERE / "peers.txt"))
    environment = os.environ | {
        "BENCH_DATABASE": url, "BENCH_HANDLER": handler, "BENCH_MESSAGES": str(messages), "C_FORCE_ROOT": "1",
        "BENCH_CONCURRENCY": str(int(contender == "one_thread")), "PYTHONPATH": os.pathsep.join(map(str, filter(None, paths)))}
    with tempfile.TemporaryFile("w+") as output:
        process = subprocess.Popen([sys.executable, "-m", f"bench.consumers.with_{program}"], env=environment, stdout=output,
                                   stderr=output, start_new_session=True)
        try:
            yield process
        except Exception as error:
            output.seek(0)
            error.add_note(output.read()[-2000:])
            raise
        finally:
            with suppress(ProcessLookupError):  # a bare loop ends by itself
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            if contender == "celery":
                queue = url.rpartition("/")[2]
                with redis.Redis.from_url(places.service_url("redis")) as server:
                    server.delete(queue, f"_kombu.binding.{queue}", "unacked", "unacked_index")
