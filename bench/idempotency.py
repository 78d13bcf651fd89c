"""What ``inbox.add`` costs in a one-row business transaction, and how long ``ask`` takes."""

from __future__ import annotations

import asyncio
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import psycopg

from bench import places
from bench.enqueue import BODY
from bench.figures import figure, percentile, report
from bothends import Context, Service, command, event, running

ROUNDS = 5
TRANSACTIONS, REQUESTS = 400, 100
"""Of each kind, in one round."""


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    rounds = rounds or (1 if quick else ROUNDS)
    with places.database() as url, places.broker() as broker, places.topic(broker, 1) as topic:
        medians = _transactions(url, rounds)
        broker.create_topic(f"{topic}.replies", 1)
        try:
            asked = asyncio.run(_requests(url, topic, rounds))
        finally:
            broker.delete_topic(f"{topic}.replies")
    ratios = [ours / plain for ours, plain in zip(medians["inbox"], medians["by_hand"], strict=True)]
    return report(
        "The inbox in your own code, and requests",
        """Transactions over psycopg with one INSERT of the caller's: bare; after a hand-written INSERT ON CONFLICT into a table
        of ids; after `inbox.add`; and `inbox.add` for a copy. The kinds take turns. Then one request after the other over
        Kafka, with caller, relay and workers in one process.""",
        "One connection and one request at a time: nothing is said about contention.",
        setting={"rounds": rounds, "transactions_each": TRANSACTIONS, "requests": REQUESTS},
        figures={f"{kind}_us": figure([s * 1e6 for s in each], "µs", 0) for kind, each in medians.items()}
        | {"ratio": figure(ratios, "of by_hand", 2), "ask_ms": figure([s * 1e3 for s in asked], "ms", 1)},
        goals=[],
    )


def _transactions(url: str, rounds: int) -> dict[str, list[float]]:
    """Returns the median seconds of each kind in each round."""
    inbox = Service("bench", database=url).inbox
    with psycopg.connect(url) as db:
        db.execute("create table invoices (cents int); create table seen (id text primary key)")
        db.commit()
        is_new: dict[str, Callable[[str], bool]] = {
            "bare": lambda id: True,
            "by_hand": lambda id: db.execute("insert into seen values (%s) on conflict do nothing", [id]).rowcount == 1,
            **dict.fromkeys(("inbox", "copy"), lambda id: inbox.add(db, "invoices", id=id, source="shop", body=BODY)),
        }
        seconds: dict[str, list[float]] = {kind: [] for kind in is_new}
        for _ in range(rounds * TRANSACTIONS):
            id = str(uuid.uuid4())
            for kind, check in is_new.items():
                began = time.perf_counter()
                if check(id):
                    db.execute("insert into invoices values (1450)")
                db.commit()
                seconds[kind].append(time.perf_counter() - began)
        assert db.execute("select count(*) from invoices").fetchone() == (3 * rounds * TRANSACTIONS,)
    return {kind: _medians(each, TRANSACTIONS) for kind, each in seconds.items()}


async def _requests(url: str, topic: str, rounds: int) -> list[float]:
    @command("bench.ping", topic=topic)
    @dataclass(frozen=True)
    class Ping:
        number: int

    @event("bench.pong")
    @dataclass(frozen=True)
    class Pong:
        number: int

    service = Service(topic, database=url, broker=places.service_url("kafka"), replies=f"{topic}.replies")

    @service.consumer("echo").handle(Ping)
    def echo(ping: Any, ctx: Context[Any]) -> None:
        ctx.reply(Pong(ping.number))

    seconds = []
    async with running(service):
        for number in range(1 + rounds * REQUESTS):
            began = time.perf_counter()
            assert await service.ask_async(Ping(number), reply=Pong, timeout_s=60) == Pong(number)
            seconds.append(time.perf_counter() - began)
    return _medians(seconds[1:], REQUESTS)  # the first waits for the consumer groups


def _medians(seconds: list[float], size: int) -> list[float]:
    return [percentile(seconds[at : at + size], 50) for at in range(0, len(seconds), size)]
