"""Idle consumers on Kafka and MQTT, and the rate of one hot Kafka partition, which their rest must not lower."""

from __future__ import annotations

import os
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, nullcontext
from itertools import batched
from pathlib import Path
from typing import Any

import psycopg

from bench import places
from bench.children import child, until
from bench.figures import figure, goal, ratios, report
from bench.replicas import Replica, Shape, fresh_site
from bench.replicas.usage import context_switches, increase
from bench.shop import SEND_MAX, envelope, stock, warmed
from bench.worker import code_of
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing

__all__ = ["measure"]

ROUNDS = 3
CONSUMERS, CONSUMERS_QUICK = 30, 2
SETTLE_S, IDLE_S, IDLE_S_QUICK = 8.0, 6.0, 0.5
EVENTS, EVENTS_QUICK = 40_000, 400
BROKERS = {"kafka": 0.55, "mqtt": 0.3}
"""The goal for each broker's idle cost, against the older commit."""
_PARTITIONS, _ROWS = 4, 1_000
_EVENT_BYTES = 1_000
"""Large enough to fill the worker's buffer for the partition, so that fetching is stopped and resumed again and again."""

type Versions = dict[str, Path | None]
"""The code to run, by the ending of its figures' names."""


def measure(rounds: int | None = None, quick: bool = False, against: str | None = None) -> dict[str, Any]:
    rounds = rounds or (1 if quick else ROUNDS)
    consumers, idle_s, events = (CONSUMERS_QUICK, IDLE_S_QUICK, EVENTS_QUICK) if quick else (CONSUMERS, IDLE_S, EVENTS)
    with code_of(against) if against else nullcontext() as older:
        versions: Versions = {"": None, "_before": older} if against else {"": None}
        figures = idle_cost(versions, consumers, rounds, 0.0 if quick else SETTLE_S, idle_s)
        figures |= hot_rate(versions, events, rounds)
    limits = BROKERS if against else {}
    goals = [goal(f"idle cost on {name}", figures[f"{name}_ratio"], "at most", limit) for name, limit in limits.items()]
    return report(
        "Idle consumers on Kafka and MQTT",
        f"""One `bothends work` has {consumers} consumers, which handle one message each and then stay idle. Processor time and
        context switches are those of all its processes and threads. For the hot partition, a worker with a batch handler reads
        a topic with {_PARTITIONS} partitions, of which one receives all events, each of {_EVENT_BYTES} bytes.""",
        "What the idle consumers cost the broker and the database.",
        setting={"rounds": rounds, "consumers": consumers, "idle_s": idle_s, "events": events, "against": against},
        figures=figures,
        goals=[*goals, goal("rate of one hot partition", figures["hot_ratio"], "at least", 0.9)] if against else [],
    )


def _alternating(versions: Versions, rounds: int) -> Iterator[str]:
    for number in range(rounds):
        yield from reversed(versions) if number % 2 else versions


def idle_cost(versions: Versions, consumers: int, rounds: int, settle_s: float, idle_s: float) -> dict[str, dict[str, Any]]:
    """The workers of all brokers and versions run side by side, and are watched during the same seconds."""
    cpu_ms: dict[str, list[float]] = defaultdict(list)
    switches: dict[str, list[float]] = defaultdict(list)
    sites = {broker + name: _idle_worker(broker, consumers, code) for broker in BROKERS for name, code in versions.items()}
    with ExitStack() as stack:
        with ThreadPoolExecutor(len(sites)) as pool:  # creating the MQTT sessions takes a minute, most of it waiting
            workers = dict(zip(sites, pool.map(stack.enter_context, sites.values()), strict=True))
        time.sleep(settle_s)
        for _ in range(rounds):
            watches = {name: _watch(worker) for name, worker in workers.items()}
            time.sleep(idle_s)
            for name, read in watches.items():
                used_ms, switched = read()
                cpu_ms[name].append(used_ms)
                switches[name].append(switched)
    figures = {f"{name}_cpu_ms": figure(seen, "ms a second", 1) for name, seen in cpu_ms.items()}
    figures |= {f"{name}_switches": figure(seen, "a second") for name, seen in switches.items()}
    for broker in BROKERS if "_before" in versions else ():
        figures[f"{broker}_ratio"] = figure(ratios(cpu_ms[broker], cpu_ms[f"{broker}_before"]), "times the older commit", 2)
    return figures


@contextmanager
def _idle_worker(broker: str, consumers: int, code: Path | None) -> Iterator[Replica]:
    with fresh_site(broker, Shape(consumers), code) as site:
        worker, relay = site.start(), site.start("relay")
        site.add(1)
        site.drain()
        site.stop(relay)
        yield worker


def _watch(worker: Replica) -> Callable[[], tuple[float, float]]:
    """Returns a function that returns the milliseconds of processor time and the context switches per second since now."""
    pids = [process.pid for process in worker.family()]
    switches, used_s, began = context_switches(pids), worker.cpu_s(), time.monotonic()

    def read() -> tuple[float, float]:
        seconds = time.monotonic() - began
        return 1000 * (worker.cpu_s() - used_s) / seconds, increase(switches, context_switches(pids)) / seconds

    return read


def hot_rate(versions: Versions, events: int, rounds: int) -> dict[str, dict[str, Any]]:
    rates: dict[str, list[float]] = defaultdict(list)
    for name in _alternating(versions, rounds):
        rates[name].append(_consume_hot_partition(events, versions[name]))
        print(f"hot{name}: {rates[name][-1]:.0f} events/s", file=sys.stderr, flush=True)
    figures = {f"hot{name}_per_s": figure(seen, "events/s") for name, seen in rates.items()}
    if "_before" in versions:
        figures["hot_ratio"] = figure(ratios(rates[""], rates["_before"]), "times the older commit", 2)
    return figures


def _consume_hot_partition(events: int, code: Path | None) -> float:
    """Returns the events per second. All events have the same key, and so the same partition."""
    with (
        closing(open_broker(kafka := places.service_url("kafka"))) as broker,
        places.topic(broker, _PARTITIONS) as topic,
        places.database(tables=False) as url,
        psycopg.connect(url) as connection,
    ):
        with child("tables", code=code, database=url) as tables:
            tables.stop()
        stock(connection, _ROWS)
        with child("worker", code=code, batch=True, database=url, broker=kafka, topic=topic, concurrency=1) as worker:
            until(lambda: worker.assigned == _PARTITIONS, worker)
            began = _publish(broker, topic, events)
            until(lambda: worker.done >= events, worker)
            ended = worker.at
            worker.stop()
        return events / (ended - began)


def _publish(broker: Broker, topic: str, events: int) -> float:
    """Returns the time (``time.monotonic``) at which the first event was sent."""
    padding = (os.urandom(_EVENT_BYTES // 2).hex().encode() for _ in range(events))
    bodies = (b'{"order":0,"sku":%d,"padding":"%s"}' % (number % _ROWS, text) for number, text in enumerate(padding))
    records = [Outgoing(topic, b"0", body, envelope(str(uuid.uuid4()))) for body in bodies]
    with places.topic(broker, 1) as other:
        publisher = warmed(broker, "bench", records[0]._replace(topic=other))
    began = time.monotonic()
    for number, batch in enumerate(batched(records, SEND_MAX, strict=False), 1):
        publisher.send(number, batch)
    while publisher.pending():
        if any(report.failures for report in publisher.poll(1)):
            raise SystemExit("Kafka has refused records")
    publisher.close(1)
    return began
