"""Confirmed publishing and reading on each broker: through the adapter, and with the broker's client alone."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from bench import billed, places, traffic
from bench.bare import BARE, PARTITIONS, WAIT_S, Meter, Speed
from bench.children import ROOT
from bench.figures import figure, goal, ratios, report
from bench.shop import BODY
from bench.worker import code_of
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing

ROUNDS = 3
EVENTS = {"postgresql": 40_000, "kafka": 100_000, "redis": 40_000, "amqp": 15_000, "mqtt": 5_000}
EVENTS_QUICK = 2_000
HANDLED, HANDLED_QUICK = 10_000, 800
KEYS = BATCH = 1_000
IDLE_S, IDLE_S_QUICK = 5.0, 2.0
NAMES = {"amqp": "rabbitmq"}
"""Where a broker's name is not that of its service."""
_BATCH_HANDLER = """
import sys
from bench.worker import KINDS, consume
print(consume(KINDS["worker_batch"], 1, int(sys.argv[1]), int(sys.argv[2]), "amqp"))
"""


def measure(
    rounds: int | None = None, quick: bool = False, only: Sequence[str] = (), against: str | None = None
) -> dict[str, Any]:
    rounds = rounds or (1 if quick else ROUNDS)
    services = {NAMES.get(service, service): service for service in (*BARE, *billed.CLOUDS)}
    if unknown := set(only) - set(services):
        raise SystemExit(f"--only: no such broker: {', '.join(sorted(unknown))}; there are {', '.join(services)}")
    figures: dict[str, dict[str, Any]] = {}
    goals, events = list[dict[str, Any]](), dict[str, int]()
    for name in only or services:
        if (service := services[name]) in billed.CLOUDS:
            figures |= requests(service, IDLE_S_QUICK if quick else IDLE_S)
            goals.append(goal(f"{name}: requests against the least", figures[f"{name}_requests_ratio"], "at most", 1.5))
            continue
        events[name] = EVENTS_QUICK if quick else EVENTS[service]
        figures |= {f"{name}_{what}": found for what, found in compare(service, events[name], rounds)}
        goals += [
            goal(f"{name}: {what} against the bare client", figures[f"{name}_{step}_ratio"], "at least", 0.6)
            for step, what in (("publish", "publishing"), ("read", "reading"))
        ]
    if against:
        figures |= batch_handler(against, HANDLED_QUICK if quick else HANDLED, rounds)
        goals.append(goal(f"rabbitmq: batch handler against {against}", figures["batch_gain"], "at least", 1.5))
    return report(
        "Adapters beside their bare clients",
        f"""Events of {len(BODY)} bytes with six headers and {KEYS} keys go to {PARTITIONS} partitions, and are read when all
        are confirmed. The adapter publishes batches of {BATCH}, and reads and acknowledges as a member of a group. The bare
        client does the least that moves the same keys, bodies and headers: on RabbitMQ it writes straight to the streams,
        and on PostgreSQL it copies them into one plain table, {BATCH} to a transaction, with offsets that it counts itself.
        Connecting is not timed. For the clouds, the requests for {billed.EVENTS} events with {billed.KEYS} keys are counted at
        an emulator or stand-in; an idle hour is calculated from some seconds with `wait_s=1`. With `--against`, the batch
        handler of the bench `worker` also runs on RabbitMQ, and each version publishes and reads with its own code.""",
        """The server shares the processors, has no replica, and is reached without a network's delay. Nothing is decoded or
        handled. CPU is that of the client's process. Pub/Sub has no idle hour, since its emulator ends each wait early.""",
        setting={"events": events, "rounds": rounds, "older_commit": against},
        figures=figures,
        goals=goals,
    )


def compare(service: str, events: int, rounds: int) -> Iterator[tuple[str, dict[str, Any]]]:
    speeds: dict[tuple[str, str], list[Speed]] = defaultdict(list)
    for number in range(rounds):
        for side, run in [("adapter", adapter), ("bare", bare)][:: -1 if number % 2 else 1]:
            with (
                places.broker_url(service) as url,
                closing(open_broker(url)) as broker,
                places.topic(broker, PARTITIONS) as topic,
                traffic.records(topic, events, KEYS) as records,
            ):
                meters = {"publish": Meter(events), "read": Meter(events)}
                run(service, url, records, *meters.values())
            for step, meter in meters.items():
                speeds[step, side].append(meter.speed())
    for step in ("publish", "read"):
        rates = {side: [one.per_s for one in speeds[step, side]] for side in ("adapter", "bare")}
        for side, values in rates.items():
            yield f"{step}_{side}_per_s", figure(values, "events/s")
            yield f"{step}_{side}_cpu_us", figure([one.cpu_us for one in speeds[step, side]], "µs", 1)
        yield f"{step}_ratio", figure(ratios(rates["adapter"], rates["bare"]), "of the client's rate", 2)


def bare(service: str, url: str, records: list[Outgoing], published: Meter, read: Meter) -> None:
    with closing(BARE[service](url, records[0].topic)) as client:
        client.publish(records, published)
        client.read(read)


def adapter(service: str, url: str, records: list[Outgoing], published: Meter, read: Meter) -> None:
    batches = [records[:1], *(records[start : start + BATCH] for start in range(1, len(records), BATCH))]
    with closing(open_broker(url)) as broker, traffic.consumer(broker, records[0].topic) as subscribe:
        traffic.publish(broker, batches, published)
        # A queue's reader receives while others still connect, so its first records would come from memory.
        with closing(subscribe(lambda _: None if broker.features.positions else read.begin())) as subscription:
            traffic.read(subscription, read)


def requests(service: str, idle_s: float) -> dict[str, dict[str, Any]]:
    busy, idle = billed.count(service, idle_s)
    return {
        f"{service}_requests": figure([busy], f"per {billed.EVENTS:,} events"),
        f"{service}_requests_ratio": figure([busy / billed.CLOUDS[service].least], "times the least", 2),
    } | ({} if idle is None else {f"{service}_idle_requests": figure([idle], "per idle hour")})


def batch_handler(commit: str, events: int, rounds: int) -> dict[str, dict[str, Any]]:
    """Unlike ``worker --against``, lets the older commit publish too."""
    now, before = list[float](), list[float]()
    with code_of(commit) as older:
        for number in range(rounds):
            for rates, root in [(now, ROOT), (before, older.parent)][:: -1 if number % 2 else 1]:
                rates.append(_handled(root, events, number))
    return {
        "batch_per_s": figure(now, "events/s"),
        "batch_before_per_s": figure(before, "events/s"),
        "batch_gain": figure(ratios(now, before), "times the older commit", 2),
    }


def _handled(root: Path, events: int, seed: int) -> float:
    done = subprocess.run(
        [sys.executable, "-c", _BATCH_HANDLER, str(events), str(seed)],
        cwd=root,
        stdout=subprocess.PIPE,
        timeout=WAIT_S,
        env=os.environ | {"PYTHONPATH": str(root / "src")},
    )
    if done.returncode:
        raise SystemExit(f"the batch handler of {root} broke; what it said is above")
    return float(done.stdout)
