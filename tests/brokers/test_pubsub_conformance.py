"""Pub/Sub under the suite that is shipped to users."""

import uuid
from contextlib import ExitStack, closing, contextmanager

import pytest

from bothends.brokers import open_broker
from bothends.brokers.pubsub.client import PubSubClient, PubSubSettings
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.testing.conformance.queue_brokers import QueueConformance
from tests.brokers.basics import slow_except_queue_basics
from tests.brokers.test_pubsub_front import Front


def _call(broker, method, request):
    """Makes a request of the SDK as it is, with the endpoint and the credentials of the broker's URL."""
    with closing(PubSubClient(PubSubSettings(broker.url, {}))) as client:
        return client.call(method, "", request, 60)


@slow_except_queue_basics
class TestPubSub(QueueConformance):
    too_large = 10_000_000

    @pytest.fixture
    def broker(self, pubsub_url, request):
        """Google's emulator changes no labels, so the test of owners gets a front that does."""
        with ExitStack() as stack:
            if "emulator=true" in pubsub_url and request.node.originalname == "test_a_queue_belongs_to_one_database":
                pubsub_url = stack.enter_context(closing(Front(pubsub_url))).url
            yield stack.enter_context(closing(open_broker(pubsub_url, wait_s=0.3)))

    @pytest.fixture
    def hasty(self, pubsub_url):
        with closing(open_broker(pubsub_url, wait_s=0.3, lease_s=self.lease_s)) as broker:
            yield broker

    def write(self, broker, topic, bodies):
        _call(
            broker,
            "publish",
            {"topic": PubSubSettings(broker.url, {}).topic(topic), "messages": [{"data": one} for one in bodies]},
        )

    @contextmanager
    def foreign_queue(self, broker, bodies):
        target, name = PubSubSettings(broker.url, {}), f"conformance-{uuid.uuid4().hex}"
        path = target.subscription(ConsumerQueueId("", f"queue:{name}"))
        broker.create_topic(name, 1)
        _call(broker, "create_subscription", {"name": path, "topic": target.topic(name)})
        try:
            self.write(broker, name, bodies)
            yield f"queue:{name}"
        finally:
            _call(broker, "delete_subscription", {"subscription": path})
            broker.delete_topic(name)

    def limit_deliveries(self, broker, group, topic, most):
        target = PubSubSettings(broker.url, {})
        policy = {"dead_letter_topic": target.topic(topic), "max_delivery_attempts": most}
        _call(
            broker,
            "update_subscription",
            {
                "subscription": {"name": target.subscription(ConsumerQueueId(group, topic)), "dead_letter_policy": policy},
                "update_mask": {"paths": ["dead_letter_policy"]},
            },
        )
