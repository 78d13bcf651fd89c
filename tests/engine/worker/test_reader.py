"""With PostgreSQL as the broker one thread reads for all consumers, and work that waits has no thread."""

import threading
from contextlib import ExitStack, closing
from functools import partial

import pytest

from bothends.brokers import open_broker
from bothends.brokers.log.shared_poller import SharedPoller
from bothends.brokers.log.subscription import LogSubscription
from bothends.core import connection_loans
from bothends.engine.worker import Worker
from bothends.engine.worker.host import WorkerHost
from bothends.features import wiring
from bothends.runtime.threads import ComponentThreadGroup, RelayOrWorkerRunHandle
from tests.brokers.patience import LONG_S, be_patient
from tests.engine.worker.conftest import LEASE_S, TOPIC, Desk, prepared
from tests.engine.worker.looking import assigned, paused, unacknowledged
from tests.engine.worker.working import lag, publish, working
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow


class Process:
    def __init__(self, stack, url):
        self.stack, self.store = stack, prepared(url)
        opened = stack.enter_context(closing(open_broker(url)))
        opened.create_topic(TOPIC, 2)
        self.broker = opened.grouped(self.store)
        self.gate = threading.Event()

    def start(self, handlers, connections=None, **options):
        host = WorkerHost(self.store)
        self.desks = [self.stack.enter_context(closing(Desk(self.store))) for _ in handlers]
        for desk, handler in zip(self.desks, handlers, strict=True):
            desk.declare(handler, timeout_s=HANG_S, **options)
        self.workers = [
            Worker(desk.consumer, self.store, self.broker, host=host, lease_s=LEASE_S, connections=connections, features=wiring)
            for desk in self.desks
        ]
        self.threads = ComponentThreadGroup(
            [RelayOrWorkerRunHandle("poll", partial(one.consume, stop_timeout_s=HANG_S)) for one in self.workers]
        )
        self.threads.start()
        self.stack.callback(lambda: self.threads.stop(HANG_S) or pytest.fail("a worker does not stop"))
        self.stack.callback(self.gate.set)
        until(lambda: all(len(assigned(one)) == 2 for one in self.workers) and not count_threads("bothends-poll"))

    def send(self, *keys):
        publish(self.broker, self.desks[0], [(key, key) for key in keys])

    def handled(self):
        return [len(desk.rows("id", "inbox")) for desk in self.desks]


def count_threads(prefix):
    return sum(thread.name.startswith(prefix) for thread in threading.enumerate())


@pytest.fixture
def process(pg_database, monkeypatch):
    be_patient(monkeypatch)
    monkeypatch.setattr(connection_loans, "STARVED_S", LONG_S)
    with ExitStack() as stack:
        yield Process(stack, pg_database)


def test_threads_grow_with_the_connections_and_not_with_the_consumers(process):
    process.start([lambda event: process.gate.wait(HANG_S)] * 6, connections=2)
    process.send("a")
    until(lambda: all(map(unacknowledged, process.workers)))
    assert count_threads("bothends-thread") <= 3, "one may still connect in advance"
    process.gate.set()
    until(lambda: process.handled() == [1] * 6)
    assert [count_threads(f"bothends-{name}") for name in ("reader", "poll")] == [1, 0]
    until(lambda: not any(lag(desk, process.broker) for desk in process.desks))
    counts = [(one.loop_count, one.idle_loop_count) for one in process.workers]
    until(
        lambda: all(one.loop_count > a and one.idle_loop_count > b for one, (a, b) in zip(process.workers, counts, strict=True))
    )


def test_a_full_or_paused_partition_is_read_again_without_a_regular_round(process, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.reader._ROUND_EVERY", 10**9)
    monkeypatch.setattr("bothends.engine.worker.fetch_limits._POLL_MAX", 2)
    process.start([lambda event: process.gate.wait(HANG_S)], batch_max=1, concurrency=1)
    [desk], [worker] = process.desks, process.workers
    desk.sql(f"update {desk.table('consumers')} set paused = true returning id")
    until(lambda: paused(worker) == assigned(worker))
    process.send(*"abcdefghijklmnop")
    desk.sql(f"update {desk.table('consumers')} set paused = false returning id")
    until(lambda: unacknowledged(worker) and paused(worker) == assigned(worker))
    process.gate.set()
    until(lambda: process.handled() == [16])


def test_a_consumer_that_waits_to_give_up_a_partition_delays_no_other(process, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.worker.REVOKE_S", LONG_S)
    waits, give_up = threading.Event(), LogSubscription._give_up
    monkeypatch.setattr(LogSubscription, "_give_up", lambda *arguments: (waits.set(), give_up(*arguments)))
    begun = []
    process.start([lambda event: (begun.append(event), process.gate.wait(HANG_S)), lambda event: None], batch_max=1)
    process.send("a", "d")  # one for each partition
    until(lambda: len(begun) == 2)
    with working(process.desks[0], process.broker):
        assert waits.wait(HANG_S)
        process.send("b")
        until(lambda: process.handled() == [0, 3])
        assert count_threads("bothends-poll") == 1
        process.gate.set()
        until(lambda: process.handled() == [3, 3] and not count_threads("bothends-poll"))


def test_a_failure_on_the_reader_ends_its_workers_with_that_error(process, monkeypatch):
    process.start([lambda event: None] * 2)
    monkeypatch.setattr(SharedPoller, "poll", lambda *_: 1 / 0)
    until(lambda: not process.threads.has_work())
    assert [type(one.error) for one in process.threads.components] == [ZeroDivisionError] * 2


@pytest.mark.parametrize("method", ["hand_out", "settle"])
def test_a_fault_under_the_shared_lock_ends_only_its_own_worker(process, method):
    process.start([lambda event: None] * 2, connections=1)
    setattr(process.workers[0].in_flight_lock.in_flight, method, lambda *_: 1 / 0)
    process.send("a")
    broken, other = process.threads.components
    until(lambda: broken.ended)
    process.send("b")
    until(lambda: process.handled()[1] == 2)
    assert (type(broken.error), other.ended) == (ZeroDivisionError, False)


def test_a_consumer_with_one_slot_keeps_its_thread(process, monkeypatch):
    """Its handler may keep an object that is bound to a thread, such as a connection of ``sqlite3``."""
    monkeypatch.setattr("bothends.engine.worker.thread_pool.IDLE_S", 0.0)
    threads = [set(), set()]
    process.start([lambda event, ctx, own=own: own.add(threading.current_thread()) for own in threads], concurrency=1)
    for count, key in enumerate("abc", 1):
        process.send(key)
        until(lambda count=count: process.handled() == [count] * 2 and not any(one._slots._running for one in process.workers))
    assert [len(own) for own in threads] == [1, 1]
