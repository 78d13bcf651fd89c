"""Finds the events that the erased events have caused, directly or through further events without a key."""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from itertools import groupby

from bothends.base.codecs import erased
from bothends.core.display import shown
from bothends.features.erasure.calls import KeyTextSearch
from bothends.features.erasure.result import CausedEventWithOwnKey
from bothends.features.erasure.survey import KeysToErase, envelope_of, is_keyless
from bothends.message import Record
from bothends.stores.common.parked_messages import Name
from bothends.stores.erasure.key_search import CausalLink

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
        self._ambiguous: set[int] = set()

    def link(self, cause: str, id: str) -> None:
        self._links.append(fingerprint(cause) << _BITS | fingerprint(id))

    def note_erased_before(self, id: str) -> None:
        """Records the id of a blanked record. It is no longer known which key it had."""
        self._erased_before.add(fingerprint(id))

    def note_ambiguous(self, id: str) -> None:
        """Records that an event to erase shares its id with another source's event. A link does not name its cause's source, so
        either one may have caused the events that name this id."""
        self._ambiguous.add(fingerprint(id))

    def follow(self, ids: Iterable[str]) -> None:
        """Marks the events with these ids as to be erased, and everything that they have caused. Skips ambiguous ids."""
        links = self._links = [link for link, _ in groupby(sorted(self._links))]
        for id in ids:
            if not self.is_ambiguous(id):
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

    def is_ambiguous(self, id: str) -> bool:
        return fingerprint(id) in self._ambiguous

    def matters(self, cause: int) -> bool:
        """Returns whether the events with this ``fingerprint`` of their cause must be looked at."""
        return cause in self._depths or cause in self._erased_before or cause in self._ambiguous

    def depth(self, id: str) -> int:
        """Returns the number of links between an event and one that has a key to erase."""
        return self._depths.get(fingerprint(id), 0)

    @property
    def has_erased_before(self) -> bool:
        return bool(self._erased_before)


class CausedEventFilter:
    """Judges rows and records by their cause. It adds the ids of the events to erase to ``target.caused``. The methods that
    take a link return whether its row must be read."""

    def __init__(self, target: KeysToErase, graph: CausationGraph, texts: KeyTextSearch) -> None:
        self._target = target
        self._graph = graph
        self._texts = texts
        self.with_own_key: dict[Name, CausedEventWithOwnKey] = {}
        self.doubtful: set[Name] = set()
        """Those of ``with_own_key`` that have no key, but whose cause may be somebody else's event."""

    def collect(self, link: CausalLink) -> bool:
        if link.cause is not None and link.is_keyless and link.topic not in self._target.kept:
            self._graph.link(link.cause, link.id)
        return False

    def may_be_caused(self, link: CausalLink) -> bool:
        """A structured CloudEvent has its cause in its body, so its row is known only through its record."""
        return self._graph.depth(link.id) > 0 if link.cause is None else self._graph.matters(fingerprint(link.cause))

    def note_call(self, link: CausalLink) -> bool:
        if link.cause is not None and self._graph.is_erased(link.cause) and link.topic not in self._target.kept:
            self._target.caused.add(link.id)
        return False

    def is_to_erase(self, record: Record, id: str) -> bool:
        """Returns whether a record must be erased because of its cause. ``id`` is empty if a consumer's format gives it a key.

        A caused event with a key is only noted, and so is one whose cause is ambiguous. If an earlier erasure has blanked an
        event's cause, the event is noted if it contains one of the keys, so that erasing again reports the same.
        """
        target, graph = self._target, self._graph
        name, cause = envelope_of(record)
        if cause is None or not graph.matters(fingerprint(cause)) or target.keeps(record) or erased.is_notice(record):
            return False
        has_no_key = bool(id) and is_keyless(record)
        if has_no_key and graph.is_erased(cause):
            target.caused.add(id)
            return True
        key = record.key if record.key in target.keys else self._texts.in_body(record.value)
        if key is not None or graph.is_erased(cause) or graph.is_ambiguous(cause):
            self.with_own_key[name] = CausedEventWithOwnKey(name[1], record.origin.topic, shown(record.key), shown(key))
            if has_no_key:
                self.doubtful.add(name)
        return False
