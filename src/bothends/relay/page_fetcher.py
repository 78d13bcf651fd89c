"""Fetches pages of the outbox table, and finds events that must wait for earlier ones of their key."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from bothends.core.lanes import lane
from bothends.core.relay_rules import BLOCKED, Cursor, Page, Stream, merge
from bothends.relay.records import FLAG, KEY, TOPIC, Row
from bothends.relay.settings import RelaySettings
from bothends.stores.contract import RelaySteps
from bothends.stores.steps import Executor, Run, begin, run

__all__ = ["Blocked", "Fetcher"]

FREE_MAX = 50_000
"""Most free keys that ``Blocked`` remembers."""

STREAMS_MAX = 4
"""Most streams that one statement reads."""


class Fetcher:
    """Reads this relay's lanes of the outbox table. Keeps one cursor per stream and requests one page ahead."""

    def __init__(self, steps: RelaySteps, executor: Executor, settings: RelaySettings) -> None:
        self._steps = steps
        self._executor = executor
        self._settings = settings
        self.streams: list[Stream] = []
        self.caught_up = False
        """Whether the last page reached the end of the table."""
        self._before: list[Stream] = []
        self._ahead: tuple[list[Stream], Callable[[], Page]] | None = None
        """A page that was requested ahead, and the streams as they were then. It is only used if they are still the same."""

    @property
    def lanes(self) -> int:
        return sum(stream.lanes for stream in self.streams)  # no two have a lane in common

    def gain(self, cursors: dict[int, Cursor]) -> None:
        self.caught_up = False
        self.streams = merge([*self.streams, *(Stream(1 << lane, c.hwm, c.snapshot) for lane, c in cursors.items())])

    def leave(self, lanes: int) -> None:
        self.streams = merge([s._replace(lanes=s.lanes & ~lanes) for s in self.streams])

    def reload(self) -> None:
        """Goes back to the cursors that are stored in the database."""
        self.caught_up = False
        self._ahead = None
        if lanes := self.lanes:
            self.streams = []
            self.gain(run(self._steps.leases.cursors(lanes), self._executor))

    def next(self) -> tuple[Page, bool] | None:
        """Returns the next page, and whether more rows may be there already. Returns None if this relay has no lanes."""
        if self._ahead is None or self._ahead[0] != self.streams:
            self.ask()
        if self._ahead is None:
            return None
        (_, answer), self._ahead = self._ahead, None
        page = answer()
        rest = self.streams[STREAMS_MAX:]
        self._before, self.streams = self.streams, merge([*rest, *page.streams])
        self.caught_up = not page.full and not rest
        return page, bool(rest or (page.full and page.rows))

    def undo(self) -> None:
        """Takes the last page back, so that its rows are fetched again."""
        self.streams = self._before
        self.caught_up = False

    def ask(self) -> None:
        """Requests the next page, so that the database reads it while this thread makes records."""
        streams = self.streams[:STREAMS_MAX]
        self._ahead = None
        if streams:
            steps = self._steps.rows.fetch(streams, limit=max(1, self._settings.batch_max // len(streams)))
            self._ahead = list(self.streams), begin(steps, self._executor)


class Blocked:
    """Caches which keys are free. Only the relay that owns a lane moves rows of it to ``held``, so a free key stays free
    until this relay holds a row. ``Retries`` also empties the cache every 0.25 s while keys are held."""

    def __init__(self, steps: RelaySteps, run: Run) -> None:
        self._steps = steps
        self._run = run
        self.lanes = 0
        """The lanes that may have held keys, as a bit mask."""
        self._free: set[tuple[str, bytes]] = set()

    def forget(self) -> None:
        """Empties the cache. Must be called when rows may have been held."""
        self._free.clear()

    def mark(self, rows: Sequence[Row]) -> list[Row]:
        """Flags rows whose key has held rows. Another flag stays: a delayed event first waits until it is due."""
        if not self.lanes:
            return list(rows)
        unknown = {(row[TOPIC], row[KEY]) for row in rows if row[KEY] is not None} - self._free
        asked = [(number, *key) for key in unknown if self.lanes >> (number := lane(key[1])) & 1]
        found: set[tuple[str, bytes]] = self._run(self._steps.held.blocked(sorted(asked))) if asked else set()
        if len(self._free) + len(unknown) > FREE_MAX:
            self._free.clear()
        self._free |= unknown - found
        if not found:
            return list(rows)
        return [
            (row[0], row[1], BLOCKED, *row[3:]) if not row[FLAG] and (row[TOPIC], row[KEY]) in found else row for row in rows
        ]
