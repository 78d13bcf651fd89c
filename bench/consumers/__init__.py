"""Consumers: one worker process with the handlers that people write, beside their bare loops and three task queues."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench.consumers.running import contender
from bench.figures import figure, goal, ratios, report
from bench.worker import code_of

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
_LIFE, _PEERS_EVERY = 10, 5
"""Rounds after which bothends and the bare loop are started anew, and of which the peers take part in one."""


def measure(rounds: int | None, quick: bool, against: str | None = None) -> dict[str, Any]:
    rounds = rounds or (1 if quick else 20)
    if against:
        return _compare(against, rounds)
    figures, goals = {}, []
    for handler in MESSAGES:
        sizes = {name: size for name, size in MESSAGES[handler].items() if not (quick and name in PEERS)}
        rates, label = _rounds(handler, sizes, rounds), handler.replace("-", "_")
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
        "A database on another host. The peers have no inbox: they run a redelivered message again.",
        setting={"rounds": rounds, "messages": MESSAGES, **{name: pins[name] for name in PEERS}},
        figures=figures,
        goals=goals,
    )


def _compare(against: str, rounds: int) -> dict[str, Any]:
    figures, goals = {}, []
    with code_of(against) as older:
        for handler in [name for name in MESSAGES if name != "waiting"]:
            sizes = dict.fromkeys(("bothends", "before"), MESSAGES[handler]["bothends"])
            now, before = (list(rates.values()) for rates in _rounds(handler, sizes, rounds, older).values())
            figures |= {f"{handler}_now_per_s": figure(now, "events/s"), f"{handler}_before_per_s": figure(before, "events/s")}
            ratio = figures[f"{handler}_ratio"] = figure(ratios(now, before), "times the older commit", 2)
            goals.append(goal(handler, ratio, "at least", 0.8 if handler == "driver" else 0.9))
    return report(
        "Consumers, against an older version",
        "Each commit has one worker process with default settings, and they get a backlog in turn.",
        "A database on another host.",
        setting={"rounds": rounds, "against": against},
        figures=figures,
        goals=goals,
    )


def _rounds(handler: str, sizes: dict[str, int], rounds: int, older: Path | None = None) -> dict[str, dict[int, float]]:
    """Returns the rates of the contenders in ``sizes``, by the number of the round. The contender ``before`` runs ``older``.

    A shared host's speed changes within seconds, so turns are short, and their order is reversed each round. Two processes of
    the same program also differ by some percent for as long as they live, so close contenders are started several times."""
    names = list(sizes)
    rates: dict[str, dict[int, float]] = {name: {} for name in names}
    turns: dict[str, Callable[[], float]] = {}
    with ExitStack() as peers, ExitStack() as close:
        for number in range(rounds if len(names) > 1 else min(rounds, _LIFE)):
            if number % _LIFE == 0:
                close.close()
                for name in [name for name in names if number == 0 or name not in PEERS]:
                    starting = contender(handler, name, sizes[name], code=older if name == "before" else None)
                    turns[name] = (peers if name in PEERS else close).enter_context(starting).handle_backlog
                    turns[name]()  # warms it up
            for name in reversed(names) if number % 2 else names:
                if name not in PEERS or number % _PEERS_EVERY == 0:
                    rates[name][number] = turns[name]()
    return rates
