"""Distance: a worker whose database is a round trip of 1 ms or 10 ms away, beside two task queues."""

from __future__ import annotations

import random
import statistics
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from typing import Any

from bench import places, replicas
from bench.consumers.running import Contender, contender
from bench.delayed_link import delayed_link
from bench.figures import figure, goal, ratios, report
from bench.replicas import PEERS, Shape, versions
from bench.replicas.shape import THREADS
from bench.replicas.wire import wire

__all__ = ["measure"]

ROUNDS, SINGLES, CONSUMERS = 7, 8, 30
BACKLOGS = {
    1: {"bothends": 6_000, "pgqueuer": 6_000, "procrastinate": 600},
    10: {"bothends": 900, "pgqueuer": 900, "procrastinate": 150},
}
"""By the round trip in milliseconds, each contender's backlog: work for a few seconds."""
QUICK = {10: {"bothends": 100}}
_START_MS = 10
_UNITS = {
    "per_s": "events/s",
    "ms": "ms",
    "trips": "round trips",
    "ratio": "times as fast",
    "s": "s",
    "statements": "statements",
}


def measure(rounds: int | None, quick: bool) -> dict[str, Any]:
    rounds, singles, consumers = (rounds or 1, 1, 2) if quick else (rounds or ROUNDS, SINGLES, CONSUMERS)
    seen: dict[str, list[float]] = {}
    for round_trip_ms, backlogs in (QUICK if quick else BACKLOGS).items():
        found = _take_turns(round_trip_ms, backlogs, rounds, singles)
        seen |= {f"at_{round_trip_ms}_{name}": values for name, values in found.items()}
    seen |= _start_and_ask_for_health(consumers)
    figures = {}
    for name, values in seen.items():
        figures[name] = figure(values, next(unit for ending, unit in _UNITS.items() if name.endswith(f"_{ending}")), 2)
    goals = [
        ("a backlog at 1 ms against pgqueuer", "at_1_pgqueuer_ratio", "at least", 1),
        ("sequential round trips of a worker's first start", "first_start_trips", "at most", 300),
        ("sequential round trips of a later start", "restart_trips", "at most", 300),
        ("statements of `health`", "health_statements", "at most", 150),
    ]
    return report(
        "Across a network",
        """A proxy on loopback delays each worker's connections, and counts their round trips. bothends runs `bothends run`,
        with PostgreSQL as the broker, so its relay is delayed too. A message adds 1 to one of 1,000 rows. They take turns,
        in reversed order each round. A turn is a backlog, timed between 20 and 95 % of it, and then single messages, each timed
        from the request to the producer until its effect is visible. Producers are not delayed. A start lasts until the worker
        reports that it is ready.""",
        "Packet loss, limited bandwidth and TLS. The peers have no inbox: they run a redelivered message again.",
        setting={"rounds": rounds, "connections": THREADS, "consumers": consumers, "start_ms": _START_MS, **versions()},
        figures=figures,
        goals=[goal(what, figures[name], sense, limit) for what, name, sense, limit in goals if name in figures],
    )


def _take_turns(round_trip_ms: int, backlogs: dict[str, int], rounds: int, singles: int) -> dict[str, list[float]]:
    seen: dict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        running = {
            name: stack.enter_context(contender("driver", name, count, connections=THREADS, round_trip_s=round_trip_ms / 1000))
            for name, count in backlogs.items()
        }
        for one in running.values():
            one.handle_backlog()  # warms it up
        for number in range(rounds):
            for name in reversed(running) if number % 2 else running:
                found = _take_turn(running[name], singles)
                said = ", ".join(f"{what} {value:.2f}" for what, value in found.items())
                print(f"{round_trip_ms} ms, round {number + 1} of {rounds}, {name}: {said}", file=sys.stderr, flush=True)
                for what, value in found.items():
                    seen[f"{name}_{what}"].append(value)
    for peer in backlogs.keys() & PEERS:
        seen[f"{peer}_ratio"] = ratios(seen["bothends_per_s"], seen[f"{peer}_per_s"])
    return seen


def _take_turn(one: Contender, singles: int) -> dict[str, float]:
    link = one.link
    assert link is not None
    before = link.round_trips
    found = {"per_s": one.handle_backlog(), "backlog_trips": (link.round_trips - before) / one.messages}
    took_ms, trips = [], []
    for _ in range(singles):
        time.sleep(random.uniform(0.1, 0.2))  # so that the message finds an idle worker, at any moment of its polling
        before = link.sequential
        took_ms.append(1000 * one.handle_one())
        trips.append(link.sequential - before)
    return found | {"single_ms": statistics.median(took_ms), "single_trips": statistics.median(trips)}


def _start_and_ask_for_health(consumers: int) -> dict[str, list[float]]:
    seen: dict[str, list[float]] = {}
    with (
        places.database(tables=False) as url,
        delayed_link(url, _START_MS / 1000) as link,
        replicas.site("bothends", Shape(consumers), url) as site,
    ):
        site.start_relay()
        for name in ("first_start", "restart"):
            began_s, before = time.monotonic(), link.sequential
            worker = site.start(database_url=link.url, broker_url=link.url)
            seen |= {f"{name}_s": [time.monotonic() - began_s], f"{name}_trips": [link.sequential - before]}
            site.add(1)
            site.drain()
            if name == "first_start":
                site.stop(worker)
        with wire(url) as counting:
            site.call("bothends", "health", database_url=counting.url, broker_url=counting.url)
            return seen | {"health_statements": [counting.statements.total()]}
