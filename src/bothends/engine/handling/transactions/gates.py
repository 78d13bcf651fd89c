"""Decides before a transaction, and outside of it, which messages may run now and which must wait without using a retry.

A *gate* represents one reason for waiting, such as a limit. It sets ``Delivery.waiting``, and the transaction then parks the
message and puts its key into a wait queue (``stores/common/wait_queues.py``). Only the gates decide: a key that is woken must
pass them again, and so must the messages of a transaction that was rolled back.

    set_aside ─▶ reserve ─▶ start marker ─▶ confirm ─▶ BEGIN ─▶ find_deadline_s ─▶ handlers
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from itertools import takewhile
from typing import NamedTuple, Protocol

from bothends.core.consuming import FailureDecision
from bothends.core.retry import Retry
from bothends.engine.handling.transactions.commands import Commands
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery, ParkInWaitQueueDecision, needs_run
from bothends.engine.handling.transactions.sequences import find_out_of_sequence
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps


class ParkedKeyReleaseQuota(NamedTuple):
    """How many keys at the front of a wait queue may be woken now, and after how many seconds there may be capacity for
    more."""

    keys: int
    again_s: float
    newest: int = 0
    """How many keys at the end of the wait queue should be woken too."""


class GatePermissionExpired(Exception):
    """The gates' permission to run has expired before a handler was called. The messages must pass the gates again."""


class AdmissionGate:
    """The base class of the gates, each of which may make messages wait for one reason, such as a limit or an outage. This
    class lets every message pass.

    All threads of a consumer share its gates. No transaction is open when a method that yields commands is called, and none may
    be left open.
    """

    prefix = ""
    """The prefix of the names of this gate's wait queues. A wait queue that belongs to no gate is woken as fast as its keys can
    run."""

    def is_active(self) -> bool:
        """Returns whether this gate must be asked at all. Called for each transaction."""
        return True

    def expects_wait(self, delivery: Delivery) -> bool:
        """Guesses whether a new message will have to wait. Many such messages fit into one batch, however slow their handler
        is."""
        return False

    def set_aside(self, config: ConsumerRuntimeView, deliveries: Sequence[Delivery]) -> Commands[None]:
        """Sets ``waiting`` on the messages that must wait in any case. Receives all messages of a batch that still need a run,
        so that they can be parked together."""
        yield from ()

    def reserve(self, config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Commands[Sequence[Delivery]]:
        """Reserves capacity, and returns the leading messages of ``part`` that the next transaction is to run or park. It may
        set ``waiting``, and it may pause, because no start marker is open."""
        yield from ()
        return part

    def confirm(self, config: ConsumerRuntimeView, part: Sequence[Delivery], marker: int) -> Commands[Sequence[Delivery]]:
        """Returns the leading messages of ``part`` that may still run, now that their start marker is written. It may return
        none, and must not set ``waiting``."""
        yield from ()
        return part

    def find_deadline_s(self, config: ConsumerRuntimeView, runs: Sequence[Delivery]) -> float | None:
        """Returns the time, by ``BatchSizer.clock``, after which no further handler of ``runs`` may be called, or None if it is
        too late even for the first. Called once, right before the first handler."""
        return math.inf

    def find_room(self, config: ConsumerRuntimeView, lines: Sequence[str]) -> Steps[dict[str, ParkedKeyReleaseQuota]]:
        """Returns how many keys may be woken in each of these wait queues. No key is woken in a queue that is missing from the
        result."""
        yield from ()
        return {}

    def pausing_lines(self) -> Collection[str]:
        """Returns the wait queues that every message would join. The consumer stops fetching while they are long."""
        return ()


class CustomRetryFailure(Protocol):
    """A failed run for which a ``FailureGate`` replaces the ordinary decision about a retry."""

    @property
    def retry(self) -> Retry:
        """The retry policy that applies to the failure."""

    def applied_to(self, judged: FailureDecision, error: BaseException) -> FailureDecision:
        """Returns the decision that replaces the one which ``retry`` has made."""


class FailureGate(AdmissionGate):
    """The base class of a gate that opens and closes by how runs have ended, like a circuit breaker. This class is never
    active. Its methods run outside a transaction."""

    def is_active(self) -> bool:
        return False

    def note_failure(
        self, config: ConsumerRuntimeView, delivery: Delivery, error: BaseException
    ) -> Steps[CustomRetryFailure | None]:
        """Is told of the failed run of a single message. Returns None if it is an ordinary failure."""
        yield from ()
        return None

    def find_by_value(self, config: ConsumerRuntimeView, delivery: Delivery) -> str | None:
        """Returns the value of ``by`` for a failed message, as operators may see it, or None if the message has none."""
        return None

    def note_successes(self, config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Steps[None]:
        """Is told of the messages of each transaction while the gate is active."""
        yield from ()

    def refresh(self, config: ConsumerRuntimeView) -> Steps[None]:
        """Reads what other workers have stored. Called regularly while the gate is active, or the database has rows for it."""
        yield from ()


class _DenyAllGate(AdmissionGate):
    """A gate that lets no handler run. It replaces the real gates for messages that are not expected to run. If one must run
    after all, it has to pass the real gates first."""

    def find_deadline_s(self, config: ConsumerRuntimeView, runs: Sequence[Delivery]) -> float | None:
        return None if runs else math.inf


class AdmissionGateChain:
    """Takes the messages of one transaction through the active gates, in the order of the gates."""

    def __init__(self, config: ConsumerRuntimeView, gates: Sequence[AdmissionGate]) -> None:
        self._config = config
        self._gates = gates

    def select(
        self, pending: Sequence[Delivery], first_part: Callable[[Sequence[Delivery]], Sequence[Delivery]]
    ) -> Commands[Sequence[Delivery]]:
        """Returns the messages of the next transaction, after the gates have marked those that must wait. ``first_part``
        returns the leading messages that could share a transaction if there were no gates."""
        # After each gate, make the later messages of a waiting key wait too. Otherwise they could pass the next gate, use up
        # its capacity, and try to overtake.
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
        """Shortens ``part`` so that messages whose version is too new or too old get a transaction of their own, in which they
        use no slot of a limit."""
        runnable = [delivery for delivery in part if delivery.is_runnable]
        if not (misplaced := (yield from find_out_of_sequence(self._config, runnable))):
            return part
        if is_misplaced := runnable[0] in misplaced:
            # These messages will only be parked or ignored, so the real gates are skipped. If the missing version arrives
            # before their transaction, the closed gate keeps them from running without having passed.
            self._gates = [_DenyAllGate()]
        return cut_before(part, [delivery for delivery in runnable if (delivery in misplaced) != is_misplaced])

    def confirm(self, part: Sequence[Delivery], marker: int) -> Commands[Sequence[Delivery]]:
        """Returns the messages that the gates still let run after their start marker is written. The result may be empty."""
        for gate in self._gates:
            if any(map(needs_run, part)):
                part = yield from gate.confirm(self._config, part, marker)
        return part

    def admit(self, runs: Sequence[Delivery]) -> float:
        """Returns the time, by ``BatchSizer.clock``, after which no further handler of ``runs`` may be called. Raises
        GatePermissionExpired if not even the first may be called."""
        until_s = math.inf
        for gate in self._gates:
            if (deadline_s := gate.find_deadline_s(self._config, runs)) is None:
                raise GatePermissionExpired
            until_s = min(until_s, deadline_s)
        return until_s


def wait_behind(deliveries: Sequence[Delivery]) -> None:
    """Marks each message as waiting if an earlier message of its key waits, so that it is not presented to any gate."""
    wait_queues: dict[OrderingKey, str] = {}
    for delivery in deliveries:
        if delivery.waiting is not None:
            wait_queues.setdefault(delivery.queue, delivery.waiting.line)
        elif wait_queues and delivery.is_runnable and (wait_queue := wait_queues.get(delivery.queue)) is not None:
            delivery.waiting = ParkInWaitQueueDecision(wait_queue)


def cut_before(part: Sequence[Delivery], later: Sequence[Delivery]) -> Sequence[Delivery]:
    """Returns the messages before the first one of ``later``."""
    return list(takewhile(lambda delivery: delivery is not later[0], part)) if later else part
