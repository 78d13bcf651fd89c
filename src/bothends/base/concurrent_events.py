"""Keeps the events that another thread or asyncio task emits while a ``ctx.once`` call is running.

Such a thread may work for the call's function, which has passed it a job through a queue, and then it emits nothing in a run
that gets the stored result. Or it may work for the handler, and then it emits again in every run. The worker cannot see which,
so it compares the outcome: restoring never gives a run more equal events, or more events of one type, than the earlier run had.
An event that would exceed one of these numbers replaces a stored event, and takes its id.
"""

import threading
from collections.abc import Callable, Hashable, Iterable, Sequence

from bothends.base.codecs.call_outputs import ConcurrentEvent
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.system.thread_inheritance import find_thread_or_task


def _groups_of(row: OutboxRow) -> tuple[Hashable, Hashable]:
    """Returns what equal events have in common, and what events of one type have in common."""
    return (row.type, row.topic, row.key, row.body, row.delay_s, row.deliver_at), row.type


class ConcurrentEvents:
    """Compares the stored events with those that one run emits neither in the handler itself nor in a function of ``ctx.once``.

    ``report`` is called with a stored event that gives way to an event with other content. That is right if only a timestamp
    differs, but it loses an event if the two were meant to be different events.
    """

    def __init__(self, stored: Iterable[ConcurrentEvent], report: Callable[[OutboxRow], None]) -> None:
        self.lock = threading.Lock()
        """Must be held around the methods other than ``note_write``, until their results have been applied."""
        self._report = report
        self._latest: dict[object, ConcurrentEvent] = {}
        """The latest event of each thread or task."""
        self._known_ordinals: set[int] = set()
        self._new_rows: list[OutboxRow] = []
        """The emitted events that have replaced none."""
        self.restored: dict[int, ConcurrentEvent] = {}
        # Each of these has an entry for each group of ``_groups_of``.
        self._unreplaced: dict[Hashable, dict[int, ConcurrentEvent]] = {}
        self._stored_counts: dict[Hashable, int] = {}
        self._emitted_counts: dict[Hashable, int] = {}
        if stored:
            self._note_stored(stored)

    @property
    def may_replace(self) -> bool:
        return bool(self._unreplaced)

    def _note_stored(self, stored: Iterable[ConcurrentEvent]) -> None:
        for event in sorted(stored, key=lambda event: event.ordinal):
            if event.ordinal not in self._known_ordinals:  # an event is stored with every call that was running
                self._known_ordinals.add(event.ordinal)
                for group, count in zip(_groups_of(event.row), (event.equal_count, event.count), strict=True):
                    self._unreplaced.setdefault(group, {})[event.ordinal] = event
                    self._stored_counts[group] = max(count, self._stored_counts.get(group, 0))

    def _count(self, group: Hashable) -> int:
        """Returns how many events of a group the run has, once all stored events are restored."""
        return self._emitted_counts.get(group, 0) + len(self._unreplaced.get(group, ()))

    def take_replaced(self, row: OutboxRow, *, is_counted: bool = False) -> ConcurrentEvent | None:
        """Returns the stored event whose place ``row`` takes, if there is one. An equal event is preferred."""
        for group in (groups := _groups_of(row)):
            event = next(iter(self._unreplaced.get(group, {}).values()), None)
            if event and (event.ordinal in self.restored or self._count(group) + (not is_counted) > self._stored_counts[group]):
                for its_group in _groups_of(event.row):
                    del self._unreplaced[its_group][event.ordinal]
                if group is not groups[0]:
                    self._report(event.row)
                return event
        return None

    def note_emitted(self, ordinal: int, row: OutboxRow) -> ConcurrentEvent:
        """Returns the event as a running call stores it."""
        for group in (groups := _groups_of(row)):
            self._emitted_counts[group] = self._emitted_counts.get(group, 0) + 1
        if ordinal not in self._known_ordinals:
            self._known_ordinals.add(ordinal)
            self._new_rows.append(row)
        event = ConcurrentEvent(ordinal, row, count=self._count(groups[1]), equal_count=self._count(groups[0]))
        self._latest[find_thread_or_task()] = event
        return event

    def note_write(self, write: bytes) -> None:
        """Keeps a postponed write with the event that the caller has just emitted."""
        if (event := self._latest.get(find_thread_or_task())) is not None:
            event.postponed_writes.append(write)

    def restore(self, stored: Sequence[ConcurrentEvent]) -> list[ConcurrentEvent]:
        """Returns those of a call's stored events that this run lacks, in their order."""
        if any(event.ordinal not in self._known_ordinals for event in stored):  # the call has ended after this run began
            self._note_stored(stored)
            self._new_rows = [row for row in self._new_rows if self.take_replaced(row, is_counted=True) is None]
        lacking = [
            event
            for event in stored
            if event.ordinal in self._unreplaced.get(event.row.type, ()) and event.ordinal not in self.restored
        ]
        self.restored.update((event.ordinal, event) for event in lacking)
        return lacking
