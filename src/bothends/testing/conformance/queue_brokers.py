"""Tests everything that a broker with queues must do. Subclass ``QueueConformance`` and give it the fixture ``broker``:

    class TestMyBroker(QueueConformance):
        @pytest.fixture
        def broker(self): ...

Three tests let a lease run out. They use the fixture ``hasty``: override it with the same broker and its shortest lease, and
set ``lease_s`` to that. The acts of other programs are methods; a test is left out if the subclass lacks the act that it needs.
Each test uses topics and groups of its own, and deletes them.
"""

from __future__ import annotations

import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing
from datetime import UTC, datetime
from typing import Any, ClassVar

import pytest

from bothends.brokers.contract import Broker, DatabaseId, Outgoing, Partition, Queues, StartAt, queues_for
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record, RecordPosition
from bothends.testing.conformance.members import WITHIN_S, CollectingTestConsumer, in_order, publish, reports_of, until, values

__all__ = ["QueueConformance", "Taker", "events"]

_LATE_S = 1.0
"""Seconds by which a broker may be late to end a lease."""
_NEEDS = {
    "write": ("test_messages_of_other_programs_arrive",),
    "foreign_queue": ("test_a_queue_of_another_program_is_read", "test_a_queue_without_order_is_refused"),
    "limit_deliveries": ("test_a_low_delivery_limit_is_refused",),
}


def events(topic: str, start: int, stop: int, *, keys: int = 5) -> list[Outgoing]:
    """Returns records whose values are their numbers."""
    return [Outgoing(topic, b"k%d" % (n % keys), b"%d" % n, [("ce_id", b"%d" % n)]) for n in range(start, stop)]


def _numbers(records: Sequence[Record]) -> list[int]:
    """Returns the number in each record's value, without duplicates and in order of first delivery, as an inbox would see
    them."""
    return list(dict.fromkeys(int(record.value or b"") for record in records))


def _assert_in_order(records: Sequence[Record], count: int, keys: int = 5) -> None:
    by_key = defaultdict(list)
    for number in _numbers(records):
        by_key[number % keys].append(number)
    assert by_key == {key: list(range(key, count, keys)) for key in range(min(keys, count))}


def _queues(broker: Broker) -> Queues:
    queues = queues_for(broker, "queue:any")
    assert queues is not None
    return queues


class Taker(CollectingTestConsumer):
    """A consumer for tests of queue brokers. It subscribes to a group's queues and collects the records that it receives."""

    def __init__(
        self, broker: Broker, group: str, *topics: str, ordered: bool = True, database: DatabaseId | None = None
    ) -> None:
        self.held = set()
        self.records = []
        self.given = []
        self.taken = []
        self.on_revoked = lambda partitions: None
        self.subscription = _queues(broker).subscribe(
            group, topics, ordered=ordered, database=database, assigned=self._assigned, revoked=self._revoked
        )

    def drain(self, count: int) -> list[Record]:
        """Polls and acknowledges until ``count`` different messages have arrived. Returns each once."""

        def different() -> list[Record]:
            return list({(record.key, record.value, tuple(record.headers)): record for record in self.records}.values())

        def step() -> bool:
            self.ack(self.poll())
            return len(different()) >= count

        until(step, lambda: f"{count} messages, not {len(different())}")
        return different()


class QueueConformance:
    """The tests that every broker with queues must pass. The module's docstring shows how to use it."""

    lease_s: ClassVar[float] = 2.0
    """The duration in seconds of a message lease on the broker of the ``hasty`` fixture."""
    too_large: ClassVar[int] = 2_000_000
    """A body size in bytes that the broker rejects as too large."""
    write: ClassVar[Callable[[Any, Broker, str, Sequence[bytes]], None]]
    """Publishes messages with these bodies and no headers to a topic, with the broker's own client."""
    foreign_queue: ClassVar[Callable[[Any, Broker, Sequence[bytes]], AbstractContextManager[str]]]
    """Makes a queue without order that has messages with these bodies, yields ``queue:NAME``, and deletes it."""
    limit_deliveries: ClassVar[Callable[[Any, Broker, str, str, int], None]]
    """Sets the delivery limit of the queue of a group and a topic."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for act, tests in _NEEDS.items():
            for test in tests:
                if test not in vars(cls):
                    setattr(cls, test, vars(QueueConformance)[test] if hasattr(cls, act) else None)

    @pytest.fixture
    def hasty(self, broker: Broker) -> Broker:
        return broker

    @pytest.fixture
    def group(self, broker: Broker) -> Iterator[str]:
        name = f"conformance-{uuid.uuid4().hex[:12]}.stock"
        yield name
        broker.forget(name)

    @pytest.fixture
    def topic(self, broker: Broker, group: str) -> Iterator[str]:
        """Creates a topic with a queue for ``group``, and deletes both after the test."""
        name = f"conformance-{uuid.uuid4().hex[:12]}.events"
        assert broker.create_topic(name, 2)
        assert _queues(broker).create(group, name)
        yield name
        broker.forget(group)
        broker.delete_topic(name)

    # Topics and queues

    def test_topics_and_queues_are_made_once_and_deleted(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: ``topics create`` fails the second time, or makes a queue that drops or reorders messages."""
        queues = _queues(broker)
        assert (broker.create_topic(topic, 2), queues.create(group, topic)) == (False, False)
        assert broker.topic(topic).state == "ok"
        state = queues.state(group, topic)
        assert state is not None
        assert (state.ordered, state.broken, state.waiting or 0) == (True, "", 0)
        assert state.deliveries_max is None or state.deliveries_max >= 100
        assert state.keep_s is None or state.keep_s <= (broker.window(topic).keep_s or state.keep_s)
        assert any(state.name in resource.name for resource in queues.resources(topic, [group]))
        assert queues.state(f"{group}x", topic) is None
        broker.forget(group)
        assert queues.state(group, topic) is None
        broker.delete_topic(topic)
        assert broker.topic(topic).state == "missing"

    def test_it_answers_has_an_identity_and_no_positions(self, broker: Broker) -> None:
        """Fails: a relay mistakes another broker for its own, or an operator believes that a position reset has worked."""
        broker.ping(WITHIN_S)
        assert broker.cluster_id() == broker.cluster_id() != ""
        with pytest.raises(ConfigError, match="no positions"):
            broker.set_position("group", RecordPosition("topic", 0, 0))
        with pytest.raises(ConfigError, match="no positions"):
            CollectingTestConsumer(broker, "group", "topic", start=StartAt(datetime.now(UTC)))

    def test_each_group_gets_what_came_since_its_queue_was_made(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: two consumers share their events. The names differ only in a character that many brokers forbid."""
        other = group.replace(".", "-")
        publish(broker, events(topic, 0, 5))
        assert _queues(broker).create(other, topic)
        try:
            publish(broker, events(topic, 5, 10))
            with closing(Taker(broker, group, topic)) as first, closing(Taker(broker, other, topic)) as second:
                _assert_in_order(first.drain(10), 10)
                assert sorted(_numbers(second.drain(5))) == [5, 6, 7, 8, 9]
        finally:
            broker.forget(other)

    def test_a_queue_belongs_to_one_database(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: two deployments each get a part of the events, and both look healthy."""
        first = DatabaseId("a" * 32, "postgresql://one/shop")
        second = DatabaseId("b" * 32, "postgresql://other/shop")
        publish(broker, events(topic, 0, 1))
        with closing(Taker(broker, group, topic, database=first)) as taker:
            taker.read(1)
        with pytest.raises(ConfigError, match="--adopt"), closing(Taker(broker, group, topic, database=second)) as taker:
            taker.read(1)
        broker.claim(group, second, adopt=True)
        with closing(Taker(broker, group, topic, database=second)) as taker:
            assert _numbers(taker.drain(1)) == [0]

    # Publishing

    def test_each_batch_is_reported_once_and_keys_keep_their_order(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: the relay settles events that were not published, or events of one key arrive out of order."""
        publisher = broker.publisher("conformance")
        for batch in range(6):
            publisher.send(batch, events(topic, batch * 25, batch * 25 + 25, keys=11))
        publisher.send(6, [])
        assert publisher.pending() == 150
        assert reports_of(publisher, 7) == {batch: {} for batch in range(7)}
        assert (publisher.pending(), publisher.broken(), publisher.close(WITHIN_S)) == (0, None, [])
        with closing(Taker(broker, group, topic)) as taker:
            _assert_in_order(taker.drain(150), 150, keys=11)

    def test_bytes_are_exact(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: keys, bodies or headers arrive changed, or a limit of the broker shows through."""
        headers = [
            ("ce_id", b"m1"),
            ("bad", b"\xc3\x28"),
            ("name", "ø".encode()),
            ("empty", b""),
            ("ø", b"1"),
            ("a", b"1"),
            ("all", bytes(range(256))),
            ("a", b"2"),
            ("long", b"x" * 3_000),
            *((f"h{n}", b"%d" % n) for n in range(12)),
        ]
        bodies = [None, b"", b"null", "ø\n".encode(), b"\0\x1b", bytes(range(256)), b"x" * 100_000]
        keys = [None, b"", b"\x83", b"a b", "é".encode(), "e\u0301".encode(), b"k" * 1_000, b"k" * 999 + b"l"]
        sent = [Outgoing(topic, b"k", body, headers) for body in bodies] + [Outgoing(topic, key, b"1", []) for key in keys]
        publish(broker, sent)
        with closing(Taker(broker, group, topic)) as taker:
            records = taker.drain(len(sent))
        assert values([record for record in records if record.key == b"k"]) == bodies
        assert all(in_order(broker, record.headers) == in_order(broker, headers) for record in records if record.key == b"k")
        assert {record.key for record in records if record.key != b"k"} == set(keys)
        assert {record.origin.topic for record in records} == {topic}

    def test_the_same_id_from_another_source_or_with_another_body_arrives(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: the broker's duplicate detection drops another service's event, or hides a conflict."""
        sent = [(b"shop", b"1"), (b"bank", b"1"), (b"shop", b"2")]
        publish(broker, [Outgoing(topic, b"k", body, [("ce_id", b"m1"), ("ce_source", source)]) for source, body in sent])
        with closing(Taker(broker, group, topic)) as taker:
            assert [(dict(record.headers)["ce_source"], record.value) for record in taker.drain(3)] == sent

    def test_a_record_that_is_too_large_is_the_events_fault(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: one event that is too large stops the outbox, or is overtaken by the next one of its key."""
        with closing(Taker(broker, group, topic)) as taker:
            publisher = broker.publisher("conformance")
            publisher.send(0, [*events(topic, 0, 1), Outgoing(topic, b"k0", b"x" * self.too_large, []), *events(topic, 5, 6)])
            failures = reports_of(publisher, 1)[0]
            publisher.abandon()
            reasons = {index: (failure.blame, failure.reason) for index, failure in failures.items()}
            assert reasons == {1: (Blame.MESSAGE, "too_large"), 2: (Blame.MESSAGE, "not_sent")}
            publish(broker, events(topic, 10, 11))
            assert _numbers(taker.drain(2)) == [0, 10]

    def test_a_missing_topic_is_the_topics_fault(self, broker: Broker) -> None:
        """Fails: events for a missing topic are lost or dead, or stop all other topics."""
        publisher = broker.publisher("conformance")
        publisher.send(0, events("conformance-no-such-topic", 0, 3))
        failures = reports_of(publisher, 1)[0]
        publisher.abandon()
        assert [failures[index].blame for index in range(3)] == [Blame.TOPIC] * 3
        assert "unknown_topic" in {failure.reason for failure in failures.values()}
        with pytest.raises(PublishError, match="closed"):
            publisher.send(1, [])

    # Reading

    def test_only_what_is_not_acknowledged_comes_again(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: stopping a worker loses messages, or the next worker does not check whether a redelivery was caused by a
        crash."""
        publish(broker, events(topic, 0, 2, keys=1))
        with closing(Taker(broker, group, topic)) as first:
            first.ack(first.read(1)[:1])
            first.read(2)
        publish(broker, events(topic, 2, 3, keys=1))
        with closing(Taker(broker, group, topic)) as second:
            assert _numbers(second.drain(2)) == [1, 2]
        assert (first.held, second.held) == (set(), set())
        state = _queues(broker).state(group, topic)
        assert state is not None
        assert state.waiting in (None, 0)

    def test_the_backlog_is_counted_or_unknown(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: ``health`` says that nothing waits."""
        publish(broker, events(topic, 0, 7))
        until(lambda: (state := _queues(broker).state(group, topic)) and state.waiting in (None, 7), "7 messages wait")

    def test_a_paused_worker_hands_out_nothing(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: ``consumers pause`` has no effect, or loses what came meanwhile."""
        with closing(Taker(broker, group, topic)) as taker:
            until(lambda: taker.poll() is not None and taker.held, "the queue is assigned")
            publish(broker, events(topic, 0, 1))
            taker.drain(1)
            paused: list[Partition] = list(taker.held)
            taker.subscription.pause(paused)
            publish(broker, events(topic, 1, 10))
            assert not [record for _ in range(5) for record in taker.poll() if record.origin[:2] in paused]
            taker.subscription.resume(paused)
            _assert_in_order(taker.drain(10), 10)

    def test_workers_share_a_queue_and_keep_the_order_of_each_key(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: a second worker gets a later message of a key while the first has an earlier one."""
        handled: list[Record] = []
        with closing(Taker(broker, group, topic)) as first, closing(Taker(broker, group, topic)) as second:

            def turn() -> bool:
                held = first.poll(7, 0.01)
                handled.extend(records := second.poll(7, 0.01))
                second.ack(records)
                handled.extend(held)
                first.ack(held)
                return len(_numbers(handled)) == 60

            turn()
            publish(broker, events(topic, 0, 60))
            until(turn, "60 messages")
        _assert_in_order(handled, 60)

    def test_the_messages_of_a_frozen_worker_go_to_another_from_the_first_on(
        self, hasty: Broker, topic: str, group: str
    ) -> None:
        """Fails: a worker that hangs holds its keys for ever, or its successor begins in the middle of a key."""
        publish(hasty, events(topic, 0, 20))
        with closing(Taker(hasty, group, topic)) as frozen:
            frozen.read(1)
            with closing(Taker(hasty, group, topic)) as successor:
                _assert_in_order(successor.drain(20), 20)
                until(lambda: frozen.poll() is not None and any(lost for _, lost in frozen.taken), "it learns of its loss")

    def test_leases_are_renewed_while_the_worker_polls(self, hasty: Broker, topic: str, group: str) -> None:
        """Fails: messages that wait for a slow handler go to a second worker, and the first worker is not notified."""
        publish(hasty, events(topic, 0, 1))
        with closing(Taker(hasty, group, topic)) as slow:
            slow.read(1)
            with closing(Taker(hasty, group, topic)) as other:
                end_s = time.monotonic() + 1.3 * self.lease_s + _LATE_S
                until(lambda: slow.poll() is not None and other.poll() is not None and time.monotonic() > end_s, "a lease")
                if other.records:  # this process has stalled for most of a lease, or its partition was handed over
                    until(lambda: slow.poll() is not None and slow.taken, "the first worker is told")

    def test_messages_that_wait_in_a_worker_are_handed_out_once(self, hasty: Broker, topic: str, group: str) -> None:
        """Fails: leases run out while messages wait for their turn, and two workers do the same work."""
        publish(hasty, events(topic, 0, 10, keys=10))
        with closing(Taker(hasty, group, topic)) as busy:
            until(lambda: busy.poll(1), "the first message")
            with closing(Taker(hasty, group, topic)) as other:

                def turn() -> bool:
                    for taker in (busy, other):
                        taker.ack(taker.poll())
                    return len(_numbers(busy.records + other.records)) == 10

                end_s = time.monotonic() + 1.3 * self.lease_s + _LATE_S
                until(lambda: busy.poll(0) is not None and other.poll() is not None and time.monotonic() > end_s, "a lease")
                if not busy.taken:
                    busy.ack()
                other.ack()
                until(turn, "10 messages")
                if len(busy.records + other.records) > 10:  # this process has stalled, or a partition was handed over
                    until(lambda: turn() and (busy.taken or other.taken), "a worker is told that it has lost messages")

    # Other programs

    def test_a_queue_that_is_made_anew_gets_another_id(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: the messages of a deleted queue are lost without a report, or its worker never reads again."""
        publish(broker, events(topic, 0, 1))
        with closing(Taker(broker, group, topic)) as taker:
            taker.drain(1)
            before = taker.subscription.topic_ids()
            broker.forget(group)
            until(lambda: taker.poll() is not None and not taker.held, "the deletion is noticed")
            assert _queues(broker).create(group, topic)
            publish(broker, events(topic, 1, 2))
            assert _numbers(taker.drain(2)) == [0, 1]
            assert taker.subscription.topic_ids().get(topic) not in (None, before.get(topic))

    def test_messages_of_other_programs_arrive(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: a message without the layout of bothends stops the worker, or is dropped."""
        self.write(broker, topic, [b"0", b"1", b"2"])
        publish(broker, events(topic, 3, 5))
        with closing(Taker(broker, group, topic)) as taker:
            assert sorted(_numbers(taker.drain(5))) == [0, 1, 2, 3, 4]

    def test_a_queue_of_another_program_is_read(self, broker: Broker) -> None:
        """Fails: a team must change its producers before it can use the inbox."""
        with self.foreign_queue(broker, [b"0", b"1", b"2"]) as name:
            assert (broker.topic(name).state, broker.create_topic(name, 1)) == ("ok", False)
            with closing(Taker(broker, "conformance", name, ordered=False)) as taker:
                records = taker.drain(3)
        received = sorted((record.origin.topic, record.key, record.value) for record in records)
        assert received == [(name, None, b"%d" % n) for n in range(3)]

    def test_a_queue_without_order_is_refused(self, broker: Broker) -> None:
        """Fails: a consumer that needs order silently gets none."""
        with (
            self.foreign_queue(broker, [b"0"]) as name,
            pytest.raises(ConfigError, match="ordered=False"),
            closing(Taker(broker, "conformance", name)) as taker,
        ):
            taker.read(1)

    def test_a_low_delivery_limit_is_refused(self, broker: Broker, topic: str, group: str) -> None:
        """Fails: after a few worker crashes the broker drops messages from the queue, and later messages of their keys overtake
        them."""
        self.limit_deliveries(broker, group, topic, 10)
        with pytest.raises(ConfigError, match="after 10 deliveries"), closing(Taker(broker, group, topic)) as taker:
            taker.read(1)
