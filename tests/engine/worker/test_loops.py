"""A worker and ``service.inbox`` share the rows of a consumer."""

from __future__ import annotations

from typing import Any

import pytest

from bothends import Context, Permanent
from tests.engine.worker.conftest import Desk, Placed


def test_a_message_that_a_loop_has_handled_is_a_copy_for_the_worker(desk: Desk) -> None:
    desk.connection.begin()
    for id, body in (("1", None), ("2", {"order": "o1"}), ("3", {"order": "another"})):
        desk.service.inbox.add(desk.connection.driver, "stock", id=id, source="orders", body=body)
    desk.connection.commit()
    desk.declare(lambda event: None)
    assert desk.deliver(*(desk.record(id) for id in "1234")) == ["duplicate", "duplicate", "conflict", "processed"]


def test_state_says_how_far_a_worker_has_come(desk: Desk) -> None:
    def handler(event: Placed) -> None:
        if error := {"parked": ValueError(), "dead": Permanent("no")}.get(event.order):
            raise error

    states = ["processed", "parked", "dead", "unseen"]
    desk.declare(handler).deliver(*(desk.record(state, state) for state in states[:3]))
    desk.service.database = desk.store.url
    assert [desk.service.inbox.state("stock", id=state, source="orders") for state in states] == states


def test_a_handler_drops_copies_by_a_key_of_its_own(desk: Desk) -> None:
    def handler(event: Placed, ctx: Context[Any]) -> None:
        if desk.service.inbox.add(ctx, "first-order", id=event.order):
            desk.note(ctx)

    desk.declare(handler).deliver(desk.record("1", "a"), desk.record("2", "a"), desk.record("3", "b"))
    assert desk.effects() == ["1", "3"]


@pytest.mark.parametrize("handle", ["ctx", "connection", "batch"])
def test_a_handler_that_adds_its_own_message_is_not_told_that_it_is_a_copy(desk: Desk, handle: str) -> None:
    def handler(_: Any, ctx: Any) -> None:
        id = ctx.messages[-1].id if handle == "batch" else ctx.message.id
        desk.service.inbox.add(ctx if handle == "ctx" else ctx.connection, "stock", id=id, source="orders")

    (desk.declare_batch if handle == "batch" else desk.declare)(handler)
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["parked", "parked"]
    assert all("remove the call" in error for (error,) in desk.rows("error", "parked"))


def test_a_consumer_without_an_inbox_may_add_its_own_messages(desk: Desk) -> None:
    def handler(event: Placed, ctx: Context[Any]) -> None:
        if desk.service.inbox.add(ctx, "stock", id=ctx.message.id, source=ctx.message.source):
            desk.note(ctx)

    desk.declare(handler, inbox=False).deliver(desk.record("1"), desk.record("1"))
    assert desk.effects() == ["1"]


def test_a_batch_handler_is_told_what_to_pass(desk: Desk) -> None:
    desk.declare_batch(lambda _, ctx: desk.service.inbox.add(ctx, "orders", id="a")).deliver(desk.record("1"))
    assert "ctx.session or ctx.connection" in desk.rows("error", "parked")[0][0]
