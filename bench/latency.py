"""Commit to confirmed at 1,000 events/s, the relay in a process of its own: polling, and reading the log."""

from __future__ import annotations

import threading
import time
from contextlib import closing
from typing import Any

import psycopg

from bench import places
from bench.children import child, until
from bench.figures import figure, goal, percentile, report
from bench.shop import body, envelope, stock
from bothends import Service
from bothends.base.config.settings import Source
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing

ROUNDS = 3
RATE = 1_000
SECONDS, SECONDS_QUICK = 4, 1
WARM_SECONDS = 1
"""Of each round, not counted."""
PRODUCERS = 4
LANES = 64
APPENDS_PER_S = 40
"""To the PostgreSQL broker: so few that the worker waits for each."""
BODY = {"order_id": 17, "customer": "anna", "note": "x" * 120}


SOURCES: tuple[Source, ...] = ("poll", "wal", "message")
GOALS = {"poll": (6.0, 15.0), "wal": (3.0, 10.0), "message": (3.0, 10.0)}
"""Milliseconds, of the median and of 99 in 100."""
_UNITS = (
    ("rate_per_s", "events/s", 0),
    ("p50_ms", "ms", 2),
    ("p99_ms", "ms", 2),
    ("max_ms", "ms", 1),
    ("with_commit_p50_ms", "ms", 2),
    ("with_commit_p99_ms", "ms", 2),
    ("commit_p50_ms", "ms", 2),
)


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    seconds = SECONDS_QUICK if quick else SECONDS
    found: dict[Source, list[dict[str, float]]] = {source: [] for source in SOURCES}
    woken: list[list[float]] = []
    for _ in range(rounds or (1 if quick else ROUNDS)):
        woken.append(appended(seconds))
        for source in SOURCES:
            found[source].append(one_round(source, seconds))
    figures = {
        f"{source}_{name}": figure([each[name] for each in found[source]], unit, digits)
        for source in SOURCES
        for name, unit, digits in _UNITS
    } | {f"wake_p{percent}_ms": figure([percentile(each, percent) for each in woken], "ms", 2) for percent in (50, 99)}
    goals = []
    for source, (middle, most) in GOALS.items():
        goals += [
            goal(f"{source}: median latency", figures[f"{source}_p50_ms"], "at most", middle),
            goal(f"{source}: p99 latency", figures[f"{source}_p99_ms"], "at most", most),
        ]
    return report(
        "Latency: commit to confirmed",
        f"""{PRODUCERS} threads of one process write {RATE} transactions a second in all, each a business row and one event,
        evenly spaced. The relay is a process of its own: it polls the table (psycopg has no commit hook, nothing rings), or
        reads the write-ahead log (wal: the table's rows in it; message: events that are nowhere else). The sources take turns.
        Counted is from the return of COMMIT to the moment when the relay's publisher hears of the broker's confirmation, on
        one monotonic clock; with_commit_ counts from the call of COMMIT. Each figure is the median of the rounds'
        percentiles. wake_ is of PostgreSQL as the broker: a relay's publisher appends {APPENDS_PER_S} single records a second,
        and counted is from before that call until a waiting worker, a process of its own, calls the handler.""",
        """A thread that is woken late after its COMMIT makes an event look faster than it was: with_commit_ is the upper
        bound. Whether the database's disk is quick shows in commit_p50_ms, not in the goal.""",
        setting={
            "rate_per_s": RATE,
            "seconds": seconds,
            "producers": PRODUCERS,
            "rounds": len(found["poll"]),
            "appends_per_s": APPENDS_PER_S,
        },
        figures=figures,
        goals=goals,
    )


def one_round(source: Source, seconds: int) -> dict[str, float]:
    with places.broker() as broker, places.topic(broker, 8) as topic, places.database() as url:
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute("create table orders (id bigint generated always as identity primary key, customer text)")
        events = RATE * (seconds + WARM_SECONDS)
        called, returned = [0.0] * events, [0.0] * events
        with child("relay", database=url, broker=places.service_url("kafka"), stamp=True, source=source) as relay:
            until(lambda: relay.assigned == LANES and relay.source == source, relay)
            start = time.monotonic() + 0.2
            threads = [
                threading.Thread(target=produce, args=(url, topic, n, start, called, returned, RATE, source))
                for n in range(PRODUCERS)
            ]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            until(lambda: relay.done >= events, relay)
            confirmed = dict(relay.stop()["confirmed"])
    counted = range(RATE * WARM_SECONDS, events)
    after = [(confirmed[n] - returned[n]) * 1000 for n in counted]
    whole = [(confirmed[n] - called[n]) * 1000 for n in counted]
    return {
        "rate_per_s": len(counted) / (max(returned) - min(returned[n] for n in counted)),
        "p50_ms": percentile(after, 50),
        "p99_ms": percentile(after, 99),
        "max_ms": max(after),
        "with_commit_p50_ms": percentile(whole, 50),
        "with_commit_p99_ms": percentile(whole, 99),
        "commit_p50_ms": percentile([(returned[n] - called[n]) * 1000 for n in counted], 50),
    }


def appended(seconds: int) -> list[float]:
    """Milliseconds from each append to the PostgreSQL broker until a waiting worker calls its handler."""
    events = APPENDS_PER_S * (seconds + WARM_SECONDS)
    with places.database() as url, closing(open_broker(url)) as broker, places.topic(broker, 8) as topic:
        with psycopg.connect(url) as connection:
            stock(connection, 1)
        with child("worker", database=url, broker=url, topic=topic, concurrency=4) as worker:
            until(lambda: worker.assigned == 8, worker)
            publisher, start = broker.publisher("bench"), time.monotonic()
            try:
                for n in range(events):
                    time.sleep(max(0.0, start + n / APPENDS_PER_S - time.monotonic()))
                    publisher.send(n, [Outgoing(topic, b"%d" % n, body(n, 0, time.monotonic()), envelope(f"sold-{n}"))])
                    while publisher.pending():
                        if any(batch.failures for batch in publisher.poll(1)):
                            raise SystemExit("the PostgreSQL broker refused a record")
            finally:
                publisher.close(1)
            until(lambda: worker.done >= events, worker)
            return [waited * 1000 for waited in worker.stop()["reached"][APPENDS_PER_S * WARM_SECONDS :]]


def produce(
    url: str,
    topic: str,
    number: int,
    start: float,
    called: list[float],
    returned: list[float],
    rate: int,
    source: Source = "poll",
) -> None:
    """Every ``PRODUCERS``-th event, each at its time, ``rate`` a second of all producers. What was late is not made up for
    by a burst of one thread alone: the others keep their own times."""
    add = Service("bench", relay_source="message" if source == "message" else "poll").outbox.add
    with psycopg.connect(url) as connection:
        for n in range(number, len(called), PRODUCERS):
            wait_s = start + n / rate - time.monotonic()
            if wait_s > 0:
                time.sleep(wait_s)
            connection.execute("insert into orders (customer) values ('anna')")
            add(connection, BODY, type="bench.sold", topic=topic, key=str(n))
            called[n] = time.monotonic()
            connection.commit()
            returned[n] = time.monotonic()
