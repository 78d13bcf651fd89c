"""One verifier reads the manifests of all consumers of a process."""

import asyncio
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta

import pytest

from bothends import Service, event, running
from bothends.stores import open_store, schema
from tests.features.lost_events.ends import QUICK
from tests.waiting import until

pytestmark = pytest.mark.slow

CONSUMERS = 6


@pytest.mark.parametrize("kind", ["postgresql", "memqueue", pytest.param("kafka", marks=pytest.mark.needs("kafka"))])
def test_each_is_verified_up_to_the_latest_heartbeat(request, monkeypatch, pg_database, topic_prefix, kind):
    @event("order.placed", key="id", topic=f"{topic_prefix}orders")
    @dataclass(frozen=True)
    class Placed:
        id: str

    def sql(text):
        return connection.execute(store.admin.sql(text)).rows

    def watch():
        connection.begin()
        service.outbox.add(connection.driver, Placed("a"))
        connection.commit()
        [(added_s,)] = sql("select {unix}")
        heard = f"select count(*) from {{s}}.sources where until > {added_s + 1} and gaps = '[]' and unverified = 0"
        until(lambda: sql(heard) == [(CONSUMERS,)], said=lambda: sql("select * from {s}.sources"))
        until(lambda: sql("select count(*) from {s}.inbox") == [(CONSUMERS,)] and not sql("select 1 from {s}.manifests"))

    async def live():
        async with running(service):
            await asyncio.to_thread(watch)

    for name, value in QUICK.items():
        monkeypatch.setattr(f"bothends.{name}", value)
    for name, value in {"CREATE_TOPICS": "true", "PARTITIONS": "1"}.items():
        monkeypatch.setenv(f"BOTHENDS_{name}", value)
    urls = {"postgresql": pg_database, "memqueue": f"memqueue://{topic_prefix}many"}
    broker = urls.get(kind) or request.getfixturevalue(f"{kind}_url")
    service = Service(
        f"{topic_prefix}shop", database=pg_database, broker=broker, outbox_keep=timedelta(days=7), relay_source="poll"
    )
    for number in range(CONSUMERS):
        consumer = service.consumer(f"c{number}")
        consumer.handle(Placed)(lambda order, ctx: None)
        consumer.fed_by_service = True  # no module names the event, and the queues must exist before the first manifest
    schema.apply(store := open_store(pg_database))
    with closing(store.connect()) as connection:
        asyncio.run(live())
