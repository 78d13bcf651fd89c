"""When a worker acknowledges, seen from the broker."""

from __future__ import annotations

import threading
import uuid
from contextlib import closing
from typing import Any

import pytest

from bothends.brokers.log.subscription import STORE_EVERY_S
from bothends.brokers.memory import MemoryBroker
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.simulated import Stage
from tests.engine.worker.working import fast_time, lag, publish, working
from tests.waiting import HANG_S, until


@fast_time
@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_the_broker_keeps_a_message_however_long_its_transaction_is_open(desk: Desk) -> None:
    """Positions are stored only now and then, so a look right after the handler's start would not see an early one."""
    entered, release = threading.Event(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        entered.set()
        assert release.wait(HANG_S)

    desk.declare(handler, timeout_s=HANG_S)
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "k")])
        with working(desk, broker):
            assert entered.wait(HANG_S)
            assert Stage.current is not None
            Stage.current.wait(5 * STORE_EVERY_S)
            committed, kept = desk.effects(), lag(desk, broker)
            release.set()
            assert (committed, kept) == ([], 1), "acknowledged before the commit"
            until(lambda: lag(desk, broker) == 0)
            assert desk.effects() == ["1"]
