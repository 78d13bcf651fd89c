"""The relay as a process of its own, PostgreSQL 15 and 18 to a real Kafka, killed and frozen for real."""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from bothends.brokers import open_broker
from bothends.brokers.kafka.publisher import KafkaPublisher
from bothends.engine.relay import Relay
from bothends.engine.relay.events import OutboxEventDeadLettered, RecordsPublished, TopicBecameUnavailable
from bothends.engine.relay.settings import RelaySettings
from bothends.stores import Store, open_store
from bothends.stores.schema import apply
from tests.conftest import fresh_database
from tests.engine.relay.conftest import NEVER_S
from tests.waiting import HANG_S, until
from tests.wired import HAS_VERIFICATION, relay_hooks

MAIN = f"""
import sys, threading
from bothends.features import wiring
from bothends.brokers import open_broker
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.stores import open_store
settings = RelaySettings(lease_s={NEVER_S}, renew_s=0.2, batch_max=200, poll_idle_s=0.01)
hooks = dict(hooks=wiring.relay_hooks) if {HAS_VERIFICATION} else dict()
Relay(open_store(sys.argv[1]), open_broker(sys.argv[2]), name=sys.argv[3], settings=settings, **hooks).run(threading.Event())
"""
PARTITIONS = 4
INSERT = (
    "insert into bothends.outbox (id, source, type, topic, key, body, time) "
    "values (%s, 's', 't', %s, %s, %s, '2026-01-01T00:00:00Z')"
)


@pytest.fixture(
    params=[
        pytest.param("postgresql_url", marks=pytest.mark.needs("postgresql"), id="15"),
        pytest.param("postgresql18_url", marks=[pytest.mark.needs("postgresql18"), pytest.mark.slow], id="18"),
    ]
)
def store(request: pytest.FixtureRequest) -> Iterator[Store]:
    """One for each test: what a killed relay has not recorded, the relay of the next test would publish again."""
    with fresh_database(request.getfixturevalue(request.param)) as url:
        found = open_store(url)
        apply(found)
        yield found


class Kafka:
    """A topic of its own, and a reader that keeps what it has read."""

    def __init__(self, url: str, topic: str) -> None:
        self.url, self.topic = url, topic
        self.broker = open_broker(url)
        self.broker.create_topic(topic, PARTITIONS)
        self._reader = Consumer(
            {
                "bootstrap.servers": url.removeprefix("kafka://"),
                "group.id": topic,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "fetch.wait.max.ms": 50,
            }
        )
        self._reader.assign([TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
        self._records: list[tuple[bytes, bytes]] = []

    def records(self) -> list[tuple[bytes, bytes]]:
        """(key, value) of what was read so far, in order per partition; reads on for a moment."""
        for message in self._reader.consume(20_000, timeout=0.03):
            assert message.error() is None, message.error()
            self._records.append((message.key() or b"", message.value() or b""))
        return self._records

    def close(self) -> None:
        self._reader.close()
        self.broker.delete_topic(self.topic)
        self.broker.close()

    def by_key(self) -> dict[bytes, list[int]]:
        """Bodies per key, as numbers, in the order of their first copies."""
        found: dict[bytes, dict[int, None]] = {}
        for key, value in self.records():
            found.setdefault(key, {})[int(value)] = None
        return {key: list(bodies) for key, bodies in found.items()}

    def all_by_key(self) -> dict[bytes, list[int]]:
        """The same, after everything was read that the topic has now."""
        count = sum(lag.high for lag in self.broker.lag("nobody", [self.topic]))
        until(lambda: len(self.records()) >= count)
        return self.by_key()


@pytest.fixture
def kafka(kafka_url: str, topic_prefix: str) -> Iterator[Kafka]:
    made = Kafka(kafka_url, f"{topic_prefix}relay")
    yield made
    made.close()


@pytest.fixture
def process(store: Store, kafka: Kafka) -> Iterator[Callable[[str], subprocess.Popen[bytes]]]:
    started: list[subprocess.Popen[bytes]] = []

    def start(name: str) -> subprocess.Popen[bytes]:
        started.append(subprocess.Popen([sys.executable, "-c", MAIN, store.url, kafka.url, name]))
        return started[-1]

    yield start
    for each in started:
        each.send_signal(signal.SIGCONT)
        each.kill()
        each.wait(HANG_S)


class Writer:
    """Adds numbered events under ten keys, twenty per transaction, until it is stopped."""

    def __init__(self, store: Store, topic: str) -> None:
        self.count: dict[bytes, int] = {}
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(store.url, topic))
        self._thread.start()

    def _run(self, url: str, topic: str) -> None:
        with psycopg.connect(url) as connection:
            for n in itertools.count():
                key = b"k%d" % (n % 10)
                first = self.count.get(key, 0)
                rows = [(f"{os.urandom(6).hex()}-{m}", topic, key, b"%d" % m) for m in range(first, first + 20)]
                connection.cursor().executemany(INSERT, rows)
                connection.commit()
                self.count[key] = first + 20
                if self._stop.wait(0.01):
                    return

    def stop(self) -> dict[bytes, int]:
        self._stop.set()
        self._thread.join(HANG_S)
        assert not self._thread.is_alive()
        return self.count


@contextmanager
def writing(store: Store, kafka: Kafka) -> Iterator[None]:
    """Events are added during the block. After it all of them must arrive, in order."""
    writer = Writer(store, kafka.topic)
    try:
        yield
    finally:
        count = writer.stop()
    check(kafka, count)


@contextmanager
def relaying(store: Store, kafka: Kafka, **settings: Any) -> Iterator[list[object]]:
    """A relay in a thread. Yields what it reports."""
    seen: list[object] = []
    stop = threading.Event()
    patient = RelaySettings(poll_idle_s=0.01, lease_s=NEVER_S, silence_s=NEVER_S, **settings)
    thread = threading.Thread(
        target=Relay(store, kafka.broker, settings=patient, observe=seen.append, hooks=relay_hooks).run, args=(stop,)
    )
    thread.start()
    try:
        yield seen
    finally:
        stop.set()
        thread.join(HANG_S)
        assert not thread.is_alive()


def complete(kafka: Kafka, count: dict[bytes, int]) -> bool:
    return sum(map(len, kafka.by_key().values())) >= sum(count.values())


def check(kafka: Kafka, count: dict[bytes, int]) -> None:
    until(lambda: complete(kafka, count))
    assert kafka.by_key() == {key: list(range(n)) for key, n in count.items()}


def expired(store: Store, name: str) -> bool:
    """Ends a relay's lease, as time would. Returns whether another relay has removed its registration."""
    with psycopg.connect(store.url, autocommit=True) as connection:
        return not connection.execute(
            "update bothends.relays set lease_until = clock_timestamp() - interval '1 s' where name = %s", [name]
        ).rowcount


def owners(store: Store) -> dict[str, int]:
    with psycopg.connect(store.url, autocommit=True) as connection:
        found = connection.execute(
            "select r.name, count(*) from bothends.relay_lanes l join bothends.relays r on r.id = l.relay group by 1"
        )
        return {str(name): int(lanes) for name, lanes in found.fetchall()}


@pytest.mark.alone
@pytest.mark.needs("kafka")
def test_killed_relays_lose_nothing_and_keep_the_order(
    store: Store, kafka: Kafka, process: Callable[[str], subprocess.Popen[bytes]]
) -> None:
    running = [process("a0"), process("b0")]
    until(lambda: len(owners(store)) == 2)
    with writing(store, kafka):
        for turn in range(1, 5):
            seen = len(kafka.records())
            until(lambda seen=seen: len(kafka.records()) > seen + 200)  # type: ignore[misc]
            which = turn % 2
            running[which].kill()
            running[which].wait(HANG_S)
            running[which] = process(f"{'ab'[which]}{turn}")


@pytest.mark.slow
@pytest.mark.needs("kafka")
def test_a_frozen_relay_is_replaced_and_does_no_harm_when_it_thaws(
    store: Store, kafka: Kafka, process: Callable[[str], subprocess.Popen[bytes]]
) -> None:
    frozen = process("frozen")
    until(lambda: owners(store).get("frozen") == 64)
    with writing(store, kafka):
        until(lambda: len(kafka.records()) > 500)
        frozen.send_signal(signal.SIGSTOP)
        process("heir")
        os.waitpid(frozen.pid, os.WUNTRACED)  # it renews nothing more
        until(lambda: expired(store, "frozen") and owners(store) == {"heir": 64})
        seen = len(kafka.records())
        until(lambda: len(kafka.records()) > seen + 500)
        frozen.send_signal(signal.SIGCONT)
        until(lambda: owners(store) == {"heir": 32, "frozen": 32})


@pytest.mark.slow
@pytest.mark.needs("kafka")
def test_kafka_refuses_one_large_event_and_the_others_arrive(store: Store, kafka: Kafka, topic_prefix: str) -> None:
    with psycopg.connect(store.url, autocommit=True) as connection, connection.transaction():
        for n in range(60):
            body = b"7" * 1_500_000 if n == 30 else b"%d" % n
            connection.execute(INSERT, [f"large {n} {topic_prefix}", kafka.topic, b"key %d" % (n % 20), body])
    with relaying(store, kafka) as seen:
        until(lambda: any(isinstance(event, OutboxEventDeadLettered) for event in seen))
        until(lambda: sum(event.records for event in seen if isinstance(event, RecordsPublished)) == 58)
    found = kafka.all_by_key()
    assert found == {b"key %d" % n: [m for m in (n, n + 20, n + 40) if m not in (30, 50)] for n in range(20)}
    with psycopg.connect(store.url, autocommit=True) as connection:
        held = connection.execute("select length(body), state, reason from bothends.held order by seq").fetchall()
    assert held[0] == (1_500_000, "dead", "too_large")
    assert [row[1] for row in held[1:]] == ["behind"]


@pytest.mark.slow
@pytest.mark.needs("kafka")
def test_an_event_above_the_topics_own_limit_is_to_blame_and_not_the_broker(
    store: Store, kafka: Kafka, topic_prefix: str
) -> None:
    """The broker's rejection ends a gapless client, which says so before it says which record it was."""
    resource = ConfigResource(
        ResourceType.TOPIC,
        kafka.topic,
        incremental_configs=[ConfigEntry("max.message.bytes", "2000", incremental_operation=AlterConfigOpType.SET)],
    )
    admin = AdminClient({"bootstrap.servers": kafka.broker.url.removeprefix("kafka://")})
    admin.incremental_alter_configs([resource])[resource].result(HANG_S)
    until(lambda: admin.describe_configs([resource])[resource].result(HANG_S)["max.message.bytes"].value == "2000")
    with psycopg.connect(store.url, autocommit=True) as connection, connection.transaction():
        for n in range(20):
            body = b"7" * 5_000 if n == 10 else b"%d" % n
            connection.execute(INSERT, [f"limit {n} {topic_prefix}", kafka.topic, b"key %d" % n, body])
    with relaying(store, kafka) as seen:
        until(lambda: any(isinstance(event, OutboxEventDeadLettered) for event in seen))
        until(lambda: sum(event.records for event in seen if isinstance(event, RecordsPublished)) == 19)
    assert kafka.all_by_key() == {b"key %d" % n: [n] for n in range(20) if n != 10}
    with psycopg.connect(store.url, autocommit=True) as connection:
        held = connection.execute("select length(body), state, reason, attempts from bothends.held").fetchall()
    assert held == [(5_000, "dead", "too_large", 1)]


@pytest.mark.slow
@pytest.mark.needs("kafka")
def test_a_topic_that_kafka_does_not_have_holds_only_its_own(store: Store, kafka: Kafka, topic_prefix: str) -> None:
    missing = f"{topic_prefix}missing"
    with psycopg.connect(store.url, autocommit=True) as connection:
        for n in range(20):
            topic = missing if n % 2 else kafka.topic
            connection.execute(INSERT, [f"place {n} {topic_prefix}", topic, b"k", b"%d" % n])
    with relaying(store, kafka):
        until(lambda: kafka.by_key() == {b"k": list(range(0, 20, 2))})
        kafka.broker.create_topic(missing, 1)
        until(lambda: len(kafka.broker.read(missing, partition=0, offset=0, max_records=100)) == 10)
    bodies = [r.value for r in kafka.broker.read(missing, partition=0, offset=0, max_records=100)]
    assert bodies == [b"%d" % n for n in range(1, 20, 2)]
    kafka.broker.delete_topic(missing)


@pytest.mark.slow
@pytest.mark.needs("kafka")
def test_a_failure_whose_report_waits_for_a_missing_topic_holds_back_no_other_topic(
    store: Store,
    kafka: Kafka,
    topic_prefix: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first batch has an event that fails at once, and one that the client keeps for seconds. The second batch is refused
    because of that failure, whose report the relay does not wait for."""
    send = KafkaPublisher.send

    def send_after_the_failure(publisher: KafkaPublisher, batch: int, records: Any) -> None:
        if publisher.pending():
            until(lambda: publisher._serve(publisher._client(), 0) or publisher._culprit is not None or not publisher.pending())
        send(publisher, batch, records)

    monkeypatch.setattr(KafkaPublisher, "send", send_after_the_failure)
    # Else a slow machine would find the topics by its silence.
    monkeypatch.setattr("bothends.engine.relay.lease.BROKER_TIMEOUT_S", HANG_S)
    monkeypatch.setattr("bothends.engine.relay.pipeline._LAST_REPORTS_WAIT_S", 0.5)
    with psycopg.connect(store.url, autocommit=True) as connection, connection.transaction():
        for n, topic in enumerate(["no such name", f"{topic_prefix}missing", kafka.topic]):
            connection.execute(INSERT, [f"event {n}", topic, b"key", b"%d" % n])
    with relaying(store, kafka, batch_max=2) as seen:
        until(lambda: any(isinstance(event, RecordsPublished) and event.records for event in seen))
    assert kafka.all_by_key() == {b"key": [2]}
    assert {event.topic for event in seen if isinstance(event, TopicBecameUnavailable)} == {
        "no such name",
        f"{topic_prefix}missing",
    }
