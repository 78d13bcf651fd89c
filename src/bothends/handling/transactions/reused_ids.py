"""Protects a parked message's inbox row when its id is reused: another content has come under it while the inbox was off.

Rows are found by id alone. If that other message settled the row, the parked one would be dropped as a duplicate.
"""

from __future__ import annotations

from collections.abc import Sequence

from bothends.core.states import InboxState
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.delivery import Delivery
from bothends.stores.reused_ids import is_parked, reopen_inbox_row
from bothends.stores.steps import Steps

__all__ = ["find_reused_ids"]


def find_reused_ids(config: ConsumerConfig, parked: Sequence[Delivery]) -> Steps[set[Delivery]]:
    """Returns those of these messages whose inbox row belongs to another one that is still parked. Parks the row of the others
    again if another message with their id has died on it."""
    found: set[Delivery] = set()
    admin = config.store.admin
    rows = (yield from config.store.inbox.known(config.number, [one.name for one in parked])) if parked else {}
    for delivery in parked:
        row = rows.get(delivery.name)
        if row is None or row.state == InboxState.PROCESSED.value or not (row.hash and delivery.hash):
            continue
        if row.hash != delivery.hash:
            if (yield from is_parked(admin, config.number, delivery.name, row.hash)):
                found.add(delivery)
        elif row.state != InboxState.PARKED.value:
            yield from reopen_inbox_row(admin, config.number, delivery.name, row.hash)
    return found
