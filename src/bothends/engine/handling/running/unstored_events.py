"""Finds the events that a retry lacks because they were not stored with a ``ctx.once`` call.

A thread that emits during a call, without a visible link to the call's function, may still be working for that function. Adding
its event in a retry would be wrong if the thread works for the handler and has now decided otherwise. So the call stores only a
digest, with which the retry can report that the event is missing.
"""

import hashlib

from bothends.base.codecs.call_outputs import UnstoredEvent
from bothends.base.codecs.outbox_rows import OutboxRow


def _digest(row: OutboxRow) -> str:
    content = row.type, row.topic, row.key, row.body, row.delay_s
    return hashlib.blake2b(repr(content).encode(), digest_size=8).hexdigest()


class EmittedEvents:
    """The events that other threads or asyncio tasks have emitted in one run, outside the calls' functions. Their digests are
    computed only when they are needed."""

    def __init__(self) -> None:
        self.rows: list[OutboxRow] = []
        self.expected: list[UnstoredEvent] = []
        """What other threads emitted during the calls whose stored results this run has used."""
        self._digests: dict[int, str] = {}
        self._counts: dict[str, int] = {}

    def describe(self, row: OutboxRow) -> UnstoredEvent:
        """Returns what a call stores about an event that is already in ``rows``."""
        digest = _digest(row)
        return UnstoredEvent(row.type, digest, self._count().get(digest, 1))

    def find_missing_types(self) -> list[str]:
        counts = self._count()
        return sorted({event.type for event in self.expected if counts.get(event.digest, 0) < event.count})

    def _count(self) -> dict[str, int]:
        counts = self._counts
        for index in range(len(self._digests), len(self.rows)):
            digest = _digest(self.rows[index])
            if self._digests.setdefault(index, digest) is digest:  # else another thread was faster
                counts[digest] = counts.get(digest, 0) + 1
        return counts
