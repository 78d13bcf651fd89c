"""Finds the events that the erased events have caused, directly or through further events without a key."""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from itertools import groupby

_BITS = 64


def fingerprint(id: str) -> int:
    """Returns a number that stands for a message's id in this process."""
    return hash(id) % (1 << _BITS)


class CausationGraph:
    """Links each event without a key to its cause. A search meets events in any order, so it first collects all links, and then
    follows them. A link is one number, which takes about 50 bytes."""

    def __init__(self) -> None:
        self._links: list[int] = []
        self._depths: dict[int, int] = {}
        self._erased_before: set[int] = set()

    def link(self, cause: str, id: str) -> None:
        self._links.append(fingerprint(cause) << _BITS | fingerprint(id))

    def note_erased_before(self, id: str) -> None:
        """Records the id of a blanked record. It is no longer known which key it had."""
        self._erased_before.add(fingerprint(id))

    def follow(self, ids: Iterable[str]) -> None:
        """Marks the events with these ids as to be erased, and everything that they have caused."""
        links = self._links = [link for link, _ in groupby(sorted(self._links))]
        for id in ids:
            self._depths.setdefault(fingerprint(id), 0)
        causes = deque(self._depths)
        while causes:
            cause = causes.popleft()
            for link in links[bisect_left(links, cause << _BITS) : bisect_left(links, cause + 1 << _BITS)]:
                if (effect := link % (1 << _BITS)) not in self._depths:
                    self._depths[effect] = self._depths[cause] + 1
                    causes.append(effect)

    def is_erased(self, id: str) -> bool:
        """Returns whether ``follow`` has reached this id."""
        return fingerprint(id) in self._depths

    def matters(self, cause: int) -> bool:
        """Returns whether the events with this ``fingerprint`` of their cause must be looked at."""
        return cause in self._depths or cause in self._erased_before

    def depth(self, id: str) -> int:
        """Returns the number of links between an event and one that has a key to erase."""
        return self._depths.get(fingerprint(id), 0)

    @property
    def has_erased_before(self) -> bool:
        return bool(self._erased_before)
