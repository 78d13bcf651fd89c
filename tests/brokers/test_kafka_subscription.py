"""What only Kafka's members do: names that are not UTF-8, new partitions, gaps, soft pauses, broken callbacks, death."""

import signal
import sys
import textwrap
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewPartitions

from bothends.brokers.contract import Outgoing, Partition, StartAt
from bothends.brokers.kafka import KafkaBroker
from bothends.brokers.kafka.client import CONSUMER
from bothends.brokers.kafka.positions import KafkaGroupOffsetClient
from bothends.errors import PublishError
from bothends.message import RecordPosition
from bothends.telemetry import outages
from bothends.testing.conformance.members import CollectingTestConsumer, publish, reports_of
from tests.brokers.foreign import produce
from tests.brokers.patience import LONG_S, returned, running
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")


def servers(kafka: KafkaBroker) -> str:
    return kafka.url.removeprefix("kafka://")


def numbered(topic: str, start: int, stop: int, keys: int = 20) -> list[Outgoing]:
    return [Outgoing(topic, b"k%d" % (n % keys), b"%d" % n, []) for n in range(start, stop)]


def test_what_the_promises_rest_on() -> None:
    assert CONSUMER["auto.offset.reset"] == "error"
    assert CONSUMER["enable.auto.commit"] is False
    assert CONSUMER["allow.auto.create.topics"] is False
    assert CONSUMER["partition.assignment.strategy"] == "cooperative-sticky"


def test_header_names_that_are_not_utf8_stop_nobody(kafka: KafkaBroker, topic: str) -> None:
    """header-bytes-not-utf8: the names and values of all headers arrive, and so does the next record."""
    # An interpreter that has called a method often calls it in another way: the names must not be read by luck.
    publish(kafka, [Outgoing(topic, b"\x83", b"", [("id", b"%d" % n)]) for n in range(100)])
    warm = CollectingTestConsumer(kafka, topic + "-warm", topic)
    warm.read(100)
    warm.close()
    kafka.delete_topic(topic)
    kafka.create_topic(topic, 2)
    produce(servers(kafka), topic, b"\x83", b"{}", [(b"id", b"m1"), (b"n\xff\xfe", b"\xc3\x28"), (b"name", "ø".encode())])
    produce(servers(kafka), topic, b"\x83", b"{}", [(b"id", b"m2")])
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.read(2)
    assert [list(record.headers) for record in reader.records] == [
        [("id", b"m1"), ("n\udcff\udcfe", b"\xc3\x28"), ("name", "ø".encode())],
        [("id", b"m2")],
    ]
    assert reader.records[0].key == b"\x83"
    assert reader.records[0].headers[1][0].encode("utf-8", "surrogateescape") == b"n\xff\xfe"
    reader.close()
    partition = reader.records[0].origin.partition
    assert len(kafka.read(topic, partition=partition, offset=0, max_records=9)) == 2


def test_a_header_without_a_value_is_empty(kafka: KafkaBroker, topic: str) -> None:
    producer = Producer({"bootstrap.servers": servers(kafka), "log_level": 0})
    producer.produce(topic, None, b"k", headers=[("none", None), ("empty", b"")])
    producer.flush(HANG_S)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    assert list(reader.read(1)[0].headers) == [("none", b""), ("empty", b"")]
    assert reader.records[0].value is None
    reader.close()


@pytest.mark.slow
def test_aborted_and_committed_transactions_leave_gaps(kafka: KafkaBroker, topic: str) -> None:
    """Markers and aborted records take offsets; they are not delivered, and do not hold the position."""
    producer = Producer(
        {
            "bootstrap.servers": servers(kafka),
            "transactional.id": topic,
            "log_level": 0,
            "transaction.timeout.ms": int(LONG_S * 1000),
        }
    )
    producer.init_transactions(HANG_S)
    for n, commit in enumerate((True, False, True)):
        producer.begin_transaction()
        for i in range(3):
            producer.produce(topic, b"%d-%d" % (n, i), b"k", partition=0)
        producer.flush(HANG_S)
        (producer.commit_transaction if commit else producer.abort_transaction)(HANG_S)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.read(6)
    assert [r.value for r in reader.records] == [b"%d-%d" % (n, i) for n in (0, 2) for i in range(3)]
    assert [r.origin.offset for r in reader.records] == [0, 1, 2, 8, 9, 10]
    reader.ack(reader.records[1:])
    reader.ack(reader.records[:1])
    reader.close()
    assert kafka.lag(topic + "-g", [topic])[0].position == 11
    again = CollectingTestConsumer(kafka, topic + "-g", topic)
    again.ready(2)
    again.quiet(0.3)
    again.close()


def test_new_partitions_begin_at_their_first_record(kafka: KafkaBroker, topic: str) -> None:
    """Also for a group that began at the latest: its records were published while it existed."""
    reader = CollectingTestConsumer(kafka, topic + "-g", topic, start=StartAt("latest"))
    reader.ready(2)
    reader.close()
    admin = AdminClient({"bootstrap.servers": servers(kafka), "log_level": 0})
    admin.create_partitions([NewPartitions(topic, 4)])[topic].result(HANG_S)
    until(lambda: kafka.topic(topic) and kafka.topic(topic).partitions == 4)
    publish(kafka, numbered(topic, 0, 40))
    again = CollectingTestConsumer(kafka, topic + "-g", topic, start=StartAt("latest"))
    again.read(40)
    assert {r.origin.partition for r in again.records} == {0, 1, 2, 3}
    again.close()


def test_latest_is_recorded_for_all_partitions_at_once(kafka: KafkaBroker, topic: str) -> None:
    """Two members of a new group: whoever comes second must not take its partition for a new one."""
    publish(kafka, numbered(topic, 0, 20))
    members = [CollectingTestConsumer(kafka, topic + "-g", topic, start=StartAt("latest")) for _ in range(2)]
    until(lambda: [m.poll() for m in members] and all(len(m.held) == 1 for m in members))
    publish(kafka, numbered(topic, 20, 40))
    until(lambda: [m.poll() for m in members] and sum(len(m.records) for m in members) >= 20)
    assert sorted(int(r.value or b"") for m in members for r in m.records) == list(range(20, 40))
    for member in members:
        member.close()


def test_a_topic_that_comes_later_is_read(kafka_url: str, topic_prefix: str) -> None:
    kafka = KafkaBroker(f"{kafka_url}/?topic.metadata.refresh.interval.ms=500")
    name = topic_prefix + "late"
    reader = CollectingTestConsumer(kafka, name + "-g", name)
    reader.quiet(0.2)
    kafka.create_topic(name, 1)
    publish(kafka, numbered(name, 0, 3))
    reader.read(3)
    reader.close()
    kafka.delete_topic(name)
    kafka.close()


@pytest.mark.slow
def test_records_stay_with_the_client_while_all_partitions_are_briefly_paused(
    kafka: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("bothends.brokers.kafka.subscription._BUFFER_RECORDS_MAX", 2000)
    monkeypatch.setattr("bothends.brokers.kafka.subscription._LEAVE_S", 3600)
    publish(kafka, numbered(topic, 0, 8000))
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.read(1)
    subscription: Any = reader.subscription
    subscription.pause(sorted(reader.held))
    for _ in range(30):
        assert subscription.poll(500, 0.01) == []
    assert not subscription._stopped, "the client has thrown away what it had fetched"
    monkeypatch.setattr("bothends.brokers.kafka.subscription._LEAVE_S", 0)
    until(lambda: not subscription.poll(500, 0.01) and bool(subscription._stopped))
    subscription.resume(sorted(reader.held))
    reader.read(8000)
    assert len({record.origin for record in reader.records}) == len(reader.records) == 8000
    reader.close()


@pytest.mark.slow
def test_a_soft_pause_becomes_a_hard_one_and_loses_nothing(
    kafka: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("bothends.brokers.kafka.subscription._BUFFER_RECORDS_MAX", 2000)
    monkeypatch.setattr("bothends.brokers.kafka.subscription._LEAVE_S", 0)
    publish(kafka, numbered(topic, 0, 5000))
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.read(1)
    for _ in range(20):
        reader.subscription.pause(sorted(reader.held))
        reader.quiet(0.05)
        reader.subscription.resume(sorted(reader.held))
        reader.poll(50)
    reader.read(5000)
    for number in (0, 1):
        offsets = [r.origin.offset for r in reader.records if r.origin.partition == number]
        assert offsets == list(range(len(offsets)))
    assert len(reader.records) == 5000
    reader.ack()
    reader.close()
    assert all(lag.position == lag.high for lag in kafka.lag(topic + "-g", [topic]))


@pytest.mark.slow
def test_a_partition_that_left_with_a_full_buffer_is_read_when_it_comes_back(
    kafka: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("bothends.brokers.kafka.subscription._BUFFER_BYTES_MAX", 1)
    monkeypatch.setattr("bothends.brokers.kafka.subscription._LEAVE_S", 0)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.ready(2)
    subscription: Any = reader.subscription
    subscription.pause(sorted(reader.held))
    publish(kafka, numbered(topic, 0, 40))
    until(lambda: [reader.poll()] and len(subscription._stopped) == 2)
    other = CollectingTestConsumer(kafka, topic + "-g", topic)
    until(lambda: [reader.poll(), other.poll()] and len(other.held) == 1)
    other.close()
    until(lambda: [reader.poll()] and len(reader.held) == 2)
    subscription.resume(sorted(reader.held))
    until(lambda: [reader.poll()] and len(reader.records) >= 40)
    assert sorted(int(r.value or b"") for r in reader.records) == list(range(40))
    reader.close()


@pytest.mark.slow
def test_headers_count_towards_a_full_buffer(kafka: KafkaBroker, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.kafka.subscription._LEAVE_S", 0)
    publish(kafka, [Outgoing(topic, b"k", b"", [("large", bytes(50_000))])] * 200)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    subscription: Any = reader.subscription
    until(lambda: subscription.poll(1, 0.05))
    subscription.pause(sorted(reader.held))
    until(lambda: not subscription.poll(500, 0.01) and bool(subscription._stopped))
    reader.close()


def test_rewinding_a_paused_partition(kafka: KafkaBroker, topic: str) -> None:
    publish(kafka, [Outgoing(topic, b"k", b"%d" % n, []) for n in range(2000)])
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.read(10)
    partition = Partition(topic, reader.records[0].origin.partition)
    reader.subscription.pause([partition])
    reader.quiet(0.3)
    reader.subscription.rewind(RecordPosition(*partition, 5))
    reader.quiet(0.2)
    seen = len(reader.records)
    reader.subscription.resume([partition])
    reader.read(seen + 10)
    assert [r.origin.offset for r in reader.records[seen : seen + 10]] == list(range(5, 15))
    reader.close()


def test_an_error_in_a_callback_is_raised_and_costs_no_record(kafka: KafkaBroker, topic: str) -> None:
    publish(kafka, numbered(topic, 0, 50))
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    calls: list[Sequence[Partition]] = []

    def fails(partitions: Sequence[Partition]) -> None:
        calls.append(partitions)
        raise ZeroDivisionError

    reader.subscription._assigned = fails  # type: ignore[attr-defined]
    with pytest.raises(ZeroDivisionError):
        until(lambda: reader.poll() is None)
    reader.read(50)
    assert len({r.origin for r in reader.records}) == 50
    assert len(calls) == 1
    reader.close()


def test_a_name_that_is_taken_over_fences_the_old_member(kafka: KafkaBroker, topic: str) -> None:
    first = CollectingTestConsumer(kafka, topic + "-g", topic, member="one")
    first.ready(2)
    second = CollectingTestConsumer(kafka, topic + "-g", topic, member="one")
    second.ready(2)
    with pytest.raises(PublishError) as refusal:
        until(lambda: second.poll() is first.poll())
    assert "instance" in str(refusal.value)
    second.close()
    first.close()


MEMBER = """
    import sys
    from bothends.brokers import open_broker
    from bothends.brokers.contract import StartAt
    from bothends.brokers.kafka import subscription

    url, group, topic = sys.argv[1:]
    subscription.STORE_EVERY_S = 0
    nothing = lambda *_: None
    member = open_broker(url).subscribe(group, [topic], start=StartAt(), member="one", assigned=nothing, revoked=nothing)
    got = []
    while len(got) < 10:
        got += member.poll(10, 1.0)
    member.ack([r.origin for r in got if r.origin.offset != 0])
    while True:
        member.poll(10, 0.1)
        print("polling", flush=True)
"""


@pytest.mark.slow
def test_killed_with_the_oldest_still_in_hand(kafka: KafkaBroker, topic_prefix: str) -> None:
    """later-offset-committed-first, with SIGKILL; a static member that is restarted does not wait for its old session."""
    topic = topic_prefix + "one"
    kafka.create_topic(topic, 1)
    publish(kafka, numbered(topic, 0, 10))
    url = f"{kafka.url}/?session.timeout.ms={int(LONG_S * 1000)}"
    command = [sys.executable, "-c", textwrap.dedent(MEMBER), url, topic + "-g", topic]
    with running(command) as process:
        for _ in range(5):  # each poll stores the positions that have moved
            assert returned(process.stdout.readline)
    assert process.returncode == -signal.SIGKILL
    assert kafka.lag(topic + "-g", [topic])[0].position == 0
    again = CollectingTestConsumer(kafka, topic + "-g", topic, member="one")
    assert [r.origin.offset for r in again.read(10)] == list(range(10))
    again.close()
    kafka.delete_topic(topic)


@pytest.mark.slow
def test_a_topic_made_anew_is_noticed_before_a_record_is_handed_out(kafka: KafkaBroker, topic: str) -> None:
    """The client that fetches nothing until the new topic is longer than the old one was: it would go on in the middle."""
    partitions = [TopicPartition(topic, number) for number in (0, 1)]
    publish(kafka, numbered(topic, 0, 20))
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.read(20)
    client = reader.subscription._client  # type: ignore[attr-defined]
    client.pause(partitions)
    kafka.delete_topic(topic)
    kafka.create_topic(topic, 2)
    publish(kafka, numbered(topic, 100, 200))
    client.resume(partitions)
    reader.read(120)
    for number in (0, 1):
        offsets = [r.origin.offset for r in reader.records[20:] if r.origin.partition == number]
        assert offsets == list(range(len(offsets)))
    reader.close()


def test_set_position_refuses_while_somebody_reads(kafka: KafkaBroker, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from bothends.errors import ConfigError

    monkeypatch.setattr("bothends.brokers.kafka._GROUP_EMPTY_S", 0.3)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.ready(2)
    with pytest.raises(ConfigError, match="live members"):
        kafka.set_position(topic + "-g", RecordPosition(topic, 0, 0))
    reader.close()
    kafka.set_position(topic + "-g", RecordPosition(topic, 0, 0))


def test_starting_positions_are_asked_for_until_they_come(
    kafka: KafkaBroker, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A broker that does not answer while partitions are given: nothing is read from a guessed position."""
    publish(kafka, numbered(topic, 0, 20))
    real, calls = KafkaGroupOffsetClient.starting, []

    def fails(*arguments: Any) -> dict[Partition, int]:
        calls.append(arguments)
        if len(calls) < 4:
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
        return real(*arguments)

    monkeypatch.setattr(KafkaGroupOffsetClient, "starting", fails)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic, start=StartAt("latest"))
    until(lambda: reader.poll() == [] and len(calls) >= 4)
    publish(kafka, numbered(topic, 20, 30))
    assert sorted(int(r.value or b"") for r in reader.read(10)) == list(range(20, 30))
    reader.close()


def test_at_most_once_hands_out_nothing_that_is_not_stored(
    kafka: KafkaBroker, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader = CollectingTestConsumer(kafka, topic + "-g", topic, at_most_once=True)
    reader.ready(2)  # the group's first positions are committed
    publish(kafka, numbered(topic, 0, 20))
    real, failures = KafkaGroupOffsetClient.commit, []

    def fails(self: KafkaGroupOffsetClient, positions: dict[Partition, int], *, wait: bool) -> None:
        if len(failures) < 2:
            failures.append(positions)
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
        real(self, positions, wait=wait)

    monkeypatch.setattr(KafkaGroupOffsetClient, "commit", fails)
    for _ in range(2):
        with pytest.raises(PublishError):
            until(lambda: reader.poll(5) is None)
    assert reader.records == []
    reader.read(20)
    for number in (0, 1):
        offsets = [r.origin.offset for r in reader.records if r.origin.partition == number]
        assert offsets == list(range(len(offsets)))
    reader.close()


def test_a_group_without_a_broker_waits(nowhere: str, topic_prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its member ends although the client has not left the group yet."""
    monkeypatch.setattr("bothends.brokers.kafka.subscription._CLOSE_S", 0.1)
    reader = CollectingTestConsumer(KafkaBroker(f"kafka://{nowhere}"), topic_prefix + "g", topic_prefix + "t")
    reader.quiet(0.3)
    member: Any = reader.subscription
    leave, closed, left = member._leave, threading.Event(), threading.Event()
    member._leave = lambda partitions: (closed.wait(LONG_S), leave(partitions), left.set())
    returned(reader.close)
    closed.set()
    assert left.wait(HANG_S)


def test_throughput_of_a_group_is_not_one_by_one(kafka: KafkaBroker, topic: str) -> None:
    publisher = kafka.publisher("p")
    for batch in range(10):
        publisher.send(batch, numbered(topic, batch * 1000, batch * 1000 + 1000))
    reports_of(publisher, 10)
    publisher.close(HANG_S)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    polls: list[bool] = []
    until(lambda: len(reader.records) >= 10_000, meanwhile=lambda: polls.append(bool(reader.poll(1000, 1.0))))
    assert sum(polls) < 200
    reader.close()


def test_waiting_does_not_spin(kafka: KafkaBroker, topic: str) -> None:
    """The client cannot wait for less than a millisecond: the rest of a timeout must not become a busy loop."""

    class Counting:
        def __init__(self, client: Any) -> None:
            self.client, self.polls = client, 0

        def poll(self, timeout_s: float) -> Any:
            self.polls += 1
            return self.client.poll(timeout_s)

        def __getattr__(self, name: str) -> Any:
            return getattr(self.client, name)

    publish(kafka, numbered(topic, 0, 1))
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    reader.read(1)
    member: Any = reader.subscription
    counting = member._client = Counting(member._client)
    for _ in range(20):
        assert member.poll(10, 0.0105) == []
    assert counting.polls <= 60
    reader.close()


@pytest.mark.slow
def test_a_member_that_comes_back_with_other_topics_gets_them(kafka: KafkaBroker, topic: str) -> None:
    """The broker gives a static member that comes back what its predecessor had, and asks nobody anew: a deployment that
    changes a consumer's topics would read the old ones, and the new ones nobody would."""
    other = f"{topic}-other"
    kafka.create_topic(other, 2)
    publish(kafka, numbered(other, 0, 10))
    # The group waits for the end of this session, on the broker's clock. The broker allows no shorter one.
    before = CollectingTestConsumer(
        brief := KafkaBroker(f"{kafka.url}/?session.timeout.ms=6000"), topic + "-g", topic, member="one"
    )
    before.ready(2)
    before.close()
    brief.close()
    after = CollectingTestConsumer(kafka, topic + "-g", other, member="one")
    after.read(10)
    assert {record.origin.topic for record in after.records} == {other}
    assert {partition.topic for partition in after.held} == {other}
    after.close()
    kafka.delete_topic(other)


@pytest.mark.slow
def test_a_missing_topic_is_one_warning_that_says_what_to_do(
    kafka: KafkaBroker, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The client says it again and again until the topic is there."""
    caplog.set_level("INFO", "bothends")
    kafka.delete_topic(topic)
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    until(lambda: reader.poll() == [] and bool(caplog.records))
    kafka.create_topic(topic, 1)
    publish(kafka, numbered(topic, 0, 1))
    reader.read(1)
    reader.close()
    told = [(r.levelname, r.event, r.topic, r.do) for r in caplog.records]  # type: ignore[attr-defined]
    assert told == [("WARNING", "topic_unavailable", topic, "bothends topics create")]


@pytest.mark.slow
def test_records_that_wait_for_the_id_of_their_topic_are_an_outage(
    kafka: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The ids come from one node, which may be dead while others deliver. ``make prove CASE=leader`` kills real ones."""
    said: list[str] = []
    failed: Future[Any] = Future()
    failed.set_exception(KafkaException(KafkaError(KafkaError._TIMED_OUT)))
    monkeypatch.setattr(outages, "lost", lambda *_, **__: said.append("lost"))
    monkeypatch.setattr(outages, "back", lambda *_: said.append("back"))
    reader = CollectingTestConsumer(kafka, topic + "-g", topic)
    publish(kafka, numbered(topic, 0, 1))
    reader.read(1)
    with monkeypatch.context() as dead:
        dead.setattr(AdminClient, "describe_topics", lambda *_, **__: {topic: failed})
        until(lambda: reader.poll() or "lost" in said)
    publish(kafka, numbered(topic, 1, 2))
    reader.read(2)
    assert said[-2:] == ["lost", "back"]
    reader.close()
