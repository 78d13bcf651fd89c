"""PostgreSQL as the broker, under the suites that are shipped to users."""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.stores import Store, open_store
from bothends.testing.conformance.brokers import BrokerConformance
from bothends.testing.conformance.neighbours import NeighbourConformance
from tests.stores.conftest import prepared

pytestmark = pytest.mark.usefixtures("patient")


def sql(url: str, statement: str, *values: object) -> list[tuple]:
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement, values or None)
        return cursor.fetchall() if cursor.description else []


def tables_of(url: str, topic: str) -> list[str]:
    """The tables that have the topic's records, the oldest first."""
    return [
        name
        for (name,) in sql(
            url,
            "select coalesce(stored_in, bothends_broker.table_of(s)) from bothends_broker.segments s "
            "join bothends_broker.topics t on t.id = s.topic where name = %s order by number",
            topic,
        )
    ]


def _id_of(topic: str) -> str:
    return f"(select id from bothends_broker.topics where name = '{topic}')"


def of(topic: str) -> str:
    """The condition for the topic's records, which share their tables with those of others."""
    return f"topic = {_id_of(topic)}"


class TestInTheDatabaseOfTheService(BrokerConformance):
    @pytest.fixture
    def broker(self, groups_store: Store) -> Iterator[Broker]:
        with closing(open_broker(groups_store.url)) as broker:
            broker.create_topic("first", 1)
            yield broker.grouped(groups_store)


@pytest.mark.slow
class TestNeighbours(NeighbourConformance):
    @pytest.fixture
    def broker(self, groups_store: Store, tmp_path) -> Iterator[Broker]:
        with closing(open_broker(groups_store.url)) as broker:
            yield broker.grouped(open_store(prepared(f"sqlite:///{tmp_path}/groups.db")))

    def write(self, broker: Broker, topic: str, values: Sequence[bytes]) -> None:
        [table] = tables_of(broker.url, topic)
        for value in values:
            sql(
                broker.url,
                f"insert into {table} select 0, count(*), -1, null, %s, %s, {_id_of(topic)} from {table} where {of(topic)}",
                value,
                uuid.uuid4().bytes,
            )

    def cut(self, broker: Broker, topic: str, keep: int) -> None:
        [table] = tables_of(broker.url, topic)
        sql(
            broker.url,
            f'set session_replication_role = replica; delete from {table} where {of(topic)} and "offset" <= '
            f'(select max("offset") - {keep} from {table} where {of(topic)})',
        )

    def declare_anew(self, broker: Broker, topic: str) -> None:
        sql(broker.url, "drop schema bothends_broker cascade")
        broker.create_topic(topic, 1)

    @contextmanager
    def full(self, broker: Broker) -> Iterator[None]:
        """As managed servers do when their disk is nearly full."""
        name = broker.url.rpartition("/")[2]
        with psycopg.connect(broker.url, autocommit=True) as admin:
            admin.execute(f"alter database {name} set default_transaction_read_only = on")
            broker.close()
            try:
                yield
            finally:
                admin.execute(f"alter database {name} reset default_transaction_read_only")
                broker.close()
