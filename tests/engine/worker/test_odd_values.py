"""Values of the application that are valid but unusual."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest

from bothends import NotSent, Permanent, Retry
from bothends.brokers.memory import MemoryBroker
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.working import publish, working
from tests.waiting import until


@dataclass(frozen=True)
class Declined(Permanent):
    code: int


@dataclass(frozen=True)
class Unreachable(NotSent):
    code: int


@pytest.fixture
def broker(desk: Desk) -> Iterator[MemoryBroker]:
    """Has one message."""
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


@pytest.mark.slow
@pytest.mark.parametrize("in_worker", [True, False])
@pytest.mark.parametrize(
    ("kind", "reason", "state"), [(Declined, "permanent", "refused"), (Unreachable, "handler_error", "not_sent")]
)
def test_a_frozen_error_tells_the_outcome_of_a_call(
    desk: Desk,
    broker: MemoryBroker,
    kind: type[Exception],
    reason: str,
    state: str,
    in_worker: bool,
) -> None:
    def call(key: str) -> int:
        raise kind(402)

    def handler(event: Placed, ctx: Any) -> None:
        ctx.once("charge", call, result=int)

    desk.declare(handler, effects=True, retry=Retry(attempts=1))
    if in_worker:
        with working(desk, broker):
            until(lambda: desk.rows("id", "dead_letters"))
    else:
        desk.deliver(desk.record("1"))
    assert (desk.rows("reason", "dead_letters"), desk.rows("state", "effects")) == ([(reason,)], [(state,)])


def test_a_timeout_may_be_a_decimal(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), timeout_s=Decimal("2.5"))
    assert desk.deliver(desk.record("1")) == ["processed"]
