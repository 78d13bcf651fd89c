"""Decides whether a relay lets events gather before it fetches the next page.

Where a database is the broker, each page costs it a transaction that waits for the disk, whatever its size. So a relay that
keeps up with a steady stream, event by event, takes more from that database than the events' own transactions.

A pause must not slow the stream itself, as it would if each event were the answer to the one before. So the rate is measured
without pauses first, and they end when it falls.
"""

from __future__ import annotations

import math

__all__ = ["GATHER_S", "Gathering"]

GATHER_S = 0.02
"""Seconds from one page to the next while events gather."""
_PAGES_PER_S = 1.5 / GATHER_S
"""Pages from which on a pause saves enough of them."""
_LARGE = 100
"""Events of a page that has paid for its transaction. More may wait behind it."""
_WINDOW_S, _WINDOW_MAX_S = 0.15, 5.0
"""Seconds between decisions. The time without pauses doubles whenever they have slowed the stream."""
_KEPT_SHARE = 0.7
"""Share of the rate without pauses that must be left."""


class Gathering:
    """Learns from the pages that were sent. Times are seconds of one monotonic clock."""

    def __init__(self, page_max: int) -> None:
        self.until_s = -math.inf
        """No page should be fetched before this."""
        self._large = min(_LARGE, page_max)
        self._free_per_s: float | None = None
        """Events a second before the pauses began. None while there are no pauses."""
        self._free_s = _WINDOW_S
        self._since_s = -math.inf
        self._pages = 0
        self._events = 0

    def sent(self, events: int, now_s: float) -> None:
        self._pages, self._events = self._pages + 1, self._events + events
        if (seconds := now_s - self._since_s) >= (self._free_s if self._free_per_s is None else _WINDOW_S):
            self._decide(self._pages / seconds, self._events / seconds)
            self._since_s = now_s
            self._pages = 0
            self._events = 0
        if self._free_per_s is not None and events < self._large:
            self.until_s = now_s + GATHER_S

    def _decide(self, pages_per_s: float, per_s: float) -> None:
        if self._free_per_s is None:
            if pages_per_s >= _PAGES_PER_S:
                self._free_per_s = per_s
        elif per_s >= _KEPT_SHARE * self._free_per_s:
            self._free_s = _WINDOW_S
        else:
            self._free_per_s, self._free_s = None, min(2 * self._free_s, _WINDOW_MAX_S)
