"""Waiting: how many calls one worker keeps in flight, and what its budget of connections costs handlers that wait in their
transactions. Beside two task queues."""

from __future__ import annotations

import sys
from collections import defaultdict
from itertools import accumulate
from typing import Any

from bench.figures import figure, goal, report
from bench.replicas import PEERS, Shape, fresh_site, versions

__all__ = ["measure"]

ROUNDS = 3
CALLS, CALLS_QUICK = (1_000, 5.0), (10, 0.3)
"""Calls that may run at once, and the seconds of each. Twice as many are made."""
HANDLERS, HANDLERS_QUICK = (30, 60), (2, 4)
"""Consumers, and the messages of each."""
WAIT_S = 0.05
BUDGETS = {"default": {}, "32": {"connections": 32}, "120": {"connections": 120}}
"""120 connections are one for each thread of 30 consumers."""


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    rounds, peers = rounds or (1 if quick else ROUNDS), () if quick else PEERS
    (calls, call_s), (consumers, messages) = (CALLS_QUICK, HANDLERS_QUICK) if quick else (CALLS, HANDLERS)
    seen: dict[tuple[str, str], list[float]] = defaultdict(list)
    for number in range(rounds):
        for contender in ("bothends", *peers):
            for what, value in in_flight(contender, calls, call_s).items():
                seen[f"{contender}_{what}", what].append(value)
        turns = [(f"budget_{name}", "bothends", settings) for name, settings in BUDGETS.items()]
        turns += [(peer, peer, {}) for peer in peers]
        for name, contender, settings in reversed(turns) if number % 2 else turns:
            with fresh_site(contender, Shape(consumers, wait_s=WAIT_S)) as site:
                site.start_relay()
                worker = site.start(**settings)
                site.burst(worker, 1)  # until every consumer has its partitions
                seen[f"{name}_per_s", "events/s"].append(site.burst(worker, messages).per_s)
        print(f"round {number + 1} of {rounds}: {[(name, round(all[-1])) for (name, _), all in seen.items()]}", file=sys.stderr)
    figures = {name: figure(values, unit) for (name, unit), values in seen.items()}
    return report(
        "Handlers that wait",
        """One worker gets twice as many messages as it may run at once. Each handler is a coroutine that sleeps, within
        `ctx.once` for bothends, and then inserts a row. Calls in flight are counted from a file in which each notes its begin
        and end, and connections by a proxy. Then many consumers get a backlog whose handlers sleep within their transactions,
        under several budgets of connections and without the proxy.""",
        "What real calls cost the processor. The task queues hold no transaction while a handler waits, and have no inbox.",
        setting={
            "rounds": rounds,
            "calls": calls,
            "call_s": call_s,
            "consumers": consumers,
            "messages": messages,
            "wait_ms": WAIT_S * 1000,
            **versions(),
        },
        figures=figures,
        goals=[
            goal("calls in flight", figures["bothends_calls"], "at least", CALLS[0]),
            goal("their connections", figures["bothends_connections"], "at most", 16),
            goal("their threads", figures["bothends_threads"], "at most", 30),
        ],
    )


def in_flight(contender: str, calls: int, call_s: float) -> dict[str, float]:
    """Returns the most calls, connections, threads and megabytes at any moment."""
    with fresh_site(contender, Shape(handler="call", wait_s=call_s, concurrency=calls)) as site:
        site.start_relay()
        found = site.burst(site.start(counted=True), 2 * calls)
        most = max(accumulate(1 if note[0] == "began" else -1 for note in site.notes()))
    return {"calls": most, "connections": found.connections, "threads": found.threads, "mb": found.memory_mb}
