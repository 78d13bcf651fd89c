"""Baseline: relay and consumer of this checkout against those of an older commit, in processor time and latency."""

from __future__ import annotations

import statistics
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from bench.deliveries import name_of
from bench.figures import figure, goal, ratios, report
from bench.replicas import Shape, fresh_site
from bench.worker import code_of

__all__ = ["measure"]

COMMIT = "5a237235"
"""The latest release, unless ``--against`` names another commit."""
ROUNDS = 20
FULL, QUICK = (10_000, 80), (300, 10)
"""Events of a round: in the backlog, and one at a time."""
RATE = 40
"""Single events a second: so few that the worker waits for each."""
_LIFE = 4
"""Rounds after which both are started anew. Two processes of one program differ by some percent for as long as they live."""


class _Turn(NamedTuple):
    worker_us: float
    """Processor time per event of the backlog."""
    relay_us: float
    late_ms: float
    """The median delay of the single events."""


def measure(rounds: int | None = None, quick: bool = False, against: str | None = None) -> dict[str, Any]:
    against = against or COMMIT
    rounds, (events, singles) = rounds or (1 if quick else ROUNDS), QUICK if quick else FULL
    cpu_us: dict[str, list[float]] = defaultdict(list)
    relay_us: dict[str, list[float]] = defaultdict(list)
    late_ms: dict[str, list[float]] = defaultdict(list)
    with code_of(against) as older, ExitStack() as running:
        turns: dict[str, Callable[[], _Turn]] = {}
        for number in range(rounds):
            codes = {"now": None, "before": older}
            if number % _LIFE == 0:
                running.close()
                turns = {name: running.enter_context(_contender(code, events, singles)) for name, code in codes.items()}
            for name in reversed(codes) if number % 2 else codes:
                cpu, relay, late = turns[name]()
                cpu_us[name].append(cpu)
                relay_us[name].append(relay)
                late_ms[name].append(late)
                took = f"worker {cpu:.0f} µs, relay {relay:.0f} µs, {late:.2f} ms"
                print(f"round {number + 1} of {rounds}, {name}: {took}", file=sys.stderr, flush=True)
    figures = {
        **{f"{name}_cpu_us": figure(values, "µs", 1) for name, values in cpu_us.items()},
        **{f"{name}_relay_cpu_us": figure(values, "µs", 1) for name, values in relay_us.items()},
        **{f"{name}_p50_ms": figure(values, "ms", 2) for name, values in late_ms.items()},
        "cpu_ratio": figure(ratios(cpu_us["now"], cpu_us["before"]), "times the older commit", 3),
        "relay_cpu_ratio": figure(ratios(relay_us["now"], relay_us["before"]), "times the older commit", 3),
        "later_ms": figure([now - before for now, before in zip(late_ms["now"], late_ms["before"], strict=True)], "ms", 2),
    }
    return report(
        "A backlog, against an older version",
        """Each commit runs `bothends work` with one consumer and default settings, and a relay that reads the log, with
        PostgreSQL as the broker. The handler inserts a row. They take turns, in reversed order each round. A turn is a backlog,
        over which the processor time of worker and relay is read, each with its supervisor, and then single events, each timed
        from the return of its COMMIT to the begin of its handler.""",
        "The processor time of the server.",
        setting={"rounds": rounds, "against": name_of(against), "events": events, "singles": singles, "rate_per_s": RATE},
        figures=figures,
        goals=[
            goal("processor time of an event", figures["cpu_ratio"], "at most", 1.1),
            goal("the relay's processor time of an event", figures["relay_cpu_ratio"], "at most", 1.1),
            goal("added to the median from COMMIT to handler", figures["later_ms"], "at most", 1.0),
        ],
    )


@contextmanager
def _contender(code: Path | None, events: int, singles: int) -> Iterator[Callable[[], _Turn]]:
    """Yields a function that measures one turn."""
    with fresh_site("bothends", Shape(), code) as site:
        relay = site.start("relay", relay_source="wal")
        worker = site.start()

        def turn() -> _Turn:
            before_s = (worker.cpu_s(), relay.cpu_s())
            site.add(events)
            site.drain()
            worker_us = 1e6 * (worker.cpu_s() - before_s[0]) / events
            relay_us = 1e6 * (relay.cpu_s() - before_s[1]) / events
            committed = site.add(singles, RATE)
            site.drain()
            began = site.ask(f"select id, at from done where id >= {min(committed)}")
            return _Turn(worker_us, relay_us, 1000 * statistics.median(at - committed[id] for id, at in began))

        site.add(events)  # warms it up
        site.drain()
        yield turn
