"""A node of RabbitMQ that is killed, or short of memory, while messages are published and read."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing
from bothends.errors import Blame, PublishError
from bothends.stores import Store
from bothends.testing.conformance.members import CollectingTestConsumer, log_of, numbered
from tests.brokers.nodes import Node, RabbitMQNode
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.needs("amqp"), pytest.mark.slow]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with RabbitMQNode(tmp_path) as node:
        node.up()
        yield node


@pytest.fixture
def broker(node: Node, groups_store: Store) -> Iterator[Broker]:
    broker = open_broker(node.url)
    yield broker.grouped(groups_store)
    broker.close()


def is_whole(broker: Broker, topic: str) -> bool:
    """A node that has just started answers before its streams are there."""
    try:
        return bool(broker.lag("nobody", [topic]))
    except PublishError as error:
        if error.blame is not Blame.BROKER:  # nobody may take its topics for missing
            raise
        return False


def test_what_was_confirmed_survives_a_kill_and_everybody_goes_on(node: Node, broker: Broker, topic_prefix: str) -> None:
    # RabbitMQ 3.10 forgets the first stream that it ever had when it is killed within seconds of its declaration.
    with closing(open_broker(node.url)) as first:
        first.create_topic("first", 1)
    node.stop()
    node.up()
    topic, keys = f"{topic_prefix}killed", 11
    broker.create_topic(topic, 3)
    reader, publisher = CollectingTestConsumer(broker, f"{topic_prefix}stock", topic), broker.publisher("test")
    confirmed: set[int] = set()
    sent = 0

    def step() -> int:
        """One more batch, and what has come meanwhile. Nothing of it is made anew after a kill."""
        nonlocal sent
        if publisher.pending() < 5000:
            publisher.send(sent, numbered(topic, sent * 50, sent * 50 + 50, keys=keys))
            sent += 1
        confirmed.update(batch for batch, failures in publisher.poll(0.05) if not failures)
        reader.ack(reader.poll())
        return len(confirmed)

    for _ in range(2):
        goal = len(confirmed) + 40
        until(lambda goal=goal: step() >= goal)
        before = set(confirmed)
        node.kill()
        node.up()
        until(lambda: is_whole(broker, topic))
        there = {int(record.value or b"") // 50 for record in log_of(broker, topic)}
        assert before <= there
    until(lambda: [step()] and not publisher.pending())
    publisher.close(HANG_S)
    numbers = range(sent * 50)
    until(lambda: reader.poll() is not None and len({r.value for r in reader.records}) == len(numbers))
    firsts: dict[bytes | None, list[int]] = defaultdict(list)
    for record in reader.records:
        if int(record.value or b"") not in firsts[record.key]:
            firsts[record.key].append(int(record.value or b""))
    assert firsts == {b"k%d" % key: [n for n in numbers if n % keys == key] for key in range(keys)}, "copies may come, in order"
    reader.close()


def test_a_server_that_neither_accepts_nor_refuses(node: Node, broker: Broker, topic_prefix: str) -> None:
    """broker-that-neither-accepts-nor-refuses: short of memory, RabbitMQ stops reading from publishers."""
    topic = f"{topic_prefix}blocked"
    broker.create_topic(topic, 1)
    relays: Any = open_broker(node.url)
    records = relays.open_records()
    assert records.append(numbered(topic, 0, 10), HANG_S) == {}
    node.control("set_vm_memory_high_watermark", "0")
    try:
        batch: list[Outgoing] = numbered(topic, 10, 60)

        def refusal(request: Callable[[], object]) -> str:
            """It cannot say why if its time is over before the server's notice has come."""
            with pytest.raises(PublishError) as refused:
                request()
            return str(refused.value)

        until(lambda: "is blocking publishers" in refusal(lambda: records.append(batch, 0.1)))
        until(lambda: "is blocking publishers" in refusal(lambda: relays.ping(1.0)))
        reader = CollectingTestConsumer(broker, f"{topic_prefix}stock", topic)
        reader.read(10)
        reader.ack()
        reader.close()
        broker.ping(HANG_S)
    finally:
        node.control("set_vm_memory_high_watermark", "0.4")
    assert records.append(batch, HANG_S) == {}
    found = [int(record.value or b"") for record in log_of(broker, topic)]
    assert found == list(range(60)), "each once, though it was asked for often"
    relays.ping(HANG_S)
    records.close()
    relays.close()
