"""Holds what the workers of one process share, as far as they use the same store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from bothends.stores import Store
from bothends.stores.common.sessions import Session

__all__ = ["Host", "Pool"]


class Pool(Protocol):
    """Has connections that belong to no single worker. The pulse thread calls both methods, so neither may wait."""

    def sessions(self) -> Sequence[Session]:
        """Returns the sessions that must be renewed."""

    def tick(self) -> None:
        """Is called about once a second while a worker runs, also during an outage."""


class Host:
    """One for each process and store."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.pools: list[Pool] = []
        """Must be complete before the first worker runs."""
