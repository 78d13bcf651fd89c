"""Tests what is special about Service Bus: its URL, layout, settings and requests. The server is the stand-in."""

import base64
import json
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest
from azure.servicebus import ServiceBusMessage
from azure.servicebus.amqp import AmqpAnnotatedMessage

from bothends.brokers.contract import Outgoing
from bothends.brokers.queue.contract import ConsumerQueueId, digest_of
from bothends.brokers.servicebus import ServiceBusBroker
from bothends.brokers.servicebus import namespace as module
from bothends.brokers.servicebus.namespace import Namespace, address_of
from bothends.errors import Blame, ConfigError, PublishError
from bothends.testing.conformance.members import publish, reports_of, until
from bothends.testing.conformance.queue_brokers import Taker, events

GROUP = "stock"


@pytest.fixture
def broker(servicebus_url: str) -> Iterator[ServiceBusBroker]:
    with closing(ServiceBusBroker(f"{servicebus_url}&wait_s=0.2")) as broker:
        yield broker


@pytest.fixture
def topic(broker: ServiceBusBroker) -> Iterator[str]:
    name = f"test-{uuid.uuid4().hex[:12]}"
    broker.create_topic(name, 1)
    broker.queues.create(GROUP, name)
    yield name
    broker.delete_topic(name)


@pytest.fixture
def admin(broker: ServiceBusBroker) -> Iterator[Any]:
    with Namespace(broker.url).management() as admin:
        yield admin


def requests(broker: ServiceBusBroker, path: str) -> Counter[str]:
    """Returns the stand-in's counts for one entity."""
    with closing(HTTPConnection(urlsplit(broker.url).netloc.rpartition("@")[2], timeout=30)) as connection:
        connection.request("GET", f"/$stand-in/{path}")
        return Counter(json.load(connection.getresponse()))


@pytest.mark.parametrize(
    ("rest", "said"),
    [
        ("", "write servicebus://NAME"),
        ("a:secret@127.0.0.1/topic", "write servicebus://NAME"),
        ("a@127.0.0.1", "POLICY:KEY@"),
        ("a:secret@127.0.0.1?lease=1", "unknown option 'lease'"),
        ("a:secret@127.0.0.1?lease_s=nan", "from 1 to 300"),
        ("a:secret@127.0.0.1?sessions=0", "from 1 to 256"),
        ("a:secret@127.0.0.1?tls=no", "true or false"),
        ("a:secret@127.0.0.1:1", "tls=false"),
        ("127.0.0.1:1?tls=false", "for emulators"),
        ("a:secret;b@127.0.0.1", "must not contain ';'"),
    ],
)
def test_a_wrong_url_is_refused_without_its_key(rest: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said) as caught:
        ServiceBusBroker(f"servicebus://{rest}")
    assert "secret" not in str(caught.value)


def test_without_a_key_all_clients_share_the_sdks_chain_of_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DefaultAzureCredential", chain := Mock())
    monkeypatch.setattr(module, "ServiceBusClient", client := Mock())
    monkeypatch.setattr(module, "ServiceBusAdministrationClient", management := Mock())
    with closing(ServiceBusBroker("servicebus://127.0.0.1")) as broker:
        assert not chain.called
        broker.open_sender()
        broker.open_server()
    host, credential = client.call_args.args
    assert (host, credential) == management.call_args.args
    assert (host, credential.get_token("scope")) == ("127.0.0.1", chain.return_value.get_token.return_value)
    assert (chain.call_count, chain.return_value.close.call_count) == (1, 1)


def test_names_that_the_service_forbids_or_confuses_stay_apart(broker: ServiceBusBroker) -> None:
    topic = f"_Test-{uuid.uuid4().hex[:12]}"
    groups = ["stock", "Stock", "stock.", "s" * 100, "s" * 99 + "t", address_of(ConsumerQueueId("Stock", topic)).subscription]
    assert broker.create_topic(topic, 1)
    assert [broker.queues.create(group, topic) for group in groups] == [True] * 6
    broker.forget("s" * 100)
    assert [broker.queues.state(group, topic) is not None for group in groups] == [True, True, True, False, True, True]
    broker.delete_topic(topic)


def test_what_is_created_has_order_and_no_limits(topic: str, admin: Any) -> None:
    made = admin.get_subscription(topic, GROUP)
    assert (made.requires_session, made.max_delivery_count, made.lock_duration) == (True, 2**31 - 1, timedelta(seconds=15))
    assert admin.get_topic(topic).requires_duplicate_detection


def test_the_plain_sdk_reads_the_documented_layout_and_gets_no_copy(broker: ServiceBusBroker, topic: str, admin: Any) -> None:
    admin.create_subscription(topic, "mails")
    sent = Outgoing(topic, b"17", b"{}", [("ce_id", b"m1"), ("ce_type", b"order.placed"), ("raw", b"\xff")])
    publish(broker, [sent, sent])
    assert admin.get_subscription_runtime_properties(topic, "mails").active_message_count == 1
    with Namespace(broker.url).client(10) as client:
        message = next(client.get_subscription_receiver(topic, "mails", prefetch_count=1, keep_alive=0))
        assert (message.session_id, message.subject, message.message_id, str(message)) == (
            "17",
            "order.placed",
            digest_of(sent),
            "{}",
        )
        assert message.application_properties == {
            b"bothends-layout": b"1",
            b"ce_id": b"m1",
            b"ce_type": b"order.placed",
            b"bothends-base64-raw": base64.b64encode(b"\xff"),
        }


def test_messages_of_the_plain_sdk_get_an_envelope(broker: ServiceBusBroker, topic: str) -> None:
    cloud: dict[Any, Any] = {
        "cloudEvents:id": "c1",
        "cloudEvents_type": "paid",
        "ce-source": "bank",
        "n": 7,
        "cloudEvents:time": datetime(2026, 1, 2, tzinfo=UTC),
        "bothends-base64-x": "?",
    }
    with Namespace(broker.url).client(10) as client, client.get_topic_sender(topic, keep_alive=0) as sender:
        sender.send_messages(
            [
                ServiceBusMessage("1", message_id="m1", subject="placed", session_id="k"),
                ServiceBusMessage("2", message_id="m2", application_properties=cloud, session_id="k"),
                AmqpAnnotatedMessage(value_body={"sku": ["brie"]}, properties={"message_id": "m3", "group_id": "k"}),
            ]
        )
    with closing(Taker(broker, GROUP, f"queue:{topic}/subscriptions/{GROUP}")) as taker:
        plain, event, value = taker.drain(3)
    assert (plain.key, dict(plain.headers)) == (
        b"k",
        {"ce_id": b"m1", "ce_type": b"placed", "ce_source": plain.origin.topic.encode()},
    )
    assert {
        "ce_id": b"c1",
        "ce_type": b"paid",
        "ce_source": b"bank",
        "ce_time": b"2026-01-02T00:00:00+00:00",
        "n": b"7",
        "bothends-base64-x": b"?",
    }.items() <= dict(event.headers).items()
    assert value.value == b'{"sku": ["brie"]}'


def test_the_largest_event_and_full_batches_fit_the_services_limit(broker: ServiceBusBroker, topic: str, admin: Any) -> None:
    small = [Outgoing(topic, b"%0128d" % n, b"", [("ce_type", b"t" * 128), ("content-type", b"c")]) for n in range(500)]
    publish(broker, [Outgoing(topic, b"k", b"x" * 255_999, []), *small])
    assert admin.get_subscription_runtime_properties(topic, GROUP).active_message_count == 501
    with pytest.raises(PublishError, match="32000 in one"):
        broker.sending().encode(Outgoing(topic, b"k", b"", [("h", b"x" * 33_000)]))


def test_settings_that_lose_events_are_reported(broker: ServiceBusBroker, topic: str, admin: Any) -> None:
    def state() -> Any:
        return broker.queues.state(GROUP, topic)

    assert (broker.risks(topic), state().risks, state().keep_s) == ([], (), None)
    admin.update_topic(
        admin.get_topic(topic),
        enable_express=True,
        enable_partitioning=True,
        auto_delete_on_idle=timedelta(days=1),
        default_message_time_to_live=timedelta(hours=1),
    )
    assert {one.rule for one in broker.risks(topic)} == {
        "servicebus-auto-delete",
        "servicebus-partitioned",
        "servicebus-express",
    }
    assert broker.topic(topic).state == "denied"
    with Namespace(broker.url).client(10) as client, client.get_topic_sender(topic, keep_alive=0) as sender:
        sender.send_messages(ServiceBusMessage("without a session"))
    assert (state().keep_s, [one.rule for one in state().risks]) == (3600, ["servicebus-dead-letters"])
    admin.delete_rule(topic, GROUP, "$Default")
    assert "no rule" in state().broken


def test_a_wrong_key_is_named_and_is_no_events_fault(broker: ServiceBusBroker, topic: str) -> None:
    with closing(ServiceBusBroker(broker.url.replace("//test:", "//other:"))) as stranger:
        with pytest.raises(PublishError, match="InvalidSignature") as caught:
            stranger.ping(30)
        assert (caught.value.blame, caught.value.reason) == (Blame.BROKER, "denied")
        publisher = stranger.publisher("test")
        publisher.send(0, events(topic, 0, 1))
        failure = reports_of(publisher, 1)[0][0]
        publisher.abandon()
    assert (failure.blame, failure.reason) == (Blame.TOPIC, "denied")


@pytest.mark.slow
def test_a_throttled_batch_is_sent_again(broker: ServiceBusBroker, topic: str) -> None:
    requests(broker, f"{topic}?busy=2")
    publish(broker, events(topic, 0, 6, keys=1))
    with closing(Taker(broker, GROUP, topic)) as taker:
        assert [one.value for one in taker.drain(6)] == [b"%d" % n for n in range(6)]
    assert requests(broker, topic)["send"] >= 3


@pytest.mark.slow
def test_an_idle_consumer_makes_one_request_for_each_wait(broker: ServiceBusBroker, topic: str) -> None:
    path = f"{topic}/subscriptions/{GROUP}"
    with closing(Taker(broker, GROUP, topic)) as taker:
        until(lambda: taker.poll() == [] and requests(broker, path)["none_free"] >= 3, "three waits")
    counts = requests(broker, path)
    assert set(counts) == {"accept", "none_free"}
    assert counts["accept"] <= counts["none_free"] + 1
