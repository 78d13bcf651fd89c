"""Defines how features influence a consumer's transactions: by a policy that the engine reads, and by hooks that it calls.

Features that make messages wait use ``gates.py`` instead. ``features/wiring.py`` chooses policy, hooks and gates.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.core.consuming import DeliveryOutcome
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery, needs_run, skip_run
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.steps import Steps

AfterTransaction = Callable[[Sequence[Delivery]], Steps[None]]
"""Receives the messages of a transaction that has ended, with or without a commit."""


@dataclass(frozen=True, slots=True)
class ConsumerPolicy:
    """The ways in which the engine treats a consumer differently. The defaults are those of an ordinary consumer."""

    may_repeat_runs: bool = True
    """Whether a message may run again once its handler has been called. If not, each message has its own transaction, is never
    given back or made to wait, and counts as failed if its run was interrupted."""
    acknowledges_first: bool = False
    """Whether records are acknowledged before they run, so that no other worker would receive them again."""
    keys_are_independent: bool = True
    """Whether messages with different keys may change their order, so that more of them share a call of a batch handler."""
    reads_broker: bool = True
    """False if the consumer's messages are only created in its database, by a ``JobMessageGenerator``."""


class HandlerTransactionHook:
    """The base class of the hooks that a feature adds to a consumer's handler transactions. This class does nothing.

    All threads of a consumer share its hooks. An ordinary consumer has none.
    """

    def skip_needless_runs(self, config: ConsumerRuntimeView, deliveries: Sequence[Delivery]) -> Steps[None]:
        """Calls ``skip_run`` for the messages whose handler need not run. Runs outside a transaction: before the gates, and
        again before the start marker is written, because a gate may have paused."""
        yield from ()

    def before_runs(self, config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Steps[AfterTransaction | None]:
        """Runs right before the transaction of these messages, and may still call ``skip_run``. Returns what is to be done
        after that transaction."""
        yield from ()
        return None

    def skips_effects(self, config: ConsumerRuntimeView, delivery: Delivery) -> Steps[bool]:
        """Runs right before a handler with ``effects=True``, outside a transaction. Returns True if it has called
        ``skip_run``."""
        yield from ()
        return False

    def filter_emitted(self, config: ConsumerRuntimeView, rows: Sequence[OutboxRow]) -> Steps[Sequence[OutboxRow]]:
        """Returns those of the rows that handlers have buffered which belong in the outbox. Runs in their transaction."""
        yield from ()
        return rows

    def after_writes(
        self,
        config: ConsumerRuntimeView,
        outcomes: Sequence[tuple[Delivery, DeliveryOutcome]],
        dead_letters: Mapping[Delivery, ParkedOrDeadMessage],
        rows_added: Sequence[OutboxRow],
    ) -> Steps[bool]:
        """Runs at the end of a transaction, after the engine's own writes. Returns whether it has added events."""
        yield from ()
        return False


class SkipCancelledHook(HandlerTransactionHook):
    """Skips the runs of the messages that ``Consumer.find_cancelled`` finds."""

    def skip_needless_runs(self, config: ConsumerRuntimeView, deliveries: Sequence[Delivery]) -> Steps[None]:
        assert config.consumer.find_cancelled is not None
        runs = list(filter(needs_run, deliveries))
        messages = [delivery.message for delivery in runs if delivery.message is not None]
        substitutes = yield from config.consumer.find_cancelled(config.store.admin, messages)
        for delivery in runs:
            if delivery.name in substitutes:
                skip_run(delivery, substitutes[delivery.name])
