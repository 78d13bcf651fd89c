"""Celery: the time of ``delay()``, the time until the task begins, and a worker's rate. bothends runs beside plain Celery,
django-celery-outbox and an earlier release, and also with a million ended calls in its table."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib.metadata import version
from pathlib import Path
from statistics import median
from typing import Any

import psutil
import psycopg
from kombu import Connection, Queue

from bench import places
from bench.children import WAIT_S
from bench.deliveries import name_of
from bench.figures import figure, goal, ratios, report
from bench.peers import fetching
from bench.replicas import Replica
from bench.worker import code_of

HERE = Path(__file__).parent
ROUNDS, CALLS, CALLS_QUICK = 5, 100, 5
BACKLOG, BACKLOG_QUICK = 1_500, 20
ENDED, ENDED_QUICK = 1_000_000, 1_000
PAUSE_S = 0.02
BROKERS = {"redis": "redis", "rabbitmq": "amqp"}
_RELAYS = {"plain": None, "bothends": "django bothends relay", "django_celery_outbox": "django celery_outbox_relay"}
_WORKER = "celery -A shop.tasks worker --concurrency 2 --without-gossip --without-mingle --without-heartbeat"
_PROCESSES, _PREFETCH = 2, 8
_ENDED_CALLS = """
    insert into bothends.celery_calls
        (id, task_id, task, queue, state, due_at, deadline, changed_at, note, worker, deliveries, starts)
    select '00000000-0000-7000-8000-' || lpad(g::text, 12, '0'), gen_random_uuid(), 'shop.tasks.empty', %s, 'ended',
        now(), now() + interval '1 day', now(), 'succeeded', 'celery@bench', 1, 1
    from generate_series(1, %s) g"""
_COMPARED = {"delay_ms": "delay()", "begin_ms": "time until the task begins", "per_s": "a worker's rate"}
_LIMITS = (1.1, 1.1, 0.9)
"""The goals for the ratios of ``_COMPARED``, of the full table to the empty one."""


class Site:
    """One contender's caller, relay and prefork worker, on a database and a queue of their own. ``code`` is a folder with
    another version of bothends."""

    def __init__(self, contender: str, broker_url: str, stack: ExitStack, code: Path | None = None) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="be-")))
        self._url = url = stack.enter_context(places.database(tables=False))
        self._broker_url, self._queue = broker_url, url.rpartition("/")[2]
        paths = [code, os.environ.get("PYTHONPATH"), HERE]
        if contender == "django_celery_outbox":
            paths.append(fetching.packages("celery_calls", HERE / "peers.txt"))
        self._environment = os.environ | {
            "BENCH_BROKER": broker_url,
            "BENCH_CONTENDER": contender,
            "BENCH_DATABASE": url,
            "BOTHENDS_RUNTIME_DIR": str(self._folder / "run"),
            "C_FORCE_ROOT": "1",
            "DJANGO_SETTINGS_MODULE": "shop.settings",
            "PYTHONPATH": os.pathsep.join(map(str, filter(None, paths))),
        }
        stack.callback(_delete_queue, broker_url, self._queue)
        self.caller = self.start_caller()
        self._servers = [self._start(words) for words in (_WORKER, _RELAYS[contender]) if words]
        self._waited = self._folder / "waited"
        self._waited.touch()

    def _start(self, words: str, variables: dict[str, str] | None = None, **pipes: Any) -> Replica:
        log = self._folder / "processes.log"
        with log.open("a") as output:
            options = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output, "start_new_session": True} | pipes
            environment = self._environment | (variables or {})
            process = psutil.Popen(
                [sys.executable, "-m", *words.split()], cwd=self._folder, env=environment, text=True, **options
            )
        self._stack.enter_context(process)
        self._stack.callback((replica := Replica(process, log, None)).kill)
        return replica

    def start_caller(self, **variables: str) -> Replica:
        caller = self._start("shop.caller", variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        _answer_of(caller)
        return caller

    def call(self, caller: Replica, calls: int, *, in_transaction: bool) -> tuple[list[float], list[float]]:
        """Returns the milliseconds that each ``delay()`` took, and those from its start until its task began."""
        self._waited.write_text("")
        took_s = _ask(caller, "begin", calls, PAUSE_S, in_transaction)
        self._wait(lambda: self._waited.read_text().count("\n") >= calls, f"{calls} tasks to begin")
        return [1000 * seconds for seconds in took_s], [1000 * float(line) for line in self._waited.read_text().splitlines()]

    def drain(self, backlog: int) -> float:
        """Returns how many empty tasks the worker finishes per second. Its processes are kept waiting until the whole backlog
        is in Celery's broker, so that neither the caller nor the relay competes with it."""
        closed, finished = self._folder / "closed", self._folder / "finished"
        closed.touch()
        finished.write_text("")
        _ask(self.caller, "gate", _PROCESSES, 0, True)
        self._wait(lambda: closed.stat().st_size == _PROCESSES, "the worker's processes to be busy")
        _ask(self.caller, "empty", backlog, 0, True)
        with _connect(self._broker_url, self._queue) as connection:
            queue = Queue(self._queue, channel=connection.default_channel)
            self._wait(lambda: queue.queue_declare().message_count >= backlog - _PREFETCH, "the backlog to reach the broker")
        time.sleep(0.3)  # the relay records its last batch
        closed.unlink()
        began = time.monotonic()
        self._wait(lambda: finished.stat().st_size >= backlog, f"{backlog} tasks to finish")
        took_s = time.monotonic() - began
        time.sleep(0.3)  # the worker records the last ends
        return backlog / took_s

    def add_ended_calls(self, count: int) -> None:
        with psycopg.connect(self._url, autocommit=True) as connection:
            connection.execute(_ENDED_CALLS, [self._queue, count])
            connection.execute("vacuum analyze bothends.celery_calls")  # or autovacuum would do so during a round

    def _wait(self, is_done: Callable[[], bool], what: str) -> None:
        deadline = time.monotonic() + WAIT_S
        while not is_done():
            if time.monotonic() > deadline:
                raise RuntimeError(f"waited in vain for {what}: {self.caller.log.read_text()[-2000:]}")
            time.sleep(0.01)


def measure(rounds: int | None, quick: bool, against: str | None = None) -> dict[str, Any]:
    rounds = rounds or (1 if quick else ROUNDS)
    calls, backlog, ended = (CALLS_QUICK, BACKLOG_QUICK, ENDED_QUICK) if quick else (CALLS, BACKLOG, ENDED)
    seen: dict[str, list[float]] = {}
    goals = []
    for broker in list(BROKERS)[: 1 if quick else None]:
        with ExitStack() as stack:
            url = places.service_url(BROKERS[broker])
            sites = {name: Site(name, url, stack) for name in list(_RELAYS)[: 2 if quick else None]}
            if against:
                sites["before"] = Site("bothends", url, stack, stack.enter_context(code_of(against)))
            sites["full"] = Site("bothends", url, stack)
            sites["full"].add_ended_calls(ended)
            found = _take_turns(sites, rounds, calls, backlog)
            with _refusing(BROKERS[broker]) as url:
                took_ms, _ = sites["bothends"].call(sites["bothends"].start_caller(BENCH_BROKER=url), 10, in_transaction=True)
                found["down_ms"] = [max(took_ms[1:])]  # in its first call, Celery imports the broker's client
        seen |= {f"{broker}_{name}": values for name, values in (found | _comparisons(found)).items()}
        goals += _goals(broker)
    units = {"ms": "ms", "s": "tasks/s", "ratio": "times"}
    figures = {name: figure(values, units[name.rpartition("_")[2]], 2) for name, values in seen.items()}
    setting = {"rounds": rounds, "calls": calls, "backlog": backlog, "ended": ended}
    return report(
        "Celery's calls",
        """A Django process calls a task after each INSERT, with a pause between calls. A prefork worker notes when it begins.
        The worker then finishes a backlog of empty tasks.""",
        "A database or a broker on another host, and result backends.",
        setting=setting | {"against": against and name_of(against), "celery": version("celery")},
        figures=figures,
        goals=[goal(what, figures[name], sense, limit) for what, name, sense, limit in goals],
    )


def _take_turns(sites: dict[str, Site], rounds: int, calls: int, backlog: int) -> dict[str, list[float]]:
    """Returns each site's figures, with one value for each round. The order of the sites is reversed after each round."""
    found: dict[str, list[float]] = defaultdict(list)
    for site in sites.values():
        for in_transaction in (True, False):  # until the connections are open, and the relay reads the log
            site.call(site.caller, calls // 2, in_transaction=in_transaction)
    for number in range(rounds):
        in_order = list(sites.items())[:: -1 if number % 2 else 1]
        for name, site in in_order:
            took_ms, waited_ms = site.call(site.caller, calls, in_transaction=True)
            found[f"{name}_delay_ms"].append(median(took_ms))
            found[f"{name}_begin_ms"].append(median(waited_ms))
            found[f"{name}_alone_ms"].append(median(site.call(site.caller, calls // 2, in_transaction=False)[0]))
        for name, site in in_order:
            if name != "django_celery_outbox":  # its workers are plain Celery's
                found[f"{name}_per_s"].append(site.drain(backlog))
        print(f"round {number + 1} of {rounds}", file=sys.stderr, flush=True)
    return found


def _comparisons(found: dict[str, list[float]]) -> dict[str, list[float]]:
    compared = {f"{kind}_ratio": ratios(found[f"bothends_{kind}_ms"], found[f"plain_{kind}_ms"]) for kind in ("delay", "alone")}
    compared["added_ms"] = [
        ours - plain for ours, plain in zip(found["bothends_begin_ms"], found["plain_begin_ms"], strict=True)
    ]
    for kind in _COMPARED:
        if f"before_{kind}" in found:
            compared[f"before_{kind}_ratio"] = ratios(found[f"bothends_{kind}"], found[f"before_{kind}"])
        compared[f"full_{kind}_ratio"] = ratios(found[f"full_{kind}"], found[f"bothends_{kind}"])
    return compared


def _goals(broker: str) -> list[tuple[str, str, Any, float]]:
    """Returns the description, the figure, the sense and the limit of each goal."""
    goals = [
        (f"delay() in a transaction, on {broker}", f"{broker}_delay_ratio", "at most", 1.25),
        (f"delay() outside a transaction, on {broker}", f"{broker}_alone_ratio", "at most", 1.25),
        (f"time added until the task begins, on {broker}", f"{broker}_added_ms", "at most", 50),
        (f"the slowest delay() while {broker} is down", f"{broker}_down_ms", "at most", 200),
    ]
    for (kind, what), limit in zip(_COMPARED.items(), _LIMITS, strict=True):
        sense = "at least" if kind == "per_s" else "at most"
        goals.append((f"{what} with a full table, on {broker}", f"{broker}_full_{kind}_ratio", sense, limit))
    return goals


def _ask(caller: Replica, task: str, calls: int, pause_s: float, in_transaction: bool) -> list[float]:
    """Has the caller make calls, and returns the seconds that each ``delay()`` took."""
    print(json.dumps([task, calls, pause_s, in_transaction]), file=caller.process.stdin, flush=True)
    return list(json.loads(_answer_of(caller)))


def _answer_of(caller: Replica) -> str:
    if not (line := caller.process.stdout.readline()):
        raise RuntimeError(f"the caller has ended: {caller.log.read_text()[-2000:]}")
    return str(line)


@contextmanager
def _refusing(scheme: str) -> Iterator[str]:
    """Yields the URL of a broker that is down: its port is taken, and nothing listens there."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"{scheme}://127.0.0.1:{taken.getsockname()[1]}"


def _connect(broker_url: str, name: str) -> Connection:
    return Connection(broker_url, transport_options={"global_keyprefix": f"{name}:"})


def _delete_queue(broker_url: str, name: str) -> None:
    with _connect(broker_url, name) as connection:
        Queue(name, channel=connection.default_channel).delete()
        connection.default_channel.exchange_delete(name)
