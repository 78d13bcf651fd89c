"""Replicas: the processes of one service with many consumers, run by bothends or by a task queue, and what they use."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import psycopg

from bench import places
from bench.children import ROOT, WAIT_S
from bench.replicas.shape import DONE, Shape
from bench.replicas.wire import Wire, wire
from bench.timing import cpu_s
from bothends.brokers import open_broker

__all__ = ["LOOP", "PEERS", "Burst", "Idle", "Replica", "Shape", "Site", "fresh_site", "idle_use", "site", "versions"]

PEERS = ("procrastinate", "pgqueuer")
LOOP = "loop"
"""The hand-written worker."""
_NOT_BOTHENDS = (*PEERS, LOOP)
_PINS = ROOT / "bench" / "consumers" / "peers.txt"
_LOOK_S = 0.05


def versions() -> dict[str, str]:
    pins = dict(line.split("==") for line in _PINS.read_text().splitlines())
    return {name: pins[name] for name in PEERS}


class Idle(NamedTuple):
    connections: int
    """The most at any moment."""
    threads: int
    memory_mb: float
    statements_per_min: float
    cpu_ms_per_min: float
    commonest: list[tuple[str, int]]
    """The statements that were sent most often."""


class Burst(NamedTuple):
    """The most at any moment, and the handlers that ended in a second."""

    connections: int
    threads: int
    memory_mb: float
    per_s: float


class Replica(NamedTuple):
    """A worker or relay, with its supervisor if it has one. ``wire`` is None unless it is counted."""

    process: psutil.Popen
    log: Path
    wire: Wire | None

    def family(self) -> list[psutil.Process]:
        with suppress(psutil.NoSuchProcess):
            return [psutil.Process(self.process.pid), *self.process.children(recursive=True)]
        return []

    def total(self, what: Callable[[psutil.Process], float]) -> float:
        found = 0.0
        for process in self.family():
            with suppress(psutil.NoSuchProcess):
                found += what(process)
        return found

    def cpu_s(self) -> float:
        return self.total(lambda process: cpu_s(process.pid))

    def threads(self) -> int:
        return int(self.total(lambda process: process.num_threads()))

    def memory_mb(self) -> float:
        return self.total(lambda process: process.memory_info().rss) / 1e6

    def is_ready(self) -> bool:
        return '"event":"ready"' in self.log.read_text().replace(" ", "")

    def kill(self) -> None:
        for process in self.family():
            with suppress(psutil.NoSuchProcess):
                process.kill()
        self.process.wait()


def idle_use(replicas: Sequence[Replica], settle_s: float, seconds: float) -> list[Idle]:
    """Lets counted replicas settle, and then watches them."""
    time.sleep(settle_s)
    began, used_s, found = time.monotonic(), [one.cpu_s() for one in replicas], []
    wires = [one.wire for one in replicas if one.wire is not None]
    for counting in wires:
        counting.reset()
    time.sleep(seconds)
    for one, counting, before_s in zip(replicas, wires, used_s, strict=True):
        sent, cpu_ms = Counter(dict(counting.statements)), 1000 * (one.cpu_s() - before_s)
        minutes = (time.monotonic() - began) / 60
        rates = sent.total() / minutes, cpu_ms / minutes
        found.append(Idle(counting.most, one.threads(), one.memory_mb(), *rates, sent.most_common(12)))
    return found


class Site:
    """One contender's service on one database. Made by ``site``."""

    def __init__(self, contender: str, shape: Shape, url: str, broker: str | None, code: Path | None, stack: ExitStack) -> None:
        self.contender, self.shape, self._url, self._broker, self._stack = contender, shape, url, broker, stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="be-")))
        self.database = stack.enter_context(psycopg.connect(url, autocommit=True))
        self.replicas: list[Replica] = []
        self._stopped: list[Replica] = []
        self._added = 0
        self._paths = [code, os.environ.get("PYTHONPATH"), ROOT]
        if contender in PEERS:
            # Imported here, because workers of earlier releases load this package too, and cannot import ``bench.peers``.
            from bench.peers import fetching

            self._paths.append(fetching.packages("consumers", _PINS))

    def _environment(self, url: str, settings: Mapping[str, object]) -> dict[str, str]:
        ours = {
            "app": "bench.replicas.with_bothends:service",
            "database_url": url,
            "broker_url": self._broker or url,
            "runtime_dir": self.folder / "run",
            "log_format": "json",
            **settings,
        }
        return {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")} | {
            "BENCH_DATABASE": url,
            "BENCH_SHAPE": json.dumps(self.shape),
            "PYTHONPATH": os.pathsep.join(map(str, filter(None, self._paths))),
            **{f"BOTHENDS_{name.upper()}": str(value) for name, value in ours.items()},
        }

    def call(self, module: str, *words: object, **settings: object) -> str:
        command, environment = [sys.executable, "-m", module, *map(str, words)], self._environment(self._url, settings)
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=WAIT_S)
        if done.returncode:
            raise RuntimeError(f"{' '.join(command[2:])} failed: {done.stderr[-2000:]}")
        return done.stdout

    def start(self, verb: str = "work", *, counted: bool = False, waits: bool = True, **settings: object) -> Replica:
        """Starts a worker, or with the verb ``relay`` a relay, and ``waits`` until it is ready."""
        through = self._stack.enter_context(wire(self._url)) if counted else None
        module = f"bench.replicas.with_{self.contender}" if self.contender in _NOT_BOTHENDS else "bothends"
        log = self.folder / f"{verb}-{len(self.replicas)}.log"
        with log.open("w") as output:
            process = psutil.Popen(
                [sys.executable, "-m", module, verb],
                cwd=self.folder,
                env=self._environment(through.url if through else self._url, settings),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.replicas.append(started := Replica(process, log, through))
        self._stack.callback(started.kill)
        if waits:
            self.until(started.is_ready)
        return started

    def stop(self, replica: Replica) -> None:
        """Lets a process end in its orderly way, so that the next one need not wait for its partitions."""
        replica.process.terminate()
        replica.process.wait(WAIT_S)
        self._stopped.append(replica)

    def start_relay(self) -> None:
        if self.contender not in _NOT_BOTHENDS:
            self.start("relay")

    def add(self, count: int, rate: int | None = None) -> dict[int, float]:
        """Gives each consumer so many messages. With a ``rate``, returns by their ids when their COMMITs returned."""
        first, self._added = self._added, self._added + count
        said = self.call(f"bench.replicas.with_{self.contender}", "add", first, count, *[rate] * bool(rate))
        return dict(enumerate(json.loads(said), first)) if rate else {}

    def add_singly(self, count: int, traffic: str) -> None:
        """Gives each consumer so many messages, one at a time."""
        first, self._added = self._added, self._added + count
        self.call(f"bench.replicas.with_{self.contender}", "add-singly", first, count, traffic)

    def ask(self, query: str) -> list[tuple[Any, ...]]:
        return self.database.execute(query.encode()).fetchall()

    def count_done(self) -> int:
        return int(self.ask("select count(*) from done")[0][0])

    def left(self) -> int:
        """Returns how many of the added messages have had no effect yet."""
        return self._added * self.shape.consumers - self.count_done()

    def until(self, what: Callable[[], object], meanwhile: Callable[[], object] = lambda: None) -> None:
        """Gives up when no message has had its effect for ``WAIT_S``, or a process has failed."""
        left, deadline = self.left(), time.monotonic() + WAIT_S
        while not what():
            if (now_left := self.left()) != left:
                left, deadline = now_left, time.monotonic() + WAIT_S
            has_failed = any((one.process.poll() or 0) > 0 for one in self.replicas if one not in self._stopped)
            if time.monotonic() > deadline or has_failed:
                said = "\n".join(f"{one.log.name}: {one.log.read_text()[-1500:]}" for one in self.replicas)
                raise RuntimeError(f"{self.contender} has failed or stalled, with {left} messages left\n{said}")
            meanwhile()
            time.sleep(_LOOK_S)

    def drain(self, meanwhile: Callable[[], object] = lambda: None) -> None:
        self.until(lambda: self.left() <= 0, meanwhile)

    def notes(self) -> list[tuple[str, ...]]:
        """Returns (began or ended, consumer, id) of each wait, in the order of time."""
        path = self.folder / "notes"
        return [tuple(line.split()) for line in path.read_text().splitlines()] if path.exists() else []

    def begun_again(self) -> int:
        return sum(count - 1 for note, count in Counter(self.notes()).items() if note[0] == "began")

    def burst(self, worker: Replica, count: int) -> Burst:
        """Gives each consumer so many messages, and watches the worker until all have had their effect. Its connections are 0
        unless it is counted."""
        first, threads, memory = self._added, [worker.threads()], [worker.memory_mb()]
        if worker.wire is not None:
            worker.wire.reset()

        def look() -> None:
            threads.append(worker.threads())
            memory.append(worker.memory_mb())

        self.add(count)
        self.drain(look)
        [(between_s,)] = self.ask(f"select max(at) - min(at) from done where id >= {first}")
        per_s = count * self.shape.consumers / max(1e-3, between_s + self.shape.wait_s)
        return Burst(worker.wire.most if worker.wire else 0, max(threads), max(memory), per_s)


@contextmanager
def site(contender: str, shape: Shape, url: str, broker: str | None = None, code: Path | None = None) -> Iterator[Site]:
    """Makes tables and topics in the empty database at ``url``, which is also the broker unless there is another. ``code`` is
    a folder with another version of bothends. All processes are killed at the end."""
    shape = shape._replace(prefix=shape.prefix or f"bench-{uuid.uuid4().hex[:10]}-")
    with ExitStack() as stack:
        if broker is not None:
            opened = stack.enter_context(closing(open_broker(broker)))
            for topic in shape.topics:
                stack.callback(opened.delete_topic, topic)
        made = Site(contender, shape, url, broker, code, stack)
        made.database.execute(DONE)
        if contender in _NOT_BOTHENDS:
            made.call(f"bench.replicas.with_{contender}", "install")
        else:
            made.call("bothends", "schema", "apply")
            made.call("bothends", "topics", "create")
        yield made


@contextmanager
def fresh_site(contender: str, shape: Shape, code: Path | None = None) -> Iterator[Site]:
    """The same in a database of its own. A contender such as ``kafka`` is bothends with that broker."""
    with tempfile.TemporaryDirectory(prefix="be-") as folder, places.database(tables=False) as url:
        broker = None
        if contender not in ("bothends", *_NOT_BOTHENDS):
            broker = f"embedded:///{folder}/events.db" if contender == "embedded" else places.service_url(contender)
        with site("bothends" if broker else contender, shape, url, broker, code) as made:
            yield made
