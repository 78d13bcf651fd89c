"""Stores the broker's latest receipt (the position of a record that it has confirmed) in the outbox's database. This happens
about once a second while the relay publishes, not for every batch."""

import time
import uuid

from bothends.brokers.contract import Broker
from bothends.stores import Store, receipts
from bothends.stores.receipts import KEPT_S, BrokerPublishReceipt, BrokerWithFailoverCheck
from bothends.stores.steps import Steps

_SUPERSEDED_S = 60.0
"""A stored receipt is deleted once a receipt of the same broker history is this many seconds newer."""


class BrokerReceiptRecorder:
    """Stores the broker's receipts (positions of confirmed records) in the database, across all registrations of a relay. Does
    nothing if the broker issues no receipts or needs none."""

    def __init__(self, store: Store, broker: Broker) -> None:
        self._broker = broker if isinstance(broker, BrokerWithFailoverCheck) and broker.add_outbox(store.url) else None
        self._texts = store.admin
        self._relay_token = uuid.uuid4().hex
        self._latest_receipt = self._broker.receipt() if self._broker else None
        self._provisional_receipt: BrokerPublishReceipt | None = None
        """The stored receipt while it is provisional, which means that later records may have been confirmed. None once it is
        final."""
        self._next_delete_at = 0.0

    def store_before_settling(self) -> Steps[None]:
        """Stores the broker's new receipt as provisional, unless a provisional one is stored already. Must be called before the
        outbox records that events are published."""
        if self._broker is None or (new := self._broker.receipt()) is None or new == self._latest_receipt:
            return
        if self._provisional_receipt is not None and self._provisional_receipt.history != new.history:
            yield from self.store_latest(last=True)
        if self._provisional_receipt is None:
            yield from receipts.store(self._texts, self._relay_token, new, final=False)
            self._provisional_receipt = new
            if time.monotonic() >= self._next_delete_at:
                yield from self._delete_old_receipts(new)
        self._latest_receipt = new

    def store_latest(self, *, last: bool = False) -> Steps[None]:
        """Updates the stored provisional receipt to the latest one. Marks it as final if it has not changed since the previous
        call, or if ``last`` is set."""
        if self._provisional_receipt is None or self._latest_receipt is None:
            return
        final = last or self._latest_receipt == self._provisional_receipt
        yield from receipts.store(self._texts, self._relay_token, self._latest_receipt, final=final)
        self._provisional_receipt = None if final else self._latest_receipt
        if not final and time.monotonic() >= self._next_delete_at:
            yield from self._delete_old_receipts(self._latest_receipt)

    def _delete_old_receipts(self, new: BrokerPublishReceipt) -> Steps[None]:
        self._next_delete_at = time.monotonic() + _SUPERSEDED_S
        stored = yield from receipts.stored(self._texts)
        old = [row for row in stored if row.age_s > (_SUPERSEDED_S if row.receipt.history == new.history else KEPT_S)]
        yield from receipts.remove(self._texts, old)
