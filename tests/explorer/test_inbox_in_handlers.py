"""A worker's handler that uses ``service.inbox`` for a key of its own raises no false alarm."""

from __future__ import annotations

from typing import Any

import pytest

from bothends import Service
from bothends.explorer import explore
from bothends.testing import Harness
from tests.explorer.planted.events import Paid

EVENTS = [Paid("1001"), Paid("1002")]
TABLE, GIVE = "create table gifts (units integer)", "insert into gifts values (2)"
pytestmark = [
    pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"]),
    pytest.mark.parametrize("store", ["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))]),
    pytest.mark.slow,
]


def shop(is_async: bool) -> Service:
    service = Service("shop")

    def give(paid: Paid, ctx: Any) -> None:
        if service.inbox.add(ctx, "first-order", id="ada", result=paid.units):
            ctx.connection.execute(GIVE)
        assert service.inbox.result(ctx, "first-order", id="ada", type=int) == 2

    async def give_async(paid: Paid, ctx: Any) -> None:
        if await service.inbox.add_async(ctx, "first-order", id="ada", wait=False):
            await ctx.connection.execute(GIVE)

    handler: Any = give_async if is_async else give
    service.consumer("gifts").handle(Paid)(handler)
    return service


def start(db: Any) -> None:
    db.execute(TABLE)


def test_a_handler_that_uses_the_inbox_itself_raises_no_false_alarm(
    is_async: bool, store: str, request: pytest.FixtureRequest
) -> None:
    url = None if store == "sqlite" else request.getfixturevalue("postgresql_url")
    report = explore(shop(is_async), EVENTS, start=start, database=url)
    assert report.ok, str(report)
    assert report.complete
    assert not [note for note in report.notes if not note.startswith("open before")]


def test_a_handler_that_uses_the_inbox_itself_has_one_effect_in_a_harness(
    is_async: bool, store: str, request: pytest.FixtureRequest
) -> None:
    service = shop(is_async)
    url = None if store == "sqlite" else request.getfixturevalue("pg_database")
    with Harness(service, database=url, deliver_twice=True) as harness:
        db = harness.connection()
        start(db)
        db.execute("begin")
        for paid in EVENTS:
            service.outbox.add(db, paid)
        db.execute("commit")
        harness.settle()
        assert harness.dead == []
        assert db.execute("select units from gifts").fetchall() == [(2,)]
