"""Dashboard: how long its first page takes when the tables are full, if everything is read anew."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import httpx
import psycopg

from bench import places
from bench.figures import figure, goal, percentile, report
from bothends import Service, event
from bothends.service.application import of
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard

__all__ = ["measure"]

INBOX, INBOX_QUICK = 1_000_000, 20_000
"""Inbox rows of handled messages. There are a tenth as many dead letters, and a thousandth as many held keys."""
CONSUMERS, CAUSES, PARTITIONS, ROUNDS = 5, 20, 8, 100
_TOKEN = "the-token-of-the-bench"
_HISTORY = json.dumps(
    [
        {
            "at": "2026-01-01T00:00:00Z",
            "attempt": 1,
            "error": "KeyError: 'sku'",
            "traceback": "Traceback (most recent call last):\n"
            + '  File "/app/shop.py", line 12, in deduct\n    stock[sku]\n' * 8,
        }
    ]
)
_FILL = (
    "select set_config('bothends.commit', pg_current_xact_id()::text, true)",
    "set constraints all immediate",
    """insert into bothends.consumers (name, group_name, service, owner, topics)
       select name, name, 'shop', 'team', %(topics)s from unnest(%(names)s::text[]) name""",
    """insert into bothends.inbox (consumer, source, id, hash, changed_at)
       select 1 + mod(n, %(consumers)s), 'shop', lpad(n::text, 36, '0'), sha256(n::text::bytea),
              now() - (%(inbox)s - n) * interval '10 ms' from generate_series(1, %(inbox)s::int) n""",
    """insert into bothends.dead_letters (consumer, reason, fingerprint, error, source, message_id, type, topic, record_log,
           record_partition, record_offset, keyed, key, record_key, body, headers, attempts, history, at)
       select 1 + mod(n, %(consumers)s), 'handler_error', left(md5(mod(n, %(causes)s)::text), 16), 'KeyError', 'shop', n,
              'bench.shown', %(topic)s, '', 0, n, true, n::text::bytea, n::text::bytea, repeat('1', 300)::bytea, '\\x90', 1,
              %(history)s, now() - (%(inbox)s / 10 - n) * interval '1 s' from generate_series(1, %(inbox)s / 10) n""",
    """insert into bothends.blocked_keys (consumer, topic, keyed, key, state, next_at)
       select consumer, topic, keyed, key, 'held', now() from bothends.dead_letters limit %(inbox)s / 1000""",
    "analyze",
)


@event("bench.shown", key="key")
@dataclass
class Shown:
    key: str


def measure(rounds: int | None, quick: bool) -> dict[str, Any]:
    inbox, rounds = INBOX_QUICK if quick else INBOX, rounds or ROUNDS
    with places.database() as url, places.broker() as broker, places.topic(broker, PARTITIONS) as topic:
        shop = Service("shop", database=url, broker=places.service_url("kafka"))
        for number in range(CONSUMERS):
            shop.consumer(f"c{number}", topic=topic).handle(Shown)(lambda _: None)
        with psycopg.connect(url) as connection:
            for statement in _FILL:
                connection.execute(
                    statement,
                    {
                        "names": [one.name for one in shop.consumers.values()],
                        "topic": topic,
                        "topics": json.dumps([topic]),
                        "inbox": inbox,
                        "consumers": CONSUMERS,
                        "causes": CAUSES,
                        "history": _HISTORY,
                    },
                )
        with closing(DashboardBackend(lambda: of(shop))) as backend:
            first, *later = asyncio.run(_visits(backend, rounds + 1, dead=inbox // 10))
    figures = {
        "page_ms": figure(later, "ms", 1),
        "page_p99_ms": figure([percentile(later, 99)], "ms", 1),
        "after_start_ms": figure([first], "ms"),
    }
    return report(
        "The dashboard's first page",
        """GET / of the ASGI application, to its last byte. The shared reading of the status is dropped before each request,
        so PostgreSQL and Kafka are asked for everything. The first request also connects, and compiles the templates.""",
        "A network, a browser, tables that do not fit into memory, and workers that write meanwhile.",
        setting={
            "inbox_rows": inbox,
            "dead_letters": inbox // 10,
            "held_keys": inbox // 1000,
            "consumers": CONSUMERS,
            "causes": CAUSES,
            "rounds": rounds,
        },
        figures=figures,
        goals=[goal("first page of the dashboard", figures["page_ms"], "at most", 100)],
    )


async def _visits(backend: DashboardBackend, count: int, *, dead: int) -> list[float]:
    transport = httpx.ASGITransport(Dashboard(backend, DashboardAuthenticator({_TOKEN: User("bench", "viewer")})))
    times_ms = []
    async with httpx.AsyncClient(
        transport=transport,
        base_url="http://localhost",
        headers={"Authorization": f"Bearer {_TOKEN}"},
    ) as client:
        for _ in range(count):
            backend.changed()
            began = time.perf_counter()
            page = await client.get("/")
            times_ms.append((time.perf_counter() - began) * 1000)
            page.raise_for_status()
        shown = (await client.get("/api/status")).json()
    if shown["problems"] or sum(cause["count"] for cause in shown["causes"]) != dead:
        raise SystemExit(f"the page is not complete, so its time means nothing: {shown['problems']}")
    return times_ms
