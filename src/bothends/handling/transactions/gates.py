"""Decides before a transaction, and outside of it, which messages may run now and which wait without using a retry.

A *gate* is one reason for waiting, such as a limit. It sets ``Delivery.waiting``, and the transaction then parks the message
and puts its key into a line (``stores/common/lines.py``). Gates are the only authority: a key that is woken asks again, and so
does a transaction that was rolled back.

    set_aside ─▶ reserve ─▶ start marker ─▶ confirm ─▶ BEGIN ─▶ find_deadline_s ─▶ handlers
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from bothends.handling.transactions.commands import Commands
from bothends.handling.transactions.consumer_view import ConsumerView
from bothends.handling.transactions.delivery import Delivery, Waiting
from bothends.handling.transactions.limit_uses import cut_before
from bothends.handling.transactions.sequences import find_out_of_sequence
from bothends.handling.transactions.skipped_runs import needs_run
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps

__all__ = ["Gate", "LineRoom", "Passage", "TooLate", "wait_behind"]


class LineRoom(NamedTuple):
    """How many of a line's first keys should be due now, and the seconds after which that may be more."""

    keys: int
    again_s: float
    newest: int = 0
    """How many of its last keys should be due too."""


class TooLate(Exception):
    """What the gates have allowed has lapsed before a handler was called. The messages must pass them anew."""


class Gate:
    """Lets everything pass. All threads of a consumer share its gates. No transaction is open when a method that has commands
    is called, nor may one be left open."""

    prefix = ""
    """How the names of its lines begin. A line that belongs to no gate is woken as fast as its keys can run."""

    def is_active(self) -> bool:
        """Returns whether it must be asked at all. Is called for each transaction."""
        return True

    def expects_wait(self, delivery: Delivery) -> bool:
        """Guesses whether a new message will wait. Many of those fit into a batch, however slow their handler is."""
        return False

    def set_aside(self, config: ConsumerView, deliveries: Sequence[Delivery]) -> Commands[None]:
        """Sets ``waiting`` of those that must wait in any case. It gets all messages of a batch that still need a run, so that
        they can be parked together."""
        yield from ()

    def reserve(self, config: ConsumerView, part: Sequence[Delivery]) -> Commands[Sequence[Delivery]]:
        """Returns the first messages of ``part``, which the next transaction is to run or park. It may set ``waiting``, and
        may pause: no start marker is open."""
        yield from ()
        return part

    def confirm(self, config: ConsumerView, part: Sequence[Delivery], marker: int) -> Commands[Sequence[Delivery]]:
        """Returns the first messages of ``part`` that may still go on, now that their start marker is written. It may
        return none, and must not set ``waiting``."""
        yield from ()
        return part

    def find_deadline_s(self, config: ConsumerView, runs: Sequence[Delivery]) -> float | None:
        """Is called once, right before the first of these handlers. Returns the time of ``BatchSizer.clock`` after which no
        further one may be called, or None if it is too late even for the first."""
        return math.inf

    def find_room(self, config: ConsumerView, lines: Sequence[str]) -> Steps[dict[str, LineRoom]]:
        """Returns the room in these of its lines. Nothing is woken in a line that it leaves out."""
        yield from ()
        return {}

    def pausing_lines(self) -> Collection[str]:
        """Returns the lines that every message would join. The consumer stops fetching while they are long."""
        return ()


class _ClosedGate(Gate):
    """Replaces the gates for messages that were expected not to run. If one must run after all, it passes the gates anew."""

    def find_deadline_s(self, config: ConsumerView, runs: Sequence[Delivery]) -> float | None:
        return None if runs else math.inf


class Passage:
    """Takes the messages of one transaction through the active gates, in the order of the gates."""

    def __init__(self, config: ConsumerView, gates: Sequence[Gate]) -> None:
        self._config = config
        self._gates = gates

    def select(
        self, pending: Sequence[Delivery], first_part: Callable[[Sequence[Delivery]], Sequence[Delivery]]
    ) -> Commands[Sequence[Delivery]]:
        """Returns the messages of the next transaction. ``first_part`` returns those that could share one without gates."""
        wait_behind(pending)
        for gate in self._gates:
            if runnable := list(filter(needs_run, pending)):
                yield from gate.set_aside(self._config, runnable)
                wait_behind(pending)
        part = yield from self._separate_out_of_sequence(first_part(pending))
        for gate in self._gates:
            if any(map(needs_run, part)):
                part = yield from gate.reserve(self._config, part)
                wait_behind(part)
        return part

    def _separate_out_of_sequence(self, part: Sequence[Delivery]) -> Steps[Sequence[Delivery]]:
        """Gives versions that are too early or too old a transaction of their own, in which they take no slot."""
        runnable = [delivery for delivery in part if delivery.is_runnable]
        if not (misplaced := (yield from find_out_of_sequence(self._config, runnable))):
            return part
        if is_misplaced := runnable[0] in misplaced:
            self._gates = [_ClosedGate()]
        return cut_before(part, [delivery for delivery in runnable if (delivery in misplaced) != is_misplaced])

    def confirm(self, part: Sequence[Delivery], marker: int) -> Commands[Sequence[Delivery]]:
        """Returns the messages that go on after their start marker is written; perhaps none."""
        for gate in self._gates:
            if any(map(needs_run, part)):
                part = yield from gate.confirm(self._config, part, marker)
        return part

    def admit(self, runs: Sequence[Delivery]) -> float:
        """Returns the time of ``BatchSizer.clock`` after which no further one of these handlers may be called. Raises
        TooLate if not even the first may."""
        until_s = math.inf
        for gate in self._gates:
            if (deadline_s := gate.find_deadline_s(self._config, runs)) is None:
                raise TooLate
            until_s = min(until_s, deadline_s)
        return until_s


def wait_behind(deliveries: Sequence[Delivery]) -> None:
    """Lets the later messages of a key wait with an earlier one, so that they ask no gate."""
    lines: dict[OrderingKey, str] = {}
    for delivery in deliveries:
        if delivery.waiting is not None:
            lines.setdefault(delivery.queue, delivery.waiting.line)
        elif lines and delivery.is_runnable and (line := lines.get(delivery.queue)) is not None:
            delivery.waiting = Waiting(line)
