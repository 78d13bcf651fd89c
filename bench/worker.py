"""Worker, inbox and a one-row effect, on each broker: against one transaction per message, and against an older commit."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from bench import places
from bench.children import ROOT, child, until
from bench.figures import figure, goal, ratios, report
from bench.shop import publish, sales, stock

ROUNDS = 3
EVENTS_QUICK = 800
ROWS = 1_000
MEMBERS = 4


class Kind(NamedTuple):
    role: str
    task: dict[str, Any]
    events: int
    """On Kafka. The reference is slower, so fewer do."""


KINDS = {
    "one_by_one": Kind("one-by-one", {}, 3_000),
    "worker": Kind("worker", {}, 8_000),
    "before": Kind("worker", {}, 8_000),
    "worker_pipeline": Kind("worker", {"pipeline": True}, 16_000),
    "before_pipeline": Kind("worker", {"pipeline": True}, 16_000),
    "worker_batch": Kind("worker", {"batch": True}, 16_000),
    "before_batch": Kind("worker", {"batch": True}, 16_000),
}
"""Those that are compared run next to each other. ``before`` is the older commit."""
BROKERS = {"kafka": ("", 1), "amqp": ("rabbitmq_", 2), "redis": ("redis_", 2)}
"""How the names of its figures begin, and by what its number of events is divided: slower clients need fewer."""


def measure(rounds: int | None = None, quick: bool = False, against: str | None = None) -> dict[str, Any]:
    rounds = rounds or (1 if quick else ROUNDS)
    kinds = [kind for kind in KINDS if against or not kind.startswith("before")]
    figures: dict[str, dict[str, Any]] = {}
    with code_of(against) if against else contextlib.nullcontext() as older:
        for broker, members in [*((broker, 1) for broker in BROKERS), ("kafka", MEMBERS)]:
            prefix, fewer = BROKERS[broker]
            rates: dict[str, list[float]] = defaultdict(list)
            for number in range(rounds):
                for kind in reversed(kinds) if number % 2 else kinds:
                    events = EVENTS_QUICK if quick else KINDS[kind].events // fewer
                    code = older if kind.startswith("before") else None
                    rates[kind].append(consume(KINDS[kind], members, events, number, broker, code))
                said = ", ".join(f"{kind} {rates[kind][-1]:.0f}" for kind in kinds)
                print(f"{broker}, {members} at once, round {number + 1} of {rounds}: {said}", file=sys.stderr, flush=True)
            figures |= {prefix + name: found for name, found in _figures(rates, members)}
    return report(
        "Worker: inbox and a one-row effect",
        f"""One UPDATE per message, of one of {ROWS} rows, which four members fight for: messages have keys of their own, so
        nothing but the database orders them. The worker is `Worker` with one thread and batches of at most 100; the reference
        polls the same subscription, decodes with the same code, and commits an inbox row and the UPDATE per message with
        the same driver. With a batch handler the worker makes one UPDATE of all rows that a batch touches. Each member is a
        process, in one group over {MEMBERS} partitions. The clock starts when all are assigned and the first record is
        sent, and stops at the last COMMIT; effects are counted afterwards.""",
        """Handlers that do more per message gain less: what is saved is a COMMIT and two or three round trips. Publishing
        happens within the clock, on the same two processors, for all.""",
        setting={
            "events": {kind: EVENTS_QUICK if quick else KINDS[kind].events for kind in kinds},
            "rows": ROWS,
            "events_divided_by": {broker: fewer for broker, (_, fewer) in BROKERS.items()},
            "batch_max": 100,
            "rounds": rounds,
            "against": against,
        },
        figures=figures,
        goals=[
            goal(what, figures[name], "at least", limit)
            for what, name, limit in (
                ("worker against plain loop", "ratio_1", 4.0),
                ("pipeline against plain loop", "ratio_pipeline_1", 8.0),
                ("batch handler against plain loop", "ratio_batch_1", 8.0),
                ("four workers against four loops", f"ratio_{MEMBERS}", 2.5),
                ("four pipelines against four loops", f"ratio_pipeline_{MEMBERS}", 2.2),
            )
        ],
    )


def _figures(rates: dict[str, list[float]], members: int) -> Iterator[tuple[str, dict[str, Any]]]:
    for kind, values in rates.items():
        yield f"{kind}_{members}_per_s", figure(values, "events/s")
    for suffix in ("", "_pipeline", "_batch"):
        ours, before = rates[f"worker{suffix}"], f"before{suffix}"
        yield f"ratio{suffix}_{members}", figure(ratios(ours, rates["one_by_one"]), "times one by one", 2)
        if before in rates:
            yield f"gain{suffix}_{members}", figure(ratios(ours, rates[before]), "times the older commit", 2)


@contextlib.contextmanager
def code_of(commit: str) -> Iterator[Path]:
    """A folder with the package as it was at ``commit``, beside that commit's own ``bench``."""
    packed = subprocess.run(["git", "archive", "--end-of-options", commit, "src", "bench"], cwd=ROOT, capture_output=True)
    if packed.returncode:
        raise SystemExit(f"--against {commit}: {packed.stderr.decode().strip()}")
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)
        subprocess.run([sys.executable, "-m", "compileall", "-q", folder], check=True)  # many processes will import it
        yield Path(folder) / "src"


def consume(kind: Kind, members: int, events: int, seed: int, broker: str = "kafka", code: Path | None = None) -> float:
    """Events per second that ``members`` processes handle together."""
    with (
        places.broker(broker) as opened,
        places.topic(opened, MEMBERS) as topic,
        places.database(tables=code is None) as url,
        contextlib.ExitStack() as stack,
    ):
        if code is not None:
            stack.enter_context(child("tables", code=code, database=url)).stop()
        with psycopg.connect(url) as connection:
            stock(connection, ROWS)
            connection.execute("create table one_by_one (id text primary key)")
            connection.commit()
        joins_quickly = "?heartbeat.interval.ms=300" if broker == "kafka" else ""
        crew = [
            stack.enter_context(
                child(
                    kind.role,
                    code=code,
                    **kind.task,
                    database=url,
                    broker=places.service_url(broker) + joins_quickly,
                    topic=topic,
                    concurrency=1,
                )
            )
            for _ in range(members)
        ]
        until(lambda: all(one.assigned == MEMBERS // members for one in crew), *crew)
        began = publish(opened, topic, sales(events, ROWS, seed))
        until(lambda: sum(one.done for one in crew) >= events, *crew)
        ended = max(one.at for one in crew)
        for one in crew:
            one.stop()
        with psycopg.connect(url) as connection:
            effects = connection.execute("select -sum(amount) from stock").fetchone()
        if effects != (events,):
            raise SystemExit(f"{kind}: {events} events had {effects and effects[0]} effects")
        return events / (ended - began)
