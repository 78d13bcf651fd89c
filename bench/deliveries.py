"""Deliveries: what a message costs when 30 consumers get one at a time, how fast a burst is handled, and what idle workers
cost the server."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any, Literal, NamedTuple

from bench import places, replicas
from bench.figures import figure, goal, ratios, report
from bench.pooler import pooler
from bench.replicas import LOOP, PEERS, Replica, Shape, Site, fresh_site, versions
from bench.replicas.shape import RATE, TRAFFICS
from bench.replicas.usage import context_switches, cpu_s_by_pid, increase, ports_of
from bench.worker import code_of

__all__ = ["measure", "name_of"]

_RELEASES = {"17be8b3b": "0.3.0", "5a237235": "0.4.0"}
ROUNDS, REPLICAS, BUSY_LOOPS = 3, 3, 2
WAIT_S = 0.05
"""Seconds for which each handler of a burst waits."""


class _Sizes(NamedTuple):
    consumers: int
    warm_up: int
    """Messages for each consumer after a start. psycopg prepares a statement after five executions."""
    messages: int
    """Messages for each consumer that are measured in a turn."""
    burst: int
    """Messages for each consumer in a burst."""
    many_consumers: int
    """Consumers of the worker whose threads are counted apart."""
    idle_s: float


FULL, QUICK = _Sizes(30, 6, 8, 24, 100, 8.0), _Sizes(2, 1, 2, 2, 3, 0.5)


class _Contender(NamedTuple):
    site: str
    shape: Shape
    code: Path | None = None


_OURS = {"plain": ("bothends", "transaction"), "effects": ("bothends", "call"), "kafka": ("kafka", "transaction")}
_UNITS = {"worker_ms": "ms", "server_ms": "ms", "switches": "context switches", "threads": "threads"}
_GOALS: dict[str, tuple[str, Literal["at least", "at most"], float]] = {
    "plain_simultaneous_switches": ("the context switches of a delivery", "at most", 30),
    "plain_busy_over_quiet": ("a delivery's cost beside busy loops", "at most", 1.5),
    "pooled_server_s_per_min": ("the server's time for idle workers behind PgBouncer", "at most", 6.5),
}


class _Reading(NamedTuple):
    """What a worker has used since its start."""

    deliveries: int
    worker_s: dict[int, float]
    server_s: dict[int, float]
    switches: dict[int, float]
    statements: int


def name_of(commit: str) -> str:
    """Returns the number of the release, if the commit is a known one."""
    return _RELEASES.get(commit, commit)


def measure(rounds: int | None = None, quick: bool = False, against: str | None = None) -> dict[str, Any]:
    rounds, sizes = rounds or (1 if quick else ROUNDS), QUICK if quick else FULL
    seen: dict[str, list[float]] = defaultdict(list)
    with code_of(against) if against else nullcontext() as older:
        for name in ("plain",) if quick else _OURS:
            broker, handler = _OURS[name]
            now = _Contender(broker, Shape(sizes.consumers, handler))
            with _open_sites({name: now} | ({f"{name}_before": now._replace(code=older)} if older else {})) as sites:
                seen |= _compare(sites, rounds, sizes)
                if name != "kafka":
                    seen |= _compare_bursts(sites, rounds, sizes)
        others = (LOOP,) if quick else (*PEERS, LOOP)
        with _open_sites({name: _Contender(name, Shape(sizes.consumers)) for name in others}) as sites:
            seen |= _compare(sites, rounds, sizes)
        seen["many_consumers_threads"].append(_count_threads_of_many_consumers(sizes))
        for name, code in ({"pooled": None} | ({"pooled_before": older} if older else {})).items():
            seen[f"{name}_server_s_per_min"].append(_measure_idle_behind_pooler(code, sizes))
    figures = _build_figures(seen)
    return report(
        "One message at a time",
        """One worker with default settings has consumers on ten topics, and each consumer gets messages at a fixed rate: all
        in one transaction (simultaneous), or one topic after the other (spread). The handler inserts a row. With effects it is
        a coroutine that first makes one `ctx.once`. Contenders that are compared take turns, in reversed order each round.
        Processor time, threads and context switches are those of the worker with its supervisor. The server's time is that of
        the sessions which the worker has open at the end of a turn. Statements are counted in one more turn, by a proxy.
        In each round, the plain worker has one more turn beside processes that loop without end. For the bursts the workers are
        started again with handlers that wait, and the rate is from the first handler's begin to the last one's end.
        The threads of the worker with many consumers are counted once, after a turn of simultaneous messages.
        The idle workers are watched once, and there the server's time is that of all sessions of the pooler.""",
        "The producer, the relay, Kafka's server, and PostgreSQL's background processes. Latency.",
        setting={
            "rounds": rounds,
            "against": against and name_of(against),
            "rate": RATE,
            "replicas": REPLICAS,
            "busy_loops": BUSY_LOOPS,
            "wait_ms": 1000 * WAIT_S,
            **sizes._asdict(),
            **versions(),
        },
        figures=figures,
        goals=[goal(what, figures[name], sense, limit) for name, (what, sense, limit) in _GOALS.items() if name in figures],
    )


def _build_figures(seen: Mapping[str, list[float]]) -> dict[str, dict[str, Any]]:
    units = _UNITS | {"statements": "statements", "s_per_min": "s/min", "per_s": "messages/s"}
    figures = {}
    for name, values in seen.items():
        unit = next(unit for ending, unit in units.items() if name.endswith(ending))
        figures[name] = figure(values, unit, 0 if name.endswith(("switches", "threads", "per_s")) else 2)
        contender, _, rest = name.partition("_")
        if name.endswith(("_ms", "_per_s")) and (before := seen.get(f"{contender}_before_{rest}")):
            ratio = figure(ratios(values, before), "times the older version", 2)
            figures[f"{name.removesuffix('_ms').removesuffix('_per_s')}_ratio"] = ratio
    over_quiet = ratios(seen["plain_busy_worker_ms"], seen["plain_simultaneous_worker_ms"])
    return figures | {"plain_busy_over_quiet": figure(over_quiet, "times the quiet cost", 2)}


@contextmanager
def _open_sites(contenders: Mapping[str, _Contender]) -> Iterator[dict[str, Site]]:
    with ExitStack() as stack:
        sites = {name: stack.enter_context(fresh_site(*contender)) for name, contender in contenders.items()}
        for site in sites.values():
            site.start_relay()
        yield sites


def _compare(sites: Mapping[str, Site], rounds: int, sizes: _Sizes) -> dict[str, list[float]]:
    """Returns the figures of each contender's turns, which are taken while all of them run."""
    seen: dict[str, list[float]] = defaultdict(list)
    with _start_workers(sites, sizes.warm_up) as workers:
        for number in range(rounds):
            for name in reversed([*sites]) if number % 2 else sites:
                for traffic in TRAFFICS:
                    found = _take_turn(sites[name], workers[name], sizes.messages, traffic)
                    _say(
                        f"round {number + 1} of {rounds}, {name}, {traffic}: "
                        + ", ".join(f"{x} {found[x]:.2f}" for x in _UNITS)
                    )
                    for what in _UNITS:
                        seen[f"{name}_{traffic}_{what}"].append(found[what])
                if name == "plain":
                    with _run_busy_loops():
                        busy_ms = _take_turn(sites[name], workers[name], sizes.messages, "simultaneous")["worker_ms"]
                    _say(f"round {number + 1} of {rounds}, {name}, beside busy loops: worker_ms {busy_ms:.2f}")
                    seen["plain_busy_worker_ms"].append(busy_ms)
    sites = {name: site for name, site in sites.items() if not name.endswith("_before")}
    with _start_workers(sites, 1, counted=True) as workers:
        for name, site in sites.items():
            for traffic in TRAFFICS:
                found = _take_turn(site, workers[name], sizes.messages, traffic)
                seen[f"{name}_{traffic}_statements"].append(found["statements"])
    return seen


def _compare_bursts(sites: Mapping[str, Site], rounds: int, sizes: _Sizes) -> dict[str, list[float]]:
    """Returns each contender's rates. The handlers of these sites wait from now on."""
    seen: dict[str, list[float]] = defaultdict(list)
    for site in sites.values():
        site.shape = site.shape._replace(wait_s=WAIT_S)
    with _start_workers(sites, sizes.warm_up) as workers:
        for number in range(rounds):
            for name in reversed([*sites]) if number % 2 else sites:
                per_s = sites[name].burst(workers[name], sizes.burst).per_s
                _say(f"round {number + 1} of {rounds}, {name}, burst: {per_s:.0f} messages/s")
                seen[f"{name}_burst_per_s"].append(per_s)
    return seen


def _count_threads_of_many_consumers(sizes: _Sizes) -> float:
    with (
        _open_sites({"many": _Contender("bothends", Shape(sizes.many_consumers))}) as sites,
        _start_workers(sites, 1) as workers,
    ):
        return _take_turn(sites["many"], workers["many"], sizes.messages, "simultaneous")["threads"]


@contextmanager
def _run_busy_loops() -> Iterator[None]:
    """Each loop also ends if this process is killed."""
    command = [sys.executable, "-c", f"import os\nwhile os.getppid() == {os.getpid()}:\n    sum(range(100_000))"]
    with ExitStack() as stack:
        for _ in range(BUSY_LOOPS):
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
        yield


def _say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


@contextmanager
def _start_workers(sites: Mapping[str, Site], warm_up: int, *, counted: bool = False) -> Iterator[dict[str, Replica]]:
    """Yields a worker for each site that has handled ``warm_up`` messages of each consumer, and stops them afterwards."""
    workers = {name: site.start(counted=counted, waits=False) for name, site in sites.items()}
    for name, site in sites.items():
        site.until(workers[name].is_ready)
        site.add_singly(warm_up, "simultaneous")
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
        producer = pool.submit(site.add_singly, 1 + messages, traffic)
        site.until(lambda: site.count_done() >= begins_at or (producer.done() and producer.result()))
        before = _read_usage(site, worker)
        site.until(lambda: site.left() <= 0 or (producer.done() and producer.result()))
        after = _read_usage(site, worker)
        producer.result()
    if site.ask("select 1 from done group by consumer, id having count(*) > 1"):
        raise RuntimeError(f"{site.contender} has handled a message twice")
    if before.deliveries == after.deliveries:
        _say(f"{site.contender}, {traffic}: the beginning of the turn was missed, so its cost includes the producer's start")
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
    return _Reading(site.count_done(), cpu_s_by_pid(pids), cpu_s_by_pid(sessions), context_switches(pids), statements)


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
        began, before = time.monotonic(), cpu_s_by_pid(pid for (pid,) in site.ask(sessions))
        time.sleep(sizes.idle_s)
        return 60 * increase(before, cpu_s_by_pid(pid for (pid,) in site.ask(sessions))) / (time.monotonic() - began)
