"""Tests Service Bus under load and through broken connections, on the stand-in."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from typing import Any
from urllib.parse import urlsplit

import pytest

from bothends.brokers.contract import Partition
from bothends.brokers.queue.contract import ConsumerQueueId, QueueLost
from bothends.brokers.servicebus import ServiceBusBroker
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.errors import Blame, PublishError
from bothends.testing.conformance.members import publish, until
from bothends.testing.conformance.queue_brokers import Taker, events
from tests.brokers.test_servicebus import GROUP, admin, broker, requests, topic

pytestmark = pytest.mark.slow

__all__ = ["admin", "broker", "topic"]


@pytest.fixture
def proxies(broker: ServiceBusBroker) -> Iterator[ProxyProcessController]:
    url = urlsplit(broker.url)
    with closing(ProxyProcessController({"broker": TcpAddress(url.hostname or "", url.port or 0)})) as proxies:
        yield proxies


@pytest.fixture
def far(broker: ServiceBusBroker, proxies: ProxyProcessController) -> Iterator[ServiceBusBroker]:
    """The same broker, behind the proxy."""
    url = broker.url.replace(f":{urlsplit(broker.url).port}", f":{proxies.addresses['broker'].port}")
    with closing(ServiceBusBroker(url)) as far:
        yield far


def test_a_thousand_events_need_few_requests_besides_their_settlements(broker: ServiceBusBroker, topic: str) -> None:
    publish(broker, events(topic, 0, 1_000, keys=100))
    with closing(Taker(broker, GROUP, topic)) as taker:
        taker.drain(1_000)
    read = requests(broker, f"{topic}/subscriptions/{GROUP}")
    assert requests(broker, topic)["send"] <= 3
    assert read["settle"] == 1_000
    assert read.total() <= 1.5 * 1_100


def test_a_worker_has_no_more_sessions_than_the_url_says(broker: ServiceBusBroker, topic: str) -> None:
    publish(broker, events(topic, 0, 6, keys=6))
    with closing(ServiceBusBroker(f"{broker.url}&sessions=2")) as narrow, closing(Taker(narrow, GROUP, topic)) as taker:
        taker.read(2)
        taker.quiet()
        taker.ack()
        assert len(taker.drain(6)) == 6


def test_messages_that_come_while_others_are_settled_keep_their_order(broker: ServiceBusBroker, topic: str) -> None:
    with closing(Taker(broker, GROUP, topic)) as taker:
        publisher = broker.publisher("test")
        for batch in range(60):
            publisher.send(batch, events(topic, 5 * batch, 5 * batch + 5, keys=1))
            assert not publisher.poll(90)[0].failures
            taker.ack(taker.poll(3, 0.01))
        publisher.abandon()
        assert [int(one.value or b"") for one in taker.drain(300)] == list(range(300))


def test_reading_goes_on_in_order_after_connections_break(
    broker: ServiceBusBroker, far: ServiceBusBroker, proxies: ProxyProcessController, topic: str, admin: Any
) -> None:
    """They break while the worker has messages, and while it waits for a session."""
    admin.update_subscription(topic, admin.get_subscription(topic, GROUP), lock_duration=timedelta(seconds=3))
    counts, by_key = admin.get_subscription_runtime_properties, defaultdict(list)
    with closing(Taker(far, GROUP, topic)) as taker:
        publish(broker, events(topic, 0, 20))
        taker.read(5)
        proxies.drop("broker")
        until(lambda: taker.poll() is not None and taker.taken, "the worker learns of its loss")
        until(lambda: taker.ack(taker.poll()) or not counts(topic, GROUP).active_message_count, "all are settled")
        proxies.drop("broker")
        publish(broker, events(topic, 20, 40))
        for one in taker.drain(40):
            by_key[one.key].append(int(one.value or b""))
    assert by_key == {b"k%d" % key: list(range(key, 40, 5)) for key in range(5)}


def test_answers_may_take_longer_than_one_look_at_the_connection(
    far: ServiceBusBroker, proxies: ProxyProcessController, topic: str, admin: Any
) -> None:
    proxies.delay("broker", 0.15)
    publish(far, events(topic, 0, 3, keys=1))
    with closing(Taker(far, GROUP, topic)) as taker:
        assert [one.value for one in taker.drain(3)] == [b"0", b"1", b"2"]
        counts = admin.get_subscription_runtime_properties
        until(lambda: taker.ack(taker.poll()) or not counts(topic, GROUP).active_message_count, "all are settled")


def test_a_silent_service_is_an_outage_and_no_empty_queue(
    far: ServiceBusBroker, proxies: ProxyProcessController, topic: str
) -> None:
    record = events(topic, 0, 1)[0]
    with closing(far.open_server()) as server, closing(far.open_sender()) as sender:
        sender.send(topic, [far.sending().encode(record).message])
        reader = server.reader(ConsumerQueueId(GROUP, topic), Partition(topic, 0), lambda: None)
        proxies.silence("broker", "answers")
        with pytest.raises(PublishError) as caught:
            sender.send(topic, [far.sending().encode(record).message])
        assert caught.value.blame is Blame.BROKER
        with pytest.raises(PublishError):  # on a new connection
            sender.send(topic, [far.sending().encode(record).message])
        until(lambda: not reader.take(1) and reader.problem, "the reader reports it")
        proxies.restore("broker")
        until(lambda: reader.take(1), "the message arrives")
        assert reader.problem is None
        reader.close(30)


def test_a_subscription_that_is_made_anew_during_an_outage_is_noticed(
    broker: ServiceBusBroker, far: ServiceBusBroker, proxies: ProxyProcessController, topic: str
) -> None:
    """A new topic numbers its messages from 1 again, so they must not pass for those of the old one."""
    with closing(Taker(far, GROUP, topic)) as taker:
        publish(broker, events(topic, 0, 1))
        before = taker.drain(1)[0]
    with closing(far.open_server()) as server:
        reader = server.reader(ConsumerQueueId(GROUP, topic), Partition(topic, 0), lambda: None)
        proxies.cut("broker")
        until(lambda: not reader.take(1) and reader.problem, "the reader reports the outage")
        broker.delete_topic(topic)
        broker.create_topic(topic, 1)
        broker.queues.create(GROUP, topic)
        publish(broker, events(topic, 1, 2))
        proxies.restore("broker")
        with pytest.raises(QueueLost, match="deleted and created again"):
            until(lambda: reader.take(1), "the reader is back")
        reader.close(30)
    with closing(Taker(far, GROUP, topic)) as taker:
        after = taker.drain(1)[0]
    assert (after.value, after.origin) == (b"1", before.origin)
    assert after.log != before.log
