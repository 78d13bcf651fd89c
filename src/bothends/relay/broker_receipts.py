"""Stores the latest receipt of a relay's broker: about once a second while it publishes, and not for every batch."""

from __future__ import annotations

import time
import uuid

from bothends.brokers.contract import Broker
from bothends.stores import Store, receipts
from bothends.stores.receipts import KEPT_S, GivesReceipts, Receipt
from bothends.stores.steps import Steps

__all__ = ["Receipts"]

_COVERED_S = 60.0
"""A receipt that is so many seconds older than a new one of the same history tells nothing more."""


class Receipts:
    """Outlasts the relay's registrations. Its steps do nothing for a broker that gives no receipts or needs none."""

    def __init__(self, store: Store, broker: Broker) -> None:
        self._broker = broker if isinstance(broker, GivesReceipts) and broker.add_outbox(store.url) else None
        self._texts, self._relay = store.admin, uuid.uuid4().hex
        self._latest = self._broker.receipt() if self._broker else None
        self._open: Receipt | None = None
        """The stored receipt, unless it is final."""
        self._sweep_at = 0.0

    def before_settling(self) -> Steps[None]:
        """Must run before the outbox records that events are published."""
        if self._broker is None or (new := self._broker.receipt()) is None or new == self._latest:
            return
        if self._open is not None and self._open.history != new.history:
            yield from self.tick(last=True)
        if self._open is None:
            yield from receipts.store(self._texts, self._relay, new, final=False)
            self._open = new
            if time.monotonic() >= self._sweep_at:
                yield from self._sweep(new)
        self._latest = new

    def tick(self, *, last: bool = False) -> Steps[None]:
        """Stores the latest receipt. It is final if it was the latest at the tick before, or if this one is the ``last``."""
        if self._open is None or self._latest is None:
            return
        final = last or self._latest == self._open
        yield from receipts.store(self._texts, self._relay, self._latest, final=final)
        self._open = None if final else self._latest
        if not final and time.monotonic() >= self._sweep_at:
            yield from self._sweep(self._latest)

    def _sweep(self, new: Receipt) -> Steps[None]:
        self._sweep_at = time.monotonic() + _COVERED_S
        found = yield from receipts.stored(self._texts)
        yield from receipts.remove(
            self._texts, [one for one in found if one.age_s > (_COVERED_S if one.receipt.history == new.history else KEPT_S)]
        )
