"""Keeps a parked message's inbox row for it, when another content has come under the same id while the inbox was off.

Rows are found by id alone. If that namesake settled the row, the parked message would be dropped as a duplicate.
"""

from __future__ import annotations

from collections.abc import Sequence

from bothends.core.states import InboxState
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.delivery import Delivery
from bothends.stores.steps import Steps

__all__ = ["find_reused_ids"]

_LETTERS = "select 1 from {s}.dead_letters where consumer = :consumer and message_id = :id and source = :source"


def find_reused_ids(config: ConsumerConfig, parked: Sequence[Delivery]) -> Steps[set[Delivery]]:
    """Returns those of these messages whose inbox row belongs to another one that is still parked. Parks the row of the others
    again if a namesake has died on it."""
    found: set[Delivery] = set()
    admin = config.store.admin
    rows = (yield from config.store.inbox.known(config.number, [one.name for one in parked])) if parked else {}
    for delivery in parked:
        row = rows.get(delivery.name)
        if row is None or row.state == InboxState.PROCESSED.value or not (row.hash and delivery.hash):
            continue
        message = {"consumer": config.number, "source": delivery.name[0], "id": delivery.name[1], "hash": row.hash}
        if row.hash != delivery.hash:
            owner = yield admin.sql(
                "select 1 from {s}.parked where consumer = :consumer and id = :id and source = :source and hash = :hash "
                "limit 1",
                **message,
            )
            if owner.rows:
                found.add(delivery)
        elif row.state != InboxState.PARKED.value:
            yield admin.change(
                f"""update {{s}}.inbox set state = 'k' where consumer = :consumer and id = :id and source = :source
                    and state in ('d', 'x') and exists ({_LETTERS} and hash <> :hash and reason <> 'conflict')
                    and not exists ({_LETTERS} and hash = :hash and state in ('open', 'discarded'))""",
                **message,
            )
    return found
