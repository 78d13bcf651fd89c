"""Finds the events that a retry lacks because they were not stored with a ``ctx.once`` call.

A thread that emits during a call may be working for the call's function, which a retry does not call, or for the handler, which
emits again. Nothing shows which, so the event can neither be refused nor added in the retry. The call stores the event's type,
and a retry that ends without such an event becomes a dead letter.
"""

import hashlib
from collections.abc import Container, Mapping, Sequence
from typing import NamedTuple

from bothends.base.codecs.call_outputs import EventOrigin, UnstoredEvent
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.core.begun import failed_runs
from bothends.core.open_calls import EventsNotEmittedAgain, lacks_events

UNSTORED_REPLY = UnstoredEvent("the reply", "", 1)


class _Emitted(NamedTuple):
    row: OutboxRow
    emitter: object
    """The thread or asyncio task, if it may have been working for a call of this run. Otherwise None."""


def describe_unstored(row: OutboxRow, origin: EventOrigin, count: int) -> UnstoredEvent:
    return UnstoredEvent(row.type, _digest(row), count, origin)


def _digest(row: OutboxRow) -> str:
    content = row.type, row.topic, row.key, row.body, row.delay_s
    return hashlib.blake2b(repr(content).encode(), digest_size=8).hexdigest()


def _list_by_type(events: set[tuple[str, str]]) -> str:
    """Lists the types of these (call, type) pairs, each with the first of its calls."""
    calls = {type: name for name, type in sorted(events, reverse=True)}
    return ", ".join(f"{type} (call {calls[type]!r})" for type in sorted(calls))


class EmittedEvents:
    """The events of one run, and those that it must emit. Events are counted by type and origin, so that an event of the
    handler does not hide the loss of a similar one. Any thread may use it."""

    def __init__(self) -> None:
        self._events: dict[tuple[str, EventOrigin], list[_Emitted]] = {}
        self.has_reply = False
        self.expected: dict[str, list[UnstoredEvent]] = {}
        """What other threads emitted during the calls whose stored results this run has used, by the name of the call."""

    def add(self, row: OutboxRow, origin: EventOrigin, emitter: object = None) -> int:
        """Adds an event, and returns how many of its type and origin the run has."""
        events = self._events.setdefault((row.type, origin), [])
        events.append(_Emitted(row, emitter))
        return len(events)

    def build_error(
        self, history: str, callers: Container[object], noted: Mapping[str, Sequence[UnstoredEvent]]
    ) -> EventsNotEmittedAgain | None:
        """Returns the error for a run that lacks expected events, unless ``history`` shows that an operator has redriven the
        message after that error. ``callers`` are the threads and asyncio tasks that have called ``ctx.once``.

        ``noted`` has the events that this run's own calls have noted, by the name of the call. The error rolls them back, and
        the redrive accepts their loss too, so it must name them.
        """
        missing = {(name, event.type) for name, event in self._find_missing(callers)}
        if not missing or any(lacks_events(run["error"]) for run in failed_runs(history)):
            return None
        further = {(name, event.type) for name, events in noted.items() for event in events}
        also = f" A redrive may also lack {_list_by_type(further)}." if further else ""
        return EventsNotEmittedAgain(
            "this attempt lacks events that another thread or asyncio task may have added for a completed call: "
            f"{_list_by_type(missing)}.{also} Emit or reply after ctx.once, and then redrive this message; a redrive gets the "
            "stored results, and accepts the attempt as it is"
        )

    def _find_missing(self, callers: Container[object]) -> list[tuple[str, UnstoredEvent]]:
        expected = [(name, event) for name, events in self.expected.items() for event in events]
        digests = {event.digest for _, event in expected}
        # An event that may belong to another call, as in a loop of calls, replaces only an identical one.
        counts = {
            kind: sum(emitter is None or emitter in callers or _digest(row) in digests for row, emitter in events)
            for kind, events in list(self._events.items())
        }
        counts[UNSTORED_REPLY.type, UNSTORED_REPLY.origin] = int(self.has_reply)
        return [(name, event) for name, event in expected if counts.get((event.type, event.origin), 0) < event.count]
