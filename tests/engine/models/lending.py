"""The pure ``ConnectionAllocator`` as a state machine. Each call of it is one hold of the lender's lock, and they come in any
order."""

from __future__ import annotations

import itertools
import math
from collections import Counter
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from bothends.core.connection_loans import (
    IDLE_S,
    SLOW_S,
    STARVED_S,
    ConnectionAllocator,
    ConnectionLoan,
    ConnectionLoanCountLimits,
    ConnectionLoanPurpose,
    ConnectionLoanState,
)

__all__ = ["Loans"]

CONSUMERS = "abc"
picks = st.integers(0, 11)


class Loans(RuleBasedStateMachine):
    """A connection is its kind and a number. The server refuses when it has ``slots`` connections."""

    @initialize(
        limits=st.sampled_from(
            [
                ConnectionLoanCountLimits(2, math.inf, math.inf),
                ConnectionLoanCountLimits(2, 3, 5),
                ConnectionLoanCountLimits(1, 1, 1),
                ConnectionLoanCountLimits(3, 3, 3),
            ]
        ),
        slots=st.sampled_from([math.inf, math.inf, 2, 1]),
    )
    def begin(self, limits: ConnectionLoanCountLimits, slots: float) -> None:
        self.lending: ConnectionAllocator[Any] = ConnectionAllocator(limits)
        self.lending.consumer_count = len(CONSUMERS)
        self.limits, self.slots, self.now_s = limits, slots, 0.0
        self.numbers = itertools.count()
        self.open: set[Any] = set()
        self.waiting: list[ConnectionLoan[Any]] = []
        self.lent: list[ConnectionLoan[Any]] = []
        self.was_refused = False

    def follow_up(self) -> None:
        for connection in self.lending.closing:
            assert connection not in [loan.connection for loan in self.lent], "a lent connection is closed"
            self.open.remove(connection)
        for loan in self.lending.granted:
            shared = [one for one in self.lent if one.need is not ConnectionLoanPurpose.OWN]
            if loan.need is not ConnectionLoanPurpose.OWN and len(shared) >= self.limits.shared:
                assert loan.consumer not in [one.consumer for one in self.lent], "an extra one for a consumer that has one"
            holders = {one.consumer for one in self.lent}
            if loan.consumer in holders and len(holders) < len(CONSUMERS):
                assert len(self.lent) + 1 < self.limits.most, "the last one for a consumer that has one"
            mine = [one for one in self.waiting if one.consumer == loan.consumer]
            assert loan.need == min(one.need for one in mine), "new work goes before work that has begun"
            self.waiting.remove(loan)
            self.lent.append(loan)
        self.lending.closing.clear()
        self.lending.granted.clear()

    @rule(consumer=st.sampled_from(CONSUMERS), need=st.sampled_from(ConnectionLoanPurpose), count=st.integers(1, 3))
    def ask(self, consumer: str, need: ConnectionLoanPurpose, count: int) -> None:
        for _ in range(count):
            self.waiting.append(self.lending.ask(consumer, consumer == "c", need, self.now_s))
            self.follow_up()

    @precondition(lambda self: self.lent)
    @rule(pick=picks)
    def go_on(self, pick: int) -> None:
        """Opens the loan's connection, or gives it back."""
        loan = self.lent[pick % len(self.lent)]
        if loan.connection is not None:
            self.lent.remove(loan)
            self.lending.give_back(loan, self.now_s)
        elif len(self.open) < self.slots:
            self.open.add(connection := (loan.kind, next(self.numbers)))
            self.lending.opened(loan, connection, self.now_s)
        else:
            self.was_refused = True
            self.lent.remove(loan)
            assert self.lending.refused(loan, self.now_s), "a refusal is an outage although a connection is open"
            self.waiting.append(loan)
        self.follow_up()

    @precondition(lambda self: self.lent)
    @rule(pick=picks, comes_back=st.booleans())
    def lose(self, pick: int, comes_back: bool) -> None:
        """An abandoned thread may still give its loan back."""
        loan = self.lent.pop(pick % len(self.lent))
        self.open.discard(loan.connection)
        self.lending.write_off(loan, self.now_s)
        if comes_back:
            self.lending.give_back(loan, self.now_s)
        self.follow_up()

    @precondition(lambda self: self.waiting)
    @rule(pick=picks)
    def stop_waiting(self, pick: int) -> None:
        self.lending.give_back(self.waiting.pop(pick % len(self.waiting)), self.now_s)
        self.follow_up()

    @rule(seconds=st.sampled_from([0.1, STARVED_S, IDLE_S]))
    def time_passes(self, seconds: float) -> None:
        self.now_s += seconds
        self.lending.tick(self.now_s)
        self.follow_up()

    @rule()
    def no_consumer_starves_while_nothing_comes_back(self) -> None:
        for _ in CONSUMERS:
            self.time_passes(2 * STARVED_S)
        if math.isinf(self.limits.with_extras) and not self.was_refused:
            assert {loan.consumer for loan in self.waiting} <= {loan.consumer for loan in self.lent}
            assert ConnectionLoanPurpose.OWN not in [loan.need for loan in self.waiting]

    @rule()
    def all_comes_to_rest(self) -> None:
        for _ in range(10 * len(self.waiting) + 10 * len(self.lent)):
            if self.lent:
                self.go_on(0)
        assert (self.waiting, self.lent) == ([], [])
        self.time_passes(2 * IDLE_S)
        assert set(Counter(kind for kind, _ in self.open).values()) <= {1}, "surplus connections stay"

    @invariant()
    def each_connection_has_one_place(self) -> None:
        lent = [loan.connection for loan in self.lent if loan.connection is not None]
        assert len(lent) == len(set(lent)), "a connection is lent twice"
        assert all(loan.connection is None or loan.connection[0] == loan.kind for loan in self.lent)
        assert sorted(self.lending.connections()) == sorted(self.open), "one is forgotten, or lent after its loss"
        assert {loan.state for loan in self.lent} <= {ConnectionLoanState.LENT}
        assert {loan.state for loan in self.waiting} <= {ConnectionLoanState.WAITING}

    @invariant()
    def the_budget_holds(self) -> None:
        shared = sum(loan.need is not ConnectionLoanPurpose.OWN for loan in self.lent)
        assert len(self.lending) <= self.limits.most
        assert shared <= min(self.limits.with_extras, self.limits.shared + len(CONSUMERS))

    @invariant()
    def nobody_waits_without_a_reason(self) -> None:
        assert self.lent or not self.waiting, "all wait, and nothing can come back"
        if self.waiting and not self.was_refused:
            shared = sum(loan.need is not ConnectionLoanPurpose.OWN for loan in self.lent)
            free = min(self.limits.with_extras - shared, self.limits.most - len(self.lent))
            holders = {loan.consumer for loan in self.lent}
            if self.now_s < SLOW_S and any(loan.consumer not in holders for loan in self.waiting):
                reserved = 0  # no consumer can be slow yet
            else:
                reserved = min(len(holders), len(CONSUMERS) - len(holders))
            assert shared >= self.limits.shared or free <= reserved
