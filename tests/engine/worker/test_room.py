"""What may be parked has a limit: a consumer that reaches it pauses, says so, and goes on by itself."""

from __future__ import annotations

import logging
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from bothends import Retry, RetryAfter
from bothends.admin import health, status
from bothends.brokers.contract import Broker
from bothends.brokers.memory import MemoryBroker
from bothends.core.capacity import ParkedMessageLimits
from bothends.testing.clock import earlier
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.looking import assigned, paused, unacknowledged
from tests.engine.worker.working import fast_time, lag, publish, working
from tests.waiting import until

pytestmark = fast_time


@pytest.fixture
def broker() -> Iterator[Broker]:
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 2)
    yield broker
    broker.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    "room", [ParkedMessageLimits(messages=20), ParkedMessageLimits(bytes=20 * 100)], ids=["messages", "bytes"]
)
def test_a_consumer_pauses_while_too_much_is_parked_and_goes_on_by_itself(
    desk: Desk, broker: Broker, room: ParkedMessageLimits, caplog: pytest.LogCaptureFixture
) -> None:
    broken = [True]

    def handler(event: Any, ctx: Any) -> None:
        if broken[0]:
            raise RetryAfter(3_600)
        desk.note(ctx)

    def findings() -> list[str]:
        rows = desk.run(status.consumer_status(desk.store.admin))
        [mine] = [row for row in rows if row["consumer"] == desk.consumer.name]
        return [finding.what for finding in health.of_consumer(mine) if "stopped fetching new messages" in finding.what]

    def make_retries_due() -> None:
        desk.connection.begin()
        desk.run(earlier(desk.store, "blocked_keys", ["next_at"], 7_200))
        desk.connection.commit()

    caplog.set_level(logging.INFO)
    desk.declare(handler, retry=Retry(attempts=None), concurrency=1)
    publish(broker, desk, [(str(n), f"k{n}") for n in range(25)])
    with working(desk, broker, room=room) as worker:
        until(lambda: assigned(worker) == paused(worker) != set())
        assert findings()
        until(lambda: not unacknowledged(worker))
        taken = len(desk.rows("id", "parked"))
        until(lambda: lag(desk, broker) == 25 - taken)
        publish(broker, desk, [(str(n), f"k{n}") for n in range(25, 60)])
        for tried in (2, 3):
            make_retries_due()
            until(lambda tried=tried: set(desk.rows("attempts", "parked")) == {(tried,)})
        assert (lag(desk, broker), len(desk.rows("id", "parked"))) == (60 - taken, taken), "nothing comes in"

        broken[0] = False
        make_retries_due()
        until(lambda: lag(desk, broker) == 0 and not desk.rows("id", "parked"))
        assert not paused(worker)
        assert not findings()
    assert sorted(map(int, desk.effects())) == list(range(60))
    told = [getattr(record, "event", "") for record in caplog.records]
    assert [event for event in told if "parked" in event] == ["too_much_parked", "room_for_parked"]


def test_a_tenth_must_be_free_before_a_consumer_goes_on() -> None:
    room = ParkedMessageLimits(messages=100, bytes=1_000)
    assert not room.is_full(99, 999, was_full=False)
    assert room.is_full(100, 0, was_full=False)
    assert room.is_full(0, 1_000, was_full=False)
    assert room.is_full(90, 0, was_full=True)
    assert not room.is_full(89, 899, was_full=True)
