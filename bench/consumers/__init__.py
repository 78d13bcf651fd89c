"""Consumers: one worker process with the handlers that people write, beside their bare loops and three task queues."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg
import redis

from bench import places
from bench.figures import figure, goal, ratios, report
from bench.peers import fetching

__all__ = ["measure"]

HERE = Path(__file__).parent
_WITH_ORM = {"bare_loop": 1_500, "one_thread": 1_500, "bothends": 1_500, "pgqueuer": 1_200, "celery": 250, "procrastinate": 200}
MESSAGES = {
    "driver": {
        "bare_loop": 10_000,
        "one_thread": 7_000,
        "bothends": 7_000,
        "pgqueuer": 5_000,
        "celery": 400,
        "procrastinate": 300,
    },
    "sqlalchemy": _WITH_ORM,
    "sqlalchemy-async": {contender: messages for contender, messages in _WITH_ORM.items() if contender != "celery"},
    "django": _WITH_ORM,
    "waiting": {"bothends": 300},
}
"""The backlog of a turn, by handler and contender: work for a second or two. Celery runs no coroutines."""
PEERS = {"pgqueuer": 1.5, "celery": 2.5, "procrastinate": 2.5}
"""How many times as fast as each bothends aims to be."""
_FROM, _TO = 0.2, 0.95
"""The part of the backlog that is timed."""
_LIFE, _PEERS_EVERY = 10, 5
"""Rounds after which bothends and the bare loop are started anew, and of which the peers take part in one."""
_LOOK_S, _RUN_S = 0.02, 90.0


def measure(rounds: int | None, quick: bool) -> dict[str, Any]:
    rounds = rounds or (1 if quick else 20)
    figures, goals = {}, []
    for handler in MESSAGES:
        rates, label = _rounds(handler, rounds, quick), handler.replace("-", "_")
        figures |= {f"{label}_{name}_per_s": figure(list(seen.values()), "events/s") for name, seen in rates.items()}
        for other, limit in {"one_thread": 0.95, "bare_loop": 0.7, **PEERS}.items():
            if other in rates:
                beside = [rates["bothends"][number] for number in rates[other]]
                ratio = figure(ratios(beside, list(rates[other].values())), "times as fast", 2)
                figures[f"{label}_{other}_ratio"] = ratio
                if (handler, other) != ("driver", "bare_loop"):
                    goals.append(goal(f"{label}: defaults against {other}", ratio, "at least", limit))
    pins = dict(line.split("==") for line in (HERE / "peers.txt").read_text().splitlines())
    return report(
        "Consumers",
        """Each contender has one worker process, and they get a backlog in turn. Each message adds 1 to one of 1,000
        rows. The rate is read from the table, between 20 and 95 % of the backlog. All use the same interpreter and ORMs.""",
        "A database on another host, where more threads pay. The peers have no inbox: they run a redelivered message again.",
        setting={"rounds": rounds, "messages": MESSAGES, **{name: pins[name] for name in PEERS}},
        figures=figures,
        goals=goals,
    )


def _rounds(handler: str, rounds: int, quick: bool) -> dict[str, dict[int, float]]:
    """Returns each contender's rates, by the number of the round.

    A shared host's speed changes within seconds, so turns are short, and their order is reversed each round. Two processes of
    the same program also differ by some percent for as long as they live, so close contenders are started several times."""
    names = [name for name in MESSAGES[handler] if not (quick and name in PEERS)]
    rates: dict[str, dict[int, float]] = {name: {} for name in names}
    turns: dict[str, Callable[[], float]] = {}
    with ExitStack() as peers, ExitStack() as close:
        for number in range(rounds if len(names) > 1 else min(rounds, _LIFE)):
            if number % _LIFE == 0:
                close.close()
                for name in [name for name in names if number == 0 or name not in PEERS]:
                    turns[name] = (peers if name in PEERS else close).enter_context(
                        contender(handler, name, MESSAGES[handler][name])
                    )
                    turns[name]()  # warms it up
            for name in reversed(names) if number % 2 else names:
                if name not in PEERS or number % _PEERS_EVERY == 0:
                    rates[name][number] = turns[name]()
    return rates


@contextmanager
def contender(handler: str, name: str, messages: int) -> Iterator[Callable[[], float]]:
    """Starts a contender. Yields a function that gives it a backlog, and returns its messages a second."""
    with places.database(tables=name not in PEERS) as url, psycopg.connect(url, autocommit=True) as database:
        database.execute("create table account as select id, 0 as balance from generate_series(0, 999) id")
        database.execute("alter table account add primary key (id)")

        def handled() -> int:
            return int(database.execute("select sum(balance) from account").fetchall()[0][0])

        def turn() -> float:
            changes: list[tuple[float, int]] = []
            earlier, done, until_s = handled(), 0, time.monotonic() + _RUN_S
            assert process.stdin is not None
            process.stdin.write(b"\n")
            while done < messages:
                if process.poll() is not None or time.monotonic() > until_s:
                    raise RuntimeError(f"{name} with {handler} has ended or stalled after {done} of {messages} messages")
                time.sleep(_LOOK_S)
                before, done = done, handled() - earlier
                if before < done >= _FROM * messages and before < _TO * messages:
                    changes.append((time.monotonic(), done))
            if len(changes) < 2:
                raise RuntimeError(f"{name} with {handler} was done between two looks; give it more than {messages} messages")
            (began_s, first), (ended_s, last) = changes[0], changes[-1]
            return (last - first) / (ended_s - began_s)

        with _running(url, handler, name, messages) as process:
            yield turn


@contextmanager
def _running(url: str, handler: str, contender: str, messages: int) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a contender, which makes a backlog for each line of its input. Shows its output if the block fails."""
    program = "bothends" if contender == "one_thread" else contender
    paths = [os.environ.get("PYTHONPATH", ""), HERE.parents[1]]
    if contender in PEERS:
        paths.append(fetching.packages("consumers", HERE / "peers.txt"))
    environment = os.environ | {
        "BENCH_DATABASE": url,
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
