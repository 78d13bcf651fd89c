"""Fetches pages of the outbox table, and finds events that must wait for earlier ones of their key."""

from collections.abc import Callable, Sequence

from bothends.core.lanes import lane
from bothends.core.relay_rules import BLOCKED, FetchedOutboxPage, OutboxCursor, OutboxLaneGroupCursor, merge
from bothends.engine.relay.records import FLAG, KEY, TOPIC, Row
from bothends.engine.relay.settings import RelaySettings
from bothends.stores.contract import RelaySteps
from bothends.stores.steps import SqlExecutor, StepFunctionRunner, begin, run

FREE_KEYS_MAX = 50_000
"""The maximum number of unblocked keys that ``RelayBlockedKeyFinder`` caches."""

STREAMS_MAX = 4
"""The maximum number of streams (groups of lanes that share a cursor) that one statement reads."""


class OutboxPageFetcher:
    """Reads this relay's lanes of the outbox table page by page, and prefetches one page. Lanes that are at the same position
    share a cursor, called a stream."""

    def __init__(self, steps: RelaySteps, executor: SqlExecutor, settings: RelaySettings) -> None:
        self._steps = steps
        self._executor = executor
        self._settings = settings
        self.streams: list[OutboxLaneGroupCursor] = []
        self.caught_up = False
        """Whether the last page reached the end of the table."""
        self._streams_before_page: list[OutboxLaneGroupCursor] = []
        self._prefetched: tuple[list[OutboxLaneGroupCursor], Callable[[], FetchedOutboxPage]] | None = None
        """The prefetched page, with the streams at the time of the request. The page is used only if the streams are
        unchanged."""

    @property
    def lanes(self) -> int:
        return sum(stream.lanes for stream in self.streams)  # streams share no lane, so the sum is the union of the bit masks

    def add_lanes(self, cursors: dict[int, OutboxCursor]) -> None:
        self.caught_up = False
        added = [OutboxLaneGroupCursor(1 << lane, c.hwm, c.snapshot) for lane, c in cursors.items()]
        self.streams = merge([*self.streams, *added])

    def remove_lanes(self, lanes: int) -> None:
        self.streams = merge([s._replace(lanes=s.lanes & ~lanes) for s in self.streams])

    def reload_cursors(self) -> None:
        """Resets the cursors in memory to those stored in the database."""
        self.caught_up = False
        self._prefetched = None
        if lanes := self.lanes:
            self.streams = []
            self.add_lanes(run(self._steps.leases.cursors(lanes), self._executor))

    def next_page(self) -> tuple[FetchedOutboxPage, bool] | None:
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
        """Moves the cursors back to before the last page, so that its rows are fetched again."""
        self.streams = self._streams_before_page
        self.caught_up = False

    def prefetch_page(self) -> None:
        """Requests the next page without waiting, so that the database reads it while this thread builds records."""
        streams = self.streams[:STREAMS_MAX]
        self._prefetched = None
        if streams:
            steps = self._steps.rows.fetch(streams, limit=max(1, self._settings.batch_max // len(streams)))
            self._prefetched = list(self.streams), begin(steps, self._executor)


class RelayBlockedKeyFinder:
    """Finds the keys that are blocked because they have rows in the ``held`` table. Caches the keys that are not blocked.

    Only the relay that owns a lane moves its rows to ``held``, so an unblocked key stays so until this relay holds a row.
    ``HeldEventPublisher`` also clears the cache every 0.25 s while keys are held.
    """

    def __init__(self, steps: RelaySteps, run: StepFunctionRunner) -> None:
        self._steps = steps
        self._run = run
        self.lanes = 0
        """The lanes that may have held keys, as a bit mask."""
        self._free_keys: set[tuple[str, bytes]] = set()

    def clear_cache(self) -> None:
        """Empties the cache. Must be called when rows may have been held."""
        self._free_keys.clear()

    def flag_blocked_rows(self, rows: Sequence[Row]) -> list[Row]:
        """Returns the rows, with the flag BLOCKED on those whose key has held rows. A row that already has a flag keeps it: a
        delayed event first waits until it is due."""
        if not self.lanes:
            return list(rows)
        unknown = {(row[TOPIC], row[KEY]) for row in rows if row[KEY] is not None} - self._free_keys
        asked = [(number, *key) for key in unknown if self.lanes >> (number := lane(key[1])) & 1]
        blocked: set[tuple[str, bytes]] = self._run(self._steps.held.blocked(sorted(asked))) if asked else set()
        if len(self._free_keys) + len(unknown) > FREE_KEYS_MAX:
            self._free_keys.clear()
        self._free_keys |= unknown - blocked
        if not blocked:
            return list(rows)
        return [
            (row[0], row[1], BLOCKED, *row[3:]) if not row[FLAG] and (row[TOPIC], row[KEY]) in blocked else row for row in rows
        ]
