"""What Pub/Sub's adapter asks of the service, how it takes its refusals, and what other programs see."""

import json
import threading
from collections import Counter
from contextlib import closing
from functools import partial

import google.auth
import grpc
import pytest
from google import pubsub_v1 as sdk
from google.auth.exceptions import DefaultCredentialsError
from google.protobuf import any_pb2, empty_pb2
from google.rpc import error_details_pb2, status_pb2
from grpc import StatusCode
from grpc_status import rpc_status

from bothends.base.codecs.cloudevents import from_record
from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.pubsub.client import GLOBAL, PubSubClient, PubSubSettings
from bothends.brokers.pubsub.messages import encode, record_of
from bothends.brokers.pubsub.server import PubSubQueue, exports, topic_risks
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.brokers.queue.leased import LeasedQueueReader
from bothends.errors import Blame, ConfigError, PublishError
from bothends.testing.conformance.members import publish, reports_of
from bothends.testing.conformance.queue_brokers import Taker, events
from tests.brokers.test_pubsub_front import Front, Plain, hang, refuse
from tests.waiting import HANG_S, until

GROUP = "shop.stock"
TARGET = PubSubSettings("pubsub://127.0.0.1:1/shop?emulator=true", {})
"""Only names things."""


@pytest.fixture
def front(pubsub_url):
    with closing(Front(pubsub_url)) as front:
        yield front


@pytest.fixture
def broker(front, monkeypatch):
    monkeypatch.setattr("bothends.brokers.pubsub.messages.CALL_S", HANG_S)  # a stall must not repeat a request that is counted
    with closing(open_broker(front.url, wait_s=0.3)) as broker:
        yield broker


@pytest.fixture
def plain(pubsub_url):
    with closing(Plain(pubsub_url)) as plain:
        yield plain


@pytest.fixture
def topic(broker, front, topic_prefix):
    name = f"{topic_prefix}events"
    broker.create_topic(name, 1)
    broker.queues.create(GROUP, name)
    yield name
    front.before.clear()
    with broker.queues.server() as server:
        server.delete(ConsumerQueueId(GROUP, name))
    broker.delete_topic(name)


def _numbers(records):
    return list(dict.fromkeys(int(one.value) for one in records))


# URLs and names


@pytest.mark.parametrize(
    ("url", "said"),
    [
        ("pubsub://shop", "HOST/PROJECT"),
        ("pubsub:///a/b", "HOST/PROJECT"),
        ("pubsub://me:secret@host/shop", "HOST/PROJECT"),
        ("pubsub://host:port/shop", "each port as a number"),
        ("pubsub:///shop?lease_s=601", "from 1 to 600"),
        ("pubsub:///shop?wait_s=nan", "wait_s must be a number"),
        ("pubsub:///shop?emulator=true", "emulator's host"),
        ("pubsub://host/shop?emulator=yes", "true or false"),
        ("pubsub:///shop?token=secret", "unknown option 'token'"),
    ],
)
def test_a_wrong_url_is_refused_without_its_secrets(url, said):
    with pytest.raises(ConfigError, match=said) as caught:
        open_broker(url)
    assert "secret" not in str(caught.value)


def test_the_global_endpoint_is_a_risk_and_no_endpoint_changes_the_identity():
    with closing(open_broker("pubsub:///shop")) as one, closing(open_broker("pubsub://127.0.0.1/shop")) as other:
        assert ([risk.rule for risk in one.risks()], other.risks()) == (["region"], [])
        assert one.cluster_id() == other.cluster_id() == "pubsub:shop"


def test_missing_credentials_are_a_refusal(monkeypatch, nowhere):
    def none(**_):
        raise DefaultCredentialsError("none were found")

    monkeypatch.setattr(google.auth, "default", none)
    with closing(open_broker(f"pubsub://{nowhere}/shop")) as broker, pytest.raises(PublishError, match="none were") as caught:
        broker.ping(HANG_S)
    assert (caught.value.blame, caught.value.reason) == (Blame.BROKER, "denied")


def test_only_an_emulator_is_spoken_to_without_tls(monkeypatch, front):
    monkeypatch.setattr(google.auth, "default", lambda **_: (google.auth.credentials.AnonymousCredentials(), None))
    with closing(open_broker(front.url, emulator=False)) as broker, pytest.raises(PublishError) as caught:
        broker.ping(HANG_S)
    assert (caught.value.reason, front.requests) == ("unavailable", {})


def test_names_that_pub_sub_forbids_do_not_collide(broker, topic_prefix):
    names = ["a", "1st", "x1st", "google", "GOOGLE", "a~b", "a-b", "n" * 249, "n" * 248 + "m"]
    paths = {TARGET.subscription(ConsumerQueueId(group, topic)).rpartition("/")[2] for group in names for topic in names}
    assert len(paths) == len(names) ** 2
    assert all(path[0].isalpha() and path[:4].lower() != "goog" and len(path) <= 255 for path in paths)
    name = f"1{topic_prefix}".ljust(249, "n")
    assert (broker.create_topic(name, 1), broker.queues.create(name, name)) == (True, True)
    broker.forget(name)
    assert broker.queues.state(name, name) is None
    broker.delete_topic(name)
    with pytest.raises(ConfigError, match="is not a valid subscription name"):
        broker.topic("queue:a/b")


# The layout


def test_the_plain_sdk_reads_an_event(broker, plain, topic):
    headers = [("ce_id", b"e1"), ("content-type", b"application/json"), ("tag", b"a"), ("tag", b"b")]
    with plain.subscription(topic, f"{topic}-mails") as path:
        publish(broker, [Outgoing(topic, b"17", b'{"sku":"brie"}', headers)])
        [one] = until(lambda: plain.subscriber.pull(subscription=path, max_messages=9, timeout=HANG_S).received_messages)
    attributes = dict(one.message.attributes)
    assert json.loads(attributes.pop("bothends")) == {"headers": ["ce-id", "content-type", "tag", ["tag", "Yg=="]]}
    assert (one.message.data, one.message.ordering_key, attributes) == (
        b'{"sku":"brie"}',
        "17",
        {"ce-id": "e1", "content-type": "application/json", "tag": "a"},
    )


def test_messages_of_the_plain_sdk_are_events(broker, plain, topic):
    event = {"specversion": "1.0", "id": "e1", "source": "till", "type": "sold"}
    binary = {f"ce-{name}": value for name, value in event.items()} | {"Content-Type": "application/json"}
    ids = plain.publish(
        topic,
        *(
            {"data": data, "attributes": attributes, "ordering_key": "17"}
            for data, attributes in [
                (b"1", binary),
                (json.dumps(event | {"data": 2}).encode(), {"content-type": "application/cloudevents+json"}),
                (b"3", {"eventType": "OBJECT_FINALIZE"}),
                (b"4", {"bothends": "[" * 1_000}),
            ]
        ),
    )
    with closing(Taker(broker, GROUP, topic)) as taker:
        found = [from_record(record) for record in taker.drain(4)]
    assert [(one.id, one.source, one.type, one.key, one.body) for one in found] == [
        ("e1", "till", "sold", b"17", b"1"),
        ("e1", "till", "sold", b"17", b"2"),
        (ids[2], topic, "OBJECT_FINALIZE", b"17", b"3"),
        (ids[3], topic, topic, b"17", b"4"),
    ]


@pytest.mark.parametrize(
    ("key", "headers"),
    [
        (b"k" * 1_025, [(f"h{n}", b"%d" % n) for n in range(200)]),
        (b"", [("large", b"\xff" * 48_000)]),
        (
            b"bothends-sha256-0",
            [(name, b"1") for name in ("goog", "Goog", "ce-id", "ce_id", "bothends", "bothends-1", "n" * 257)],
        ),
        ("é".encode() * 513, [("fits", "é".encode() * 512), ("over", "é".encode() * 513), ("", b"1")]),
    ],
    ids=["many", "large", "reserved", "wide"],
)
def test_a_message_keeps_the_limits_that_the_emulator_does_not_check(key, headers):
    message = encode(Outgoing("events", key, b"", headers)).message
    assert 0 < len(message.ordering_key.encode()) <= 1_024
    assert 0 < len(message.attributes) <= 100
    for name, value in message.attributes.items():
        assert (0 < len(name.encode()) <= 256, len(value.encode()) <= 1_024, name[:4].lower() != "goog") == (True, True, True)
    record = record_of(message, Partition("events", 0), "")
    assert (record.key, record.value, record.headers) == (key, b"", headers)


@pytest.mark.parametrize(("header", "reason"), [(("large", b"x" * 60_000), "too_large"), (("\udc80", b"1"), "header")])
def test_headers_that_cannot_travel_are_the_events_fault(header, reason):
    with pytest.raises(PublishError) as caught:
        encode(Outgoing("events", None, b"", [header]))
    assert (caught.value.blame, caught.value.reason) == (Blame.MESSAGE, reason)


# Publishing


@pytest.mark.slow
@pytest.mark.parametrize("keys", [1, 50])
def test_a_request_has_one_key_and_all_its_events(broker, front, topic, keys):
    publish(broker, events(topic, 0, 1_000, keys=keys) + [Outgoing(topic, None, b"1", [])] * 1_001)
    sent = sorted(
        (list({one.ordering_key for one in request.messages}), len(request.messages)) for request in front.requests["Publish"]
    )
    assert sent == sorted([([""], 1), ([""], 1_000), *(([f"k{n}"], 1_000 // keys) for n in range(keys))])


def test_a_request_has_at_most_10_mb(broker, front, topic):
    front.before["Publish"] = lambda request, _: sdk.PublishResponse(message_ids=["1"] * len(request.messages))
    publish(broker, [Outgoing(topic, b"k", b"x" * size, []) for size in (5_000_000, 5_000_000, 9_900_000)])
    assert [sdk.PublishRequest.pb(one).ByteSize() <= 10_000_000 for one in front.requests["Publish"]] == [True] * 3


@pytest.mark.slow
@pytest.mark.parametrize("code", [StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED, StatusCode.DEADLINE_EXCEEDED, None])
def test_key_that_stays_paused(broker, front, topic, code):
    """The first request of k0 fails after ten more of its events were handed over. None: its answer confirms nothing."""
    handed_over, failed = threading.Event(), []

    def fail_once(request, context):
        if request.messages[0].ordering_key != "k0" or failed:
            return None
        failed.append(handed_over.wait(HANG_S))
        return context.abort(code, "a fault") if code else sdk.PublishResponse()

    front.before["Publish"] = fail_once
    publisher = broker.publisher("relay")
    publisher.send(0, events(topic, 0, 1, keys=2))
    publisher.send(1, events(topic, 1, 2, keys=2))
    assert reports_of(publisher, 1) == {1: {}}
    publisher.send(2, events(topic, 2, 22, keys=2))
    publisher.poll(0)
    handed_over.set()
    assert (reports_of(publisher, 2), publisher.close(HANG_S), failed) == ({0: {}, 2: {}}, [], [True])
    with closing(Taker(broker, GROUP, topic)) as taker:
        assert _numbers(one for one in taker.drain(22) if one.key == b"k0") == list(range(0, 22, 2))


def test_only_the_event_that_breaks_a_schema_is_blamed(broker, front, topic):
    def validate(request, context):
        if any(one.data == b"6" for one in request.messages):
            context.abort(StatusCode.INVALID_ARGUMENT, "failed schema validation")

    front.before["Publish"] = validate
    publisher = broker.publisher("relay")
    publisher.send(0, events(topic, 0, 9, keys=1))
    failures = reports_of(publisher, 1)[0]
    publisher.abandon()
    assert {index: one.reason for index, one in failures.items()} == {6: "invalid", 7: "not_sent", 8: "not_sent"}
    assert failures[6].blame is Blame.MESSAGE
    with closing(Taker(broker, GROUP, topic)) as taker:
        assert _numbers(taker.drain(6)) == list(range(6))


def test_a_missing_right_is_the_topics_fault_and_wrong_credentials_the_brokers(broker, front, topic):
    front.before["Publish"] = front.before["GetTopic"] = refuse(StatusCode.PERMISSION_DENIED)
    broker.ping(HANG_S)
    assert broker.topic(topic).state == "denied"
    publisher = broker.publisher("relay")
    publisher.send(0, events(topic, 0, 1))
    [error] = reports_of(publisher, 1)[0].values()
    publisher.abandon()
    assert (error.blame, error.reason) == (Blame.TOPIC, "denied")
    front.before["GetTopic"] = refuse(StatusCode.UNAUTHENTICATED)
    with pytest.raises(PublishError) as caught:
        broker.ping(HANG_S)
    assert (caught.value.blame, caught.value.reason) == (Blame.BROKER, "denied")


def test_broker_that_neither_accepts_nor_refuses(broker, front, topic, monkeypatch):
    monkeypatch.setattr("bothends.brokers.pubsub.messages.CALL_S", 0.2)
    front.before["Publish"] = hang
    publisher = broker.publisher("relay")
    publisher.send(0, events(topic, 0, 50, keys=1))
    until(lambda: publisher.poll(0.01) or len(front.requests["Publish"]) >= 2)
    assert publisher.pending() == 50
    monkeypatch.setattr("bothends.brokers.pubsub.messages.CALL_S", HANG_S)
    front.before.clear()
    assert (reports_of(publisher, 1), publisher.close(HANG_S)) == ({0: {}}, [])


# Subscriptions


def test_a_subscription_has_order_the_longest_retention_and_no_end(front, monkeypatch):
    monkeypatch.setattr(google.auth, "default", lambda **_: (None, None))
    monkeypatch.setattr(
        "bothends.brokers.pubsub.client.PublisherGrpcTransport.create_channel", lambda host, **_: grpc.insecure_channel(host)
    )
    front.before["CreateSubscription"] = lambda request, _: request
    with closing(open_broker(front.url, emulator=False)) as broker:
        assert broker.queues.create(GROUP, "never.made")
    [made] = front.requests["CreateSubscription"]
    assert made.name.endswith("/subscriptions/shop.stock~never.made")
    assert (made.enable_message_ordering, made.message_retention_duration.days, made.ack_deadline_seconds) == (True, 31, 15)
    assert ("expiration_policy" in made, "ttl" in made.expiration_policy, "dead_letter_policy" in made) == (True, False, False)


def test_the_owner_fits_into_labels_and_keeps_the_others(broker, front, topic):
    before = broker.queues.state(GROUP, topic)
    with broker.queues.server() as server:
        for name in ("sqlite:///" + "É" * 400, "postgresql://db/shop"):
            server.set_owner(ConsumerQueueId(GROUP, topic), DatabaseId("A/1", name))
    assert broker.queues.state(GROUP, topic) == before._replace(owner=DatabaseId("A/1", "postgresql://db/shop"))
    assert (before.waiting, before.oldest_s, before.risks, len(before.id)) == (None, None, (), 32)
    values = [value for one in front.requests["UpdateSubscription"] for value in one.subscription.labels.values()]
    assert all(len(value) <= 63 and value.isalnum() and value == value.lower() for value in values)


def test_settings_that_lose_events_are_risks(broker, front, topic):
    front.changes = {
        "dead_letter_policy": {"dead_letter_topic": "dead"},
        "expiration_policy": {"ttl": {"seconds": 86_400}},
        "filter": "attributes:a",
        "message_transforms": [{"javascript_udf": {"code": "1"}}],
    }
    state = broker.queues.state(GROUP, topic)
    assert [risk.rule for risk in state.risks] == ["dead-letter-policy", "expiration", "filter", "transform"]
    assert (state.deliveries_max, broker.risks(topic)) == (5, [])


_TO_BIGTABLE, _NO_BIGTABLE = b"\xda\x01\x03\n\x01x", b"\xda\x01\x00"
"""``bigtable_config`` on the wire: with the table x, and empty. The lowest SDK does not know that field."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"detached": True}, "detached"),
        ({"push_config": {"push_endpoint": "x"}}, "pull subscription"),
        ({"bigquery_config": {"table": "x"}}, "pull subscription"),
        ({"cloud_storage_config": {"bucket": "x"}}, "pull subscription"),
        ({"bigtable_config": _TO_BIGTABLE}, "pull subscription"),
        ({"topic": "_deleted-topic_"}, "read what is left as queue:shop.stock~"),
    ],
)
def test_a_subscription_that_gets_or_gives_nothing_is_refused(broker, front, topic, changes, said):
    front.changes = changes
    assert said in broker.queues.state(GROUP, topic).broken
    with pytest.raises(ConfigError, match=said), closing(Taker(broker, GROUP, topic)) as taker:
        taker.read(1)
    with pytest.raises(ConfigError, match=said):
        broker.queues.create(GROUP, topic)


def test_empty_settings_of_exports_are_those_of_a_pull_subscription(broker, front, topic):
    front.changes = {"push_config": {"attributes": {"x-goog-version": "v1"}}, "bigquery_config": {}}
    front.changes["bigtable_config"] = _NO_BIGTABLE
    assert broker.queues.state(GROUP, topic).broken == ""


def test_an_export_to_bigtable_is_found_by_an_sdk_that_does_not_know_it():
    assert (exports(empty_pb2.Empty.FromString(_TO_BIGTABLE)), exports(empty_pb2.Empty())) == (True, False)


_ONLY_THERE = {"message_storage_policy": {"allowed_persistence_regions": ["us-east1"], "enforce_in_transit": True}}


@pytest.mark.parametrize(
    ("settings", "host", "found"),
    [
        ({"message_transforms": [{"javascript_udf": {"code": "1"}}]}, "", [("warning", "transform")]),
        ({"message_transforms": [{"javascript_udf": {"code": "1"}, "disabled": True}]}, "", []),
        ({"schema_settings": {"schema": "projects/shop/schemas/s"}}, "", [("warning", "topic-schema")]),
        ({"kms_key_name": "k"}, "", [("unknown", "kms-key")]),
        (_ONLY_THERE, "us-east1-pubsub.googleapis.com", []),
        (_ONLY_THERE, "pubsub.us-east1.rep.googleapis.com", []),
        (_ONLY_THERE, "us-east4-pubsub.googleapis.com", [("error", "storage-region")]),
        (_ONLY_THERE, "", [("warning", "storage-region")]),
        ({"message_storage_policy": {"allowed_persistence_regions": ["us-east1"]}}, "us-east4-pubsub.googleapis.com", []),
    ],
)
def test_settings_by_which_a_topic_may_not_deliver_are_risks(settings, host, found):
    assert [risk[:2] for risk in topic_risks(sdk.Topic(settings), f"{host or GLOBAL}:443")] == found


def test_the_risks_of_a_topic_are_asked_for(broker, front):
    front.before["GetTopic"] = lambda *_: sdk.Topic(kms_key_name="k")
    assert [risk.rule for risk in broker.risks("events")] == ["kms-key"]


def test_all_pages_of_subscriptions_are_read(broker, front):
    prefix = PubSubSettings(front.url, {}).subscriptions(GROUP)
    front.before["ListSubscriptions"] = lambda request, _: sdk.ListSubscriptionsResponse(
        subscriptions=[{"name": f"{prefix}page{request.page_token}"}, {"name": f"{prefix[:-1]}2~other"}],
        next_page_token="" if request.page_token else "2",
    )
    with broker.queues.server() as server:
        assert server.places(GROUP) == [ConsumerQueueId(GROUP, "page"), ConsumerQueueId(GROUP, "page2")]


# Reading


def test_an_ordered_subscription_of_another_program_keeps_its_keys(broker, plain, topic):
    with plain.subscription(topic, f"{topic}-theirs", enable_message_ordering=True) as path:
        plain.publish(topic, *({"data": b"%d" % n, "ordering_key": "k"} for n in range(3)))
        with closing(Taker(broker, GROUP, f"queue:{path}")) as taker:
            assert [(one.key, one.value) for one in taker.drain(3)] == [(b"k", b"0"), (b"k", b"1"), (b"k", b"2")]


def test_pull_request_lost_with_the_server(broker, front, topic):
    """An empty subscription gives no answer either, so each pull that times out is followed by one question."""
    front.before["Pull"] = hang
    with closing(Taker(broker, GROUP, topic)) as taker:
        until(lambda: taker.poll() or len(front.requests["Pull"]) >= 3)
        assert taker.held
        front.before["GetSubscription"] = front.before["Pull"] = refuse(StatusCode.UNAVAILABLE)
        pulls = len(front.requests["Pull"])
        until(lambda: taker.poll() or len(front.requests["Pull"]) >= pulls + 2)
        front.before.clear()
        publish(broker, events(topic, 0, 10, keys=1))
        assert _numbers(taker.drain(10)) == list(range(10))


@pytest.fixture
def queue(front, plain, topic):
    target = PubSubSettings(front.url, {})
    found = plain.subscriber.get_subscription(subscription=target.subscription(ConsumerQueueId(GROUP, topic)))
    front.requests.clear()
    with closing(PubSubQueue(PubSubClient(target), found, Partition(topic, 0))) as queue:
        yield queue


def test_an_idle_wait_costs_two_requests_and_finds_a_replaced_subscription(queue, front):
    front.before["Pull"] = refuse(StatusCode.DEADLINE_EXCEEDED)
    assert queue.take(10, HANG_S) == []
    assert {method: len(made) for method, made in front.requests.items()} == {"Pull": 1, "GetSubscription": 1}
    front.changes = {"labels": {"bothends-id": "another"}}
    with pytest.raises(PublishError, match="created again") as caught:
        queue.take(10, HANG_S)
    assert caught.value.reason == "unknown_topic"


@pytest.mark.slow
def test_an_idle_worker_makes_360_requests_an_hour(front, topic, monkeypatch):
    """With the default wait. Each pull times out at once, and moves the reader's clock on by its time limit."""
    now_s, made, call = 0.0, [], PubSubClient.call

    def timed(client, method, path, request, timeout_s=0.0):
        nonlocal now_s
        made.append((now_s, method))
        now_s += timeout_s if method == "pull" else 0.0
        return call(client, method, path, request, HANG_S)

    front.before["Pull"] = refuse(StatusCode.DEADLINE_EXCEEDED)
    monkeypatch.setattr(PubSubClient, "call", timed)
    monkeypatch.setattr("bothends.brokers.pubsub.server.LeasedQueueReader", partial(LeasedQueueReader, now=lambda: now_s))
    with closing(open_broker(front.url)) as broker, closing(Taker(broker, GROUP, topic)) as taker:
        until(lambda: taker.poll() == [] and made[-1][0] >= 60 + 3_600)
    assert Counter(method for at_s, method in made if 60 <= at_s < 60 + 3_600) == {"pull": 180, "get_subscription": 180}


def test_a_subscription_with_a_shortened_name_is_not_taken_for_an_unread_one(broker, topic):
    group, odd = f"{topic}.stock", f"1{topic}"
    broker.create_topic(odd, 1)
    for name in (topic, odd):
        broker.queues.create(group, name)
    assert (list(broker.queues.unread(group, [odd])), broker.queues.unread(group, [odd, topic])) == ([topic], {})
    broker.forget(group)
    broker.delete_topic(odd)


def test_each_answer_of_up_to_a_thousand_events_costs_two_requests(broker, queue, front, topic):
    publish(broker, [Outgoing(topic, None, b"1", [])] * 1_000)
    front.requests.clear()
    answers = []
    while sum(answers) < 1_000:  # Google's emulator gives 100 at a time
        taken = queue.take(1_000, HANG_S)
        assert taken
        assert queue.settle([one.ticket for one in taken]) == []
        answers.append(len(taken))
    assert {method: len(made) for method, made in front.requests.items()} == {"Pull": len(answers), "Acknowledge": len(answers)}
    assert {one.max_messages for one in front.requests["Pull"]} == {1_000}


def test_with_exactly_once_delivery_tickets_fail_one_by_one(queue, front):
    def fail(request, context):
        reasons = {"old": "PERMANENT_FAILURE_INVALID_ACK_ID", "busy": "TRANSIENT_FAILURE_UNORDERED_ACK_ID"}
        detail = any_pb2.Any()
        detail.Pack(error_details_pb2.ErrorInfo(metadata={one: reasons[one] for one in request.ack_ids if one in reasons}))
        context.abort_with_status(rpc_status.to_status(status_pb2.Status(code=3, message="some failed", details=[detail])))

    front.before["Acknowledge"] = front.before["ModifyAckDeadline"] = fail
    assert (queue.settle(["good", "old", "busy"]), queue.extend(["good", "old"])) == (["busy"], ["old"])
    with pytest.raises(PublishError, match="not renewed"):
        queue.extend(["good", "busy"])


def test_a_stop_gives_a_key_back_in_order(broker, topic):
    publish(broker, events(topic, 0, 3, keys=1))
    with closing(Taker(broker, GROUP, topic)) as first:
        first.read(1)
        publish(broker, events(topic, 3, 5, keys=1))
    with closing(Taker(broker, GROUP, topic)) as second:
        assert _numbers(second.drain(5)) == list(range(5))


def test_a_subscription_that_another_tool_has_made_gets_an_id_from_its_first_worker(broker, front, topic):
    front.changes = {"labels": {}}
    with broker.queues.server() as server:
        assert server.state(ConsumerQueueId(GROUP, topic)).id == ""
        server.set_owner(ConsumerQueueId(GROUP, topic), DatabaseId("1", "postgresql://db/shop"))
    assert len(front.requests["UpdateSubscription"][-1].subscription.labels["bothends-id"]) == 32
