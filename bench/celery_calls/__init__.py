"""Celery: what the outbox adds to ``delay()``, and to the time until the task begins, beside django-celery-outbox."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.metadata import version
from pathlib import Path
from statistics import median
from typing import Any

import psutil
from kombu import Connection, Queue

from bench import places
from bench.children import WAIT_S
from bench.figures import figure, goal, ratios, report
from bench.peers import fetching
from bench.replicas import Replica

HERE = Path(__file__).parent
ROUNDS, CALLS, CALLS_QUICK = 5, 100, 5
PAUSE_S = 0.02
BROKERS = {"redis": "redis", "rabbitmq": "amqp"}
_RELAYS = {"plain": None, "bothends": "django bothends relay", "django_celery_outbox": "django celery_outbox_relay"}
_WORKER = "celery -A shop.tasks worker --concurrency 2 --without-gossip --without-mingle --without-heartbeat"


class Site:
    """One contender's caller, relay and prefork worker, on a database and a queue of their own."""

    def __init__(self, contender: str, broker_url: str, stack: ExitStack) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="be-")))
        url = stack.enter_context(places.database(tables=False))
        paths = [os.environ.get("PYTHONPATH"), HERE]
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
        stack.callback(_delete_queue, broker_url, url.rpartition("/")[2])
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
        print(json.dumps([calls, PAUSE_S, in_transaction]), file=caller.process.stdin, flush=True)
        took_s = json.loads(_answer_of(caller))
        deadline = time.monotonic() + WAIT_S
        while len(waited_s := self._waited.read_text().splitlines()) < calls:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{len(waited_s)} of {calls} tasks began: {caller.log.read_text()[-2000:]}")
            time.sleep(0.05)
        return [1000 * seconds for seconds in took_s], [1000 * float(seconds) for seconds in waited_s]


def measure(rounds: int | None, quick: bool) -> dict[str, Any]:
    rounds, calls = rounds or (1 if quick else ROUNDS), CALLS_QUICK if quick else CALLS
    contenders = list(_RELAYS)[: 2 if quick else None]
    seen: dict[str, list[float]] = defaultdict(list)
    goals = []
    for broker in list(BROKERS)[: 1 if quick else None]:
        with ExitStack() as stack:
            sites = {name: Site(name, places.service_url(BROKERS[broker]), stack) for name in contenders}
            for site in sites.values():
                for in_transaction in (True, False):  # until the connections are open, and the relay reads the log
                    site.call(site.caller, calls // 2, in_transaction=in_transaction)
            for number in range(rounds):
                for name in reversed(contenders) if number % 2 else contenders:
                    took_ms, waited_ms = sites[name].call(sites[name].caller, calls, in_transaction=True)
                    seen[f"{broker}_{name}_delay_ms"].append(median(took_ms))
                    seen[f"{broker}_{name}_begin_ms"].append(median(waited_ms))
                    took_ms, _ = sites[name].call(sites[name].caller, calls // 2, in_transaction=False)
                    seen[f"{broker}_{name}_alone_ms"].append(median(took_ms))
            with _refusing(BROKERS[broker]) as url:
                took_ms, _ = sites["bothends"].call(sites["bothends"].start_caller(BENCH_BROKER=url), 10, in_transaction=True)
                seen[f"{broker}_down_ms"].append(max(took_ms[1:]))  # in its first call, Celery imports the broker's client
        for kind in ("delay", "alone"):
            seen[f"{broker}_{kind}_ratio"] = ratios(seen[f"{broker}_bothends_{kind}_ms"], seen[f"{broker}_plain_{kind}_ms"])
        pairs = zip(seen[f"{broker}_bothends_begin_ms"], seen[f"{broker}_plain_begin_ms"], strict=True)
        seen[f"{broker}_added_ms"] = [ours - plain for ours, plain in pairs]
        goals += [
            (f"delay() in a transaction, on {broker}", f"{broker}_delay_ratio", 1.25),
            (f"delay() outside a transaction, on {broker}", f"{broker}_alone_ratio", 1.25),
            (f"time added until the task begins, on {broker}", f"{broker}_added_ms", 50),
            (f"the slowest delay() while {broker} is down", f"{broker}_down_ms", 200),
        ]
    figures = {name: figure(values, "ms" if name.endswith("_ms") else "times as long", 2) for name, values in seen.items()}
    return report(
        "Celery's calls",
        "A Django process calls a task after each INSERT, with a pause between calls. A prefork worker notes when it begins.",
        "A database or a broker on another host, result backends, and backlogs.",
        setting={"rounds": rounds, "calls": calls, "celery": version("celery")},
        figures=figures,
        goals=[goal(what, figures[name], "at most", limit) for what, name, limit in goals],
    )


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


def _delete_queue(broker_url: str, name: str) -> None:
    with Connection(broker_url, transport_options={"global_keyprefix": f"{name}:"}) as connection:
        Queue(name, channel=connection.default_channel).delete()
        connection.default_channel.exchange_delete(name)
