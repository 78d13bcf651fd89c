"""Two deployments with one service name on one broker, each with its own database: only one may have the consumer group."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends import ConfigError, Service
from bothends.admin.consumers import detach
from bothends.brokers.contract import Broker, DatabaseId
from bothends.engine.repairs.audit import AuditActor
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import run
from tests.engine.worker.conftest import Desk, prepared
from tests.engine.worker.working import Run, fast_time, publish
from tests.waiting import until

pytestmark = [fast_time, pytest.mark.slow]


@pytest.fixture
def broker(each_broker: Broker) -> Broker:
    return each_broker


@pytest.fixture
def deploy(tmp_path: Path, topic_prefix: str) -> Iterator[Callable[[str], Desk]]:
    """A deployment of the same service on the SQLite file of that name, which is made where it is missing."""
    desks: list[Desk] = []
    name = f"shop-{uuid.uuid4().hex[:12]}"

    def make(file: str) -> Desk:
        url = f"sqlite:///{tmp_path}/{file}"
        desk = Desk(open_store(url) if (tmp_path / file).exists() else prepared(url))
        desks.append(desk)
        desk.service = Service(name)
        desk.declare(lambda event, ctx: desk.note(ctx), topic=f"{topic_prefix}orders")
        return desk

    yield make
    for desk in desks:
        desk.close()


def add(broker: Broker, desk: Desk, first: int, last: int) -> None:
    publish(broker, desk, [(str(n), f"k{n}") for n in range(first, last)], desk.consumer.topics[0])


def refusal(desk: Desk, broker: Broker, **options: Any) -> str:
    run = Run(desk, broker, **options)
    until(run.failed)
    with pytest.raises(ConfigError) as refused:
        run.stop()
    return str(refused.value)


def test_the_second_database_is_refused_and_the_first_gets_every_event(broker: Broker, deploy: Callable[[str], Desk]) -> None:
    production, staging = deploy("production.db"), deploy("staging.db")
    add(broker, production, 0, 20)
    first = Run(production, broker, member="m-0")
    until(lambda: len(production.effects()) == 20)
    said = refusal(staging, broker, member="m-1")
    assert "production.db" in said
    assert "staging.db" in said
    assert "group_prefix" in said
    assert "--adopt" in said
    add(broker, production, 20, 40)
    until(lambda: len(production.effects()) == 40)
    first.stop()
    assert staging.effects() == []
    other = Run(staging, broker, prefix="staging_")  # the way out that the refusal names
    until(lambda: len(staging.effects()) == 40)
    other.stop()


def test_of_two_that_start_together_one_gets_every_event(
    broker: Broker, deploy: Callable[[str], Desk], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither sees the other before it joins: the look at the start is taken away here."""
    monkeypatch.setattr(broker, "claim", lambda *_, **__: None)
    desks = deploy("a.db"), deploy("b.db")
    runs = [Run(desk, broker) for desk in desks]
    until(lambda: any(run.failed() for run in runs))
    add(broker, desks[0], 0, 40)
    until(lambda: max(len(desk.effects()) for desk in desks) == 40)
    assert min(len(desk.effects()) for desk in desks) == 0
    assert sorted(type(run.error) for run in runs if run.failed()) == [ConfigError]
    for one in runs:
        if not one.failed():
            one.stop()


@pytest.mark.needs("postgresql")
def test_a_database_is_the_same_under_another_name_and_its_copy_is_not(pg_database: str) -> None:
    store = open_store(pg_database)
    apply(store)
    url, _, name = pg_database.rpartition("/")

    def identity(of: str) -> str:
        connection = open_store(f"{url}/{of}").connect()
        try:
            return str(run(store.inbox.database(), connection))
        finally:
            connection.close()

    before = identity(name)
    with psycopg.connect(f"{url}/postgres", autocommit=True) as server:
        server.execute(f'create database "{name}_copy" template "{name}"')
        try:
            server.execute(f'alter database "{name}" rename to "{name}_renamed"')
            assert identity(f"{name}_renamed") == before
            server.execute(f'alter database "{name}_renamed" rename to "{name}"')
            assert identity(f"{name}_copy") != before
            connection = store.connect()
            run(detach(store.admin, "shop", AuditActor("anna")), connection)
            connection.close()
            assert identity(name) == identity(name) != before
        finally:
            server.execute(f'drop database "{name}_copy"')


def test_a_copied_file_is_another_database_and_adopt_is_the_way_for_a_moved_one(
    broker: Broker, deploy: Callable[[str], Desk], tmp_path: Path
) -> None:
    production = deploy("production.db")
    add(broker, production, 0, 10)
    first = Run(production, broker)
    until(lambda: len(production.effects()) == 10)
    production.sql(f"vacuum into '{tmp_path}/copy.db'")
    copy = deploy("copy.db")
    assert "copy.db" in refusal(copy, broker)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bothends.brokers.kafka._GROUP_EMPTY_S", 0.0)  # this member is not about to leave
        with pytest.raises(ConfigError, match="live members"):
            broker.claim(production.consumer.name, DatabaseId("copy", "copy.db"), adopt=True)
    first.stop()
    add(broker, copy, 10, 20)
    moved = Run(copy, broker, adopt=True)
    until(lambda: len(copy.effects()) == 20)
    moved.stop()
    assert "copy.db" in refusal(production, broker)
    again = Run(copy, broker)  # once was enough
    again.stop()


def test_a_snapshot_is_told_apart_by_detach(broker: Broker, deploy: Callable[[str], Desk]) -> None:
    """It has the identity of its original, down to the inode: here the original itself stands for it."""
    snapshot = deploy("production.db")
    add(broker, snapshot, 0, 10)
    first = Run(snapshot, broker)
    until(lambda: len(snapshot.effects()) == 10)
    first.stop()
    assert "`bothends consumers detach`" in refusal(snapshot, broker, prefix="staging_")
    snapshot.run(detach(snapshot.store.admin, "shop", AuditActor("anna")))
    assert "belongs to the database" in refusal(snapshot, broker)
    add(broker, snapshot, 10, 20)
    own = Run(snapshot, broker, prefix="staging_")
    until(lambda: len(snapshot.effects()) == 20)
    own.stop()
    assert sorted(snapshot.effects(), key=int) == [str(n) for n in range(20)]


def test_a_copy_with_a_prefix_has_a_group_of_its_own_and_repeats_nothing(
    broker: Broker, deploy: Callable[[str], Desk], tmp_path: Path
) -> None:
    production = deploy("production.db")
    add(broker, production, 0, 10)
    first = Run(production, broker)
    until(lambda: len(production.effects()) == 10)
    first.stop()
    production.sql(f"vacuum into '{tmp_path}/copy.db'")
    add(broker, production, 10, 20)
    copy = deploy("copy.db")
    runs = [Run(copy, broker, prefix="staging_"), Run(production, broker)]
    until(lambda: len(copy.effects()) >= 20 and len(production.effects()) == 20)
    for run_ in runs:
        run_.stop()
    assert sorted(copy.effects(), key=int) == [str(n) for n in range(20)]
