"""Collects the handler runs that were thrown away: neither their writes nor a failure were stored."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from bothends.engine.handling.transactions.delivery import Delivery
from bothends.errors import StoreUnavailable

DEADLOCK = "its transaction has lost a deadlock"


class DiscardedRunGroup(NamedTuple):
    """The runs of one transaction that were thrown away. ``reason`` never quotes a message."""

    deliveries: Sequence[Delivery]
    reason: str
    is_routine: bool
    """Whether this is a normal cost of sharing a transaction or a row, and does not indicate a problem."""


class DiscardedRunCollector:
    """Collects the runs of one work item that were rolled back without using a retry, so that they can be logged. Only the
    thread that owns the work item uses it."""

    def __init__(self) -> None:
        self.runs: list[Sequence[Delivery]] = []
        """The handler calls of the open transaction."""
        self._failed: list[Delivery] = []
        """The messages whose run counts as a failed attempt. That takes effect only once the failure is stored."""
        self._unreported: list[DiscardedRunGroup] = []

    def committed(self) -> None:
        self.runs.clear()

    def rolled_back(self, reason: str, *, is_routine: bool = True) -> None:
        """Notes that the open transaction has ended without a commit, and the work goes on."""
        ran = [delivery for call in self.runs for delivery in call if delivery.outcome is None]
        self.runs.clear()
        self._failed += [delivery for delivery in ran if delivery.failure is not None]
        if unspent := [delivery for delivery in ran if delivery.failure is None]:
            self._unreported.append(DiscardedRunGroup(unspent, reason, is_routine))

    def lost(self, error: Exception) -> bool:
        """Records that an error that uses no retry has ended the open transaction, whose COMMIT may have succeeded all the
        same. Returns whether any run was discarded."""
        is_outage = isinstance(error, StoreUnavailable)
        reason = "its connection was lost, or the database cannot work" if is_outage else type(error).__name__
        before = len(self._unreported)
        self.rolled_back(reason, is_routine=False)
        return len(self._unreported) > before

    def given_back(self, reason: Callable[[], str]) -> None:
        """Records that the work item has ended, and discards the runs whose outcome was not stored. ``reason`` is called only
        if there are any."""
        ran = [*self._failed, *(delivery for call in self.runs for delivery in call)]
        self.runs = []
        self._failed = []
        if unstored := [delivery for delivery in ran if delivery.outcome is None]:
            self._unreported.append(DiscardedRunGroup(unstored, reason(), False))

    def has_any(self) -> bool:
        return bool(self._unreported)

    def take(self) -> list[DiscardedRunGroup]:
        """Returns what was discarded since the last call."""
        discarded, self._unreported = self._unreported, []
        return discarded
