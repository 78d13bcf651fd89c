"""What a worker has fetched is bounded by bytes as well as by number."""

from __future__ import annotations

import threading
import uuid
from contextlib import closing
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.memory import MemoryBroker
from bothends.engine.worker import fetch_limits, slot
from bothends.engine.worker.fetch_limits import FetchBufferLimiter
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.message import Record, RecordPosition
from bothends.stores import Store
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.working import fast_time, publish, working
from tests.waiting import HANG_S, until

A, B, C = Partition("t", 0), Partition("t", 1), Partition("u", 0)


def test_a_partition_is_full_by_number_or_by_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch_limits, "BYTES_MAX", 1000)
    flight = FetchBufferLimiter(records_max=20, partition_max=5)
    for _ in range(5):
        flight.add(A, 1)
    assert (flight.fill_ratio(A, 4), flight.fill_ratio(A, 1), flight.fill_ratio(B, 4)) == (1.0, 0.25, 0.0)
    flight.add(B, 600)
    assert flight.fill_ratio(B, 2) > 1 > flight.fill_ratio(B, 1) > 0.5
    flight.remove(B, 600)
    assert flight.fill_ratio(B, 2) == 0
    flight.forget([A])
    assert len(flight) == 0


def test_a_poll_asks_for_what_there_is_room_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch_limits, "BYTES_MAX", 1_000_000)
    flight = FetchBufferLimiter(10_000, 10_000)
    assert flight.max_records_to_poll() == 15
    for _ in range(50):
        flight.add(A, 100)
    assert flight.max_records_to_poll() == 500
    for _ in range(9):
        flight.add(A, 100_000)
    assert flight.max_records_to_poll() == 1


@pytest.mark.slow
@fast_time
def test_large_records_wait_in_the_broker(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch_limits, "BYTES_MAX", 1024 * 1024)
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 1)
    publisher = broker.publisher("test")
    large = [desk.record(str(n), f"k{n}", headers=[("filler", b"x" * 100_000)]) for n in range(100)]
    publisher.send(1, [Outgoing(TOPIC, r.key, r.value, list(r.headers)) for r in large])
    assert publisher.close(HANG_S)
    go_on = threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        assert go_on.wait(HANG_S)
        desk.note(ctx)

    desk.declare(handler, concurrency=1, timeout_s=HANG_S)
    with working(desk, broker) as worker:
        until(lambda: bool(worker.in_flight_lock.in_flight._paused))
        with worker.in_flight_lock as in_flight:
            assert len(in_flight) == 16
        go_on.set()
        until(lambda: len(desk.effects()) == 100)
    broker.close()


def test_retries_that_are_always_due_leave_records_a_turn_each_second() -> None:
    flight = InFlightTracker(1, 1)
    flight.assign([A])
    flight.mark_checked(flight.unchecked_assignment())
    records = [Record(RecordPosition("t", 0, offset), None, b"{}", (), 0) for offset in range(2)]
    flight.take_in(records, [None, None])
    turns = ""
    for turn in range(8):
        flight.take_in_key(BlockedKeyLease(OrderingKey("t", True, b"%d" % turn), "retrying", 1))
        work = flight.hand_out(0, 1, turn * 0.4)
        turns += "k" if work.lease else "r"
        flight.settle(work, work.items, (turn + 1) * 0.4)
    assert turns == "kkkrkkkr"


def test_a_key_that_is_leased_again_before_its_thread_reports_is_still_renewed() -> None:
    """Otherwise the lease of a job's next run would end while it runs, and a second worker would start it too."""
    flight = InFlightTracker(1, 1)
    old, new = (BlockedKeyLease(OrderingKey("t", True, b"k"), "retrying", 1) for _ in range(2))
    flight.mark_checked(0)
    flight.take_in_key(old)
    work = flight.hand_out(0, 1, 0.0)
    assert work.lease is old
    flight.take_in_key(new)
    flight.settle(work, [], 0.0)
    assert flight.leases() == (new,)


@pytest.mark.slow
@pytest.mark.needs("postgresql")
@fast_time
def test_records_that_are_read_ahead_run_once_and_in_order(pg_store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    decoded: list[Record] = []
    plain, ahead, ids = slot.read_envelope, [], [str(n) for n in range(60)]
    monkeypatch.setattr(slot, "read_envelope", lambda consumer, one: (decoded.append(one), plain(consumer, one))[1])
    with closing(Desk(pg_store)) as desk, closing(open_broker(f"memory://{desk.service.name}")) as broker:

        def handler(event: Placed, ctx: Any) -> None:
            ahead.append(decoded[-1].origin.offset - ctx.message.offset)
            desk.note(ctx)

        desk.declare(handler, batch_max=10, concurrency=1)
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [(id, "key") for id in ids])
        with working(desk, broker, transaction_s=1000):
            until(lambda: len(desk.effects()) >= len(ids))
        assert desk.effects() == ids
    assert max(ahead) == 19, "its own batch, and the next"


def flight_with(*partitions: Partition) -> InFlightTracker:
    """One thread, with a record of each of ``partitions``. A record's offset is its place among them."""
    flight = InFlightTracker(1, 100)
    flight.assign(set(partitions))
    flight.mark_checked(1)
    flight.take_in(
        [Record(RecordPosition(*one, n), None, b"", (), 0) for n, one in enumerate(partitions)], [None] * len(partitions)
    )
    return flight


def run_next(flight: InFlightTracker, now_s: float) -> int:
    """Runs one of three records and hands the others back, as a thread with a slow handler does."""
    work = flight.hand_out(0, 3, now_s)
    flight.settle(work, work.items[:1], now_s)
    return work.items[0].record.origin.offset


def test_a_key_waits_for_its_thread_if_its_partition_goes_while_its_records_run() -> None:
    flight = InFlightTracker(2, 100)

    def take_in(partition: Partition, offset: int, key: bytes) -> None:
        flight.take_in([Record(RecordPosition(*partition, offset), key, b"", (), 0)], [("t", key)])

    flight.assign([A, B])
    flight.mark_checked(1)
    take_in(A, 0, b"key")
    take_in(B, 0, b"key")
    flight.revoke([A])
    running = flight.hand_out(0, 2, 0.0)
    flight.revoke([B])
    assert not flight.may_commit(running)
    flight.assign([B])
    flight.mark_checked(2)
    take_in(B, 0, b"key")
    assert flight.hand_out(1, 3, 0.0) is None
    flight.settle(running, [], 0.1)
    take_in(B, 1, b"other")
    take_in(B, 2, b"key")
    assert [[item.record.origin.offset for item in flight.hand_out(thread, 3, 0.0).items] for thread in (0, 1)] == [[0, 2], [1]]


@pytest.mark.parametrize(
    ("each_s", "order"),
    [(0.001, [0, 1, 2, 3, 4, 5, 6, 7, 8]), (0.06, [0, 1, 4, 5, 7, 8, 2, 3, 6]), (1.0, [0, 4, 7, 1, 5, 8, 2, 6, 3])],
)
def test_partitions_with_a_backlog_take_turns(each_s: float, order: list[int]) -> None:
    flight = flight_with(A, A, A, A, B, B, B, C, C)
    assert [run_next(flight, n * each_s) for n in range(len(order))] == order


def test_time_without_work_does_not_use_up_a_turn() -> None:
    flight = flight_with(B, A)
    assert [run_next(flight, 0.0), run_next(flight, 0.0)] == [0, 1]
    flight.take_in([Record(RecordPosition(*one, n), None, b"", (), 0) for n, one in ((2, A), (3, B))], [None, None])
    assert [run_next(flight, 60.0), run_next(flight, 60.0)] == [2, 3]


@pytest.mark.needs("postgresql")
@fast_time
def test_one_connection_is_opened_before_the_first_message(pg_store: Store) -> None:
    with closing(Desk(pg_store)) as desk, closing(open_broker(f"memory://{desk.service.name}")) as broker:
        backends: list[int] = []
        desk.declare(lambda event, ctx: backends.append(ctx.connection.info.backend_pid), concurrency=3)
        broker.create_topic(TOPIC, 1)
        with working(desk, broker) as worker:
            before = until(lambda: [int(session.partition("@")[0]) for session in worker.host.lender.sessions()])
            publish(broker, desk, [("1", "key")])
            until(lambda: bool(backends))
    assert before == backends


def test_no_partition_waits_for_the_whole_backlog_of_others_that_alternate() -> None:
    came = [A] + [A, B, C] * 20
    flight = flight_with(*came)
    ran = [run_next(flight, now_s) for now_s in range(len(came))]
    assert [came[offset] for offset in ran] == [A, B, C] * 20 + [A]
    assert sorted(ran, key=came.__getitem__) == sorted(range(len(came)), key=came.__getitem__), "each keeps its order"
