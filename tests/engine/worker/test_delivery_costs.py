"""One ordinary delivery on PostgreSQL needs no more round trips and statements than it does today."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

import psycopg
import pytest

from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.stores import Store
from tests.engine.worker.conftest import Desk, Placed

pytestmark = pytest.mark.needs("postgresql")

WARM_UP = 8
"""Deliveries after which the statements are prepared, and all caches are filled."""


def plain(event: Placed, ctx: Any) -> None:
    ctx.connection.execute("insert into log (id) values (%s)", [ctx.message.id])


def with_effects(event: Placed, ctx: Any) -> None:
    ctx.once("charge", lambda key: "paid", result=str)
    ctx.begin().execute("insert into log (id) values (%s)", [ctx.message.id])


def round_trips_of(work: Callable[[], object]) -> int:
    round_trips = 0

    def note(frame: FrameType, event: str, _: object) -> None:
        nonlocal round_trips
        round_trips += event == "call" and frame.f_code is psycopg.Connection.wait.__code__

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(before)
    return round_trips


@pytest.mark.parametrize(("handler", "round_trips"), [(plain, 3), (with_effects, 6)])
def test_round_trips_and_statements_of_a_delivery(pg_store: Store, handler: Callable[..., None], round_trips: int) -> None:
    """The round trips are the start marker with BEGIN and the admission, the handler's statement, and the check with COMMIT.
    With effects the marker travels alone, and ``ctx.once`` adds two."""
    desk = Desk(pg_store).declare(handler, effects=handler is with_effects)
    runner = desk.runner()
    try:
        for number in range(WARM_UP):
            desk.deliver(desk.record(str(number)), runner=runner)
        record = desk.record("counted")
        counted_trips = round_trips_of(lambda: runner.drive(FetchedBatchProcessor(runner.config, desk.read(record)).commands()))
        assert ("counted", "p") in desk.rows("id, cast(state as text)", "inbox")
        assert counted_trips == round_trips
        prepared = runner.connection.driver.execute("select statement from pg_prepared_statements").fetchall()
        assert len(prepared) == (4 if handler is plain else 6)  # all but BEGIN and COMMIT
    finally:
        runner.close()
        desk.close()


@pytest.mark.parametrize("cursor_class", [psycopg.Cursor, psycopg.ClientCursor])
def test_savepoints_cost_no_round_trip(pg_store: Store, cursor_class: type[Any]) -> None:
    """Django uses a ``ClientCursor``, whose statements are never prepared."""
    desk = Desk(pg_store).declare(plain)
    runner = desk.runner()
    try:
        runner.connect()
        driver = runner.connection.driver
        driver.use(driver.adapters, cursor_class)
        for number in range(WARM_UP):
            desk.deliver(desk.record(str(number)), runner=runner)
        deliveries = desk.read(*(desk.record(f"counted-{number}") for number in range(20)))
        assert round_trips_of(lambda: runner.drive(FetchedBatchProcessor(runner.config, deliveries).commands())) == 2 + 20
        assert driver.subtransactions == 19
    finally:
        runner.close()
        desk.close()
