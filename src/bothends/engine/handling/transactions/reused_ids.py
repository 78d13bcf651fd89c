"""Protects a parked message's inbox row when its id is reused, which means that a message with other content arrived under the
same id while the inbox was turned off.

Inbox rows are found by id alone. If the other message settled the row, the parked one would be dropped as a duplicate.
"""

from __future__ import annotations

from collections.abc import Sequence

from bothends.core.states import InboxState
from bothends.engine.handling.transactions.consumer_config import ConsumerConfig
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.stores.reused_ids import is_parked, reopen_inbox_row
from bothends.stores.steps import Steps


def find_reused_ids(config: ConsumerConfig, parked: Sequence[Delivery]) -> Steps[set[Delivery]]:
    """Returns the messages whose inbox row belongs to a different message with the same id that is still parked. For the other
    messages, sets the row back to parked if a different message with their id has marked it as dead."""
    reused: set[Delivery] = set()
    admin = config.store.admin
    rows = (yield from config.store.inbox.known(config.number, [delivery.name for delivery in parked])) if parked else {}
    for delivery in parked:
        row = rows.get(delivery.name)
        if row is None or row.state == InboxState.PROCESSED.value or not (row.hash and delivery.hash):
            continue
        if row.hash != delivery.hash:
            if (yield from is_parked(admin, config.number, delivery.name, row.hash)):
                reused.add(delivery)
        elif row.state != InboxState.PARKED.value:
            yield from reopen_inbox_row(admin, config.number, delivery.name, row.hash)
    return reused
