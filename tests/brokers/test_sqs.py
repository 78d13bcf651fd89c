"""Amazon SQS with SNS: the layout that other programs see, and the requests and answers that the emulator does not check."""

import json
import os
import re
import socket
import subprocess
import sys
import uuid
from base64 import b64encode
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import pytest

from bothends.base.codecs.cloudevents import from_record
from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.brokers.sqs.client import AwsClientCache, AwsClientFactory, error_of
from bothends.brokers.sqs.layout import queue_name, topic_name
from bothends.brokers.sqs.messages import BYTES_MAX, encode, record_of
from bothends.brokers.sqs.traffic import SqsQueue
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.errors import Blame, ConfigError, PublishError
from bothends.testing.conformance.members import publish, reports_of
from bothends.testing.conformance.queue_brokers import Taker, events
from tests.brokers.plain_sqs import plain_queue, sdk, text, topic_arn
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

NOWHERE = "sqs://key:s3cret@127.0.0.1:{port}?region=us-east-1&account=000000000000&tls=false"
ENVELOPE = [
    ("ce_specversion", b"1.0"),
    ("ce_id", b"m1"),
    ("ce_source", b"shop"),
    ("ce_type", b"order.placed"),
    ("content-type", b"application/json"),
]


@pytest.fixture(autouse=True)
def no_metadata(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@dataclass
class Wire:
    """Notes the requests of all clients. Answers that a test has prepared take the place of the server's."""

    requests: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    answers: dict[str, deque[dict[str, Any]]] = field(default_factory=lambda: defaultdict(deque))

    def of(self, operation: str) -> list[dict[str, Any]]:
        return [parameters for name, parameters in self.requests if name == operation]

    def refuse(self, operation: str, code: str, message: str = "refused") -> None:
        self.answers[operation].append({"Error": {"Code": code, "Message": message}})

    def note(self, params: dict[str, Any], model: Any, **_: Any) -> None:
        self.requests.append((model.name, dict(params)))
        for entry in params.get("PublishBatchRequestEntries", ()):  # a rule of SNS that the emulator lacks
            if any(max(one["StringValue"]) > "\uffff" for one in entry["MessageAttributes"].values()):
                self.refuse(model.name, "InvalidParameter", "Invalid attribute value was passed in for message attribute")
                break

    def answer(self, model: Any, **_: Any) -> Any:
        if not self.answers[model.name]:
            return None
        answer = self.answers[model.name].popleft()
        return SimpleNamespace(status_code=400 if "Error" in answer else 200), answer


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> Wire:
    wire, make = Wire(), AwsClientFactory.client

    def client(account: AwsClientFactory, service: str, timeout_s: float) -> Any:
        made = make(account, service, timeout_s)
        made.meta.events.register("before-parameter-build", wire.note)
        made.meta.events.register("before-call", wire.answer)
        return made

    monkeypatch.setattr(AwsClientFactory, "client", client)
    return wire


@pytest.fixture
def broker(sqs_url: str, wire: Wire) -> Iterator[Any]:
    with closing(open_broker(sqs_url, wait_s=1)) as broker:
        yield broker


@pytest.fixture
def prepared(wire: Wire) -> Iterator[Any]:
    """A broker without a server: it gets only prepared answers."""
    with reserved_port() as port, closing(open_broker(NOWHERE.format(port=port))) as broker:
        yield broker


@pytest.fixture
def place(broker: Any) -> Iterator[ConsumerQueueId]:
    place = ConsumerQueueId(f"t{uuid.uuid4().hex[:8]}.stock", f"t{uuid.uuid4().hex[:8]}.events")
    broker.create_topic(place.topic, 1)
    broker.queues.create(*place)
    yield place
    broker.forget(place.group)
    broker.delete_topic(place.topic)


def set_attributes(broker: Any, place: ConsumerQueueId, **attributes: str) -> None:
    with sdk(broker, "sqs") as sqs:
        sqs.set_queue_attributes(QueueUrl=sqs.get_queue_url(QueueName=queue_name(place))["QueueUrl"], Attributes=attributes)


# The URL and names


@pytest.mark.parametrize(
    ("rest", "said"),
    [
        ("?regoin=eu-west-1", "'regoin' is not a valid option"),
        ("?account=12", "twelve digits"),
        ("?tls=no", "true or false"),
        ("?wait_s=21", "at most 20"),
        ("?wait_s=0", "above 0"),
        ("?lease_s=nan", "lease_s"),
        ("?lease_s=x", "lease_s"),
        ("?region=", "eu-west-1"),
        ("/123/orders", "write sqs://"),
    ],
)
def test_a_wrong_url_is_refused_without_its_secret(rest: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said) as raised:
        open_broker(f"sqs://key:s3cret@127.0.0.1:1{rest}")
    assert "s3cret" not in str(raised.value)


def test_without_an_endpoint_all_is_left_to_the_sdk_and_an_endpoint_gets_tls() -> None:
    broker: Any = open_broker("sqs://?region=eu-west-1")
    options = broker.account.options
    assert (options.endpoint, options.key, options.secret, options.lease_s, options.wait_s) == (None, None, None, 15, 20)
    broker = open_broker("sqs://key:a%2Fb@127.0.0.1:1")
    assert (broker.account.options.endpoint, broker.account.options.secret) == ("https://127.0.0.1:1", "a/b")
    assert "a%2Fb" not in repr(broker)
    with pytest.raises(ConfigError, match="emulator"):
        open_broker("sqs://?tls=false")


def test_the_account_is_asked_for_once_if_the_url_names_none(wire: Wire) -> None:
    wire.answers["GetCallerIdentity"].append({"Account": "123456789012"})
    with reserved_port() as port, closing(open_broker(f"sqs://k:s@127.0.0.1:{port}?region=cn-north-1")) as broker:
        assert broker.cluster_id() == broker.cluster_id() == "aws-cn:cn-north-1:123456789012"
    assert len(wire.requests) == 1


def test_names_are_allowed_and_differ() -> None:
    names = ["a.b", "a-b", "a_b", "a--b", "a", "b", "a-", "-b", "x" * 100, "x" * 99 + "y"]
    names.append(topic_name("a_b").removesuffix(".fifo").replace("_", "."))
    queues = {queue_name(ConsumerQueueId(group, topic)) for group in names for topic in names}
    assert len(queues) == len(names) ** 2
    assert all(re.fullmatch(r"[\w-]{1,75}\.fifo", name) for name in queues)
    assert len({topic_name(name) for name in names}) == len(names)
    assert len(topic_name("_" * 249)) == 256
    assert queue_name(ConsumerQueueId("shop.stock", "shop.events")) == "shop_stock--shop_events.fifo"


# Messages


@pytest.mark.parametrize("key", [None, b"", b"a b", b"\xff", b"k" * 128, b"k" * 129])
@pytest.mark.parametrize("body", [None, b"", b" ", b"\0", "\ufffe".encode(), b"\xff", b"{}"])
def test_an_entry_keeps_the_limits_of_sns_and_comes_back_exactly(key: bytes | None, body: bytes | None) -> None:
    headers = [*ENVELOPE, ("\uffff", b""), ("bothends", b"\x01"), *((f"h{n}", b"1") for n in range(20))]
    entry = encode(Outgoing("t", key, body, headers)).message
    assert len(entry["MessageAttributes"]) == 5
    assert re.fullmatch("[!-~]{1,128}", entry["MessageGroupId"])
    assert re.fullmatch("[0-9a-f]{64}", entry["MessageDeduplicationId"])
    for value in (entry["Message"], *(one["StringValue"] for one in entry["MessageAttributes"].values())):
        assert re.fullmatch("[\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]+", value.strip())
    found = record_of(
        Partition("t", 0), {"MessageId": "1", "Body": entry["Message"], "MessageAttributes": entry["MessageAttributes"]}
    )
    assert (found.key, found.value, found.headers) == (key, body, headers)


@pytest.mark.slow
@pytest.mark.parametrize("odd", ["\U0001f600", "\U00020bb7", "\t", "\x7f", "\x85"], ids=ascii)
def test_what_sns_refuses_in_attributes_travels_as_earlier_releases_read_it(
    broker: Any, place: ConsumerQueueId, odd: str
) -> None:
    value = f"é{odd}".encode()
    headers = [*ENVELOPE[:1], ("ce_id", value), *ENVELOPE[2:], ("ce_subject", value), (odd, b"1")]
    record = Outgoing(place.topic, value, value, headers)
    publish(broker, [record])
    with closing(Taker(broker, *place)) as taker:
        assert [(one.key, one.value, one.headers) for one in taker.drain(1)] == [record[1:]]
    attributes = {name: one["StringValue"] for name, one in encode(record).message["MessageAttributes"].items()}
    assert not [name for name, one in attributes.items() if odd in one]
    packed = json.loads(attributes["bothends"])
    assert (packed.keys(), packed["headers"][-1]) == ({"headers", "key"}, [odd, "1"])
    assert packed["key"] in (value.decode(), {"base64": b64encode(value).decode()})


def test_a_header_of_emoji_needs_no_more_room_than_add_counts() -> None:
    assert encode(Outgoing("t", None, b"1", [("note", "\U0001f600".encode() * 30_000)])).size < 2 * 120_000


def test_the_size_counts_attributes_and_base64() -> None:
    room = BYTES_MAX - encode(Outgoing("t", b"k", b"x", ENVELOPE)).size + 1
    assert encode(Outgoing("t", b"k", b"x" * room, ENVELOPE)).size == BYTES_MAX
    for body in (b"x" * (room + 1), b"\xff" * 200_000):
        with pytest.raises(PublishError, match="SNS allows at most 262144"):
            encode(Outgoing("t", b"k", body, ENVELOPE))


@pytest.mark.parametrize(
    ("body", "attributes"),
    [
        ("[" * 100_000, {}),
        ('{"x":' * 100_000, {}),
        ("x", {"bothends": "{"}),
        ("x!", {"bothends": '{"headers":[],"body":"base64"}'}),
        (
            '{"Type":"Notification","TopicArn":"t","MessageId":"1","Message":"m",'
            '"MessageAttributes":{"a":{"Type":"Binary","Value":"!"}}}',
            {},
        ),
    ],
    ids=range(5),
)
def test_a_message_that_is_not_understood_arrives_as_it_is(body: str, attributes: dict[str, str]) -> None:
    found = record_of(Partition("t", 0), {"MessageId": "1", "Body": body, "MessageAttributes": text(**attributes)})
    assert (found.value, dict(found.headers)) == (body.encode(), {name: value.encode() for name, value in attributes.items()})


def test_the_plain_sdk_reads_an_event(broker: Any, place: ConsumerQueueId) -> None:
    publish(broker, [Outgoing(place.topic, b"17", b'{"order_id":17}', [*ENVELOPE, ("raw", b"\xff")])])
    with sdk(broker, "sqs") as sqs:
        (message,) = sqs.receive_message(
            QueueUrl=sqs.get_queue_url(QueueName=queue_name(place))["QueueUrl"],
            MessageAttributeNames=["All"],
            MessageSystemAttributeNames=["All"],
            WaitTimeSeconds=20,
        )["Messages"]
    attributes = {name: one["StringValue"] for name, one in message["MessageAttributes"].items()}
    assert (message["Body"], message["Attributes"]["MessageGroupId"]) == ('{"order_id":17}', "17")
    assert json.loads(attributes.pop("bothends")) == {
        "key": "17",
        "headers": [*([name, value.decode()] for name, value in ENVELOPE), ["raw", {"base64": "/w=="}]],
    }
    assert attributes == {name: value.decode() for name, value in ENVELOPE[1:]}


def test_events_of_other_programs_are_read_from_their_fifo_queue_in_order(broker: Any) -> None:
    structured = {"specversion": "1.0", "id": "m2", "source": "till", "type": "b", "data": {"n": 2}}
    messages: list[dict[str, Any]] = [
        {"MessageBody": '{"n":1}', "MessageAttributes": text(**{"ce-id": "m1", "ce-source": "till", "ce-type": "a"})},
        {"MessageBody": json.dumps(structured, separators=(",", ":"))},
        {"MessageBody": '{"n":3}', "MessageAttributes": text(type="c", id="an order's")},
    ]
    sent = [one | {"MessageGroupId": "17", "MessageDeduplicationId": str(n)} for n, one in enumerate(messages)]
    with plain_queue(broker, sent, fifo=True) as name, closing(Taker(broker, "g", name)) as taker:
        found = [from_record(one) for one in taker.drain(3)]
    assert [(one.source, one.type, one.key, one.body) for one in found] == [
        ("till", "a", b"17", b'{"n":1}'),
        ("till", "b", b"17", b'{"n":2}'),
        (name, "c", b"17", b'{"n":3}'),
    ]
    assert (found[0].id, found[1].id, str(uuid.UUID(found[2].id))) == ("m1", "m2", found[2].id)


def test_a_notification_of_sns_is_unwrapped_unless_it_is_an_events_body(broker: Any, place: ConsumerQueueId) -> None:
    inner = json.dumps({"Type": "Notification", "TopicArn": "t", "MessageId": "1", "Message": "inner"}).encode()
    arn = topic_arn(broker, place.topic)
    with (
        plain_queue(broker, [], fifo=True) as name,
        sdk(broker, "sns") as sns,
        closing(AwsClientCache(broker.account)) as clients,
    ):
        sns.subscribe(TopicArn=arn, Protocol="sqs", Endpoint=clients.arn("sqs", name.removeprefix("queue:")))
        publish(broker, [Outgoing(place.topic, b"k", inner, ENVELOPE)])
        sent = sns.publish(
            TopicArn=arn, Message="{}", MessageAttributes=text(type="a"), MessageGroupId="k", MessageDeduplicationId="1"
        )
        with closing(Taker(broker, "g", name)) as wrapped, closing(Taker(broker, *place)) as raw:
            own, other = wrapped.drain(2)
            assert raw.drain(2)[0].value == inner
    assert (own.value, own.headers) == (inner, ENVELOPE)
    assert (from_record(other).id, other.value) == (sent["MessageId"], b"{}")


# Topics and queues


def test_a_queue_is_made_with_its_policy_raw_delivery_and_the_longest_retention(
    broker: Any, place: ConsumerQueueId, wire: Wire
) -> None:
    (topic,), (queue,), (subscription,) = wire.of("CreateTopic"), wire.of("CreateQueue"), wire.of("Subscribe")
    assert subscription["Endpoint"].endswith(f":{queue['QueueName']}")
    assert json.loads(queue["Attributes"]["Policy"])["Statement"] == [
        {
            "Effect": "Allow",
            "Principal": {"Service": "sns.amazonaws.com"},
            "Action": "sqs:SendMessage",
            "Resource": subscription["Endpoint"],
            "Condition": {"ArnEquals": {"aws:SourceArn": subscription["TopicArn"]}},
        }
    ]
    assert (topic["Attributes"]["FifoTopic"], subscription["Attributes"]) == ("true", {"RawMessageDelivery": "true"})
    assert (queue["Attributes"]["FifoQueue"], queue["Attributes"]["MessageRetentionPeriod"]) == ("true", "1209600")
    described = {one.kind: one.settings for one in broker.queues.resources(place.topic, [place.group])}
    assert (described["SNS topic"], described["SQS queue"]) == (topic["Attributes"], queue["Attributes"])


def test_the_listed_rights_cover_the_requests_of_a_relay_and_a_worker(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    rights = {
        action.partition(":")[2]
        for one in broker.queues.resources(place.topic, [place.group])
        if one.kind == "rights"
        for action in one.settings
    }
    wire.requests.clear()
    owner = DatabaseId("1", "sqlite:///caf\u00e9 ~+%?.db")
    assert broker.topic(place.topic).state == "ok"
    publish(broker, events(place.topic, 0, 2, keys=1))
    with closing(Taker(broker, *place, database=owner)) as taker:
        taker.ack(taker.read(2)[:1])
    assert broker.queues.state(*place).owner == owner
    assert {name.removesuffix("Batch") for name, _ in wire.requests} == rights
    assert all(re.fullmatch(r"[\w .:/=+@-]{1,256}", value) for value in wire.of("TagQueue")[0]["Tags"].values())


def test_what_keeps_events_from_a_queue_stops_its_worker_and_is_repaired(broker: Any, place: ConsumerQueueId) -> None:
    with sdk(broker, "sns") as sns:
        (found,) = sns.list_subscriptions_by_topic(TopicArn=topic_arn(broker, place.topic))["Subscriptions"]
        for said, harm in {
            "no raw delivery": lambda: sns.set_subscription_attributes(
                SubscriptionArn=found["SubscriptionArn"], AttributeName="RawMessageDelivery", AttributeValue="false"
            ),
            "not subscribed": lambda: sns.unsubscribe(SubscriptionArn=found["SubscriptionArn"]),
            "no policy": lambda: set_attributes(broker, place, Policy=""),
        }.items():
            harm()
            with pytest.raises(ConfigError, match=f"{said}.*topics create"), closing(Taker(broker, *place)) as taker:
                taker.read(1)
            assert (broker.queues.create(*place), broker.queues.state(*place).broken) == (True, "")
    set_attributes(broker, place, KmsMasterKeyId="alias/aws/sqs")
    assert "SSE-SQS" in broker.queues.state(*place).broken


def test_risks_are_named_and_other_statements_of_a_policy_stay(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    other = {"Effect": "Allow", "Principal": "*", "Action": "sqs:GetQueueUrl", "Resource": "*"}
    set_attributes(broker, place, MaximumMessageSize="1024", Policy=json.dumps({"Statement": other}))
    assert broker.queues.create(*place)
    first, second = json.loads(wire.of("SetQueueAttributes")[-1]["Attributes"]["Policy"])["Statement"]
    assert (first, second["Action"]) == (other, "sqs:SendMessage")
    wire.refuse("ListSubscriptionsByTopic", "AuthorizationError")
    assert [risk.rule for risk in broker.queues.state(*place).risks] == ["sqs-message-size", "sqs-subscription"]


def change_statement(broker: Any, place: ConsumerQueueId, wire: Wire, *changes: dict[str, Any]) -> None:
    (made,) = json.loads(wire.of("CreateQueue")[0]["Attributes"]["Policy"])["Statement"]
    set_attributes(broker, place, Policy=json.dumps({"Statement": [made | one for one in changes]}))


@pytest.mark.slow
def test_a_policy_that_names_the_topic_and_another_queue_is_broken_and_is_repaired(
    broker: Any, place: ConsumerQueueId, wire: Wire, caplog: pytest.LogCaptureFixture
) -> None:
    change_statement(broker, place, wire, {"Resource": "arn:aws:sqs:us-east-1:000000000000:other.fifo"})
    assert re.search("no statement.*topics create.*60 s", broker.queues.state(*place).broken)
    assert [broker.queues.create(*place) for _ in range(2)] == [True, False]
    assert (broker.queues.state(*place).broken, caplog.text.count("60 s")) == ("", 1)


@pytest.mark.slow
def test_topics_create_tells_how_long_a_repaired_policy_takes(broker: Any, place: ConsumerQueueId, tmp_path: Path) -> None:
    service, _, consumer = place.group.partition(".")
    (tmp_path / "shop.py").write_text(
        f"from bothends import Service\nshop = Service({service!r}, database='sqlite:///shop.db')\n"
        f"shop.consumer({consumer!r}, topic={place.topic!r})\n"
    )
    set_attributes(broker, place, Policy="")
    done = subprocess.run(
        [sys.executable, "-m", "bothends", "topics", "create", "shop"],
        cwd=tmp_path,
        env=os.environ | {"BOTHENDS_BROKER_URL": broker.url},
        capture_output=True,
        text=True,
        timeout=HANG_S,
        check=False,
    )
    assert (done.returncode, "up to 60 s" in done.stderr) == (0, True), done


def test_a_denial_is_broken_and_is_left_to_its_author(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    change_statement(broker, place, wire, {}, {"Effect": "Deny", "Principal": "*"})
    assert "denies" in broker.queues.state(*place).broken
    with pytest.raises(ConfigError, match="denies"):
        broker.queues.create(*place)
    assert len(wire.of("SetQueueAttributes")) == 1


def test_wildcards_are_matched_and_what_cannot_be_judged_stops_nothing(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    change_statement(broker, place, wire, {"Condition": {"ArnLike": {"aws:SourceArn": "arn:aws:sns:*:*:*_events.fifo"}}})
    assert (broker.queues.state(*place).risks, broker.queues.create(*place)) == ((), False)
    ours = {"ArnEquals": {"aws:SourceArn": wire.of("Subscribe")[0]["TopicArn"]}}
    change_statement(broker, place, wire, {"Condition": ours | {"StringEquals": {"aws:SourceOrgID": "o-1"}}})
    set_attributes(broker, place, KmsMasterKeyId="alias/ours")
    state = broker.queues.state(*place)
    assert (state.broken, [risk.rule for risk in state.risks]) == ("", ["sqs-queue-policy", "sqs-kms-key"])
    assert not broker.queues.create(*place)


def test_a_statement_that_may_be_meant_for_others_does_not_keep_ours_out(
    broker: Any, place: ConsumerQueueId, wire: Wire
) -> None:
    change_statement(broker, place, wire, {"Principal": "*", "Condition": {"StringEquals": {"aws:SourceVpce": "vpce-1"}}})
    assert [broker.queues.create(*place) for _ in range(2)] == [True, False]
    theirs, ours = json.loads(wire.of("SetQueueAttributes")[-1]["Attributes"]["Policy"])["Statement"]
    assert (theirs["Principal"], ours["Principal"], broker.queues.state(*place).risks) == (
        "*",
        {"Service": "sns.amazonaws.com"},
        (),
    )


def test_a_redrive_policy_without_a_count_has_the_default_of_sqs(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    wire.answers["GetQueueAttributes"].append(
        {"Attributes": {"MessageRetentionPeriod": "60", "RedrivePolicy": '{"deadLetterTargetArn": "arn:1"}'}}
    )
    assert broker.queues.state(*place).deliveries_max == 10


def test_a_topic_that_takes_less_than_add_allows_is_a_risk(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    wire.answers["GetTopicAttributes"].append({"Attributes": {"MaximumMessageSize": "1024"}})
    assert [[risk.rule for risk in broker.risks(place.topic)] for _ in range(2)] == [["message-size"], []]


def test_a_half_made_queue_counts_as_missing_until_it_is_completed(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    wire.refuse("Subscribe", "Throttled")
    with pytest.raises(PublishError, match="Throttled"):
        broker.queues.create(f"{place.group}2", place.topic)
    assert broker.queues.state(f"{place.group}2", place.topic) is None
    assert broker.queues.create(f"{place.group}2", place.topic)
    assert broker.queues.state(f"{place.group}2", place.topic).broken == ""
    broker.forget(f"{place.group}2")


def test_a_subscription_is_found_on_a_later_page(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    (made,) = wire.of("Subscribe")
    wire.answers["ListSubscriptionsByTopic"] += [
        {"Subscriptions": [], "NextToken": "2"},
        {"Subscriptions": [{"Endpoint": made["Endpoint"], "SubscriptionArn": "arn:1"}]},
    ]
    wire.answers["GetSubscriptionAttributes"].append({"Attributes": {"RawMessageDelivery": "true"}})
    assert broker.queues.state(*place).broken == ""
    assert wire.of("ListSubscriptionsByTopic")[-1]["NextToken"] == "2"


def test_the_age_of_the_backlog_is_the_newest_value_of_cloudwatch(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    publish(broker, events(place.topic, 0, 1))
    now = datetime.now(UTC)
    wire.answers["GetMetricStatistics"].append(
        {
            "Datapoints": [
                {"Timestamp": now - timedelta(minutes=ago), "Maximum": age} for ago, age in ((2, 900.0), (1, 60.0), (3, 840.0))
            ]
        }
    )
    wire.refuse("GetMetricStatistics", "AccessDenied")
    known, unknown = broker.queues.state(*place), broker.queues.state(*place)
    assert (known.oldest_s, known.risks, unknown.oldest_s, unknown.risks[0].rule) == (60.0, (), None, "sqs-oldest-age")


# Requests and answers


def test_a_batch_with_refusals_inside_confirms_only_its_successes(prepared: Any, wire: Wire) -> None:
    wire.answers["PublishBatch"] += [
        {
            "Successful": [{"Id": str(n)} for n in range(7)],
            "Failed": [
                {"Id": "7", "Code": "Throttled", "SenderFault": True},
                {"Id": "9", "Code": "InvalidParameter", "SenderFault": True},
            ],
        },
        {"Successful": [{"Id": "0"}, {"Id": "1"}]},
    ]
    publisher = prepared.publisher("test")
    publisher.send(0, [*events("t", 0, 10, keys=10), *events("t", 19, 20, keys=10)])
    failures = reports_of(publisher, 1)[0]
    publisher.abandon()
    assert {index: (one.blame, one.reason) for index, one in failures.items()} == {
        9: (Blame.MESSAGE, "invalid"),
        10: (Blame.MESSAGE, "not_sent"),
    }
    assert [[entry["Message"] for entry in one["PublishBatchRequestEntries"]] for one in wire.of("PublishBatch")] == [
        list("0123456789"),
        ["7", "8"],
    ]


def test_a_request_that_is_refused_for_one_entry_blames_no_other(prepared: Any, wire: Wire) -> None:
    wire.refuse("PublishBatch", "InvalidParameter")
    wire.answers["PublishBatch"].append({"Successful": [{"Id": "0"}]})
    wire.refuse("PublishBatch", "InvalidParameter")
    wire.refuse("PublishBatch", "Throttled")
    with closing(prepared.open_sender()) as sender:
        errors = sender.send("t", [encode(one).message for one in events("t", 0, 4)])
    assert {index: one.blame for index, one in errors.items()} == {1: Blame.MESSAGE, 2: Blame.BROKER, 3: Blame.BROKER}


def test_failed_entries_of_deletions_and_renewals_are_told_apart(prepared: Any, wire: Wire) -> None:
    mixed = {
        "Successful": [{"Id": "0"}],
        "Failed": [{"Id": "1", "Code": "ReceiptHandleIsInvalid"}, {"Id": "2", "Code": "InternalError"}],
    }
    wire.answers["DeleteMessageBatch"].append(mixed)
    wire.answers["ChangeMessageVisibilityBatch"] += [mixed, {"Successful": []}]
    with closing(SqsQueue(AwsClientCache(prepared.account), "q", Partition("t", 0))) as queue:
        assert (queue.settle("abcd"), queue.extend("abcd")) == (["c", "d"], ["b"])
        with pytest.raises(PublishError, match="not renewed"):
            queue.extend("a")


@pytest.mark.parametrize(
    ("code", "message", "blame", "reason"),
    [
        ("RequestThrottled", "", Blame.BROKER, "throttled"),
        ("KMSThrottling", "", Blame.BROKER, "throttled"),
        ("InvalidClientTokenId", "", Blame.BROKER, "denied"),
        ("SomethingNew", "", Blame.BROKER, "unavailable"),
        ("AuthorizationError", "", Blame.TOPIC, "denied"),
        ("KMSAccessDenied", "", Blame.TOPIC, "denied"),
        ("AWS.SimpleQueueService.NonExistentQueue", "", Blame.TOPIC, "unknown_topic"),
        ("InvalidParameter", "Invalid parameter: TopicArn", Blame.TOPIC, "denied"),
        ("InvalidParameter", "Invalid parameter: Message too long", Blame.MESSAGE, "too_large"),
    ],
)
def test_only_a_fault_of_the_event_costs_it_an_attempt(code: str, message: str, blame: Blame, reason: str) -> None:
    error = error_of("topic 't'", code, message)
    assert (error.blame, error.reason) == (blame, reason)


def test_a_refusal_answers_a_ping_unless_the_credentials_are_wrong(prepared: Any, wire: Wire) -> None:
    wire.refuse("GetQueueUrl", "AccessDenied")
    wire.refuse("GetQueueUrl", "InvalidClientTokenId")
    prepared.ping(1)
    with pytest.raises(PublishError, match="rejects the credentials"):
        prepared.ping(1)


def test_a_server_that_never_answers_is_the_brokers_fault() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        broker = open_broker(NOWHERE.format(port=silent.getsockname()[1]))
        with closing(broker), pytest.raises(PublishError, match="timeout") as raised:
            broker.ping(0.5)
    assert raised.value.blame is Blame.BROKER


@pytest.fixture
def proxies(sqs_url: str) -> Iterator[ProxyProcessController]:
    url = urlsplit(sqs_url)
    with closing(ProxyProcessController({"broker": TcpAddress(url.hostname or "", url.port or 0)})) as proxies:
        yield proxies


@pytest.fixture
def far(sqs_url: str, proxies: ProxyProcessController, wire: Wire) -> Iterator[Any]:
    """The same broker, behind the proxy."""
    url = sqs_url.replace(f":{urlsplit(sqs_url).port}", f":{proxies.addresses['broker'].port}")
    with closing(open_broker(url, wait_s=1, lease_s=2)) as far:
        yield far


@pytest.mark.slow
def test_broker_that_neither_accepts_nor_refuses(
    broker: Any, far: Any, proxies: ProxyProcessController, place: ConsumerQueueId, wire: Wire, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.sqs.traffic.PATIENT_S", 0.2)
    proxies.silence("broker", "answers")
    publisher = far.publisher("relay")
    publisher.send(0, events(place.topic, 0, 5, keys=1))
    until(lambda: publisher.poll(0.01) or len(wire.of("PublishBatch")) >= 2)
    assert publisher.pending() == 5
    monkeypatch.setattr("bothends.brokers.sqs.traffic.PATIENT_S", HANG_S)
    proxies.restore("broker")
    assert (reports_of(publisher, 1), publisher.close(HANG_S)) == ({0: {}}, [])
    with closing(Taker(broker, *place)) as taker:
        assert [one.value for one in taker.drain(5)] == [b"%d" % n for n in range(5)]


@pytest.mark.slow
def test_pull_request_lost_with_the_server(
    broker: Any, far: Any, proxies: ProxyProcessController, place: ConsumerQueueId, wire: Wire, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No answer comes, and the connection stays open."""
    monkeypatch.setattr("bothends.brokers.sqs.traffic._ANSWER_S", 0.5)
    with closing(Taker(far, *place)) as taker:
        taker.ready(1)
        proxies.silence("broker", "answers")
        wire.requests.clear()
        until(lambda: taker.poll() or len(wire.of("ReceiveMessage")) >= 2)
        monkeypatch.setattr("bothends.brokers.sqs.traffic._ANSWER_S", HANG_S)
        proxies.restore("broker")
        publish(broker, events(place.topic, 0, 10, keys=1))
        assert [one.value for one in taker.drain(10)] == [b"%d" % n for n in range(10)]


@pytest.mark.slow
def test_a_thousand_events_need_few_requests(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    """The least is 100 of each kind. The worker's first and last requests may be empty."""
    wire.requests.clear()
    publish(broker, events(place.topic, 0, 1000, keys=500))
    with closing(Taker(broker, *place)) as taker:
        taker.drain(1000)
    counts = Counter(name for name, _ in wire.requests)
    assert counts.total() <= 450, counts
    for request in wire.of("PublishBatch"):
        groups = [entry["MessageGroupId"] for entry in request["PublishBatchRequestEntries"]]
        assert len(set(groups)) == len(groups) <= 10


@pytest.mark.slow
def test_an_idle_worker_makes_only_long_polls(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    """With the default of 20 s that makes 180 requests an hour."""
    with closing(Taker(broker, *place)) as taker:
        until(lambda: taker.poll() is not None and wire.of("ReceiveMessage"))
        wire.requests.clear()
        until(lambda: taker.poll() is not None and len(wire.requests) >= 2)
    asked = {(name, one["WaitTimeSeconds"], one["VisibilityTimeout"]) for name, one in wire.requests}
    assert asked == {("ReceiveMessage", 1, 15)}


def test_a_filter_policy_is_a_risk(broker: Any, place: ConsumerQueueId, wire: Wire) -> None:
    wire.answers["GetSubscriptionAttributes"].append({"Attributes": {"RawMessageDelivery": "true", "FilterPolicy": '{"a":1}'}})
    assert [risk.rule for risk in broker.queues.state(*place).risks] == ["sqs-filter"]
