"""Whether a worker of a consumer is alive is known to ``status`` and ``health``, from the database alone."""

from __future__ import annotations

import logging
import uuid
from collections.abc import Iterator
from functools import wraps
from typing import Any

import pytest

from bothends import Service
from bothends.admin import health
from bothends.admin.status import consumer_status
from bothends.brokers.contract import Broker, DatabaseId, Outgoing
from bothends.brokers.memory import MemoryBroker
from bothends.engine.worker.application_identity import application_of
from bothends.engine.worker.in_flight import WorkerPhase
from bothends.errors import ConfigError
from bothends.stores import Store
from bothends.stores.steps import run
from bothends.testing.conformance.members import publish
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed
from tests.engine.worker.working import fast_time, lag, working
from tests.waiting import until

pytestmark = fast_time

ORDERS = "def reserve(event, ctx): ctx.connection.execute('delete from stock')"


def handler_of(source: str, file: str = "/srv/app.py") -> Any:
    found: dict[str, Any] = {}
    exec(compile(source, file, "exec"), {"__name__": "app"}, found)
    return found.popitem()[1]


@pytest.fixture
def broker() -> Iterator[Broker]:
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 2)
    yield broker
    broker.close()


def status_of(desk: Desk) -> dict[str, Any]:
    mine: dict[str, Any]
    [mine] = [row for row in desk.run(consumer_status(desk.store.admin)) if row["consumer"] == desk.consumer.name]
    return mine


def grow_old(desk: Desk) -> None:
    """No worker has reported for an hour."""
    ago = "clock_timestamp() - interval '1 hour'" if desk.store.dialect.name == "postgresql" else "seen_at - 3600"
    desk.connection.execute(
        desk.store.admin.sql(f"update {{s}}.consumers set seen_at = {ago} where id = :id", id=desk.config.number)
    )


def test_a_worker_at_work_is_alive(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: None)
    grow_old(desk)
    assert not status_of(desk)["worker_alive"]
    with working(desk, broker):
        until(lambda: status_of(desk)["worker_alive"])


def test_a_worker_that_is_refused_is_not_alive(desk: Desk, broker: Broker) -> None:
    """However often it is started again."""
    desk.declare(lambda event, ctx: None)
    grow_old(desk)
    broker.claim(desk.consumer.name, DatabaseId("another", "postgresql://elsewhere/shop"))
    with pytest.raises(ConfigError, match="belongs to the database"), working(desk, broker) as worker:
        until(lambda: worker.in_flight_lock.in_flight.phase is not WorkerPhase.RUNNING)
    assert not status_of(desk)["worker_alive"]


@pytest.mark.slow
def test_two_applications_that_share_a_consumer_are_told(desk: Desk, broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    """A service that was copied, and kept its name, takes events away from the original."""

    def told() -> list[Any]:
        return [record for record in caplog.records if vars(record).get("event") == "consumer_shared"]

    def applications() -> Any:
        return status_of(desk)["applications"]

    caplog.set_level(logging.WARNING)
    desk.declare(handler_of(ORDERS))
    with working(desk, broker):
        until(lambda: len(applications()) == 1)
        [orders] = applications()
        with working(desk.declare(handler_of(ORDERS, "/next/app.py")), broker) as second:
            until(lambda: bool(second._maintenance.applications))
            assert health.of_consumer(status_of(desk)) == []
            assert not told()
            with working(desk.declare(handler_of(ORDERS.replace("reserve", "mail"))), broker):
                until(lambda: bool(told()))
                [shared] = health.of_consumer(status_of(desk))
            assert applications() == [orders]  # so a release leaves no finding behind
    for text in (told()[0].getMessage(), shared.what):
        assert "app.py:mail" in text
        assert "app.py:reserve" in text
    assert shared.where == desk.consumer.name

    for name in ("killed", "mail"):
        desk.run(desk.store.inbox.works_for(desk.config.number, name))
    desk.connection.execute(
        desk.store.admin.sql(
            "update {s}.meta set value = '1000' where name = :name", name=f"application:{desk.config.number}:killed"
        )
    )
    assert applications() == ["mail"]
    assert health.of_consumer(status_of(desk)) == []


def test_an_application_is_known_by_its_handlers() -> None:
    def known(handler: Any, event: type[Any] = Placed) -> str:
        consumer = Service("shop").consumer("stock")
        consumer.handle(event)(handler)
        return application_of(consumer)

    def decorated(handler: Any) -> Any:
        return wraps(handler)(lambda *arguments: handler(*arguments))

    original = known(handler_of(ORDERS))
    assert known(handler_of("# moved\n" + ORDERS.replace(": ", ": 'Reserves.'; "), "/next/app.py")) == original
    assert known(decorated(handler_of(ORDERS))) == original
    assert known(handler_of(ORDERS), Booked) != original
    assert known(handler_of(ORDERS, "/srv/mail.py")) != original
    for word in ("reserve", "stock", "execute"):
        assert known(handler_of(ORDERS.replace(word, "mail"))) != original


@pytest.mark.slow
def test_ignored_types_are_known_whatever_is_in_them(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: None)
    types = ("order.placed", "order.paid", "\u202e", "x" * 1000)
    records = [desk.record(f"m{n}", type=name) for n, name in enumerate(types)]
    publish(broker, [Outgoing(TOPIC, one.key, one.value, list(one.headers)) for one in records])
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    assert status_of(desk)["received_types"] == ["order.placed"]
    assert {one["type"] for one in status_of(desk)["ignored_types"]} == {"order.paid", r"'\u202e'", "x" * 255}


def test_an_idle_worker_does_not_wait_for_who_writes_to_the_file(sqlite_store: Store) -> None:
    desk = Desk(sqlite_store)
    grow_old(desk)
    writer = sqlite_store.connect()
    writer.begin()
    try:
        assert not run(sqlite_store.inbox.consumed(desk.config.number, 0, joined=True), desk.connection).paused
    finally:
        writer.rollback()
        writer.close()
    assert not status_of(desk)["worker_alive"]
    run(sqlite_store.inbox.consumed(desk.config.number, 0, joined=True), desk.connection)
    assert status_of(desk)["worker_alive"]
