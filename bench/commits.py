"""Times transactions with one event beside an older commit, for `python -m bench enqueue --against COMMIT`."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack
from itertools import count
from statistics import median
from typing import Any

import psycopg

from bothends import Service
from bothends.stores import open_store
from bothends.stores.schema import apply

CASES = {
    "event": (1, False),
    "row_and_event": (1, True),
    "overlapping_event": (6, False),
    "overlapping_row_and_event": (6, True),
}
"""How many transactions are open at once, and whether each also inserts a row of the application."""
TURN, WARM_TURNS, GROUPS = 12, 10, 5
"""Transactions in a turn, turns that are not counted, and parts of the run whose medians show the spread."""


def compare(against: str, rounds: int) -> dict[str, Any]:
    # The older commit runs this file too, and may lack what these modules import.
    from bench import places
    from bench.children import ROOT
    from bench.figures import figure, goal, ratios, report
    from bench.worker import code_of

    figures = {}
    with code_of(against) as older, ExitStack() as stack:
        writers = {
            name: stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-P", __file__, stack.enter_context(places.database(tables=False))],
                    env=os.environ | {"PYTHONPATH": str(code)},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            for name, code in (("now", ROOT / "src"), ("before", older))
        }
        for case in CASES:
            took: dict[str, list[float]] = {name: [] for name in writers}
            for number in range(WARM_TURNS + GROUPS * rounds):
                for name, writer in reversed(writers.items()) if number % 2 else writers.items():
                    print(case, file=writer.stdin, flush=True)
                    took[name].append(float(writer.stdout.readline()))  # type: ignore[union-attr]
            us = {
                name: [median(all_[at : at + rounds]) for at in range(WARM_TURNS, len(all_), rounds)]
                for name, all_ in took.items()
            }
            figures |= {f"{case}_{name}_us": figure(values, "µs") for name, values in us.items()}
            figures[f"{case}_ratio"] = figure(ratios(us["now"], us["before"]), "times the older commit", 2)
    return report(
        "A transaction with one event, against an older version",
        f"""Each commit has its own process and database, and they take turns of {TURN} transactions over psycopg. Overlapping
        transactions add events of different keys on six connections, and then commit one after another.""",
        "Events that are overtaken, and so are inserted again at COMMIT.",
        setting={"against": against, "transactions_each": GROUPS * rounds * TURN},
        figures=figures,
        goals=[goal(case, figures[f"{case}_ratio"], "at most", 1.2) for case in CASES],
    )


def _write(url: str) -> None:
    """Takes a turn for each case that stdin names, and prints the microseconds per transaction."""
    apply(open_store(url))
    add, numbers = Service("bench").outbox.add, count()
    with ExitStack() as stack:
        connections = [stack.enter_context(psycopg.connect(url)) for _ in range(max(CASES.values())[0])]
        connections[0].execute("create table orders (id bigint primary key)").connection.commit()
        for case in sys.stdin:
            at_once, has_row = CASES[case.strip()]
            began_s = time.perf_counter()
            for _ in range(TURN // at_once):
                for connection, number in zip(connections[:at_once], numbers, strict=False):
                    if has_row:
                        connection.execute("insert into orders values (%s)", [number])
                    add(connection, {"order": number}, type="order.placed", key=str(number))
                for connection in connections[:at_once]:
                    connection.commit()
            print(1e6 * (time.perf_counter() - began_s) / TURN, flush=True)


if __name__ == "__main__":
    _write(sys.argv[1])
