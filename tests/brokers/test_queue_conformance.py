"""The memory queue under the suite that is shipped to users."""

import os
import subprocess
import sys
import uuid
from contextlib import contextmanager

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.testing.conformance.queue_brokers import QueueConformance


class TestMemoryQueue(QueueConformance):
    lease_s = 0.5

    @pytest.fixture
    def broker(self, topic_prefix):
        broker = open_broker(f"memqueue://{topic_prefix}")
        yield broker
        broker.close()

    @pytest.fixture
    def hasty(self, broker):
        broker.server.lease_s = self.lease_s
        return broker

    def write(self, broker, topic, bodies):
        broker.server.send(topic, [Outgoing(topic, None, body, []) for body in bodies])

    @contextmanager
    def foreign_queue(self, broker, bodies):
        name = f"queue:{uuid.uuid4().hex}"
        broker.server.declare(ConsumerQueueId("", name), ordered=False)
        broker.server.send(name, [Outgoing(name, b"key", body, []) for body in bodies])
        yield name

    def limit_deliveries(self, broker, group, topic, most):
        broker.server.declare(ConsumerQueueId(group, topic), deliveries_max=most)


@pytest.mark.slow
def test_the_order_of_the_tests_is_the_same_in_every_process() -> None:
    """pytest-xdist refuses to run if its processes collect different orders."""
    listing = f"from {__name__} import TestMemoryQueue; print(*vars(TestMemoryQueue))"
    orders = {
        subprocess.check_output([sys.executable, "-c", listing], env=os.environ | {"PYTHONHASHSEED": str(seed)})
        for seed in range(6)
    }
    assert len(orders) == 1
