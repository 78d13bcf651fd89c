"""Every Python and shell block of README and docs runs, in the order in which a reader meets it."""

import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from bothends.brokers import open_broker
from tests.docs.manual import pages
from tests.docs.pages import ROOT, Block, blocks
from tests.docs.running import Reader

ELSEWHERE = {
    "docs/how-to/docker-compose.md": "tests/docs/test_recipe_containers.py",
    "docs/how-to/kubernetes.md": "tests/docs/test_recipe_containers.py",
    "docs/how-to/django-tests.md": "tests/django/test_guide.py",
    "docs/how-to/celery.md": "tests/celery/test_guide.py",
    "docs/reference/celery.md": "tests/celery/test_guide.py",
    "docs/how-to/django.md": "tests/django/test_guide.py",
    "docs/how-to/django-tasks.md": "tests/django/test_tasks.py",
    "docs/how-to/queues.md": "tests/brokers/test_sqs_guide.py",
    "docs/reference/sqs.md": "tests/brokers/test_sqs_guide.py",
    "docs/reference/pubsub.md": "tests/brokers/test_pubsub_guide.py",
    "docs/reference/service-bus.md": "tests/brokers/test_servicebus_pages.py",
    "docs/reference/mqtt.md": "tests/brokers/test_mqtt_guide.py",
    "docs/reference/postgresql-broker.md": "tests/docs/test_pages_run.py",  # continues its guide
    "docs/reference/rabbitmq.md": "tests/docs/test_pages_run.py",  # continues its guide
    "docs/reference/redis.md": "tests/docs/test_pages_run.py",  # continues its guide
}
POSTGRESQL = (
    "postgresql://postgres@localhost/shop",
    "postgresql+psycopg://postgres@localhost/shop",
    "postgresql+asyncpg://postgres@localhost/shop",
)
KAFKA = "kafka://localhost:9092"
AMQP = "amqp://guest:guest@localhost"
REDIS = "redis://localhost:6379"
REGISTRY = "http://localhost:8081"
TOPICS = ("shop.events", "orders.events", "payments.events", "shop.mails")


def _wants(page: list[Block], what: tuple[str, ...]) -> bool:
    return any(url in block.text for block in page for url in what)


def needs_servers(page: Path) -> bool:
    return _wants(blocks(page), (*POSTGRESQL, KAFKA, AMQP, REDIS, REGISTRY))


def _id(page: Path) -> str:
    return page.relative_to(ROOT).as_posix()


def _case(page: Path):
    """Only the two pages that every new user follows are not slow."""
    marks = {"README.md": (), "docs/tutorial.md": pytest.mark.alone}.get(_id(page), pytest.mark.slow)
    return pytest.param(page, id=_id(page), marks=marks)


WITH_CODE = [p for p in pages() if _id(p) not in ELSEWHERE and any(b.language in ("python", "sh") for b in blocks(p))]


@pytest.mark.parametrize("page", [_case(p) for p in WITH_CODE if not needs_servers(p)])
def test_the_page_is_true_on_files(page: Path, tmp_path: Path) -> None:
    with Reader(tmp_path) as reader:
        reader.read(blocks(page))


@pytest.fixture
def group_prefix(kafka_url: str) -> Iterator[str]:
    """What the groups of one page begin with; they are deleted afterwards."""
    prefix = f"doc{uuid.uuid4().hex[:10]}-"
    yield prefix
    from confluent_kafka.admin import AdminClient

    admin = AdminClient({"bootstrap.servers": kafka_url.removeprefix("kafka://"), "log_level": 0})
    groups = [g.group_id for g in admin.list_consumer_groups().result().valid if g.group_id.startswith(prefix)]
    for deleted in admin.delete_consumer_groups(groups).values() if groups else ():
        deleted.exception()


@pytest.mark.parametrize("page", [_case(p) for p in WITH_CODE if needs_servers(p)])
@pytest.mark.durable
def test_the_page_is_true_on_servers(
    page: Path,
    tmp_path: Path,
    pg_database: str,
    kafka_url: str,
    amqp_url: str,
    redis_url: str,
    registry_url: str,
    topic_prefix: str,
    group_prefix: str,
) -> None:
    follow_on_servers(
        blocks(page), tmp_path, pg_database, kafka_url, amqp_url, redis_url, registry_url, topic_prefix, group_prefix
    )


@pytest.mark.slow
@pytest.mark.parametrize("name", ["postgresql-broker.md", "rabbitmq.md", "redis.md"])
@pytest.mark.durable
def test_the_reference_is_true_after_its_guide(
    name: str,
    tmp_path: Path,
    pg_database: str,
    kafka_url: str,
    amqp_url: str,
    redis_url: str,
    registry_url: str,
    topic_prefix: str,
    group_prefix: str,
) -> None:
    both = blocks(ROOT / "docs/how-to" / name) + blocks(ROOT / "docs/reference" / name)
    follow_on_servers(both, tmp_path, pg_database, kafka_url, amqp_url, redis_url, registry_url, topic_prefix, group_prefix)


def follow_on_servers(
    page: list[Block],
    tmp_path: Path,
    pg_database: str,
    kafka_url: str,
    amqp_url: str,
    redis_url: str,
    registry_url: str,
    topic_prefix: str,
    group_prefix: str,
) -> None:
    replace = {url: url.split("://")[0] + "://" + pg_database.split("://")[1] for url in POSTGRESQL}
    replace |= {KAFKA: kafka_url, AMQP: amqp_url, REDIS: redis_url, **{topic: topic_prefix + topic for topic in TOPICS}}
    replace[REGISTRY] = registry_url
    with Reader(
        tmp_path,
        replace=replace,
        hide=[topic_prefix, group_prefix],
        environment={"BOTHENDS_GROUP_PREFIX": group_prefix},
    ) as reader:
        reader.read(page)
    if _wants(page, (AMQP, REDIS)):  # nothing finds these at the end of the run, as it does for Kafka
        broker = open_broker(amqp_url if _wants(page, (AMQP,)) else redis_url)
        for topic in TOPICS:
            broker.delete_topic(topic_prefix + topic)
        broker.close()


@pytest.mark.slow
def test_the_example_of_the_readme_can_be_run_again(tmp_path: Path) -> None:
    """A newcomer does, and each run places an order of its own."""
    page = ROOT / "README.md"
    [example] = [block for block in blocks(page) if block.file == "shop.py"]
    again = [
        Block(_id(page), 0, "sh", command, example.section)
        for command in ("bothends schema apply shop", "python shop.py", "python shop.py")
    ]
    with Reader(tmp_path) as reader:
        reader.read([example, *again])
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        assert db.execute("select id from orders").fetchall() == [(1,), (2,)]
        assert db.execute("select key from bothends_outbox order by seq").fetchall() == [(b"1",), (b"2",)]


@pytest.mark.parametrize(("page", "test"), ELSEWHERE.items())
def test_other_pages_are_run_elsewhere(page: str, test: str) -> None:
    assert (ROOT / page).is_file()
    assert Path(page).name in (ROOT / test).read_text("utf-8")
