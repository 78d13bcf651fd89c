"""The programs that are processes: an API with its relay inside, and a worker of two consumers; PostgreSQL and Kafka."""

import json
import re
import shutil
import signal
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from uuid import UUID

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing
from bothends.message import Record
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.programs.processes import prefix_topics, running
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent


@pytest.fixture
def kafka(kafka_url: str) -> Iterator[Broker]:
    broker = open_broker(kafka_url)
    yield broker
    broker.close()


@pytest.fixture
def project(tmp_path: Path, topic_prefix: str) -> Path:
    for name in ("events.py", "fastapi_orders.py", "models.py", "two_consumers.py"):
        shutil.copy(HERE / name, tmp_path / name)
    prefix_topics(tmp_path, topic_prefix, "orders.events", "shipping.events", "legacy.shipments")
    return tmp_path


def records_of(broker: Broker, topic: str) -> list[Record]:
    return [record for n in range(2) for record in broker.read(topic, partition=n, offset=0, max_records=1000)]


def publish(broker: Broker, *records: Outgoing) -> None:
    publisher = broker.publisher("bothends-tests")
    publisher.send(1, records)
    (report,) = until(lambda: publisher.poll(0.1))
    assert not report.failures
    publisher.close(HANG_S)


def test_an_api_publishes_what_it_has_committed(
    project: Path,
    pg_database: str,
    kafka: Broker,
    kafka_url: str,
    topic_prefix: str,
) -> None:
    topic = f"{topic_prefix}orders.events"
    kafka.create_topic(topic, 2)
    until(lambda: kafka.topic(topic).state == "ok")
    apply(open_store(pg_database))
    with psycopg.connect(pg_database) as connection:
        connection.execute(
            "create table orders (id uuid primary key, customer varchar not null, sku varchar not null,"
            " quantity integer not null, amount numeric not null)"
        )
    api = running(
        project,
        "-m",
        "uvicorn",
        "fastapi_orders:app",
        "--port",
        "0",
        DATABASE_URL=pg_database.replace("postgresql://", "postgresql+asyncpg://"),
        BOTHENDS_ORDERS_DATABASE_URL=pg_database,
        BOTHENDS_ORDERS_BROKER_URL=kafka_url,
        BOTHENDS_LEASE_S="60",
    )
    with api as process:
        # It says so when it listens; "startup complete" comes before that.
        (url,) = re.findall(r"http://\S+", process.line_with("Uvicorn running on"))
        request = urllib.request.Request(
            f"{url}/orders",
            method="POST",
            headers={"Content-Type": "application/json"},
            data=json.dumps({"customer": "anna", "sku": "brie", "quantity": 2, "amount": "29.00"}).encode(),
        )
        with urllib.request.urlopen(request, timeout=HANG_S) as answer:
            assert answer.status == 201
            placed = json.load(answer)

        def arrived() -> list[Record]:
            return [r for r in records_of(kafka, topic) if dict(r.headers)["ce_id"] == placed["event"].encode()]

        (record,) = until(arrived)
        assert process.stop() in (0, -signal.SIGTERM)  # uvicorn raises the signal again when it has shut down
        assert "Application shutdown complete" in process.said()
    assert record.key == placed["order"].encode()
    assert json.loads(record.value or b"") == {
        "order_id": placed["order"],
        "customer": "anna",
        "sku": "brie",
        "quantity": 2,
        "amount": "29.00",
    }
    with psycopg.connect(pg_database) as connection:
        assert connection.execute("select id, amount from orders").fetchall() == [(UUID(placed["order"]), 29)]


@pytest.fixture
def shipping_topics(kafka: Broker, topic_prefix: str) -> None:
    """The topics of two_consumers.py."""
    for topic in (f"{topic_prefix}shipping.events", f"{topic_prefix}legacy.shipments"):
        kafka.create_topic(topic, 2)
        until(lambda topic=topic: kafka.topic(topic).state == "ok")  # type: ignore[misc]


@pytest.mark.usefixtures("shipping_topics")
def test_two_consumers_one_of_a_foreign_format(
    project: Path,
    pg_database: str,
    kafka: Broker,
    kafka_url: str,
    topic_prefix: str,
) -> None:
    apply(open_store(pg_database))
    with psycopg.connect(pg_database) as connection:
        connection.execute("create table mails (order_id text, carrier text)")
        connection.execute("create table bookings (id text, order_id text)")
    ours = [
        ("ce_id", b"e-1"),
        ("ce_source", b"shipping"),
        ("ce_type", b"shipment.sent"),
        ("ce_specversion", b"1.0"),
        ("content-type", b"application/json"),
    ]
    body = b'{"order_id": "17", "carrier": "post"}'
    foreign = b'{"shipmentId": "s-9", "orderNo": "18", "order_id": "18", "carrier": "rail"}'
    # Each one twice, as brokers do.
    records = [
        Outgoing(f"{topic_prefix}shipping.events", b"17", body, ours),
        Outgoing(f"{topic_prefix}legacy.shipments", None, foreign, []),
    ]
    publish(kafka, *records, *records)
    work = running(
        project,
        "-m",
        "bothends",
        "work",
        "two_consumers",
        BOTHENDS_CRM_DATABASE_URL=pg_database,
        BOTHENDS_CRM_BROKER_URL=kafka_url,
        BOTHENDS_GROUP_PREFIX=topic_prefix[-20:],
    )

    def rows() -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
        with psycopg.connect(pg_database) as connection:
            return (
                connection.execute("select order_id, carrier from mails").fetchall(),
                connection.execute("select id, order_id from bookings").fetchall(),
            )

    with work as process:
        process.line_with("ready")
        until(lambda: all(rows()))
        assert process.stop() == 0
    assert rows() == ([("17", "post")], [("s-9", "18")])


def test_processes_are_ended_even_when_a_test_fails(tmp_path: Path) -> None:
    with (
        pytest.raises(AssertionError, match="no 'ready'"),
        running(tmp_path, "-c", "print('born'); raise SystemExit(3)") as process,
    ):
        process.line_with("ready")
    assert process.process.returncode == 3
