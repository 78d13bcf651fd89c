"""Order needs no exclusive reader: three workers of one consumer each read the whole log, with failures and parked keys, and
each effect happens once and in order. So no mistake of a group or a lease can cost more than time."""

from __future__ import annotations

import random
import uuid
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from bothends import Retry
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Lag, Subscription
from bothends.stores import Store
from tests.engine.worker.conftest import Desk, Placed
from tests.engine.worker.working import Run, fast_time, publish
from tests.waiting import until

pytestmark = [fast_time, pytest.mark.slow]

MESSAGES, KEYS, FAILING = 1_500, 40, 0.03


class Overlapping:
    """Gives each subscription a group of its own, so that positions keep nobody out."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.members = 0

    def subscribe(self, group: str, topics: Sequence[str], **options: Any) -> Subscription:
        self.members += 1
        return self._broker.subscribe(f"{group}-{self.members}", topics, **options)

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]:
        return []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._broker, name)


@pytest.fixture
def topic() -> str:
    return f"overlap-{uuid.uuid4().hex}"


@pytest.fixture(
    params=["memory", "embedded", *(pytest.param(name, marks=pytest.mark.needs(name)) for name in ("redis", "amqp", "kafka"))]
)
def broker(request: pytest.FixtureRequest, store: Store, tmp_path: Path, topic: str) -> Iterator[Broker]:
    urls = {"memory": f"memory://{uuid.uuid4().hex}", "embedded": f"embedded:///{tmp_path}/events.log"}
    opened = open_broker(urls.get(request.param) or request.getfixturevalue(f"{request.param}_url"))
    broker = opened.grouped(store)
    broker.create_topic(topic, 4)
    yield broker
    broker.delete_topic(topic)
    opened.close()


def test_three_workers_that_each_read_everything(desk: Desk, broker: Broker, topic: str) -> None:
    draw, failing = random.Random(3), random.Random(5)
    made: dict[int, int] = defaultdict(int)
    messages = []
    for _ in range(MESSAGES):
        key = draw.randrange(KEYS)
        messages.append((f"{key}.{made[key]}", f"k{key}"))
        made[key] += 1
    publish(broker, desk, messages, topic)

    def handler(event: Placed, ctx: Any) -> None:
        if failing.random() < FAILING:
            raise ValueError("now and then")
        desk.note(ctx)

    def count() -> int:
        return desk.sql("select count(*) from log where consumer = :name", name=desk.service.name)[0][0]

    desk.declare(handler, topic=topic, retry=Retry(attempts=None, first_s=0.02, factor=1.0))
    overlapping: Any = Overlapping(broker)
    runs = []
    try:
        for done in range(0, MESSAGES + 1, MESSAGES // 10):  # in steps: on a busy machine the whole takes as long as a hang
            until(lambda least=done: count() >= least)
            if len(runs) < 3:  # the later ones begin at the start, where the first has been
                runs.append(Run(desk, overlapping))
    finally:
        for run in runs:
            run.stop()
    assert overlapping.members == 3
    order = defaultdict(list)
    for effect in desk.effects():
        key, number = map(int, effect.split("."))
        order[key].append(number)
    assert order == {key: list(range(count)) for key, count in made.items()}
