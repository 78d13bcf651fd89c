"""Collects the handler runs that were thrown away: neither their writes nor a failure were stored."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from bothends.errors import StoreUnavailable
from bothends.handling.transactions.delivery import Delivery

__all__ = ["DEADLOCK", "Discard", "DiscardedRuns"]

DEADLOCK = "its transaction has lost a deadlock"


class Discard(NamedTuple):
    """The discarded runs of one transaction. ``reason`` quotes no message."""

    deliveries: Sequence[Delivery]
    reason: str
    is_routine: bool
    """Whether it is the price of sharing a transaction or a row, and no sign of trouble."""


class DiscardedRuns:
    """Collects the discarded runs of one work. Only the thread that has the work uses it."""

    def __init__(self) -> None:
        self.runs: list[Sequence[Delivery]] = []
        """The handler calls of the open transaction."""
        self._failed: list[Delivery] = []
        """Messages whose run was charged to them. It counts once that is stored."""
        self._unreported: list[Discard] = []

    def committed(self) -> None:
        self.runs.clear()

    def rolled_back(self, reason: str, *, is_routine: bool = True) -> None:
        """Notes that the open transaction has ended without a commit, and the work goes on."""
        ran = [delivery for call in self.runs for delivery in call if delivery.outcome is None]
        self.runs.clear()
        self._failed += [delivery for delivery in ran if delivery.failure is not None]
        if unspent := [delivery for delivery in ran if delivery.failure is None]:
            self._unreported.append(Discard(unspent, reason, is_routine))

    def lost(self, error: Exception) -> bool:
        """Notes that an error which costs no attempt has ended the open transaction; its COMMIT may have landed all the same.
        Returns whether that has cost a run."""
        is_outage = isinstance(error, StoreUnavailable)
        reason = "its connection was lost, or the database cannot work" if is_outage else type(error).__name__
        before = len(self._unreported)
        self.rolled_back(reason, is_routine=False)
        return len(self._unreported) > before

    def given_back(self, reason: Callable[[], str]) -> None:
        """Notes that the work has ended. ``reason`` is called only if that has cost a run."""
        ran = [*self._failed, *(delivery for call in self.runs for delivery in call)]
        self.runs = []
        self._failed = []
        if unstored := [delivery for delivery in ran if delivery.outcome is None]:
            self._unreported.append(Discard(unstored, reason(), False))

    def has_any(self) -> bool:
        return bool(self._unreported)

    def take(self) -> list[Discard]:
        """Returns what was discarded since the last call."""
        found, self._unreported = self._unreported, []
        return found
