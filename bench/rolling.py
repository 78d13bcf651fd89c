"""Rolling deployment: how many slow handlers begin a second time while workers are replaced. Beside two task queues."""

from __future__ import annotations

import sys
import time
from collections import defaultdict
from typing import Any

from bench.figures import figure, goal, report
from bench.replicas import PEERS, Shape, fresh_site, versions

__all__ = ["measure"]

ROUNDS = 2
FULL, QUICK = (48, 8.0, 5.0), (6, 1.0, 0.2)
"""Messages, the seconds of each handler, and the seconds between two steps of the deployment."""
OURS = {
    "transaction": ("bothends", Shape(handler="transaction", concurrency=4)),
    "call": ("bothends", Shape(handler="call", concurrency=4)),
    "kafka": ("kafka", Shape(handler="transaction", concurrency=4)),
}


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    rounds, (messages, handler_s, step_s) = rounds or (1 if quick else ROUNDS), QUICK if quick else FULL
    seen: dict[tuple[str, str], list[float]] = defaultdict(list)
    for _ in range(rounds):
        for name, (contender, shape) in (OURS | {peer: (peer, Shape()) for peer in PEERS if not quick}).items():
            found = deploy(contender, shape._replace(wait_s=handler_s), messages, step_s)
            print(f"{name}: {found}", file=sys.stderr, flush=True)
            for (what, unit), value in found.items():
                seen[f"{name}_{what}", unit].append(value)
    figures = {name: figure(values, unit) for (name, unit), values in seen.items()}
    return report(
        "A rolling deployment",
        """One worker has a backlog of slow handlers, and runs four at once. Until the backlog is done, a new worker is started
        and, a step later, the older one gets SIGTERM. Each handler notes its begin in a file, which no rollback takes back.""",
        "Handlers that take longer than the stop timeout, and workers that are killed: those runs begin again.",
        setting={"rounds": rounds, "messages": messages, "handler_s": handler_s, "step_s": step_s, **versions()},
        figures=figures,
        goals=[goal(f"{name}: runs begun again", figures[f"{name}_again"], "at most", 0) for name in OURS],
    )


def deploy(contender: str, shape: Shape, messages: int, step_s: float) -> dict[tuple[str, str], float]:
    with fresh_site(contender, shape) as site:
        site.start_relay()
        workers = [site.start()]
        site.add(messages)
        site.until(site.notes)
        began, started = time.monotonic(), 0
        step_at = began + step_s

        def step() -> None:
            nonlocal step_at, started
            if time.monotonic() >= step_at:
                if len(workers) == 1:
                    workers.append(site.start())
                    started += 1
                else:
                    workers.pop(0).process.terminate()
                step_at = time.monotonic() + step_s

        site.drain(step)
        return {("again", "runs"): site.begun_again(), ("started", "workers"): started, ("s", "s"): time.monotonic() - began}
