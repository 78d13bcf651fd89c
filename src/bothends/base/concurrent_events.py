"""Keeps the events that another thread or asyncio task emits while a ``ctx.once`` call is running.

Such a thread may work for the call's function, which has passed it a job through a queue, and then it emits nothing in a run
that gets the stored result. Or it may work for the handler, and then it emits again in every run. The worker cannot see which,
so it compares the outcome: it restores a stored event only while the run has fewer such events of that type than the earlier
run had. This never doubles an event, even if its content differs between runs.
"""

import threading
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from bothends.base.codecs.call_outputs import ConcurrentEvent
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.system.thread_inheritance import find_thread_or_task

_Content = tuple[str, bytes | None, bytes | None]


def _content(row: OutboxRow) -> _Content:
    return row.topic, row.key, row.body


@dataclass
class _EventsOfType:
    count: int = 0
    """How many of these events the run will commit, whether it has emitted or restored them."""
    emitted: set[_Content] = field(default_factory=set)
    restored: dict[int, ConcurrentEvent] = field(default_factory=dict)
    """The restored events that no emitted event has replaced, by ordinal."""
    restored_by_content: dict[_Content, list[int]] = field(default_factory=lambda: defaultdict(list))


class ConcurrentEvents:
    """Counts one run's events that come neither from the handler itself nor from a function of ``ctx.once``.

    ``report`` is called with a stored event that gives way to an event with other content. That is right if only a timestamp
    differs, but it loses an event if the two were meant to be different events.
    """

    def __init__(self, report: Callable[[OutboxRow], None]) -> None:
        self.lock = threading.Lock()
        """Must be held around ``note_emitted`` and ``restore``, until their results have been applied."""
        self._report = report
        self._latest: dict[object, ConcurrentEvent] = {}
        """The latest event of each thread or task."""
        self._by_type: dict[str, _EventsOfType] = defaultdict(_EventsOfType)
        self._seen_ordinals: set[int] = set()

    def note_emitted(self, ordinal: int, row: OutboxRow) -> tuple[ConcurrentEvent, ConcurrentEvent | None]:
        """Returns the event as a running call stores it, and the restored event that it replaces, if there is one."""
        events = self._by_type[row.type]
        events.emitted.add(_content(row))
        self._seen_ordinals.add(ordinal)
        if not events.restored:
            events.count += 1
            return self._note_latest(ConcurrentEvent(ordinal, row, events.count)), None
        equal = events.restored_by_content[_content(row)]
        replaced = events.restored[equal[0]] if equal else next(iter(events.restored.values()))
        if not equal:
            self._report(replaced.row)
        events.restored_by_content[_content(replaced.row)].remove(replaced.ordinal)
        del events.restored[replaced.ordinal]
        return self._note_latest(ConcurrentEvent(ordinal, row, replaced.count)), replaced

    def _note_latest(self, event: ConcurrentEvent) -> ConcurrentEvent:
        self._latest[find_thread_or_task()] = event
        return event

    def note_write(self, write: bytes) -> None:
        """Keeps a postponed write with the event that the caller has just emitted."""
        if (event := self._latest.get(find_thread_or_task())) is not None:
            event.postponed_writes.append(write)

    def restore(self, stored: Sequence[ConcurrentEvent]) -> list[ConcurrentEvent]:
        """Returns those of a call's stored events that this run lacks, in their order."""
        wanted = {event.row.type: event.count for event in sorted(stored, key=lambda event: event.count)}
        unseen = [event for event in stored if event.ordinal not in self._seen_ordinals]
        self._seen_ordinals.update(event.ordinal for event in unseen)
        for event in sorted(unseen, key=self._was_emitted):
            events = self._by_type[event.row.type]
            if events.count < wanted[event.row.type]:
                events.count += 1
                events.restored[event.ordinal] = event
                events.restored_by_content[_content(event.row)].append(event.ordinal)
            elif not self._was_emitted(event):
                self._report(event.row)
        return [event for event in unseen if event.ordinal in self._by_type[event.row.type].restored]

    def _was_emitted(self, event: ConcurrentEvent) -> bool:
        return _content(event.row) in self._by_type[event.row.type].emitted
