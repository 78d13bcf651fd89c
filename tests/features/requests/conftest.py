from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.stores import open_store
from tests.features.requests.bank import Deployment


def on(*brokers: str) -> Any:
    """Runs a test on each of these brokers: the embedded one with SQLite, the others with PostgreSQL."""
    return pytest.mark.parametrize(
        "here",
        [
            pytest.param(name, marks=[] if name == "embedded" else [pytest.mark.needs(name), pytest.mark.needs("postgresql")])
            for name in brokers
        ],
        indirect=True,
    )


@pytest.fixture
def here(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    topic_prefix: str,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Deployment]:
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", topic_prefix[-20:])
    monkeypatch.setattr("bothends.service.requests.caller._IDLE_S", 0.05)
    if request.param == "embedded":
        urls = [f"embedded:///{tmp_path}/events.db", f"sqlite:///{tmp_path}/shop.db", f"sqlite:///{tmp_path}/bank.db"]
    else:
        urls = [request.getfixturevalue(f"{request.param}_url"), *[request.getfixturevalue("pg_database")] * 2]
    made = Deployment(topic_prefix, *urls)
    made.create()
    yield made
    with closing(open_broker(made.broker)) as broker:
        for topic in made.topics:
            broker.delete_topic(topic)
        if request.param in ("amqp", "redis"):
            for group in ("shop.replies", "bank.cards"):
                broker.grouped(open_store(urls[1])).forget(topic_prefix[-20:] + group)
