"""What ``outbox_keep`` costs in ``add``, the relay and the worker, and whether it grows with the events that are kept."""

from __future__ import annotations

import contextlib
import signal
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import msgspec
import psycopg
from psycopg.sql import SQL

from bench import places
from bench.children import Child, child, until
from bench.figures import figure, goal, ratios, report
from bench.shop import HEADERS, TYPE, body, envelope, sales, stock, warmed
from bothends import Service
from bothends.base.codecs import manifests
from bothends.base.codecs.cloudevents import pack_headers
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.brokers.contract import Broker, Outgoing
from bothends.stores import open_store
from bothends.stores.steps import run

ROUNDS = 7
RELAYED, HANDLED, ADDED, KEPT = 100_000, 20_000, 1_000, 10_000_000
QUICK = (6_000, 500, 20, 20_000)
SOURCES = ("poll", "wal", "message")
LANES, PARTITIONS, ROWS = 64, 4, 1_000
_ROWS = """
    select gen_random_uuid()::text, 'orders', 'order.created', {topic}, convert_to('customer-' || g % 1000, 'UTF8'),
        convert_to(left(md5(g || 'a') || encode(sha512(uuid_send(gen_random_uuid())), 'hex') || md5(g || 'b') || md5(g || 'c'),
            200), 'UTF8'), 'application/json', '2026-01-01T00:00:00.000000Z', {headers}::bytea
    from generate_series(1, {events}) g"""
"""Each has a body of its own, so that kept pages compress no better than real ones."""


@dataclass
class Site:
    """One database with a running relay."""

    url: str
    connection: psycopg.Connection[Any]
    topic: str
    source: str
    relay: Child


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    rounds = rounds or (1 if quick else ROUNDS)
    relayed, handled, added, kept = QUICK if quick else (RELAYED, HANDLED, ADDED, KEPT)
    found: dict[str, list[float]] = defaultdict(list)
    for source in SOURCES:
        with site(source, keep=False) as off, site(source, keep=True) as on:
            compare(found, source, rounds, off=lambda: drain(off, relayed), on=lambda: drain(on, relayed))
    with site("poll", keep=True) as few, site("poll", keep=True) as many:
        drain(many, relayed)
        fill(many, kept)
        compare(found, "full", rounds, off=lambda: drain(few, relayed), on=lambda: drain(many, relayed))
        memory = [max(sample.rss_kb for sample in one.relay.samples) / 1024 for one in (few, many)]
        [(stored,)] = few.connection.execute("select pg_total_relation_size('bothends.kept') / sum(count) from bothends.kept")
    with places.database() as url, psycopg.connect(url, autocommit=True) as connection:
        compare(found, "add", 3 * rounds, off=lambda: add(connection, added, None), on=lambda: add(connection, added, 7))
    for name, batch in (("worker", False), ("batch", True)):
        events = handled * (3 if batch else 1)
        compare(found, name, rounds, off=lambda: consume(events, batch, False), on=lambda: consume(events, batch, True))  # noqa: B023
    names = (*SOURCES, "full", "add", "worker", "batch")
    figures = {f"{name}_ratio": figure(ratios(found[f"{name}_on"], found[f"{name}_off"]), "of the rate", 2) for name in names}
    figures |= {f"{name}_per_s": figure(values, "events/s") for name, values in found.items()}
    figures |= {
        "few_mb": figure(memory[:1], "MB"),
        "many_mb": figure(memory[1:], "MB"),
        "stored_bytes": figure([float(stored)], "bytes per event"),
    }
    return report(
        "Keeping and verifying: the same code with outbox_keep and without",
        f"""Both take turns, after one round that warms up. A running relay drains {relayed:,} events, committed at once, to
        Kafka; it lists manifests four times a second, so that their cost lies within the clock. A worker with one thread
        handles a backlog from Kafka, an UPDATE each or a batch handler, while its verifier compares the manifests of that
        backlog. For `full`, both relays keep, and one database has {kept:,} kept events, as copies of its first pages.""",
        """Purging is not measured. The comparison of a worker's last two seconds lies outside the clock. Database, broker and
        the measured process share the processors.""",
        setting={"relayed": relayed, "handled": handled, "kept": kept, "rounds": rounds},
        figures=figures,
        goals=[
            goal(f"{name}, with against without", figures[f"{name}_ratio"], "at least", 0.9)
            for name in names
            if name != "message"
        ],
    )


def compare(found: dict[str, list[float]], name: str, rounds: int, **contenders: Any) -> None:
    for number in range(-1, rounds):
        rates = {which: contenders[which]() for which in sorted(contenders, reverse=bool(number % 2))}
        for which, rate in rates.items() if number >= 0 else ():
            found[f"{name}_{which}"].append(rate)
        print(f"{name}, round {number + 1} of {rounds}: {rates['off']:.0f}, {rates['on']:.0f}", file=sys.stderr, flush=True)


@contextlib.contextmanager
def topics(broker: Broker) -> Iterator[str]:
    with places.topic(broker, PARTITIONS) as topic:
        broker.create_topic(manifests.topic_for(topic), 1)
        try:
            yield topic
        finally:
            broker.delete_topic(manifests.topic_for(topic))


@contextlib.contextmanager
def site(source: str, *, keep: bool) -> Iterator[Site]:
    with (
        places.broker() as broker,
        topics(broker) as topic,
        places.database() as url,
        psycopg.connect(url, autocommit=True) as connection,
        child("relay", database=url, broker=places.service_url("kafka"), source=source, keep=keep) as relay,
    ):
        until(lambda: relay.assigned == LANES and relay.source == source, relay)
        yield Site(url, connection, topic, source, relay)
        relay.stop()


def drain(at: Site, events: int) -> float:
    """Events per second from the relay's first batch to its last."""
    rows = SQL(_ROWS).format(topic=at.topic, headers=pack_headers(HEADERS), events=events)
    done, seen = at.relay.done, len(at.relay.samples)
    if at.source == "message":
        _as_messages(at, at.connection.execute(rows).fetchall())
    else:
        columns = SQL("insert into bothends.outbox (id, source, type, topic, key, body, content_type, time, headers) ")
        with _frozen(at.relay) if at.source == "poll" else contextlib.nullcontext():
            at.connection.execute(columns + rows)
    until(lambda: at.relay.done >= done + events, at.relay)
    samples = [one for one in at.relay.samples[seen:] if one.done > done + events // 100]  # not a manifest of the round before
    until(lambda: _is_listed(at), at.relay)
    return (samples[-1].done - samples[0].done) / (samples[-1].at - samples[0].at) if len(samples) > 1 else float(events)


@contextlib.contextmanager
def _frozen(relay: Child) -> Iterator[None]:
    """Makes a backlog. A relay that polls during the transaction would read its rows as late ones."""
    relay.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        relay.process.send_signal(signal.SIGCONT)


def _is_listed(at: Site) -> bool:
    return at.connection.execute("select 1 from bothends.kept where manifest is null limit 1").fetchone() is None


def _as_messages(at: Site, rows: list[tuple[Any, ...]]) -> None:
    store = open_store(at.url)
    with contextlib.closing(store.connect()) as connection:
        connection.begin()
        run(store.messages.add([OutboxRow(*row[:8], 1, {}, HEADERS, None, None, False, False) for row in rows]), connection)
        connection.commit()


def fill(at: Site, events: int) -> None:
    """Copies the first pages until so many events are kept."""
    [(last, count)] = at.connection.execute("select max(id), sum(count) from bothends.kept")
    for _ in range(events // count):
        at.connection.execute(
            "insert into bothends.kept (source, topic, at, count, size, manifest, pages, ids, events) "
            "select source, topic, at, count, size, 0, 0, ids, events from bothends.kept where id <= %s",
            [last],
        )
    at.connection.execute("vacuum analyze bothends.kept")
    at.connection.execute("checkpoint")


def add(connection: psycopg.Connection[Any], events: int, days: int | None) -> float:
    """Calls of ``add`` per second, in one transaction that is rolled back."""
    outbox = Service("bench", outbox_keep=timedelta(days=days) if days else None).outbox
    with connection.transaction(force_rollback=True):
        began = time.perf_counter()
        for n in range(events):
            outbox.add(connection, {"n": n}, type=TYPE, topic="bench.sales", key=str(n))
        return events / (time.perf_counter() - began)


def consume(events: int, batch: bool, verify: bool) -> float:
    """Events per second of one worker, from its first batch to its last."""
    with places.broker() as broker, topics(broker) as topic, places.database() as url:
        with psycopg.connect(url) as connection:
            stock(connection, ROWS)
        task = {"database": url, "broker": places.service_url("kafka"), "topic": topic, "concurrency": 1, "batch": batch}
        with child("worker", **task, verify=verify) as worker, psycopg.connect(url, autocommit=True) as connection:

            def compares() -> bool:
                return connection.execute("select 1 from bothends.sources").fetchone() is not None

            publisher = warmed(broker, "bench", _manifest(topic, 1, []))
            until(lambda: worker.assigned == PARTITIONS and (not verify or compares()), worker)
            ids = [str(uuid.uuid4()) for _ in range(events)]
            publisher.send(
                1,
                [
                    Outgoing(topic, b"%d" % order, body(order, sku), envelope(id))
                    for id, (order, sku) in zip(ids, sales(events, ROWS, 0), strict=True)
                ],
            )
            while publisher.pending():
                publisher.poll(1)
            publisher.send(
                2,
                [
                    _manifest(topic, number, ids[begin : begin + manifests.IDS_MAX])
                    for number, begin in enumerate(range(0, events, manifests.IDS_MAX), 2)
                ],
            )
            publisher.close(10)
            until(lambda: worker.done >= events, worker)
            until(lambda: connection.execute("select 1 from bothends.manifests").fetchone() is None, worker)
            first, last = worker.samples[0], worker.samples[-1]
            worker.stop()
    return (last.done - first.done) / (last.at - first.at) if last is not first else float(events)


def _manifest(topic: str, number: int, ids: list[str]) -> Outgoing:
    now = time.time()
    pages = [msgspec.Raw(msgspec.json.encode([now, {TYPE: ids}]))]
    manifest = manifests.PublishedEventsManifest("bench", topic, "outbox", "epoch", number, now, now, now, pages)
    return Outgoing(manifests.topic_for(topic), b"outbox", msgspec.json.encode(manifest), [])
