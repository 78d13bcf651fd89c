"""A waiting message is not begun if it has never run, or if none of its runs can have had an effect."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import pytest

from bothends import Limit, NotSent, Retry, Unavailable
from bothends.features.limits.gate import limit_gates
from bothends.stores.common.begun import WaitingMessageRunHistory, select_not_begun


def not_begun(desk):
    rows = desk.rows("source, id, history, crashes, redrives", "parked")
    waiting = [WaitingMessageRunHistory((source, id), *rest) for source, id, *rest in rows]
    return sorted(id for _, id in desk.run(select_not_begun(desk.store, desk.config.number, waiting)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([NotSent()], ["a1", "a2"]),
        ([Unavailable("bank", not_sent=True), NotSent(), Unavailable("bank", not_sent=True)], ["a1", "a2"]),
        ([Unavailable("bank")], ["a2"]),
        ([Unavailable("bank"), Unavailable("bank", not_sent=True)], ["a2"]),
        ([NotSent(), ValueError('"not_sent": true}]')], ["a2"]),
    ],
)
def test_every_run_must_have_ended_without_an_effect(desk, errors, expected):
    left = list(errors)

    def handle(event, ctx):
        raise left.pop(0)

    desk.declare(handle, retry=Retry(attempts=None))
    desk.deliver(desk.record("a1", "a"), desk.record("a2", "a"))
    while left:
        desk.retry_keys(forward_s=300)
    assert not_begun(desk) == expected


def test_an_earlier_outside_call_of_the_run_counts(desk):
    def refuse(key):
        raise NotSent

    def handle(event, ctx):
        if event.order == "a":
            ctx.once("reserve", lambda key: "done", result=str)
        ctx.once("charge", refuse, result=str)

    desk.declare(handle, effects=True)
    desk.deliver(desk.record("a1", "a"), desk.record("b1", "b"))
    assert not_begun(desk) == ["b1"]


def test_a_run_that_a_neighbour_has_rolled_back_counts(desk):
    def handle(event, ctx):
        desk.note(ctx)
        if event.order == "b":  # ends the whole transaction, so that no savepoint helps
            ctx.connection.execute(
                "rollback" if desk.store.dialect.has_server else "insert or rollback into stock default values"
            )

    desk.declare(handle, limit=Limit("tenant", rate="100/h", by=lambda event: 1))
    config = replace(desk.config, gates=limit_gates(desk.consumer))
    config.batch_sizer.record_call("order.placed", 0.0)
    with closing(desk.runner(config)) as runner:
        desk.deliver(*(desk.record(f"{key}1", key) for key in "abc"), runner=runner)
    assert desk.rows("id", "parked") == [("a1",), ("b1",), ("c1",)]
    assert not_begun(desk) == ["c1"]


def test_a_run_in_progress_counts(desk):
    def handle(event, ctx):
        raise NotSent

    desk.declare(handle)
    desk.deliver(desk.record("a1", "a"))
    desk.run(desk.store.inbox.mark_start(desk.config.number, "other", '[["orders","a1"]]', alone=False, crashes=0, replaces=()))
    assert not_begun(desk) == []
