"""Footprint: what a worker with 1, 5 and 30 consumers uses, idle and in a burst, beside two task queues. And idle relays."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

from bench.figures import figure, goal, report
from bench.replicas import PEERS, Burst, Idle, Shape, Site, fresh_site, idle_use, versions

__all__ = ["BURST_CONNECTIONS", "IDLE_CONNECTIONS", "STATEMENTS_PER_MIN", "WAIT_S", "footprint", "measure"]

CONSUMERS, CONSUMERS_QUICK = (1, 5, 30), (1,)
BROKERS, BROKERS_QUICK = ("redis", "amqp", "sqs", "mqtt", "embedded"), ("embedded",)
"""On these, only the largest worker is watched, and only while idle."""
WAIT_S = 0.05
FULL, QUICK = (10.0, 30.0, 60), (0.5, 1.0, 4)
"""Seconds to settle, seconds that are counted, and the messages of a burst for each consumer."""
IDLE_CONNECTIONS, STATEMENTS_PER_MIN, BURST_CONNECTIONS = 6, 600, 16
"""The most that one worker should use."""
_UNITS = {"connections": "connections", "threads": "threads", "memory_mb": "MB"}
_IDLE_UNITS = _UNITS | {"statements_per_min": "statements/min", "cpu_ms_per_min": "ms/min"}


def footprint(sites: Sequence[Site], settle_s: float, seconds: float, burst: int) -> list[tuple[Idle, Burst]]:
    """Starts a worker on each site with default settings, and watches all at once while they are idle. Then each consumer gets
    a burst, one site after the other."""
    workers = [site.start(counted=True) for site in sites]
    found = []
    for site, worker, idle in zip(sites, workers, idle_use(workers, settle_s, seconds), strict=True):
        site.start_relay()
        found.append((idle, site.burst(worker, burst)))
    return found


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    rounds, sizes, (settle_s, seconds, burst) = rounds or 1, CONSUMERS_QUICK if quick else CONSUMERS, QUICK if quick else FULL
    seen: dict[tuple[str, str], list[float]] = defaultdict(list)

    def keep(name: str, found: Idle | Burst, units: dict[str, str]) -> None:
        print(f"{name}: {found}", file=sys.stderr, flush=True)
        for field, unit in units.items():
            seen[f"{name}_{field}", unit].append(getattr(found, field))

    for _ in range(rounds):
        for consumers in sizes:
            contenders = ("bothends", "kafka", *(() if quick else PEERS))
            with ExitStack() as stack:
                sites = [stack.enter_context(fresh_site(one, Shape(consumers, wait_s=WAIT_S))) for one in contenders]
                found = footprint(sites, settle_s, seconds, burst)
            for contender, (idle, busy) in zip(contenders, found, strict=True):
                keep(f"{contender}_{consumers}_idle", idle, _IDLE_UNITS)
                keep(f"{contender}_{consumers}_burst", busy, _UNITS)
        with ExitStack() as stack:
            brokers = BROKERS_QUICK if quick else BROKERS
            sites = [stack.enter_context(fresh_site(broker, Shape(sizes[-1]))) for broker in brokers]
            watched = idle_use([site.start(counted=True) for site in sites], settle_s, seconds)
        for broker, idle in zip(brokers, watched, strict=True):
            keep(f"{broker}_{sizes[-1]}_idle", idle, _IDLE_UNITS)
        for source in ("wal", "poll"):
            with fresh_site("bothends", Shape()) as site:
                relay = site.start("relay", counted=True, relay_source=source)
                keep(f"relay_{source}_idle", idle_use([relay], settle_s, seconds)[0], _IDLE_UNITS)
    figures = {name: figure(values, unit) for (name, unit), values in seen.items()}
    limits = {
        "idle_connections": IDLE_CONNECTIONS,
        "idle_statements_per_min": STATEMENTS_PER_MIN,
        "burst_connections": BURST_CONNECTIONS,
    }
    return report(
        "Footprint and idle cost",
        """One worker with default settings, on up to ten topics, reaches PostgreSQL through a proxy that counts connections and
        statements. After it is ready and has settled, it is watched while idle. Then each consumer gets a burst of messages,
        whose handlers wait and insert a row. Threads, memory and processor time are those of all its processes, the
        supervisor included. Several idle workers are watched at once.""",
        "The server's own processor time. Memory that processes share is counted for each.",
        setting={"rounds": rounds, "seconds": seconds, "burst": burst, "wait_ms": WAIT_S * 1000, **versions()},
        figures=figures,
        goals=[
            goal(f"{contender}, {sizes[-1]} consumers: {what}", figures[f"{contender}_{sizes[-1]}_{what}"], "at most", limit)
            for contender in ("bothends", "kafka")
            for what, limit in limits.items()
        ],
    )
