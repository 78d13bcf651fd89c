"""Decides whether a relay lingers: pauses before it fetches the next page, so that more events gather in it.

Where a database is the broker, each page costs it a transaction that waits for the disk, whatever its size. So a relay that
keeps up with a steady stream, event by event, takes more from that database than the events' own transactions.

A pause must not slow the stream itself, as it would if each event were the answer to the one before. So the rate is measured
without pauses first, and they end when it falls.
"""

from __future__ import annotations

import math

LINGER_S = 0.02
"""Seconds from one page to the next while the relay lingers."""
_PAGES_PER_S_MIN = 1.5 / LINGER_S
"""The minimum pages a second at which lingering saves enough transactions to be worthwhile."""
_LARGE_PAGE_EVENTS = 100
"""A page with this many events is worth its transaction, and no pause follows it: more events may wait."""
_WINDOW_S = 0.15
"""Seconds between decisions."""
_WINDOW_MAX_S = 5.0
"""The longest time without pauses before the next decision. That time doubles whenever pauses have slowed the stream."""
_RATE_SHARE_MIN = 0.7
"""The fraction of the event rate without pauses that must remain while the relay lingers."""


class RelayLingerPolicy:
    """Decides from the rate of sent pages whether a relay pauses before its next fetch, so that more events gather in one page.
    Times are seconds of one monotonic clock."""

    def __init__(self, page_max: int) -> None:
        self.until_s = -math.inf
        """No page should be fetched before this."""
        self._large_page_events = min(_LARGE_PAGE_EVENTS, page_max)
        self._baseline_per_s: float | None = None
        """Events a second before the pauses began. None while there are no pauses."""
        self._baseline_window_s = _WINDOW_S
        self._window_start_s = -math.inf
        self._pages = 0
        self._events = 0

    def record_page(self, events: int, now_s: float) -> None:
        self._pages += 1
        self._events += events
        if (seconds := now_s - self._window_start_s) >= (
            self._baseline_window_s if self._baseline_per_s is None else _WINDOW_S
        ):
            self._start_or_stop_lingering(self._pages / seconds, self._events / seconds)
            self._window_start_s = now_s
            self._pages = 0
            self._events = 0
        if self._baseline_per_s is not None and events < self._large_page_events:
            self.until_s = now_s + LINGER_S

    def _start_or_stop_lingering(self, pages_per_s: float, events_per_s: float) -> None:
        if self._baseline_per_s is None:
            if pages_per_s >= _PAGES_PER_S_MIN:
                self._baseline_per_s = events_per_s
        elif events_per_s >= _RATE_SHARE_MIN * self._baseline_per_s:
            self._baseline_window_s = _WINDOW_S
        else:
            self._baseline_per_s = None
            self._baseline_window_s = min(2 * self._baseline_window_s, _WINDOW_MAX_S)
