"""Bands of priority: a higher one goes first wherever the others wait, and a lower one still gets on."""

import os
import threading
import time
import uuid
from collections import Counter
from contextlib import ExitStack, closing, contextmanager

import pytest

from bothends import Limit
from bothends.brokers import open_broker
from bothends.brokers.contract import Partition, queues_for
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.engine.worker.priority_bands import PASSES
from bothends.message import Record, RecordPosition
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from tests.engine.worker.conftest import Desk, attentive
from tests.engine.worker.working import fast_time, publish, working
from tests.waiting import HANG_S, until

BANDS = "hml"


class Flight:
    """Each band is a topic, named by one letter. A retry is shown as the capital one."""

    def __init__(self, threads, **options):
        self.flight, self.now_s, self.count, self.ends = InFlightTracker(threads, 1, bands=BANDS, **options), 0.0, 0, {}
        self.flight.assign([Partition(band, 0) for band in BANDS])
        self.flight.mark_checked(1)

    def add(self, letters):
        for letter in letters:
            self.count += 1
            if letter.isupper():
                self.flight.take_in_key(BlockedKeyLease(OrderingKey(letter.lower(), False, b"%d" % self.count), "retrying", 1))
            else:
                self.flight.take_in([Record(RecordPosition(letter, 0, self.count), None, b"", (), 0)], [None])
        return self

    def run(self, count, **seconds):
        """Returns the next ``count`` that begin. Each takes its letter's ``seconds``, or one."""
        begun = ""
        while len(begun) < count:
            place = self.flight.next_slot()
            if place is not None and (work := self.flight.hand_out(place, 1, self.now_s)):
                begun += work.items[0].partition.topic if work.lease is None else work.lease.key.topic.upper()
                self.ends[work] = self.now_s + seconds.get(begun[-1], 1.0)
            else:
                work = min(self.ends, key=self.ends.get)
                self.now_s = self.ends.pop(work)
                self.flight.settle(work, work.items, self.now_s)
        return begun


@pytest.mark.parametrize("threads", [1, 4])
def test_a_higher_band_passes_the_records_that_were_fetched_before(threads):
    flight = Flight(threads).add("lllmmm")
    assert flight.run(1) == "m"
    assert flight.add("hh").run(7) == "hhmmlll"


@pytest.mark.parametrize("threads", [1, 4])
def test_lower_bands_get_a_small_share(threads):
    begun = Flight(threads).add("l" * 100 + "m" * 100 + "h" * 300).run(220)
    assert begun.startswith("h" * PASSES)
    assert [15 <= begun.count(band) <= 22 for band in "ml"] == [True, True]


def test_a_turn_that_is_due_against_the_middle_band_does_not_pass_an_urgent_record():
    flight = Flight(1).add("l" + "m" * 20)
    assert flight.run(PASSES) == "m" * PASSES
    assert flight.add("h").run(2) == "hl"


@pytest.mark.slow
@pytest.mark.parametrize("threads", [1, 4, 40])
def test_slow_records_of_a_lower_band_get_one_thread_for_a_tenth_of_the_time_at_most(threads):
    flight = Flight(threads).add("l" * 100 + "h" * 2_000)
    begun = Counter(flight.run(2_000, l=60.0))
    assert 1 <= begun["l"] <= 1 + flight.now_s / 60 * min(1, threads / 10)


def test_retries_go_before_records_of_their_own_and_of_lower_bands():
    assert Flight(1).add("lmLMH").run(3, H=0.1, M=0.1, m=0.1) == "HMm"
    assert Flight(1).add("lL").run(2) == "Ll"


def test_retries_that_never_end_leave_records_a_turn():
    assert Flight(1).add("m" + "M" * 9).run(4, M=0.6) == "MMmM"


def test_a_storm_of_lower_retries_takes_turns_with_urgent_records():
    flight = Flight(1).add("L" * 60)
    assert flight.run(3) == "LLL"
    assert flight.add("hhh").run(6) == "hLhLhL"


def test_slow_lower_retries_keep_one_thread_while_urgent_records_wait():
    assert Flight(4).add("L" * 60 + "h" * 50).run(51, L=300.0).count("L") == 1


def test_a_retry_from_a_topic_that_is_no_band_runs():
    assert Flight(1).add("lX").run(2) == "Xl"


def test_a_partition_is_read_until_it_can_keep_all_threads_busy():
    flight = Flight(4).add("hhhhhhhh")
    assert flight.flight.choose_partitions_to_pause_and_resume() == ([], [])


def test_lower_queues_take_no_room_from_higher_ones_and_one_record_of_each_is_taken_ahead():
    flight = Flight(2, soon_s=1.0)
    assert flight.flight.count_records_to_fetch_by_band(0.0) == {"h": 2, "m": 2, "l": 2}
    assert flight.add("mml").flight.count_records_to_fetch_by_band(0.0) == {"h": 2, "m": 0, "l": 0}
    assert flight.run(2) == "mm"
    assert flight.flight.count_records_to_fetch_by_band(0.0) == {"h": 1, "m": 1, "l": 0}
    assert flight.add("hm").flight.count_records_to_fetch(0.0) == 0


# With a worker


@contextmanager
def banded(desk, url, handler, concurrency, **options):
    """Yields the broker, and a function that publishes so many messages to a band. Their ids begin with its letter."""
    topics = {band: f"{desk.service.name}.{band}" for band in BANDS}
    desk.declare(handler, topic=list(topics.values()), batch_max=1, concurrency=concurrency, timeout_s=HANG_S, **options)
    desk.consumer.bands = desk.consumer.topics

    def send(band, count):
        for at in range(0, count, 5_000):
            ids = [(f"{band}{uuid.uuid4().hex}", None) for _ in range(min(5_000, count - at))]
            publish(broker, desk, ids, topics[band])

    with ExitStack() as stack:
        broker = stack.enter_context(closing(open_broker(url))).grouped(desk.store)
        for topic in topics.values():
            broker.create_topic(topic, 8)
            stack.callback(broker.delete_topic, topic)
            if (queues := queues_for(broker, topic)) is not None:
                queues.create(desk.consumer.name, topic)
        if not broker.features.positions:
            stack.callback(broker.forget, desk.consumer.name)
        yield broker, send


def others_before_an_urgent_one(desk, url, backlog, concurrency):
    """Returns how many others of 10 ms have begun between the publication of an urgent message and its start."""
    begun = []

    def handle(event, ctx):
        begun.append(ctx.message.id[0])
        time.sleep(0.01)

    with banded(desk, url, handle, concurrency) as (broker, send):
        send("m", backlog)
        with working(desk, broker):
            until(lambda: len(begun) >= 50 * concurrency)
            send("h", 1)
            published = len(begun)
            until(lambda: "h" in begun or len(begun) > published + 300 * concurrency)
    return max(0, [*begun, "h"].index("h") - published)


@pytest.fixture
def on_sqlite(sqlite_store):
    with closing(Desk(sqlite_store)) as desk:
        yield desk


@pytest.fixture(params=["embedded", "memqueue"])
def local_url(request, tmp_path, topic_prefix):
    return f"embedded:///{tmp_path}/events.db" if request.param == "embedded" else f"memqueue://{topic_prefix}"


@fast_time
def test_an_urgent_message_passes_a_backlog(on_sqlite, topic_prefix):
    assert others_before_an_urgent_one(on_sqlite, f"memory://{topic_prefix}", 1_000, 1) <= 5


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "backlog"),
    [
        pytest.param(name, backlog, marks=pytest.mark.needs("postgresql", name))
        for name, backlog in [
            ("postgresql", 50_000),
            ("kafka", 50_000),
            ("redis", 50_000),
            ("mqtt", 900),
            ("servicebus", 1_000),
        ]
    ],
)
def test_on_servers_fewer_others_begin_than_two_seconds_have_room_for(name, backlog, pg_store, pg_database):
    url = pg_database if name == "postgresql" else os.environ[f"BOTHENDS_TEST_{name.upper()}_URL"]
    concurrency = 4 if backlog == 50_000 else 1
    with closing(Desk(pg_store)) as desk:
        others = others_before_an_urgent_one(desk, url, backlog, concurrency)
    print(f"{name}: {others} others")
    assert others < 200 * concurrency


def test_an_urgent_message_is_fetched_while_a_slow_one_runs_and_is_the_next(on_sqlite, local_url):
    begun, may_end = [], threading.Event()

    def handle(event, ctx):
        begun.append(ctx.message.id[0])
        assert may_end.wait(HANG_S)

    def has_fetched(band):
        with worker.in_flight_lock as in_flight:
            return any(item.partition.topic.endswith(band) for item in in_flight._dispatcher)

    with banded(on_sqlite, local_url, handle, 1) as (broker, send):
        send("m", 30)
        with working(on_sqlite, broker) as worker:
            try:
                until(lambda: begun)
                send("l", 1)
                send("h", 1)
                until(lambda: has_fetched(".h") and has_fetched(".l"))
            finally:
                may_end.set()
            until(lambda: len(begun) == 32)
    assert begun[:2] == ["m", "h"]


def test_fresh_urgent_messages_do_not_hide_an_old_one_in_a_lower_queue(on_sqlite, topic_prefix):
    begun, may_end = [], threading.Event()

    def handle(event, ctx):
        begun.append(ctx.message.id[0])
        assert may_end.wait(HANG_S)

    def has_fetched(band):
        with worker.in_flight_lock as in_flight:
            return any(item.partition.topic.endswith(band) for item in in_flight._dispatcher)

    with banded(on_sqlite, f"memqueue://{topic_prefix}", handle, 1) as (broker, send):
        places = [ConsumerQueueId(on_sqlite.consumer.name, topic) for topic in on_sqlite.consumer.topics]
        for place in places:
            broker.server.declare(place, keep_s=8 * 3600)
        send("l", 1)
        [message] = broker.server.stored(places[-1]).messages.values()
        message.at_ms -= 5 * 3_600_000
        with working(on_sqlite, broker) as worker:
            try:
                until(lambda: begun)
                send("h", 1)
                until(lambda: has_fetched(".h"))
                turns = worker.loop_count
                until(lambda: worker.loop_count > turns)
                found = worker._maintenance.stall_detector._find_current_trouble()
            finally:
                may_end.set()
    assert found is not None
    assert "has waited 5 h" in found.what


@pytest.mark.slow
def test_on_kafka_workers_share_each_band_evenly(pg_store, kafka_url):
    def bands_of(worker):
        with worker.in_flight_lock as in_flight:
            return sorted(Counter(one.topic for one in in_flight.partitions).values())

    with (
        closing(Desk(pg_store)) as desk,
        banded(desk, attentive(kafka_url), lambda event: None, 4) as (broker, _),
        working(desk, broker) as first,
    ):
        until(lambda: bands_of(first) == [8, 8, 8])
        with working(desk, broker) as second:
            until(lambda: sum(bands_of(first)) == sum(bands_of(second)) == 12)
            assert bands_of(first) == bands_of(second) == [4, 4, 4]


@pytest.mark.slow
def test_on_kafka_a_worker_stores_the_positions_of_all_bands_before_it_leaves(pg_store, kafka_url, monkeypatch):
    monkeypatch.setattr("bothends.brokers.kafka.subscription.STORE_EVERY_S", HANG_S)
    with closing(Desk(pg_store)) as desk, banded(desk, attentive(kafka_url), lambda event: None, 4) as (broker, send):
        for band in BANDS:
            send(band, 20)
        with working(desk, broker):
            until(lambda: len(desk.rows("id", "inbox")) == 60)
        assert sum(lag.unread for lag in broker.lag(desk.consumer.name, desk.consumer.topics)) == 0


@pytest.mark.slow
@fast_time
@pytest.mark.parametrize("by", [None, "amount"])
def test_an_urgent_message_passes_those_that_wait_for_a_limit(on_sqlite, topic_prefix, by, monkeypatch):
    """Without ``by`` the waiting keys also stop the fetching of their own band."""
    monkeypatch.setattr("bothends.engine.worker.wait_queue_maintenance.PAUSING_KEYS", 5)
    begun = []
    limit = Limit(f"l{uuid.uuid4().hex}", rate="1/6s", by=by)

    def handle(event, ctx):
        begun.append(ctx.message.id[0])

    with banded(on_sqlite, f"memory://{topic_prefix}", handle, 2, limit=limit) as (broker, send):
        send("l", 12)
        with working(on_sqlite, broker):
            until(lambda: len(begun) == 2)
            send("m", 1)
            send("h", 1)
            until(lambda: len(begun) == 4)
    assert "".join(begun[:4]) == "llhm"
