"""Two workers that call themselves the same: containers with one host name, say, that do not see each other's lock files."""

from __future__ import annotations

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.brokers.log.subscription import LogSubscription
from bothends.errors import Blame, PublishError
from bothends.message import Record
from tests.engine.worker.conftest import Desk
from tests.engine.worker.looking import assigned
from tests.engine.worker.working import Run, fast_time, publish
from tests.waiting import until

pytestmark = fast_time


@pytest.mark.slow
@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_two_workers_with_one_member_name_share_the_work(desk: Desk, each_broker: Broker, topic_prefix: str) -> None:
    """They threw each other out, again and again. Now the one that is thrown out comes back under a name of its own."""
    topic = f"{topic_prefix}orders"
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic)
    runs = [Run(desk, each_broker, member="host-0") for _ in range(2)]
    until(lambda: [len(assigned(run.worker)) for run in runs] == [2, 2])
    publish(each_broker, desk, [(str(n), f"k{n}") for n in range(40)], topic)
    until(lambda: len(desk.effects()) == 40)
    for run in runs:
        run.stop()
    assert sorted(desk.effects(), key=int) == [str(n) for n in range(40)]


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_worker_that_is_thrown_out_before_it_has_a_position_begins_where_its_consumer_says(
    desk: Desk, topic_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It handled the whole history of a topic, for a consumer that begins at the latest event."""
    broker, topic = open_broker(f"memory://{topic_prefix}"), f"{topic_prefix}orders"
    broker.create_topic(topic, 2)
    publish(broker, desk, [(f"old{n}", f"k{n}") for n in range(20)], topic)
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic, start="latest")
    poll, thrown_out = LogSubscription.poll, list[LogSubscription]()

    def throw_out(subscription: LogSubscription, max_records: int, timeout_s: float) -> list[Record]:
        if not thrown_out:
            thrown_out.append(subscription)
            raise PublishError("another process has joined as this member", blame=Blame.BROKER, reason="fenced")
        return poll(subscription, max_records, timeout_s)

    monkeypatch.setattr(LogSubscription, "poll", throw_out)
    run = Run(desk, broker, member="host-0")
    until(lambda: len(assigned(run.worker)) == 2)
    publish(broker, desk, [(f"new{n}", f"k{n}") for n in range(20)], topic)
    until(lambda: len([id for id in desk.effects() if id.startswith("new")]) == 20)
    run.stop()
    assert sorted(desk.effects()) == sorted(f"new{n}" for n in range(20))
    broker.close()
