"""PostgreSQL compiles no recurring statement of an application with a hundred topics and consumers (ADR 15).

``test_recurring.py`` checks the same on full tables, with generic plans, and inside functions."""

import asyncio
from contextlib import closing
from dataclasses import make_dataclass

import psycopg
import pytest
from starlette.testclient import TestClient

from bothends import Service, event, running
from bothends.service.application import of
from bothends.stores import open_store, schema
from bothends.stores.postgresql.log_tables import PostgresqlBrokerClient
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from tests.stores.plans import meter
from tests.stores.plans.test_recurring import OF_MEMBERS
from tests.waiting import HANG_S, until_none_left

pytestmark = pytest.mark.slow

WIDTH = 100
KINDS = [event(f"wide.{n}", key="key", topic=f"wide{n}")(make_dataclass(f"Wide{n}", [("key", str)])) for n in range(WIDTH)]
SERVERS = [
    pytest.param("pg_database", marks=pytest.mark.needs("postgresql")),
    pytest.param("pg18_database", marks=pytest.mark.needs("postgresql18")),
]
_TOKEN = "anna-0123456789abcdef"


@pytest.mark.parametrize("server", SERVERS)
def test_no_statement_of_a_hundred_consumers_is_compiled(request, monkeypatch, server):
    def work():
        with psycopg.connect(url) as db:
            service.outbox.add_many(db, [kind("key") for kind in KINDS])
        until_none_left(lambda: len(waiting))
        until_none_left(lambda: sum(not any(part in text for text in list(costs)) for part in OF_MEMBERS))

    async def live():
        async with running(service):
            await asyncio.to_thread(work)

    url, waiting = request.getfixturevalue(server), set(KINDS)
    monkeypatch.setenv("BOTHENDS_CREATE_TOPICS", "true")
    monkeypatch.setenv("BOTHENDS_PARTITIONS", "1")
    monkeypatch.setattr("bothends.brokers.log.groups.OWNER_EVERY_S", 5.0)
    monkeypatch.setattr("bothends.web.backend.QUERY_S", HANG_S)
    monkeypatch.setattr("bothends.admin.metrics.WAIT_S", HANG_S)
    schema.apply(open_store(url))
    service = Service("shop", database=url, broker=url)
    for number, kind in enumerate(KINDS):
        service.consumer(f"wide{number}", concurrency=1).handle(kind)(lambda one, ctx: waiting.discard(type(one)))
    costs = meter.record_costs(monkeypatch, nested=False)
    asyncio.run(live())
    with closing(DashboardBackend(lambda: of(service))) as backend:
        client = TestClient(
            Dashboard(backend, DashboardAuthenticator({_TOKEN: User("anna")})), headers={"authorization": f"Bearer {_TOKEN}"}
        )
        assert [client.get(path).status_code for path in ("/", "/metrics")] == [200, 200]
        assert client.get("/api/health").status_code in (200, 503)
    assert compiled(costs) == {}


@pytest.mark.parametrize("server", SERVERS)
def test_no_statement_in_the_brokers_functions_is_compiled(request, monkeypatch, server):
    url, names = request.getfixturevalue(server), [f"topic{n}" for n in range(WIDTH)]
    with closing(PostgresqlBrokerClient(url, lambda most_s: HANG_S)) as tables, psycopg.connect(url, autocommit=True) as db:
        for name in names:
            tables.create(name, 12, 86_400.0)
        tables.append([(names[0], 0, None, b"", b"")] * 1_000)
        db.execute("analyze bothends_broker.records_1")
        db.execute("update pg_class set reltuples = 1e9 where relname = 'records_1'")
        tables.close()
        costs = meter.record_costs(monkeypatch, nested=True)
        tables.append([(name, number, None, b"", b"") for name in names for number in range(12)])
        assert len(tables.topics(names, with_ends=names)) == len(tables.owners(dict.fromkeys(names, "shop"))) == WIDTH
        assert len(tables.read(names[0], 0, 0, 500)[-1]) == 500
        assert len(tables.pages([(name, number, 0, 5) for name in names for number in range(4)])) == 4 * WIDTH
        assert tables.news_since(tables.news_since(None)[0])[1] == set()
        assert tables.leaps(names[0]) == []
        tables.expire()
    assert compiled(costs) == {}


def compiled(costs):
    return {text: cost for text, cost in costs.items() if cost > meter.JIT_ABOVE_COST}
