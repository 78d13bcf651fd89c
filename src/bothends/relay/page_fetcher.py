"""Fetches pages of the outbox table, and finds events that must wait for earlier ones of their key."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from bothends.core.lanes import lane
from bothends.core.relay_rules import BLOCKED, Cursor, Page, Stream, merge
from bothends.relay.records import FLAG, KEY, TOPIC, Row
from bothends.relay.settings import RelaySettings
from bothends.stores.contract import RelaySteps
from bothends.stores.steps import Executor, Run, begin, run

__all__ = ["BlockedKeys", "PageFetcher"]

FREE_KEYS_MAX = 50_000
"""Most free keys that ``BlockedKeys`` remembers."""

STREAMS_MAX = 4
"""Most streams that one statement reads."""


class PageFetcher:
    """Reads this relay's lanes of the outbox table. Has one cursor per stream and requests one page ahead."""

    def __init__(self, steps: RelaySteps, executor: Executor, settings: RelaySettings) -> None:
        self._steps = steps
        self._executor = executor
        self._settings = settings
        self.streams: list[Stream] = []
        self.caught_up = False
        """Whether the last page reached the end of the table."""
        self._streams_before_page: list[Stream] = []
        self._prefetched: tuple[list[Stream], Callable[[], Page]] | None = None
        """A page that was requested ahead, and the streams as they were then. It is only used if they are still the same."""

    @property
    def lanes(self) -> int:
        return sum(stream.lanes for stream in self.streams)  # no two have a lane in common

    def add_lanes(self, cursors: dict[int, Cursor]) -> None:
        self.caught_up = False
        self.streams = merge([*self.streams, *(Stream(1 << lane, c.hwm, c.snapshot) for lane, c in cursors.items())])

    def remove_lanes(self, lanes: int) -> None:
        self.streams = merge([s._replace(lanes=s.lanes & ~lanes) for s in self.streams])

    def reload_cursors(self) -> None:
        """Goes back to the cursors that are stored in the database."""
        self.caught_up = False
        self._prefetched = None
        if lanes := self.lanes:
            self.streams = []
            self.add_lanes(run(self._steps.leases.cursors(lanes), self._executor))

    def next_page(self) -> tuple[Page, bool] | None:
        """Returns the next page, and whether more rows may be there already. Returns None if this relay has no lanes."""
        if self._prefetched is None or self._prefetched[0] != self.streams:
            self.prefetch_page()
        if self._prefetched is None:
            return None
        _, answer = self._prefetched
        self._prefetched = None
        page = answer()
        rest = self.streams[STREAMS_MAX:]
        self._streams_before_page = self.streams
        self.streams = merge([*rest, *page.streams])
        self.caught_up = not page.full and not rest
        return page, bool(rest or (page.full and page.rows))

    def undo_last_page(self) -> None:
        """Takes the last page back, so that its rows are fetched again."""
        self.streams = self._streams_before_page
        self.caught_up = False

    def prefetch_page(self) -> None:
        """Requests the next page, so that the database reads it while this thread makes records."""
        streams = self.streams[:STREAMS_MAX]
        self._prefetched = None
        if streams:
            steps = self._steps.rows.fetch(streams, limit=max(1, self._settings.batch_max // len(streams)))
            self._prefetched = list(self.streams), begin(steps, self._executor)


class BlockedKeys:
    """Finds blocked keys: those that have rows in ``held``. Caches the other, free keys.

    Only the relay that owns a lane moves rows of it to ``held``, so a free key stays free until this relay holds a row.
    ``Retries`` also empties the cache every 0.25 s while keys are held.
    """

    def __init__(self, steps: RelaySteps, run: Run) -> None:
        self._steps = steps
        self._run = run
        self.lanes = 0
        """The lanes that may have held keys, as a bit mask."""
        self._free_keys: set[tuple[str, bytes]] = set()

    def clear_cache(self) -> None:
        """Empties the cache. Must be called when rows may have been held."""
        self._free_keys.clear()

    def flag_blocked_rows(self, rows: Sequence[Row]) -> list[Row]:
        """Flags rows whose key has held rows. Another flag stays: a delayed event first waits until it is due."""
        if not self.lanes:
            return list(rows)
        unknown = {(row[TOPIC], row[KEY]) for row in rows if row[KEY] is not None} - self._free_keys
        asked = [(number, *key) for key in unknown if self.lanes >> (number := lane(key[1])) & 1]
        found: set[tuple[str, bytes]] = self._run(self._steps.held.blocked(sorted(asked))) if asked else set()
        if len(self._free_keys) + len(unknown) > FREE_KEYS_MAX:
            self._free_keys.clear()
        self._free_keys |= unknown - found
        if not found:
            return list(rows)
        return [
            (row[0], row[1], BLOCKED, *row[3:]) if not row[FLAG] and (row[TOPIC], row[KEY]) in found else row for row in rows
        ]
