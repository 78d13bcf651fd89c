"""A queue counts each taking as a delivery, and moves a message out after a few. So a worker takes only what will soon run."""

import json
import threading
import time
import uuid
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection

from bothends import ForeignJson, Service, event
from bothends.admin import metrics, status
from bothends.admin.console import AdminSession
from bothends.admin.problems import ProblemWatch
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.engine.worker import Worker
from bothends.engine.worker.fetch_limits import SOON_S, QueuePrefetchSizer
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.features import wiring
from bothends.message import Record, RecordPosition
from bothends.service.application import of
from bothends.stores import open_store
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from bothends.testing.conformance.queue_brokers import Taker
from tests.brokers import test_pubsub_conformance, test_servicebus_conformance
from tests.brokers.plain_sqs import plain_queue, sdk
from tests.stores.conftest import prepared
from tests.waiting import HANG_S, until

BODIES = [b'{"n": %d}' % n for n in range(12)]
TURNS = 30
"""Of the poll thread, in which a worker has the chance to take more."""


@event("mail.wanted")
class MailWanted(bytes): ...


@pytest.fixture(autouse=True)
def no_metadata(monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


class Post:
    """A consumer with one thread. After ``quick`` messages, its handler ends only when the worker is told to stop."""

    def __init__(self, folder, broker, topic):
        self.broker, self.store, self.ran, self.quick = broker, open_store(prepared(f"sqlite:///{folder}/post.db")), [], 0
        format = ForeignJson(type="mail.wanted", id=ForeignJson.BODY_HASH)
        self.consumer = Service(f"post{uuid.uuid4().hex[:8]}").consumer(
            "mails", topic=topic, ordered=False, format=format, timeout_s=HANG_S
        )

        @self.consumer.handle(MailWanted)
        def write(mail, ctx):
            self.ran.append(bytes(mail))
            assert len(self.ran) <= self.quick or self.stop.wait(HANG_S)

    @contextmanager
    def working(self):
        self.stop = threading.Event()
        worker = Worker(self.consumer, self.store, self.broker.grouped(self.store), lease_s=HANG_S, features=wiring)
        before = max(len(self.ran), self.quick)
        thread = threading.Thread(target=worker.run, args=(self.stop, threading.Event()), kwargs={"stop_timeout_s": HANG_S})
        thread.start()
        try:
            until(lambda: len(self.ran) > before or not thread.is_alive())
            assert thread.is_alive()
            turns = worker.loop_count
            until(lambda: worker.loop_count > turns + TURNS)
            yield
        finally:
            self.stop.set()
            thread.join(HANG_S)


@contextmanager
def quorum_queue(url, name, bodies):
    with Connection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        try:
            for body in bodies:
                channel.basic_publish("", name, body, pika.BasicProperties(timestamp=int(time.time())))
            until(lambda: channel.queue_declare(name, passive=True).method.message_count == len(bodies))
            yield f"queue:{name}"
        finally:
            channel.queue_delete(name)


_OPTIONS = {"sqs": "wait_s=1&lease_s=90", "pubsub": "wait_s=0.3&lease_s=90", "servicebus": "wait_s=0.2", "amqp": ""}


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.needs(name)) for name in _OPTIONS])
def filled(request, topic_prefix):
    """A broker, and another program's queue with ``BODIES``."""
    url = test_servicebus_conformance.with_options(request.getfixturevalue(f"{request.param}_url"), _OPTIONS[request.param])
    make = {
        "sqs": lambda: plain_queue(broker, [{"MessageBody": body.decode()} for body in BODIES]),
        "pubsub": lambda: test_pubsub_conformance.TestPubSub().foreign_queue(broker, BODIES),
        "servicebus": lambda: test_servicebus_conformance.TestServiceBus().foreign_queue(broker, BODIES),
        "amqp": lambda: quorum_queue(url, f"{topic_prefix}mails", BODIES),
    }[request.param]
    with closing(open_broker(url)) as broker, make() as topic:
        yield broker, topic


@pytest.mark.slow
@pytest.mark.parametrize(
    "filled", [pytest.param(name, marks=pytest.mark.needs(name)) for name in ("sqs", "amqp")], indirect=True
)
def test_a_backlog_in_a_queue_is_late_also_while_a_long_handler_runs(filled, tmp_path, pg_database, monkeypatch):
    """The worker has fetched a message that was an hour old, and has been handling it for an hour."""

    def read():
        return status.read(console, None, hooks)

    post, hooks = Post(tmp_path, *filled), wiring.status_hooks()
    post.store = open_store(prepared(pg_database))  # A long handler would lock SQLite.
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", post.store.url)
    monkeypatch.setenv("BOTHENDS_BROKER_URL", post.broker.url)
    clock = SimpleNamespace(**vars(time) | {"time": lambda: time.time() + 3_600})
    monkeypatch.setattr("bothends.engine.worker.stall_detector.time", clock)
    with post.working(), closing(AdminSession(of(post.consumer.service))) as console, closing(post.store.connect()) as db:
        until(lambda: read()["consumers"][0]["waits"])
        db.execute(post.store.admin.change("update {s}.runs set opened = {ago:age_s}", age_s=3_600.0))
        numbers = read()
        gauges = metrics.gauges(console, numbers, hooks)
    assert numbers["consumers"][0]["long_runs"]
    assert gauges["consumer_wait_seconds", post.consumer.name][0] >= 3_600
    watch = ProblemWatch(console.app, hooks, clock=iter((0, 30)).__next__)
    assert [[problem.kind for problem in watch.look(numbers).warnings].count("late") for _ in range(2)] == [0, 1]


@pytest.mark.slow
def test_a_busy_worker_leaves_the_backlog_to_others(filled, tmp_path):
    post = Post(tmp_path, *filled)
    with post.working(), closing(Taker(filled[0], "other", filled[1], ordered=False)) as other:
        assert sorted(post.ran + [one.value for one in other.drain(len(BODIES) - 1)]) == sorted(BODIES)
    filled[0].grouped(post.store).forget(post.consumer.name)


@pytest.mark.slow
def test_clean_restarts_send_nothing_to_the_native_dead_letter_queue(sqs_url, tmp_path, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.worker.SOON_S", 0.0)  # every handler is slow
    with ExitStack() as stack:
        broker = stack.enter_context(closing(open_broker(sqs_url, wait_s=1, lease_s=90)))
        sqs = stack.enter_context(sdk(broker, "sqs"))
        topic = stack.enter_context(plain_queue(broker, [{"MessageBody": body.decode()} for body in BODIES]))
        url, dead = (
            sqs.get_queue_url(QueueName=name.removeprefix("queue:"))["QueueUrl"]
            for name in (topic, stack.enter_context(plain_queue(broker, [])))
        )

        def attribute(url, name):
            return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name]

        policy = {"deadLetterTargetArn": attribute(dead, "QueueArn"), "maxReceiveCount": 3}
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": json.dumps(policy)})
        post = Post(tmp_path, broker, topic)
        for _ in range(3):
            with post.working():
                pass
        left = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, MessageSystemAttributeNames=["All"])
        assert attribute(dead, "ApproximateNumberOfMessages") == "0"
        assert [one["Attributes"]["ApproximateReceiveCount"] for one in left["Messages"]] == ["1"] * (len(BODIES) - 3)


@pytest.mark.slow
def test_a_worker_that_stops_runs_what_it_has_taken_for_quick_handlers(tmp_path, topic_prefix, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.worker.SOON_S", HANG_S)  # every handler is quick
    monkeypatch.setattr("bothends.engine.worker.worker._FINISHING_SHARE", 0.9)
    broker, place = open_broker(f"memqueue://{topic_prefix}"), ConsumerQueueId("", "queue:mails")
    broker.server.declare(place, ordered=False)
    broker.server.send(place.topic, [Outgoing(place.topic, None, b'{"n": %d}' % n, []) for n in range(100)])
    messages = broker.server.stored(place).messages
    post = Post(tmp_path, broker, place.topic)
    post.quick = 8
    with post.working():
        assert len(post.ran) == 9
        until(lambda: sum(one.deliveries for one in list(messages.values())) > 1)
    assert ({one.deliveries for one in messages.values()}, len(post.ran) + len(messages)) == ({0}, 100)


def test_a_quorum_queue_gets_nothing_back_from_a_stop(amqp_url, topic_prefix):
    """The server answers each acknowledgement with another message."""
    with closing(open_broker(amqp_url)) as broker, quorum_queue(amqp_url, f"{topic_prefix}mails", BODIES) as topic:
        with closing(Taker(broker, "g", topic, ordered=False)) as first:
            until(lambda: first.poll(1))
            first.subscription.stop_taking()
            first.ack()
            assert not [one for _ in range(5) for one in first.poll()]
        with closing(Taker(broker, "g", topic, ordered=False)) as second:
            second.drain(len(BODIES) - 1)
        assert second.given == [[Partition(topic, 0)]]  # none has come again


@pytest.mark.needs("servicebus")
@pytest.mark.parametrize("filled", ["servicebus"], indirect=True)
def test_a_queue_that_is_asked_only_for_a_moment_still_delivers(filled):
    """A worker with slow handlers has room only until the first of its queues has answered."""
    with closing(Taker(filled[0], "g", filled[1], ordered=False)) as taker:
        poll = taker.subscription.poll
        until(lambda: poll(0, 0.05) or taker.given)
        [reader] = taker.subscription._readers.values()
        assert not poll(1, 0.0)
        until(lambda: poll(0, 0.05) or reader._arrived)
        assert len(poll(len(BODIES), 0.0)) == 1


# How much is wanted

PARTITION = Partition("t", 0)


def worker_with(threads):
    in_flight = InFlightTracker(threads, 100, soon_s=1.0)
    in_flight.assign([PARTITION])
    in_flight.mark_checked(in_flight.unchecked_assignment())
    return in_flight


def take_in(in_flight, keys):
    records = [Record(RecordPosition("t", 0, len(in_flight) + n), key, b"", [], 0) for n, key in enumerate(keys)]
    in_flight.take_in(records, [key and ("t", key) for key in keys])


@pytest.mark.parametrize(("seconds", "least", "most"), [(600, 1, 1), (1.5, 1, 1), (0.1, 5, 12), (0.001, 400, 500)])
def test_a_worker_holds_what_it_runs_in_about_a_second(seconds, least, most):
    in_flight, now_s, held = worker_with(1), 0.0, []
    for _ in range(1_000):
        take_in(in_flight, [None] * min(500 - len(in_flight), in_flight.count_records_to_fetch(now_s)))
        held.append(len(in_flight))
        work = in_flight.hand_out(0, 1, now_s)
        assert in_flight.has_lasting_backlog() or len(held) == 1  # so ``gap_patience`` does not run out
        now_s += seconds
        in_flight.settle(work, work.items, now_s)
        in_flight.acknowledge()
    assert (held[0], least <= max(held) <= most) == (1, True)


def test_threads_are_not_left_idle_by_messages_that_wait_for_their_key():
    in_flight = worker_with(4)
    assert (in_flight.count_records_to_fetch(0.0), in_flight.count_records_to_fetch(0.0, for_one_thread=True)) == (4, 1)
    take_in(in_flight, [b"a"] * 4)
    assert in_flight.hand_out(0, 1, 0.0)
    assert in_flight.count_records_to_fetch(0.0) == 3
    take_in(in_flight, [b"b", b"c", b"d"])
    assert in_flight.count_records_to_fetch(0.0) == 0


def test_retries_that_are_always_due_leave_room_for_more_and_more_new_messages():
    in_flight, now_s, batches = worker_with(1), 0.0, []
    for number in range(100):
        in_flight.take_in_key(BlockedKeyLease(OrderingKey("t", True, b"%d" % number), "retrying", 1))
    while len(batches) < 3 and now_s < 5:
        work = in_flight.hand_out(0, 100, now_s)
        take_in(in_flight, [None] * in_flight.count_records_to_fetch(now_s))  # the poll thread never finds the thread free
        now_s += 0.1
        in_flight.settle(work, work.items, now_s)
        in_flight.acknowledge()
        batches += [len(work.items)] if work.items else []
    assert batches == [1, 2, 3]


@pytest.mark.parametrize(
    ("age_s", "run_s", "idle_s", "expected"),
    [(60.0, 2.0, 4.9, True), (60.0, 2.0, 5.0, False), (30.0, 2.0, 0.0, False), (30 * 86_400.0, 0.5, 0.0, False)],
)
def test_only_after_a_slow_run_from_a_backlog_does_a_queue_get_time_to_answer(age_s, run_s, idle_s, expected):
    """Or a clock that is ahead, with a trickle of ignored messages, would keep each loss from being named."""
    demand = QueuePrefetchSizer(SOON_S)
    demand.note_message_age(age_s)
    demand.note_batch(1, 700.0 - run_s, 700.0)
    assert demand.expects_more(700.0 + idle_s) is expected


def test_gap_patience_does_not_run_out_while_a_retry_keeps_the_worker_from_asking():
    """The missing version may be in the queue, and a key whose patience is over would run before it."""
    in_flight = worker_with(1)
    for key in (b"a", b"b"):
        in_flight.take_in_key(BlockedKeyLease(OrderingKey("t", True, key), "retrying", 1))
    first = in_flight.hand_out(0, 1, 0.0)
    assert (in_flight.count_records_to_fetch(0.0), in_flight.has_lasting_backlog()) == (
        1,
        False,
    )  # retries that are always due are no backlog
    in_flight.settle(first, [], 0.0)
    last = in_flight.hand_out(0, 1, 0.0)
    assert (in_flight.count_records_to_fetch(0.0), in_flight.has_lasting_backlog()) == (0, True)
    in_flight.settle(last, [], 600.0)
    assert (in_flight.count_records_to_fetch(600.0), in_flight.has_lasting_backlog()) == (1, False)
