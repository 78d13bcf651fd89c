"""Workers share the circuit of a handler, go on fetching during a long outage, and recover by themselves."""

from __future__ import annotations

import uuid
from contextlib import closing

from bothends import Retry, Unavailable
from bothends.brokers.memory import MemoryBroker
from bothends.engine.worker import wait_queue_maintenance
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.working import fast_time, lag, publish, working
from tests.waiting import until, until_none_left


@fast_time
def test_all_workers_park_what_comes_and_then_each_message_runs_once(sqlite_store, monkeypatch):
    is_down = [True]
    refused = []

    def handler(event, ctx):
        if is_down[0]:
            refused.append(ctx.message.id)
            raise Unavailable("stripe")
        desk.note(ctx)

    monkeypatch.setattr(wait_queue_maintenance, "PAUSING_KEYS", 20)
    with closing(Desk(sqlite_store)) as desk, closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 2)
        desk.declare(handler, retry=Retry(attempts=1), concurrency=1)
        with working(desk, broker), working(desk, broker):
            publish(broker, desk, [(str(n), f"k{n % 40}") for n in range(60)])
            until(lambda: len(desk.rows("id", "parked")) == 60)
            publish(broker, desk, [(str(n), f"k{n % 40}") for n in range(60, 80)])
            probed = len(refused)
            until(lambda: len(refused) >= probed + 2)
            until(lambda: lag(desk, broker) == 0)
            is_down[0] = False
            until_none_left(lambda: 80 - len(desk.effects()))
        assert len(refused) < 15
        assert sorted(map(int, desk.effects()), key=lambda n: n % 40) == sorted(range(80), key=lambda n: n % 40)
