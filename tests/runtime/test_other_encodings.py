"""A database that lacks a character stops no consumer, and `add` refuses the character by name."""

import asyncio
import json
import uuid
from contextlib import closing
from dataclasses import dataclass

import pytest

from bothends import Retry, Service, event, running
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.errors import InvalidEvent
from bothends.stores import open_store
from bothends.stores.postgresql.encoding import codec_of, fitted
from bothends.stores.schema import apply
from bothends.stores.steps import Sql
from bothends.testing.conformance.members import log_of, publish
from tests.runtime.test_odd_errors import _patience  # noqa: F401
from tests.stores.handles import POSTGRESQL
from tests.waiting import until

pytestmark = pytest.mark.slow


@event("order.changed", key="order", sequence="version", topic="shop.events")
@dataclass(frozen=True)
class Changed:
    order: str
    version: int


def record(id: str, order: str, version: int, type: str = "order.changed") -> Outgoing:
    attributes = {"specversion": "1.0", "id": id, "source": "Zoë€", "type": type}
    return Outgoing(
        "shop.events",
        b"k",
        json.dumps({"order": order, "version": version}).encode(),
        [(f"ce_{name}", value.encode(errors="surrogatepass")) for name, value in attributes.items()],
    )


@pytest.mark.parametrize("database", ["latin1_database", "pg_database"])
@pytest.mark.needs("postgresql")
async def test_messages_with_any_characters_are_handled_once_or_dead(request: pytest.FixtureRequest, database: str) -> None:
    url, broker_url = request.getfixturevalue(database), f"memory://{uuid.uuid4().hex}"
    store, service, paid, runs = open_store(url), Service("shop", database=url, broker=broker_url), [], []
    apply(store)

    @service.consumer("pay", retry=Retry(attempts=2, first_s=0.01, then="pass")).handle(Changed, effects=True)
    def pay(changed, ctx):
        runs.append(id := ctx.message.id)
        assert ctx.once("pay €", lambda key: paid.append(id) or "5 €", result=str) == "5 €"
        if id == "€2" and runs.count(id) == 1:
            raise ValueError("once more")
        ctx.begin()
        service.outbox.add(ctx, {"paid": id}, type="paid" if id != "€3" else "paid€", topic="shop.paid")

    with closing(open_broker(broker_url)) as broker, closing(store.connect()) as connection:

        def rows(text: str) -> list[tuple]:
            return connection.execute(store.admin.sql(text)).rows

        for topic in ("shop.events", "shop.paid"):
            broker.create_topic(topic, 1)
        publish(
            broker,
            [
                record("€1", "€", 1),
                record("€1", "€", 1),
                record("&#8364;1", "€", 2),
                record("€2", "€", 3),
                record("€3", "ж", 1),
                record("other", "€", 1, "unknown€"),
                record("a\0", "a", 1),
                record("a\ud800", "a", 1),
                record("nul", "a\0", 1),
                record("surrogate", "a\ud800", 1),
                record("last", "a", 1),
            ],
        )
        refused = ["€3"] if database == "latin1_database" else []
        async with running(service):
            await asyncio.to_thread(
                until,
                lambda: (
                    len(log_of(broker, "shop.paid")) == 5 - len(refused)
                    and rows("select count(*) from {s}.dead_letters") == [(4 + len(refused),)]
                ),
            )
        dead = rows("select message_id, source from {s}.dead_letters where message_id <> ''")
        assert sorted(dead) == [(id, "Zoë€") for id in ("nul", "surrogate", *refused)]
        causes = {dict(one.headers)["ce_causationid"].decode() for one in log_of(broker, "shop.paid")}
    assert sorted(paid) == ["&#8364;1", "last", "€1", "€2", "€3"]
    assert causes == set(paid) - set(refused)
    assert service.inbox.state("pay", id="€1", source="Zoë€") == "processed"


async def test_add_refuses_a_character_that_the_database_lacks(latin1_database: str) -> None:
    apply(open_store(latin1_database))
    service = Service("shop")
    for name in ("psycopg", "psycopg-async", "asyncpg", "Session-psycopg", "AsyncSession-asyncpg"):
        async with POSTGRESQL[name](latin1_database) as held:
            for options in ({"id": "€"}, {"type": "€"}, {"subject": "€"}):
                await held.execute("select 1")
                with pytest.raises(InvalidEvent, match="encoding"):
                    await held.add(service, {}, **{"type": "paid", **options})
                await held.rollback()
    async with POSTGRESQL["psycopg"](latin1_database) as held:
        with pytest.raises(InvalidEvent, match="encoding"):
            service.inbox.add(held.tx, "pay", id="€")


@pytest.mark.parametrize(("encoding", "id"), [("LATIN1", "é"), ("WIN1252", "€"), ("KOI8R", "ж"), ("EUC_JP", "円")])
def test_an_id_that_the_database_takes_is_stored_as_before(encoding: str, id: str) -> None:
    assert fitted(Sql("select :id", {"id": id + "😀"}), codec_of(encoding)).params == {"id": id + "\x7f1f600;"}
