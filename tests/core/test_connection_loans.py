"""What a process does with its connections while some consumers keep theirs, or the server refuses new ones."""

import itertools
import math

import pytest

from bothends.core.connection_loans import (
    QUICK_LOANS,
    SLOW_S,
    ConnectionAllocator,
    ConnectionLoanPurpose,
    ConnectionLoanState,
    budget,
)


class Pool:
    """An allocator for ``consumers`` consumers, with a clock."""

    def __init__(self, connections, consumers=30, role_limit=math.inf):
        self.lending = ConnectionAllocator(budget(connections, role_limit))
        self.lending.consumer_count = consumers
        self.now_s = 0.0

    def ask(self, consumer, need=ConnectionLoanPurpose.BEGIN):
        return self.lending.ask(consumer, "plain", need, self.now_s)

    def end(self, loan):
        self.lending.give_back(loan, self.now_s)

    def fill(self, consumer, count, need=ConnectionLoanPurpose.BEGIN):
        """Asks for ``count`` connections, and returns how many are granted."""
        return sum(self.ask(consumer, need).state is ConnectionLoanState.LENT for _ in range(count))

    def serves(self, consumer):
        """Returns whether a consumer gets a connection at once. It gives that back."""
        loan = self.ask(consumer)
        is_served = loan.state is ConnectionLoanState.LENT
        self.end(loan)
        return is_served

    def make_slow(self, consumer):
        loan = self.ask(consumer)
        self.now_s += SLOW_S
        self.end(loan)


@pytest.mark.slow
def test_three_blocked_consumers_leave_a_connection_in_whatever_order_they_ask():
    for order in itertools.product("abc", repeat=8):
        pool = Pool(8)
        for consumer in [*order, *"aaaabbbbcccc"]:
            if sum(loan.consumer == consumer for loan in pool.lending.lent()) < 4:
                pool.ask(consumer)
        assert pool.serves("other"), order


@pytest.mark.parametrize(
    ("connections", "consumers", "concurrency", "granted"),
    [(8, 30, 4, 4), (8, 1, 8, 8), (8, 30, 8, 7), (100, 30, 100, 99), (2, 2, 4, 1), (1, 30, 4, 1), (None, 30, 100, 100)],
)
def test_one_busy_consumer_gives_up_at_most_one_connection(connections, consumers, concurrency, granted):
    assert Pool(connections, consumers).fill("busy", concurrency, ConnectionLoanPurpose.OWN) == granted


def test_nothing_is_reserved_while_every_consumer_has_a_connection():
    pool = Pool(8, consumers=2)
    assert [pool.fill(consumer, 4) for consumer in "ab"] == [4, 4]


def test_the_limit_of_the_role_has_a_reserve_too():
    pool = Pool(None, role_limit=18)
    assert (pool.fill("blocked", 4), pool.serves("other")) == (3, True)


@pytest.mark.parametrize("need", list(ConnectionLoanPurpose))
def test_more_blocked_consumers_than_connections_leave_room_once_each_has_timed_out(need):
    pool, timed_out = Pool(8), set()
    for consumer in range(20):
        pool.fill(consumer, 4, need)
    for _ in range(10):
        pool.now_s += 30
        for loan in pool.lending.lent():
            timed_out.add(loan.consumer)
            pool.lending.write_off(loan, pool.now_s)
            pool.ask(loan.consumer, need)
        assert len(timed_out) < 20 or pool.serves("other")
    assert len(timed_out) == 20


def test_slow_consumers_never_hold_all_connections():
    pool = Pool(8)
    for consumer in "abcd":
        pool.make_slow(consumer)
    assert ([pool.fill(consumer, 4) for consumer in "abcd"], pool.serves("other")) == ([4, 2, 1, 0], True)


@pytest.mark.parametrize("connections", [1, 8])
def test_a_slow_consumer_gets_its_turn_while_quick_ones_keep_the_pool_full(connections):
    pool = Pool(connections)
    pool.make_slow("slow")
    first, *_ = [pool.ask(consumer) for consumer in range(connections)]
    slow = pool.ask("slow")
    pool.end(first)
    assert slow.state is ConnectionLoanState.LENT


def test_a_consumer_is_no_longer_slow_after_many_short_loans():
    pool = Pool(2)
    for consumer in ("blocked", "once slow", "recovered"):
        pool.make_slow(consumer)
    assert all(pool.serves("once slow") for _ in range(QUICK_LOANS - 1))
    assert all(pool.serves("recovered") for _ in range(QUICK_LOANS))
    assert (pool.fill("blocked", 1), pool.serves("once slow"), pool.serves("recovered")) == (1, False, True)


@pytest.mark.parametrize("is_refused", [True, False])
def test_the_last_open_connection_is_not_closed_for_one_that_may_be_refused(is_refused):
    lending = ConnectionAllocator(budget(None, math.inf))
    first, second, refused, opening = (lending.ask("stock", "plain", ConnectionLoanPurpose.BEGIN, 0) for _ in range(4))
    lending.opened(first, "first", 0)
    lending.opened(second, "second", 0)
    assert lending.refused(refused, 0)
    lending.give_back(first, 0)
    lending.give_back(second, 0)
    assert lending.connections() == ["second"]
    if is_refused:
        assert lending.refused(opening, 0)
    else:
        lending.opened(opening, "third", 0)
    assert lending.connections() == [opening.connection] == ["second" if is_refused else "third"]
