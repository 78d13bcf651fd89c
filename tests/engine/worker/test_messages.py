"""Handlers of a service whose `relay_source` is `message`: what they emit goes into PostgreSQL's log alone."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from bothends import InvalidEvent
from bothends.base.codecs.cloudevents import unpack_attributes
from bothends.base.ids import derived_id
from bothends.stores import Store
from tests.engine.worker.conftest import Booked, Desk, Placed
from tests.stores.logs import Log

pytestmark = pytest.mark.needs("postgresql")


@pytest.fixture
def log(pg_store: Store) -> Iterator[Log]:
    with closing(Log(pg_store.url)) as found:
        yield found


@pytest.fixture
def desk(pg_store: Store) -> Iterator[Desk]:
    found = Desk(pg_store)
    found.service.outbox.tell("message")
    yield found
    found.connection.close()


def stored(desk: Desk) -> list[Any]:
    return desk.sql(f"select id from {desk.table('outbox')} where source = :source", source=desk.service.name)


def by_message(desk: Desk, *orders: str) -> list[str]:
    runner = desk.runner(replace(desk.config, by_message=True))
    try:
        return desk.deliver(*(desk.record(order, order) for order in orders), runner=runner)
    finally:
        runner.close()


def test_emitted_messages_commit_with_the_effect_and_derive_their_ids(desk: Desk, log: Log) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        desk.service.outbox.add(ctx, Booked(event.order), topic="copies.events")
        if event.order == "bad":
            raise ValueError
        desk.note(ctx)

    desk.declare(handler)
    assert by_message(desk, "a", "bad", "c") == ["processed", "parked", "processed"]
    rows = log.read()
    assert [(row[0].decode(), row[3]) for row in rows] == [
        (derived_id("orders", order, desk.consumer.name, n), ("bookings.events", "copies.events")[n])
        for order in "ac"
        for n in (0, 1)
    ]
    assert [unpack_attributes(row[9])["causationid"] for row in rows] == ["a", "a", "c", "c"]
    assert stored(desk) == []
    assert by_message(desk, "a") == ["duplicate"]
    assert log.read() == []


def test_a_single_emitted_message_goes_into_the_log(desk: Desk, log: Log) -> None:
    desk.declare(lambda event, ctx: ctx.emit(Booked(event.order)))
    assert by_message(desk, "a") == ["processed"]
    assert len(log.read()) == 1


@pytest.mark.parametrize("option", [{"id": "mine"}, {"delay": timedelta(hours=1)}])
def test_what_needs_a_table_is_refused_where_it_is_emitted(desk: Desk, log: Log, option: dict[str, Any]) -> None:
    refused: list[Exception] = []

    def handler(event: Placed, ctx: Any) -> None:
        try:
            desk.service.outbox.add(ctx, Booked(event.order), **option)
        except InvalidEvent as error:
            refused.append(error)
        desk.note(ctx)

    desk.declare(handler)
    assert by_message(desk, "a") == ["processed"]
    assert len(refused) == 1
    assert desk.effects() == ["a"]
    assert log.read() == []
