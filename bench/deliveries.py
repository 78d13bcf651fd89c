"""Deliveries: what a message costs when 30 consumers get one at a time, and what idle workers cost the server."""

from __future__ import annotations

import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from bench import places, replicas
from bench.figures import figure, goal, ratios, report
from bench.replicas import LOOP, PEERS, Replica, Shape, Site, fresh_site, versions
from bench.replicas.pooler import pooler
from bench.replicas.shape import RATE, TRAFFICS
from bench.replicas.usage import context_switches, increase, ports_of, processor_s
from bench.worker import code_of

__all__ = ["measure"]

COMMIT = "17be8b3b"
"""Release 0.3.0."""
ROUNDS, REPLICAS = 3, 3


class _Sizes(NamedTuple):
    consumers: int
    warm_up: int
    """Messages for each consumer after a start. psycopg prepares a statement after five executions."""
    messages: int
    """Messages for each consumer that are measured in a turn."""
    idle_s: float


FULL, QUICK = _Sizes(30, 6, 8, 8.0), _Sizes(2, 1, 2, 0.5)


class _Contender(NamedTuple):
    site: str
    shape: Shape
    code: Path | None = None


_OURS = {"plain": ("bothends", "transaction"), "effects": ("bothends", "call"), "kafka": ("kafka", "transaction")}
_UNITS = {"worker_ms": "ms", "server_ms": "ms", "switches": "context switches", "threads": "threads"}
_LIMITS = {
    "plain_together_worker_ratio": 0.5,
    "plain_spread_worker_ratio": 0.55,
    "effects_together_worker_ratio": 0.55,
    "effects_spread_worker_ratio": 0.65,
    "plain_together_server_ratio": 0.67,
    "kafka_together_worker_ratio": 0.85,
    "plain_together_threads": 25,
    "plain_together_switches": 30,
    "pooled_server_s_per_min": 6.5,
}


class _Reading(NamedTuple):
    """What a worker has used since its start."""

    deliveries: int
    worker_s: dict[int, float]
    server_s: dict[int, float]
    switches: dict[int, float]
    statements: int


def measure(rounds: int | None = None, quick: bool = False, against: str | None = None) -> dict[str, Any]:
    against = against or COMMIT
    rounds, sizes = rounds or (1 if quick else ROUNDS), QUICK if quick else FULL
    seen: dict[str, list[float]] = defaultdict(list)
    with code_of(against) as older:
        for name in ("plain",) if quick else _OURS:
            broker, handler = _OURS[name]
            now = _Contender(broker, Shape(sizes.consumers, handler))
            seen |= _compare({name: now, f"{name}_before": now._replace(code=older)}, rounds, sizes)
        others = (LOOP,) if quick else (*PEERS, LOOP)
        seen |= _compare({name: _Contender(name, Shape(sizes.consumers)) for name in others}, rounds, sizes)
        for name, code in {"pooled": None, "pooled_before": older}.items():
            seen[f"{name}_server_s_per_min"].append(_measure_idle_behind_pooler(code, sizes))
    figures = _build_figures(seen)
    return report(
        "One message at a time",
        """One worker with default settings has consumers on ten topics, and each consumer gets messages at a fixed rate: all
        in one transaction (together), or one topic after the other (spread). The handler inserts a row. With effects it is a
        coroutine that first makes one `ctx.once`. Contenders that are compared take turns, in reversed order each round.
        Processor time, threads and context switches are those of the worker with its supervisor. The server's time is that of
        the sessions which the worker has open at the end of a turn. Statements are counted in one more turn, by a proxy.
        The idle workers are watched once, and there the server's time is that of all sessions of the pooler.""",
        "The producer, the relay, Kafka's server, and PostgreSQL's background processes. Latency.",
        setting={"rounds": rounds, "against": against, "rate": RATE, "replicas": REPLICAS, **sizes._asdict(), **versions()},
        figures=figures,
        goals=[goal(name, figures[name], "at most", limit) for name, limit in _LIMITS.items() if name in figures],
    )


def _build_figures(seen: Mapping[str, list[float]]) -> dict[str, dict[str, Any]]:
    units = _UNITS | {"statements": "statements", "s_per_min": "s/min"}
    figures = {}
    for name, values in seen.items():
        unit = next(unit for ending, unit in units.items() if name.endswith(ending))
        figures[name] = figure(values, unit, 0 if name.endswith(("switches", "threads")) else 2)
        contender, _, rest = name.partition("_")
        if name.endswith("_ms") and (before := seen.get(f"{contender}_before_{rest}")):
            figures[f"{name.removesuffix('_ms')}_ratio"] = figure(ratios(values, before), "times the older commit", 2)
    return figures


def _compare(contenders: Mapping[str, _Contender], rounds: int, sizes: _Sizes) -> dict[str, list[float]]:
    """Returns the figures of each contender's turns, which are taken while all of them run."""
    seen: dict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        sites = {name: stack.enter_context(fresh_site(*contender)) for name, contender in contenders.items()}
        for site in sites.values():
            site.start_relay()
        with _start_workers(sites, sizes.warm_up) as workers:
            for number in range(rounds):
                for name in reversed(sites) if number % 2 else sites:
                    for traffic in TRAFFICS:
                        found = _take_turn(sites[name], workers[name], sizes.messages, traffic)
                        said = ", ".join(f"{what} {found[what]:.2f}" for what in _UNITS)
                        print(f"round {number + 1} of {rounds}, {name}, {traffic}: {said}", file=sys.stderr, flush=True)
                        for what in _UNITS:
                            seen[f"{name}_{traffic}_{what}"].append(found[what])
        sites = {name: site for name, site in sites.items() if contenders[name].code is None}
        with _start_workers(sites, 1, counted=True) as workers:
            for name, site in sites.items():
                for traffic in TRAFFICS:
                    found = _take_turn(site, workers[name], sizes.messages, traffic)
                    seen[f"{name}_{traffic}_statements"].append(found["statements"])
    return seen


@contextmanager
def _start_workers(sites: Mapping[str, Site], warm_up: int, *, counted: bool = False) -> Iterator[dict[str, Replica]]:
    """Yields a worker for each site that has handled ``warm_up`` messages of each consumer, and stops them afterwards."""
    workers = {name: site.start(counted=counted, waits=False) for name, site in sites.items()}
    for name, site in sites.items():
        site.until(workers[name].is_ready)
        site.pace(warm_up, "together")
        site.drain()
    yield workers
    for name, site in sites.items():
        site.stop(workers[name])


def _take_turn(site: Site, worker: Replica, messages: int, traffic: str) -> dict[str, float]:
    """Returns the cost of one delivery. The turn begins after one more message for each consumer, so that it does not include
    the time in which the producer starts. If an overloaded machine lets that moment pass, all of it is counted."""
    at_start = _read_usage(site, worker)
    begins_at = at_start.deliveries + site.shape.consumers
    with ThreadPoolExecutor(1) as pool:
        producer = pool.submit(site.pace, 1 + messages, traffic)
        site.until(lambda: site.count_done() >= begins_at or (producer.done() and producer.result()))
        before = _read_usage(site, worker)
        site.until(lambda: site.left() <= 0 or (producer.done() and producer.result()))
        after = _read_usage(site, worker)
        producer.result()
    if site.ask("select 1 from done group by consumer, id having count(*) > 1"):
        raise RuntimeError(f"{site.contender} has handled a message twice")
    if before.deliveries == after.deliveries:
        before = at_start
    deliveries = after.deliveries - before.deliveries
    return {
        "worker_ms": 1000 * increase(before.worker_s, after.worker_s) / deliveries,
        "server_ms": 1000 * increase(before.server_s, after.server_s) / deliveries,
        "switches": increase(before.switches, after.switches) / deliveries,
        "statements": (after.statements - before.statements) / deliveries,
        "threads": len(after.switches),
    }


def _read_usage(site: Site, worker: Replica) -> _Reading:
    family = worker.family()
    pids, ports = [process.pid for process in family], ports_of(family)
    sessions = [pid for pid, port in site.ask("select pid, client_port from pg_stat_activity") if port in ports]
    statements = 0 if worker.wire is None else sum(dict(worker.wire.statements).values())
    return _Reading(site.count_done(), processor_s(pids), processor_s(sessions), context_switches(pids), statements)


def _measure_idle_behind_pooler(code: Path | None, sizes: _Sizes) -> float:
    """Returns the server's processor seconds a minute for idle workers that reach it through PgBouncer."""
    sessions = """
        select pid from pg_stat_activity
        where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()"""
    with (
        places.database(tables=False) as direct,
        replicas.site("bothends", Shape(sizes.consumers), direct, code=code) as site,
        pooler(direct) as url,
    ):
        workers = [site.start(waits=False, database_url=url, broker_url=url) for _ in range(REPLICAS)]
        site.until(lambda: all(worker.is_ready() for worker in workers))
        time.sleep(sizes.idle_s)  # they share out the partitions
        began, before = time.monotonic(), processor_s(pid for (pid,) in site.ask(sessions))
        time.sleep(sizes.idle_s)
        return 60 * increase(before, processor_s(pid for (pid,) in site.ask(sessions))) / (time.monotonic() - began)
