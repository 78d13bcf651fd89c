"""Which thread gets a message: one while handlers compute, all while they wait, and never two for one key."""

import asyncio
import math
import sys
import threading
import uuid
from contextlib import closing
from types import SimpleNamespace

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Partition
from bothends.engine.handling.running import async_runner
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.worker.dispatcher import SOON_S, SerialOrParallelChooser
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.engine.worker.work import WorkStall
from bothends.message import Record, RecordPosition
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.working import fast_time, publish, working
from tests.waiting import HANG_S, until


def flight_with(keys, threads=4, *, alone=False):
    """Each letter is a record's key, and a dot stands for none."""
    flight = InFlightTracker(threads, 100)
    flight.assign([Partition("t", 0)])
    flight.mark_checked(1)
    if alone:
        flight._concurrency.note_batch(1000, -2.0, -1.0, 1.0)
        flight._concurrency.note_batch(1000, -1.0, 0.0, 1.0)
    flight.take_in(
        [Record(RecordPosition("t", 0, n), None, b"", (), 0) for n in range(len(keys))],
        [None if key == "." else ("t", key.encode()) for key in keys],
    )
    return flight


def offsets(work):
    return None if work is None else [item.record.origin.offset for item in work.items]


@pytest.mark.parametrize(
    ("keys", "taken"),
    [
        ("abcabc", [[0, 3], [1, 4], [2, 5], None]),
        ("........", [[0, 1], [2, 3], [4, 5], [6, 7]]),
        ("aaaa", [[0, 1, 2, 3], None, None, None]),
        ("aaaaaab", [[0, 1, 2, 3, 4, 5], [6], None, None]),
    ],
)
def test_handlers_that_may_be_slow_share_the_keys_among_all_threads(keys, taken):
    flight = flight_with(keys)
    assert [offsets(flight.hand_out(index, 100, 0.0)) for index in range(4)] == taken


def test_a_few_quick_messages_share_one_transaction_of_the_first_thread():
    flight = flight_with("abcd")
    for _ in range(50):
        flight._concurrency.note_batch(100, 0.0, 0.001, 0.0)
    assert flight.hand_out(1, 100, 0.0) is None
    assert offsets(flight.hand_out(0, 100, 0.0)) == [0, 1, 2, 3]


def test_quick_messages_wait_for_the_next_transaction_of_a_thread_unless_it_is_slow():
    flight = flight_with("abcd")
    for _ in range(50):
        flight._concurrency.note_batch(100, 0.0, 0.001, 0.0)
    flight.hand_out(0, 1, 0.0)
    assert flight.hand_out(1, 100, 0.0) is None
    flight.time_out(SOON_S)
    assert offsets(flight.hand_out(1, 100, SOON_S)) == [1, 2, 3]


def test_handlers_that_compute_keep_one_thread_as_long_as_it_gets_on():
    flight = flight_with("abcdefgh", alone=True)
    work = flight.hand_out(0, 4, 0.0)
    for step in range(1, 4):
        flight.enter(work, ["a delivery"], 100.0 + step)
        flight.time_out(step * 2 * SOON_S)
        assert flight.hand_out(1, 4, step * 2 * SOON_S) is None


@pytest.mark.parametrize("alone", [False, True])
@pytest.mark.parametrize("retry", [False, True])
def test_work_that_gets_on_but_does_not_end_delays_no_other_key(retry, alone):
    """A retry runs all that is parked behind it, and a batch may take many transactions."""
    flight = flight_with("ab")
    for _ in range(50):
        flight._concurrency.note_batch(100, 0.0, 0.001, 0.0)
    flight._concurrency.is_single_threaded = alone
    if retry:
        flight.take_in_key(BlockedKeyLease(OrderingKey("t", True, b"a"), "retrying", 1))
    work = flight.hand_out(0, 1, 0.0)
    assert flight.hand_out(1, 100, 0.0) is None
    flight.has_news = False
    for step in range(1, 5):
        flight.enter(work, ["a delivery"], 100.0 + step)
        flight.time_out(step * SOON_S / 2)
    assert flight.has_news
    assert offsets(flight.hand_out(1, 100, 2 * SOON_S)) == [1]


@pytest.mark.parametrize(("keys", "others"), [("abab", [1, 3]), ("....", [1, 2, 3])])
def test_a_slow_message_delays_only_its_own_key(keys, others):
    flight = flight_with(keys, alone=True)
    flight.hand_out(0, 1, 0.0)
    flight.has_news = False
    flight.time_out(SOON_S)
    assert flight.has_news
    assert offsets(flight.hand_out(1, 100, SOON_S)) == others


def test_slots_are_checked_for_slowness_only_while_work_waits_for_them():
    flight = flight_with("abcd")
    flight.hand_out(0, 1, 0.0)
    assert flight.slow_check_at_s(0.0) == math.inf
    flight = flight_with("abcd", alone=True)
    flight.hand_out(0, 1, 0.0)
    assert flight.slow_check_at_s(0.0) < SOON_S
    flight.time_out(SOON_S)
    assert flight.slow_check_at_s(SOON_S) == math.inf


def test_a_key_goes_to_another_thread_whole_and_only_when_none_of_it_runs():
    flight = flight_with("ababab", 2)
    first, second = flight.hand_out(0, 1, 0.0), flight.hand_out(1, 1, 0.0)
    flight.settle(second, second.items, 0.1)
    second = flight.hand_out(1, 100, 0.1)
    assert offsets(second) == [3, 5]
    flight.settle(second, [], 0.15)
    flight.settle(first, first.items, 0.15)
    assert [offsets(flight.hand_out(index, 100, 0.15)) for index in (0, 1)] == [[2, 4], [3, 5]]


def lines_per_event(places):
    """Returns the lines of Python that ``InFlightTracker`` runs for an event, while all places wait and each key has more
    records."""
    flight, lines = InFlightTracker(places, 100, coroutines=True), 0
    flight.assign([Partition("t", 0)])
    flight.mark_checked(1)
    records = [Record(RecordPosition("t", 0, n), None, b"", (), 0) for n in range(3 * places)]
    flight.take_in(records, [("t", b"%d" % (n // 3)) for n in range(3 * places)])
    works = [flight.hand_out(index, 1, 0.0) for index in range(places)]
    flight.time_out(1.0)

    def count(*_):
        nonlocal lines
        lines += 1
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        for work in works:
            flight.settle(work, work.items, 5.0)
            assert offsets(flight.hand_out(flight.next_slot(), 1, 5.0)) == [offsets(work)[0] + 1]
            flight.time_out(6.0)
    finally:
        sys.settrace(before)
    return lines / places


def test_an_event_costs_no_more_with_many_places():
    assert lines_per_event(400) < 1.1 * lines_per_event(20)


def share_alone(alone_share, together_share, seconds=60, gain=4.0, **options):
    """Returns the share of the time in which one thread works alone, if the threads use these shares of a core, and all of
    them are ``gain`` times as fast as one."""
    width, alone = SerialOrParallelChooser(**options), []
    for step in range(seconds * 20):
        alone.append(width.is_single_threaded)
        for _ in range(1 if alone[-1] else 4):
            messages, share = (80, alone_share) if alone[-1] else (round(20 * gain), together_share / 4)
            width.note_batch(messages, step / 20, (step + 1) / 20, share / 20)
    return sum(alone) / len(alone)


def test_threads_that_wait_only_for_each_other_give_way_to_one():
    assert share_alone(0.7, 0.6) > 0.99


@pytest.mark.parametrize(("batch_max", "share", "threads"), [(1, 0.55, 4), (1, 0.9, 1), (100, 0.55, 1)])
def test_a_transaction_for_each_message_gets_help_sooner(batch_max, share, threads):
    flight = InFlightTracker(4, batch_max)
    for step in range(100):
        flight._concurrency.note_batch(3, step / 100, (step + 1) / 100, share / 100)
    assert flight._concurrency.is_single_threaded == (threads == 1)


def test_handlers_that_wait_for_a_server_keep_all_threads_but_for_short_tries():
    assert 0 < share_alone(0.25, 0.6) < 0.06


def test_threads_that_were_no_faster_than_one_are_tried_only_now_and_then():
    assert 0.9 < share_alone(0.35, 0.6, gain=0.8) < 0.99
    assert share_alone(0.35, 0.6, gain=1.5) < 0.06


def test_a_short_dip_keeps_one_thread_however_long_the_worker_was_idle_before():
    width = SerialOrParallelChooser()
    width.note_batch(100, 0.0, 0.25, 0.2)
    width.note_batch(100, 0.25, 0.75, 0.4)
    width.note_batch(100, 0.75, 1.0, 0.2)
    assert width.is_single_threaded
    width.note_batch(100, 1.0, 1.25, 0.2)
    alone = []
    for step in range(8):
        width.note_batch(100, 60 + step / 4, 60.25 + step / 4, 0.3 / 4)
        alone.append(width.is_single_threaded)
    assert alone == [True] * 5 + [False] * 3


def test_a_thread_that_hardly_computes_gets_help_although_that_was_in_vain_before():
    assert share_alone(0.15, 0.6, gain=0.8) < 0.06


def test_handlers_that_hardly_compute_are_never_tried_alone():
    assert share_alone(0.05, 0.2) == 0


@pytest.mark.slow
@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("keyed", [True, False])
@fast_time
def test_a_backlog_passes_a_handler_that_waits_although_one_thread_worked_alone(pg_store, monkeypatch, keyed):
    monkeypatch.setattr(SerialOrParallelChooser, "note_batch", lambda self, *_: setattr(self, "is_single_threaded", True))
    go_on, ids = threading.Event(), [str(n) for n in range(40)]
    with closing(Desk(pg_store)) as desk, closing(open_broker(f"memory://{uuid.uuid4().hex}")) as broker:

        def handler(event, ctx):
            assert ctx.message.id != "10" or go_on.wait(HANG_S)
            desk.note(ctx)

        desk.declare(handler, batch_max=1, concurrency=2, timeout_s=HANG_S)
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [(id, f"key {id}" if keyed else None) for id in ids])
        with working(desk, broker):
            until(lambda: len(desk.effects()) == len(ids) - 1)
            go_on.set()
            until(lambda: len(desk.effects()) == len(ids))
        assert desk.effects()[-1] == "10"


@pytest.mark.parametrize("own", [True, False])
async def test_a_coroutine_counts_its_own_processor_time_and_not_that_of_other_tasks(desk, monkeypatch, own):
    used_s = [0.0]

    async def compute():
        used_s[0] += 1

    async def handler(event, ctx):
        await (compute() if own else asyncio.create_task(compute()))

    monkeypatch.setattr(async_runner, "time", SimpleNamespace(thread_time=lambda: used_s[0]))
    runner = async_runner.AsyncHandlerRunner(desk.declare(handler).config)
    await runner.drive(FetchedBatchProcessor(desk.config, desk.read(desk.record("1"))).commands())
    await runner.close()
    assert (used_s[0], runner.cpu_s) == (1, int(own))


async def test_a_coroutine_that_gets_on_keeps_the_others_from_helping(desk):
    flight, now_s, helped = flight_with("abcdefgh", alone=True), [0.0], []
    work = flight.hand_out(0, 4, 0.0)

    class Entering(RunAndCommitFencingCheck):
        def enter(self, culprits):
            flight.enter(work, culprits, 100.0 + now_s[0])
            return True

    async def handler(event, ctx):
        now_s[0] += 2 * SOON_S
        flight.time_out(now_s[0])
        helped.append(flight.hand_out(1, 4, now_s[0]))

    runner = async_runner.AsyncHandlerRunner(desk.declare(handler).config, permit=Entering())
    await runner.drive(FetchedBatchProcessor(desk.config, desk.read(*map(desk.record, "123"))).commands())
    await runner.close()
    assert helped == [None] * 3


def test_coroutines_get_help_sooner_than_threads():
    assert share_alone(0.5, 0.8) > 0.99
    assert share_alone(0.5, 0.8, coroutines=True) < 0.06
    assert share_alone(0.8, 0.8, coroutines=True) > 0.99


def test_batches_that_outlast_a_decision_give_way_to_one_thread_too():
    width = SerialOrParallelChooser()
    for second in range(3):
        for thread in range(4):
            width.note_batch(100, second + thread / 100, second + 1 + thread / 100, 0.2)
        if width.is_single_threaded:
            break
    assert width.is_single_threaded


def test_a_consumer_with_too_many_stuck_threads_is_not_free_to_take_over():
    flight = flight_with("")
    flight.set_stuck(WorkStall(0.0, "too many handlers are stuck"))
    assert (flight.has_free_slot(), flight.latest_begin_s()) == (False, -math.inf)
