"""Tasks: Django's tasks a second, from ``enqueue`` to the stored result, beside three task queues."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import django
import psutil
import psycopg
import redis

from bench import places
from bench.children import WAIT_S
from bench.figures import figure, goal, ratios, report
from bench.peers import fetching
from bench.replicas import Replica

__all__ = ["measure"]

HERE = Path(__file__).parent
_PINS = {"consumers": HERE.parent / "consumers" / "peers.txt", "tasks": HERE / "peers.txt"}
ROUNDS, ROWS, TASKS_QUICK = 3, 1000, 40
_WARM_SHARE, _LOOK_S = 0.05, 0.05
_SETTLE_S, _SETTLE_LOOKS = 1.0, 10
_STORED = {
    "bothends": "select count(*) from bothends.tasks where state = 'ended'",
    "django-tasks-db": "select count(*) from django_tasks_database_dbtaskresult where status = 'SUCCESSFUL'",
    "procrastinate": "select count(*) from procrastinate_jobs where status = 'succeeded'",
    "celery": "select count(*) from django_celery_results_taskresult where status = 'SUCCESS'",
}


class Contender(NamedTuple):
    queue: str
    tasks: int
    """Of one turn: work for about three seconds."""
    workers: Sequence[str]
    """The arguments of ``python -m`` for each worker."""
    settings: Mapping[str, Any] = {}
    """Celery's."""
    environment: Mapping[str, str] = {}


_OURS, _CELERY = "django bothends run --create-topics", "celery -A shop worker"
_CELERY_LEAN = [f"{_CELERY} -P solo -n {name}@bench --without-gossip --without-mingle --without-heartbeat" for name in "ab"]
_CELERY_TUNING = {"CELERY_DB_REUSE_MAX": 1_000_000, "worker_prefetch_multiplier": 64, "worker_enable_remote_control": False}
CONTENDERS = {
    "bothends": Contender("bothends", 1000, [_OURS]),
    "bothends_tuned": Contender("bothends", 1000, [f"{_OURS} --processes 2"], environment={"BOTHENDS_LOG_LEVEL": "warning"}),
    "db": Contender("django-tasks-db", 300, ["django db_worker"]),
    "db_tuned": Contender("django-tasks-db", 400, ["django db_worker --interval 0.05 --verbosity 0"] * 2),
    "procrastinate": Contender("procrastinate", 300, ["django procrastinate worker"]),
    "procrastinate_tuned": Contender("procrastinate", 500, ["django procrastinate worker --concurrency 4"] * 2),
    "celery": Contender("celery", 300, [_CELERY]),
    "celery_tuned": Contender("celery", 1000, _CELERY_LEAN, _CELERY_TUNING),
    "celery_db_tuned": Contender("celery", 600, _CELERY_LEAN, _CELERY_TUNING | {"result_backend": "django-db"}),
}
_UNITS = {"per_s": "tasks/s", "enqueue_ms": "ms", "caller_cpu_ms": "ms", "worker_cpu_ms": "ms"}


class Turn(NamedTuple):
    """The times are for one task."""

    per_s: float
    enqueue_ms: float
    caller_cpu_ms: float
    worker_cpu_ms: float


def measure(rounds: int | None, quick: bool) -> dict[str, Any]:
    rounds = rounds or (1 if quick else ROUNDS)
    names = ["bothends"] if quick else list(CONTENDERS)
    turns: dict[str, list[Turn]] = defaultdict(list)
    for number in range(rounds):
        for name in reversed(names) if number % 2 else names:
            tasks = TASKS_QUICK if quick else CONTENDERS[name].tasks
            with started(CONTENDERS[name]) as site:
                site.warm_up(int(_WARM_SHARE * tasks))
                turns[name].append(site.turn(tasks))
        print(f"round {number + 1} of {rounds}: {[(name, round(turns[name][-1].per_s)) for name in names]}", file=sys.stderr)
    figures = {
        f"{name}_{what}": figure([getattr(turn, what) for turn in turns[name]], unit, 2 if unit == "ms" else 0)
        for name in names
        for what, unit in _UNITS.items()
    }
    peers = [name for name in names if CONTENDERS[name].queue != "bothends"]
    for name in peers:
        ours = "bothends_tuned" if name.endswith("_tuned") else "bothends"
        rates = ([turn.per_s for turn in turns[one]] for one in (ours, name))
        figures[f"{name}_ratio"] = figure(ratios(*rates), "times as fast", 2)
    pins = dict(line.split("==") for path in _PINS.values() for line in path.read_text().splitlines())
    return report(
        "Django's tasks",
        """One process enqueues tasks one by one while the workers run. Each task adds 1 to one of 1,000 rows through Django's
        ORM. The clock runs from the first enqueue until the last result is stored. Then each row is checked.""",
        "A database on another host. The peers have no inbox, and a task's write does not commit with its result.",
        setting={
            "rounds": rounds,
            "tasks": {name: CONTENDERS[name].tasks for name in names},
            "django": django.__version__,
            **{name: pins[name] for name in ("django-tasks-db", "procrastinate", "celery")},
        },
        figures=figures,
        goals=[goal(f"against {name}", figures[f"{name}_ratio"], "at least", 1) for name in peers],
    )


class Site:
    """One contender's caller and workers, on a database of their own."""

    def __init__(
        self, database: psycopg.Connection[Any], caller: Replica, workers: Sequence[Replica], stored: Callable[[], int]
    ) -> None:
        self.database, self.caller, self.workers, self._stored = database, caller, workers, stored
        self._due: Counter[int] = Counter()

    def turn(self, tasks: int) -> Turn:
        """Has so many tasks enqueued and run. Raises RuntimeError unless each has had its effect once."""
        self._due.update(number % ROWS for number in range(tasks))
        cpu_s, began_s, due = self._cpu_s(), time.monotonic(), self._due.total()
        print(tasks, ROWS, file=self.caller.process.stdin, flush=True)
        self._until(lambda: self.database.execute("select sum(balance) from shop_account").fetchall()[0][0] >= due)
        seconds = self._until(lambda: self._stored() >= due) - began_s
        cpu_s = self._cpu_s() - cpu_s
        if dict(self.database.execute("select id, balance from shop_account where balance > 0")) != self._due:
            raise RuntimeError("a task has not had its effect exactly once")
        times = [*map(float, self.caller.process.stdout.readline().split()), cpu_s]
        return Turn(tasks / seconds, *(1000 * one / tasks for one in times))

    def warm_up(self, tasks: int) -> None:
        """Returns when all processes have started, and use the processor little."""
        self.turn(tasks)
        for _ in range(_SETTLE_LOOKS):
            before_s = self._cpu_s()
            time.sleep(_SETTLE_S)
            if self._cpu_s() - before_s < _SETTLE_S / 2:
                break
        self.turn(tasks)

    def _cpu_s(self) -> float:
        return sum(worker.cpu_s() for worker in self.workers)

    def _until(self, what: Callable[[], bool]) -> float:
        """Returns when the look began that found it true."""
        deadline, processes = time.monotonic() + WAIT_S, [self.caller, *self.workers]
        while True:
            looked_s = time.monotonic()
            if what():
                return looked_s
            if looked_s > deadline or any(one.process.poll() is not None for one in processes):
                raise RuntimeError("\n".join(["it has failed or stalled", *(one.log.read_text()[-1500:] for one in processes)]))
            time.sleep(_LOOK_S)


@contextmanager
def started(contender: Contender) -> Iterator[Site]:
    with ExitStack() as stack:
        url = stack.enter_context(places.database(tables=False))
        database = stack.enter_context(psycopg.connect(url, autocommit=True))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="be-")))
        keys = stack.enter_context(_keys_in_redis(database.info.dbname)) if contender.queue == "celery" else None
        environment = _environment(contender, url, folder)

        def stored() -> int:
            if keys is not None and "result_backend" not in contender.settings:
                return len(keys("celery-task-meta-"))
            return int(database.execute(_STORED[contender.queue].encode()).fetchall()[0][0])

        def start(words: str, log: Path, **pipes: Any) -> Replica:
            with log.open("w") as output:
                streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output} | pipes
                command = [sys.executable, "-m", *words.split()]
                process = psutil.Popen(command, cwd=folder, env=environment, text=True, start_new_session=True, **streams)
            stack.enter_context(process)
            stack.callback((replica := Replica(process, log, None)).kill)
            return replica

        caller = start("shop.caller", folder / "caller.log", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        if not caller.process.stdout.readline():
            raise RuntimeError(f"{contender.queue} cannot be set up: {caller.log.read_text()[-2000:]}")
        database.execute("insert into shop_account select generate_series(0, %s), 0", [ROWS - 1])
        workers = [start(words, folder / f"worker-{number}.log") for number, words in enumerate(contender.workers)]
        yield Site(database, caller, workers, stored)


def _environment(contender: Contender, url: str, folder: Path) -> dict[str, str]:
    paths = [os.environ.get("PYTHONPATH"), HERE]
    if contender.queue != "bothends":
        paths += [fetching.packages(name, pins) for name, pins in _PINS.items()]
    return os.environ | {
        "BENCH_QUEUE": contender.queue,
        "BENCH_DATABASE": url,
        "BENCH_SETTINGS": json.dumps(contender.settings),
        "BOTHENDS_RUNTIME_DIR": str(folder / "run"),
        "C_FORCE_ROOT": "1",
        "DJANGO_SETTINGS_MODULE": "shop.settings",
        "PYTHONPATH": os.pathsep.join(map(str, filter(None, paths))),
        **contender.environment,
    }


@contextmanager
def _keys_in_redis(prefix: str) -> Iterator[Callable[[str], list[bytes]]]:
    """Yields a function that finds Celery's keys by their beginning. Deletes them all at the end."""
    with redis.Redis.from_url(places.service_url("redis")) as server:

        def keys(begin: str) -> list[bytes]:
            return list(set(server.scan_iter(f"{prefix}:{begin}*", count=10_000)))

        try:
            yield keys
        finally:
            if left := keys(""):
                server.delete(*left)
