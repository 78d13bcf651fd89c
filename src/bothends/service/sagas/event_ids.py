"""Derives the ids of an instance's events from the instance and their content.

After a restore, answers and deadlines come again under new ids and in any order. An id that followed the incoming message would
make a new event of each one that the instance had emitted already.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from hashlib import sha256

from bothends.core.sagas import Entry, Packed
from bothends.ids import derived_id

__all__ = ["EventIds"]


class EventIds:
    """Numbers equal events by the timeline. ``digests`` must go into its next entry."""

    def __init__(self, instance: str, timeline: Sequence[Entry], *, is_cut: bool) -> None:
        self.digests: list[str] = []
        self._instance = instance
        self._is_cut = is_cut
        self._counts = Counter(digest for entry in timeline for digest in entry.digests)
        self._uncounted = {type for entry in timeline if not entry.digests for type in entry.emitted}

    def next_for(self, event: Packed) -> str | None:
        """Returns None if the timeline may lack an equal event: with that one's id, this one would be dropped as a copy."""
        digest = sha256(event.type.encode() + b"\0" + event.body).hexdigest()[:16]
        self.digests.append(digest)
        self._counts[digest] += 1
        if self._is_cut or event.type in self._uncounted:
            return None
        return derived_id(self._instance, digest, "", self._counts[digest])
