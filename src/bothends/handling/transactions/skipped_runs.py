"""Finds the messages that need no run of their handler, such as a request whose caller has given up.

Such a message gets a substitute handler with ``skips_run=True``, which only settles it. The gates never see it, so it takes no
slot of a limit, waits for no outage, and tells a circuit nothing. It still waits behind earlier messages of its key.
"""

from __future__ import annotations

from collections.abc import Sequence

from bothends.asking.reply_rows import is_over
from bothends.handling.transactions.consumer_view import ConsumerView
from bothends.handling.transactions.delivery import Delivery
from bothends.handling.transactions.replies import EXPIRED, has_deadline, has_missed_deadline
from bothends.service import Handler
from bothends.stores.steps import Steps

__all__ = ["needs_run", "skip_needless_runs", "skip_run"]


def needs_run(delivery: Delivery) -> bool:
    """Returns whether the message's next transaction is to call the application's handler."""
    return delivery.is_runnable and not (delivery.handler is not None and delivery.handler.skips_run)


def skip_run(delivery: Delivery, substitute: Handler) -> None:
    delivery.handler = substitute
    delivery.event = None
    delivery.uses = ()


def skip_needless_runs(config: ConsumerView, deliveries: Sequence[Delivery]) -> Steps[None]:
    """Alone. Is called before the gates, and again before the start marker, since a gate may have paused."""
    if config.consumer.commands:
        for delivery in filter(needs_run, deliveries):
            is_late = has_deadline(delivery) and is_over(dict(delivery.record.headers), config.now())
            if is_late and (not delivery.effects or (yield from has_missed_deadline(config, delivery))):
                skip_run(delivery, EXPIRED)
