from collections.abc import Iterator

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.brokers.kafka import KafkaBroker
from bothends.stores import Store, open_store
from tests.brokers.patience import be_patient
from tests.conftest import fresh_database
from tests.ports import reserved_port
from tests.stores.conftest import prepared


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    be_patient(monkeypatch)


@pytest.fixture
def nowhere() -> Iterator[str]:
    """host:port that refuses connections."""
    with reserved_port() as port:
        yield f"127.0.0.1:{port}"


@pytest.fixture
def kafka(kafka_url: str) -> Iterator[KafkaBroker]:
    broker = KafkaBroker(kafka_url)
    yield broker
    broker.close()


@pytest.fixture
def topic(kafka: KafkaBroker, topic_prefix: str) -> Iterator[str]:
    """A topic of two partitions, deleted after the test."""
    name = f"{topic_prefix}topic"
    kafka.create_topic(name, 2)
    yield name
    kafka.delete_topic(name)


@pytest.fixture(scope="module")
def groups_store(postgresql_url: str) -> Iterator[Store]:
    """A database with our tables, for the groups of a broker that keeps none."""
    with fresh_database(postgresql_url) as url:
        yield open_store(prepared(url))


@pytest.fixture
def rabbitmq(amqp_url: str, groups_store: Store) -> Iterator[Broker]:
    broker = open_broker(amqp_url)
    yield broker.grouped(groups_store)
    broker.close()
