"""The fixtures that tests in every folder use. How the tests are run is in ``tests/suite``."""

import logging
import os
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.waiting import HANG_S

pytest.register_assert_rewrite(
    "tests.cli.every_command", "tests.suite", "tests.releases.stored.rows", "tests.releases.stored.taking_over"
)

from tests.suite.services import ORDERS, VARIABLES  # noqa: E402

_PLUGINS = "services postgresql pgbouncer slow turns skips inputs leftovers owners"
pytest_plugins = [f"tests.suite.{name}" for name in _PLUGINS.split()]

# No SDK of a cloud may look for credentials at a metadata address, here or in a child process.
os.environ.update(AWS_EC2_METADATA_DISABLED="true", NO_GCE_CHECK="True")


@pytest.fixture(autouse=True)
def _logging_stays() -> Iterator[None]:
    """Fails a test that leaves a handler at the root logger. It would write into the output of later tests, or into a stream
    that is closed by then."""
    root = logging.getLogger()
    before, level = root.handlers[:], root.level
    yield
    left = [handler for handler in root.handlers if handler not in before]
    for handler in left:
        root.removeHandler(handler)
    root.setLevel(level)
    assert not left, "this test set up logging for the whole process, and did not take it back"


@pytest.fixture
def process_logging(_logging_stays: None) -> Iterator[None]:
    """For tests that set up logging as a process of bothends does. Takes it back."""
    root, ours = logging.getLogger(), logging.getLogger("bothends")
    before = root.handlers[:], root.level, ours.level, logging.getLogRecordFactory()
    yield
    logging.setLogRecordFactory(before[3])
    root.handlers[:] = before[0]
    root.setLevel(before[1])
    ours.setLevel(before[2])


@pytest.fixture(scope="session")
def kafka_url() -> str:
    """kafka://host:port of a broker that creates no topics by itself."""
    return os.environ[VARIABLES["kafka_url"]]


@pytest.fixture(scope="session")
def kafka_proxied_url() -> str:
    """The same broker's other listener: it sends clients on to 127.0.0.1:19095, where the test's proxy listens."""
    return os.environ[VARIABLES["kafka_proxied_url"]]


@pytest.fixture(scope="session")
def amqp_url() -> str:
    """amqp://user:password@host:port of a RabbitMQ node."""
    return os.environ[VARIABLES["amqp_url"]]


@pytest.fixture(scope="session")
def sqs_url() -> str:
    """sqs:// of an emulator of SNS and SQS."""
    return os.environ[VARIABLES["sqs_url"]]


@pytest.fixture(scope="session")
def pubsub_url() -> str:
    """pubsub:// of an emulator of Google Pub/Sub."""
    return os.environ[VARIABLES["pubsub_url"]]


@pytest.fixture(scope="session")
def servicebus_url() -> str:
    """servicebus:// of the stand-in for Azure Service Bus."""
    return os.environ[VARIABLES["servicebus_url"]]


@pytest.fixture(scope="session")
def mqtt_url() -> str:
    """mqtt://host:port of Mosquitto."""
    return os.environ[VARIABLES["mqtt_url"]]


@pytest.fixture(scope="session")
def redis_url() -> str:
    """redis://host:port of a server that keeps an append-only file and evicts nothing."""
    return os.environ[VARIABLES["redis_url"]]


@pytest.fixture(scope="session")
def registry_url() -> str:
    """http://host:port/path of a schema registry with Confluent's API."""
    return os.environ[VARIABLES["registry_url"]]


@contextmanager
def fresh_database(server_url: str, options: str = "") -> Iterator[str]:
    """Create a database of a unique name, give its URL, and drop it with everybody who is still connected."""
    import psycopg
    from psycopg.sql import SQL

    name = f"bothends_test_{uuid.uuid4().hex[:12]}"
    url = urlsplit(server_url)._replace(path=f"/{name}").geturl()
    with psycopg.connect(server_url, autocommit=True) as server:
        server.execute(f'create database "{name}" {options}')
    try:
        yield url
    finally:
        with psycopg.connect(server_url, autocommit=True) as server:
            # `force` ends sessions, but a prepared transaction would still keep the database.
            prepared = server.execute("select gid from pg_prepared_xacts where database = %s", [name]).fetchall()
            if prepared:
                with psycopg.connect(url, autocommit=True) as own:
                    for (gid,) in prepared:
                        own.execute(SQL("rollback prepared {}").format(gid))
            # A logical slot keeps its database too.
            server.execute(
                "select pg_terminate_backend(active_pid, 5000) from pg_replication_slots "
                "where database = %s and active_pid is not null",
                [name],
            )
            server.execute("select pg_drop_replication_slot(slot_name) from pg_replication_slots where database = %s", [name])
            server.execute(f'drop database if exists "{name}" with (force)')


@pytest.fixture
def pg_database(postgresql_url: str) -> Iterator[str]:
    """The URL of an empty database on PostgreSQL 15, dropped after the test."""
    with fresh_database(postgresql_url) as url:
        yield url


@pytest.fixture
def latin1_database(postgresql_url: str) -> Iterator[str]:
    """The same with the encoding LATIN1."""
    with fresh_database(postgresql_url, "encoding 'LATIN1' locale 'C' template template0") as url:
        yield url


@pytest.fixture
def pg18_database(postgresql18_url: str) -> Iterator[str]:
    """The URL of an empty database on PostgreSQL 18, dropped after the test."""
    with fresh_database(postgresql18_url) as url:
        yield url


@pytest.fixture(scope="session")
def session_prefix() -> Iterator[str]:
    """What all topics of this run begin with; those that are left at its end are deleted."""
    prefix = f"test-{uuid.uuid4().hex[:10]}-"
    yield prefix
    if url := os.environ.get(VARIABLES["kafka_url"]):
        from confluent_kafka.admin import AdminClient

        admin = AdminClient({"bootstrap.servers": url.removeprefix("kafka://"), "log_level": 0})
        if left := [topic for topic in admin.list_topics(timeout=HANG_S).topics if topic.startswith(prefix)]:
            for deleted in admin.delete_topics(left, operation_timeout=HANG_S).values():
                deleted.exception()


@pytest.fixture
def topic_prefix(session_prefix: str) -> str:
    """A string that no other test's topics and groups begin with."""
    return f"{session_prefix}{uuid.uuid4().hex[:8]}-"


@pytest.fixture(scope="session")
def orders_files() -> list[Path]:
    """The months of real orders, oldest first; use it with the marker `orders`."""
    return sorted(ORDERS.glob("*.csv.gz"))


@pytest.fixture(autouse=True)
def _import_path_stays() -> Iterator[None]:
    """Takes back what a test has added to ``sys.path``. Alembic adds ``.``, by which a later test would import the modules of
    another test's folder."""
    before = sys.path[:]
    yield
    sys.path[:] = before
