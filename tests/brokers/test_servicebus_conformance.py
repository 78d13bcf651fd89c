"""Runs the conformance suite for queues on Service Bus. Other programs act through the plain SDK."""

import uuid
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

import pytest
from azure.servicebus import ServiceBusMessage

from bothends.brokers.contract import Broker
from bothends.brokers.servicebus import ServiceBusBroker
from bothends.brokers.servicebus.namespace import Namespace
from bothends.testing.conformance.queue_brokers import QueueConformance
from tests.brokers.basics import slow_except_queue_basics


def with_options(url: str, options: str) -> str:
    return f"{url}{'&' if '?' in url else '?'}{options}"


@slow_except_queue_basics
class TestServiceBus(QueueConformance):
    lease_s = 2.0

    @pytest.fixture
    def broker(self, servicebus_url: str, request: pytest.FixtureRequest) -> Iterator[Broker]:
        """The lease belongs to the subscription, so it is set by the broker that makes that."""
        lease_s = self.lease_s if "hasty" in request.fixturenames else 15
        with closing(ServiceBusBroker(with_options(servicebus_url, f"wait_s=0.2&lease_s={lease_s}"))) as broker:
            yield broker

    def write(self, broker: Broker, topic: str, bodies: Sequence[bytes]) -> None:
        with Namespace(broker.url).client(10) as client, client.get_topic_sender(topic, keep_alive=0) as sender:
            sender.send_messages([ServiceBusMessage(body, session_id="other") for body in bodies])

    @contextmanager
    def foreign_queue(self, broker: Broker, bodies: Sequence[bytes]) -> Iterator[str]:
        name, namespace = f"conformance-{uuid.uuid4().hex[:12]}", Namespace(broker.url)
        with namespace.management() as admin:
            admin.create_queue(name)
            try:
                with namespace.client(10) as client, client.get_queue_sender(name, keep_alive=0) as sender:
                    sender.send_messages([ServiceBusMessage(body) for body in bodies])
                yield f"queue:{name}"
            finally:
                admin.delete_queue(name)

    def limit_deliveries(self, broker: Broker, group: str, topic: str, most: int) -> None:
        with Namespace(broker.url).management() as admin:
            admin.update_subscription(topic, admin.get_subscription(topic, group), max_delivery_count=most)
