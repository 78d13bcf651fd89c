"""Costs that do not depend on the number of messages, a batch handler's call and the round trips, must not keep batches small.
All times are those of a clock that only the handlers and the simulated network advance."""

from contextlib import closing
from dataclasses import replace

import pytest

from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.commands import BeginTransactionCommand
from tests.engine.worker.conftest import Desk
from tests.engine.worker.test_transaction_time import Clock

TRANSACTION_S = 0.05


class Shop:
    """Offers a worker ``waiting`` new messages for each transaction, and notes how many it takes."""

    def __init__(self, desk, cost_s, *, batch=True, round_trip_s=0.0, timeout_s=30.0):
        self.desk, self.cost_s, self.round_trip_s = desk, cost_s, round_trip_s
        self.clock, self.sent = Clock(), 0
        (desk.declare_batch if batch else desk.declare)(lambda events, ctx: self.spend(len(events) if batch else 1))
        self.sizer = BatchSizer(TRANSACTION_S, self.clock, timeout_s=timeout_s)
        desk._config = replace(desk.config, batch_sizer=self.sizer)

    def spend(self, messages):
        self.clock.now_s += self.cost_s(messages)

    def sizes(self, transactions, waiting=100):
        sizes = []
        with closing(self.desk.runner()) as runner:
            perform = runner.perform

            def perform_far_away(command):
                self.clock.now_s += self.round_trip_s * isinstance(command, BeginTransactionCommand)
                return perform(command)

            runner.perform = perform_far_away
            for _ in range(transactions):
                records = [self.desk.record(str(self.sent + n), f"k{n}") for n in range(waiting)]
                size = len(self.sizer.select_fitting(self.desk.read(*records)))
                assert self.desk.deliver(*records[:size], runner=runner) == ["processed"] * size, "it has ended early"
                self.sent += size
                sizes.append(size)
        return sizes


@pytest.fixture
def desk(pg_store):
    with closing(Desk(pg_store)) as desk:
        yield desk


@pytest.mark.parametrize("call_s", [0.03, 0.049, 0.24])
def test_after_quiet_traffic_a_slow_call_gets_full_batches(desk, call_s):
    shop = Shop(desk, lambda messages: call_s)
    assert shop.sizes(10, waiting=1) == [1] * 10
    assert shop.sizes(13)[-1] == 100


def test_a_slow_call_gets_full_batches_again_after_a_single_message(desk):
    sizes = Shop(desk, lambda messages: 0.24).sizes(57, waiting=30)
    assert (sizes[1:].count(1), sizes[-1]) == (1, 30)


def test_a_handler_that_is_slow_for_each_message_seldom_gets_two(desk):
    sizes = Shop(desk, lambda messages: 0.04 * messages).sizes(60, waiting=5)
    assert (max(sizes), sizes.count(2)) == (2, 2)


def test_a_call_grows_to_one_and_a_half_times_its_shortest(desk):
    sizes = Shop(desk, lambda messages: 0.2 + 0.01 * messages).sizes(25, waiting=20)
    assert (sizes[-1], max(sizes)) == (11, 12)


@pytest.mark.parametrize(("first_call_s", "waiting", "transactions"), [(0.45, 10, 8), (0.29, 10, 8), (0.45, 3, 56)])
def test_one_slow_call_does_not_make_transactions_long_for_good(desk, first_call_s, waiting, transactions):
    """With three waiting messages, no call ever counts as too long."""
    first = [first_call_s]
    shop = Shop(desk, lambda messages: first.pop() if first else 0.15 * messages)
    assert shop.sizes(transactions, waiting=waiting)[-3:] == [1, 1, 1]


@pytest.mark.parametrize(("call_s", "timeout_s"), [(0.6, 30.0), (0.2, 0.5)])
def test_a_call_that_is_long_or_near_its_timeout_never_gets_a_second_message(desk, call_s, timeout_s):
    assert Shop(desk, lambda messages: call_s * messages, timeout_s=timeout_s).sizes(4, waiting=5) == [1] * 4


@pytest.mark.parametrize(("round_trip_s", "size"), [(0.001, 4), (0.0035, 6), (0.011, 8), (0.08, 8)])
def test_transactions_grow_with_the_round_trip_but_stay_below_twice_their_time(desk, round_trip_s, size):
    assert Shop(desk, lambda messages: 0.011, batch=False, round_trip_s=round_trip_s).sizes(8, waiting=12)[-1] == size


def test_one_wait_for_a_lock_is_not_taken_for_a_slow_network(desk):
    shop = Shop(desk, lambda messages: 0.011, batch=False, round_trip_s=0.0005)
    shop.sizes(2, waiting=12)
    shop.round_trip_s = 5.0
    assert shop.sizes(2, waiting=12) == [4, 4]
