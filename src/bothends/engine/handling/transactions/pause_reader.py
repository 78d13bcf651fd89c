"""Makes sure that a worker knows of an operator's pause before it calls a handler.

The maintenance thread reads the pause of all consumers every second. If it is late, for example because it waits for a lock,
the next handler transaction reads the pause on its own connection. So a late thread neither stops runs nor delays a pause.
"""

import math
import time
from collections.abc import Callable

from bothends.stores import Store
from bothends.stores.steps import Steps

TRUSTED_S = 1.5
"""Seconds for which a reading of the pause is relied on. No run may begin more than two seconds after a pause."""


class OperatorPauseReader:
    """Tracks the age of a worker's latest reading of its consumer's pause. ``apply`` receives each reading, with the monotonic
    time at which the database was asked. Threads share this without a lock, because a lost update only causes another query."""

    def __init__(self, store: Store, consumer: int, apply: Callable[[bool, float], None]) -> None:
        self._store = store
        self._consumer = consumer
        self._apply = apply
        self.trusted_until_s = -math.inf

    def note(self, paused: bool, asked_at_s: float) -> None:
        self._apply(paused, asked_at_s)
        self.trusted_until_s = max(self.trusted_until_s, asked_at_s + TRUSTED_S)

    def read(self) -> Steps[None]:
        """Reads the pause from the database. Runs outside a transaction."""
        asked_at_s = time.monotonic()
        self.note((yield from self._store.hosts.is_paused(self._consumer)), asked_at_s)
