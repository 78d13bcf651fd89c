"""One ordinary delivery on PostgreSQL needs no more round trips and Python calls than it does today."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import psycopg
import pytest

import bothends
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.stores import Store
from tests.engine.worker.conftest import Desk, Placed

pytestmark = pytest.mark.needs("postgresql")

SOURCE = str(Path(bothends.__file__).parent)
WARM_UP = 8
"""Deliveries after which the statements are prepared, and all caches are filled."""


def plain(event: Placed, ctx: Any) -> None:
    ctx.connection.execute("insert into log (id) values (%s)", [ctx.message.id])


def with_effects(event: Placed, ctx: Any) -> None:
    ctx.once("charge", lambda key: "paid", result=str)
    ctx.begin().execute("insert into log (id) values (%s)", [ctx.message.id])


def count(work: Callable[[], object]) -> tuple[int, int]:
    """Returns the round trips, and the calls of functions in bothends' own source. A generator counts once, since how often it
    is resumed depends on the server's timing."""
    round_trips = 0
    frames: set[FrameType] = set()

    def note(frame: FrameType, event: str, _: object) -> None:
        nonlocal round_trips
        code = frame.f_code
        if event == "call" and code is psycopg.Connection.wait.__code__:
            round_trips += 1
        elif event == "call" and code.co_filename.startswith(SOURCE):
            frames.add(frame)

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(before)
    return round_trips, len(frames)


@pytest.mark.parametrize(("handler", "round_trips", "calls_max"), [(plain, 3, 235), (with_effects, 6, 376)])
def test_a_delivery_has_a_budget(pg_store: Store, handler: Callable[..., None], round_trips: int, calls_max: int) -> None:
    """The round trips are the start marker with BEGIN and the admission, the handler's statement, and the check with COMMIT.
    With effects the marker travels alone, and ``ctx.once`` adds two. Lower ``calls_max`` when the path gets shorter."""
    desk = Desk(pg_store).declare(handler, effects=handler is with_effects)
    runner = desk.runner()
    try:
        for number in range(WARM_UP):
            desk.deliver(desk.record(str(number)), runner=runner)
        record = desk.record("counted")
        counted_trips, calls = count(lambda: runner.drive(FetchedBatchProcessor(runner.config, desk.read(record)).commands()))
        assert ("counted", "p") in desk.rows("id, cast(state as text)", "inbox")
        assert counted_trips == round_trips
        assert calls <= calls_max
        prepared = runner.connection.driver.execute("select statement from pg_prepared_statements").fetchall()
        assert len(prepared) == (4 if handler is plain else 6)  # all but BEGIN and COMMIT
    finally:
        runner.close()
        desk.close()
