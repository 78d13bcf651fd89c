"""Sagas: orders of three steps in one process, beside DBOS on the same PostgreSQL."""

from __future__ import annotations

import os
import select
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import psycopg

from bench import places
from bench.figures import figure, goal, ratios, report
from bench.peers import fetching
from bench.sagas.work import REFUSED_EVERY, STEPS

__all__ = ["measure"]

HERE = Path(__file__).parent
ORDERS = {"bothends": 300, "dbos": 200, "bothends_backlog": 500, "dbos_tuned": 200, "bothends_tuned": 1_000, "dbos_steps": 500}
"""Of one turn: work for some seconds."""
PEERS = {"bothends": "dbos", "bothends_backlog": "dbos", "bothends_tuned": "dbos_tuned"}
_GOALS = {
    "bothends": ("sagas that are started one by one, against DBOS", 1.5),
    "bothends_backlog": ("sagas that are started in one transaction, against DBOS", 3),
    "bothends_tuned": ("the same with both tuned", 3),
}
ORDERS_QUICK = 20
_ALONE = 5
_BY_SOURCE, _BETWEEN_S = 10, 0.1
"""Single orders of a round for each relay source, and the seconds before each, so that it does not follow a poll."""
_TURN_S = 120


def measure(rounds: int | None, quick: bool) -> dict[str, Any]:
    rounds = rounds or (1 if quick else 5)
    orders = {"bothends": ORDERS_QUICK} if quick else ORDERS
    rates: dict[str, list[float]] = {name: [] for name in orders}
    alone: dict[str, list[float]] = {name: [] for name in orders}
    with ExitStack() as stack:
        turns = {name: stack.enter_context(_contender(name)) for name in orders}
        for name, turn in turns.items():
            turn(orders[name])  # warms it up
        for number in range(rounds):
            for name in reversed(orders) if number % 2 else orders:
                rates[name].append(orders[name] / turns[name](orders[name]))
                alone[name].append(1000 * statistics.median(turns[name](1) for _ in range(_ALONE)))
    figures = {f"{name}_per_s": figure(seen, "sagas/s", 1) for name, seen in rates.items()}
    figures |= {f"{name}_alone_ms": figure(seen, "ms") for name, seen in alone.items()}
    figures |= compare_sources(rounds, quick)
    peers = {} if quick else PEERS
    figures |= {f"{name}_ratio": figure(ratios(rates[name], rates[peers[name]]), "times as fast", 2) for name in peers}
    pins = dict(line.split("==") for line in (HERE / "peers.txt").read_text().splitlines())
    return report(
        "Sagas",
        """Each contender has one process, which starts orders and runs them. Each step inserts a row. Every tenth
        order is refused at its last step, and its other two are undone. The clock runs until the last order has ended.""",
        "Steps in other services, which would cost DBOS a call or a queue for each.",
        setting={"rounds": rounds, "orders": ORDERS, "dbos": pins["dbos"]},
        figures=figures,
        goals=[
            *(goal(what, figures[f"{name}_ratio"], "at least", limit) for name, (what, limit) in _GOALS.items() if peers),
            goal("a single saga with a polling relay, against one with wal", figures["poll_over_wal"], "at most", 1.5),
        ],
    )


def compare_sources(rounds: int, quick: bool) -> dict[str, dict[str, Any]]:
    """Times single orders with a relay that polls, and with one that reads the write-ahead log."""
    alone: dict[str, list[float]] = {"poll": [], "wal": []}
    with ExitStack() as stack:
        turns = {source: stack.enter_context(_contender(f"bothends_{source}")) for source in alone}
        for turn in turns.values():
            turn(ORDERS_QUICK)  # warms it up
        for number in range(rounds):
            seconds: dict[str, list[float]] = {source: [] for source in alone}
            for _ in range(1 if quick else _BY_SOURCE):
                for source in reversed(alone) if number % 2 else alone:
                    time.sleep(_BETWEEN_S)
                    seconds[source].append(turns[source](1))
            for source, seen in seconds.items():
                alone[source].append(1000 * statistics.median(seen))
    figures = {f"{source}_alone_ms": figure(seen, "ms") for source, seen in alone.items()}
    return figures | {"poll_over_wal": figure(ratios(alone["poll"], alone["wal"]), "times as long", 2)}


@contextmanager
def _contender(name: str) -> Iterator[Callable[[int], float]]:
    """Yields a function that runs so many orders, checks the ledger, and returns the seconds."""
    program = name.partition("_")[0]
    paths = [
        os.environ.get("PYTHONPATH"),
        HERE.parents[1],
        program == "dbos" and fetching.packages("sagas", HERE / "peers.txt"),
    ]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("DBOS")}
    environment |= {"PYTHONPATH": os.pathsep.join(map(str, filter(None, paths))), "BOTHENDS_CREATE_TOPICS": "true"}
    placed = 0

    def turn(count: int) -> float:
        nonlocal placed
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(f"{placed} {placed + count}\n".encode())
        placed += count
        if not select.select([process.stdout], [], [], _TURN_S)[0] or not (seconds := process.stdout.readline()):
            raise RuntimeError(f"{name} has ended or stalled; what it said is above")
        found = database.execute("select number, count(*), sum(amount) from ledger group by 1 order by 1").fetchall()
        steps = len(STEPS)
        if found != [(n, steps, steps) if n % REFUSED_EVERY else (n, 2 * (steps - 1), 0) for n in range(placed)]:
            raise RuntimeError(f"the ledger of {name} is wrong")
        return float(seconds)

    with places.database(tables=program == "bothends") as url, psycopg.connect(url, autocommit=True) as database:
        database.execute("create table ledger (number int, step text, amount int)")
        command = [sys.executable, "-m", f"bench.sagas.with_{program}", url, name]
        with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
            try:
                yield turn
            finally:
                process.kill()
