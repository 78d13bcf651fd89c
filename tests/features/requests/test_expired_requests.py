"""The reply "expired" promises that nothing was done."""

from dataclasses import dataclass, replace
from typing import Any

import pytest

from bothends import Permanent, command
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import BeginTransactionCommand, Released
from bothends.message import Record
from tests.engine.worker.conftest import TOPIC, Desk


@command("order.cancel", topic=TOPIC)
@dataclass(frozen=True)
class Cancel:
    order: str


def test_an_expired_request_is_refused_again_after_a_neighbour_has_failed(desk: Desk) -> None:
    def handler(request: Cancel) -> None:
        raise Permanent("no")

    late = desk.record("1", "a", type="order.cancel", version=1, headers=[("ce_deadline", b"2020-01-01T00:00:00Z")])
    failing = desk.record("2", "b", type="order.cancel", version=1)
    assert desk.declare(handler, event=Cancel).deliver(late, failing) == ["processed", "dead"]


def request(desk: Desk) -> Record:
    return desk.record("1", type="order.cancel", version=1, headers=[("ce_deadline", b"2026-01-01T00:00:10Z")])


def set_clock(desk: Desk, second: int) -> None:
    desk._config = replace(desk.config, now=lambda: f"2026-01-01T00:00:{second:02}Z")


def expired(desk: Desk) -> list[bool]:
    return [b"expired" in bytes(result or b"") for (result,) in desk.rows("result", "inbox")]


def test_a_run_that_was_cut_off_before_it_wrote_anything_keeps_it_from_expiring(desk: Desk) -> None:
    calls = []

    def handler(_: Cancel, ctx: Any) -> None:
        calls.append("a gateway that drops copies by itself")
        if len(calls) == 1:
            raise Released("cut off")

    with pytest.raises(Released):
        desk.declare(handler, event=Cancel, effects=True).deliver(request(desk))
    set_clock(desk, 11)
    assert (desk.deliver(request(desk)), expired(desk)) == (["processed"], [False])


def test_no_worker_begins_what_another_is_about_to_refuse(desk: Desk) -> None:
    calls = []
    desk.declare(lambda _, ctx: calls.append("charged"), event=Cancel, effects=True)
    set_clock(desk, 11)
    runner, commands = desk.runner(), FetchedBatchProcessor(desk.config, desk.read(request(desk))).commands()
    runner.connect()
    step = next(commands)
    while not isinstance(step, BeginTransactionCommand):
        step = commands.send(runner.perform(step))
    runner.close()
    set_clock(desk, 9)
    assert (desk.deliver(request(desk)), calls, expired(desk)) == (["processed"], [], [True])


def test_middleware_does_not_get_it(desk: Desk) -> None:
    desk.service.middleware = (lambda event, ctx, call_next: event.order and call_next(event, ctx),)
    set_clock(desk.declare(lambda _: None, event=Cancel), 11)
    assert (desk.deliver(request(desk)), expired(desk)) == (["processed"], [True])
