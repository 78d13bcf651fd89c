"""Keeps the events that the broker has confirmed, for sources with ``outbox_keep`` (ADR 56).

They must be stored before anything records them as done. A crash in between publishes and keeps them again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from bothends.codecs import manifests
from bothends.relay.records import BODY, ID, SOURCE, TOPIC, TYPE, Row
from bothends.stores import kept
from bothends.stores.contract import AdminSteps, HeldSteps
from bothends.stores.kept import Keep, NewPage
from bothends.stores.steps import Steps

__all__ = ["Keeper"]

_PAGE_BYTES = 4 * 1024 * 1024
"""Most bytes of a page with several events, and about those of one statement."""
_PAGES_MAX = 100
_pack, _json = msgspec.msgpack.Encoder().encode, msgspec.json.Encoder().encode


class Keeper:
    """Gathers confirmed rows of the registration ``me``. ``fenced`` runs steps, and raises FencedOff if they return False."""

    def __init__(self, me: int, admin: AdminSteps, held: HeldSteps, fenced: Callable[[Steps[bool]], None]) -> None:
        self._me, self._admin, self._held, self._fenced = me, admin, held, fenced
        self.keeps: Mapping[str, Keep] = {}
        self._on: frozenset[str] = frozenset()
        self._rows: dict[tuple[str, str], list[Row]] = {}
        self._count = self._size = 0

    def declare(self, own: Mapping[str, float | None]) -> Steps[None]:
        """Stores the seconds for which this application's sources keep their events (None: not at all), for all relays."""
        yield from self.refresh()
        for source, seconds in own.items():
            stored = self.keeps.get(source)
            wanted = Keep(seconds, True) if seconds is not None else stored and stored._replace(on=False)
            if wanted is not None and wanted != stored:
                yield from kept.set_keep(self._admin, source, wanted)
                yield from self.refresh()

    def refresh(self) -> Steps[None]:
        self.keeps = yield from kept.keeps(self._admin)
        self._on = frozenset(source for source, one in self.keeps.items() if one.on)

    def add(self, confirmed: Sequence[Row]) -> None:
        """Takes rows in the order of their publication. Those without a type are copies, of dead letters or of kept events."""
        if not self._on or not confirmed:
            return
        places = {(row[SOURCE], row[TOPIC]) for row in confirmed}
        rows = [row for row in confirmed if row[TYPE] and row[TYPE] != manifests.TYPE]
        if len(places) == 1 and rows and rows[0][SOURCE] in self._on:
            self._rows.setdefault(places.pop(), []).extend(rows)
        else:
            rows = [row for row in rows if row[SOURCE] in self._on]
            for row in rows:
                self._rows.setdefault((row[SOURCE], row[TOPIC]), []).append(row)
        self._count += len(rows)
        self._size += sum([len(row[BODY] or b"") for row in rows])
        if self._count >= manifests.IDS_MAX or self._size >= _PAGE_BYTES:
            self.flush()

    def flush(self) -> None:
        """Stores what was gathered. Raises FencedOff."""
        if not self._rows:
            return
        gathered, self._rows, self._count, self._size = self._rows, {}, 0, 0
        pages: list[NewPage] = []
        for (source, topic), rows in gathered.items():
            for page in _pages(source, topic, rows):
                if len(pages) == _PAGES_MAX or sum([len(one.events) for one in pages]) >= _PAGE_BYTES:
                    self.store(pages)
                    pages = []
                pages.append(page)
        self.store(pages)

    def store(self, pages: Sequence[NewPage]) -> None:
        self._fenced(kept.keep(self._admin, self._held, self._me, pages))


def _pages(source: str, topic: str, rows: Sequence[Row]) -> Iterator[NewPage]:
    """Packs rows into pages that each fit into a manifest."""
    for begin in range(0, len(rows), manifests.IDS_MAX):
        some = rows[begin:begin + manifests.IDS_MAX]
        by_type: dict[str, list[str]] = {type_: [] for type_ in dict.fromkeys([row[TYPE] for row in some])}
        for row in some:
            by_type[row[TYPE]].append(row[ID].decode(errors="replace"))
        page = NewPage(source, topic, len(some), _json(by_type), _pack(some))
        if len(some) > 1 and (len(page.ids) > manifests.BYTES_MAX or len(page.events) > _PAGE_BYTES):
            yield from _pages(source, topic, some[:len(some) // 2])
            yield from _pages(source, topic, some[len(some) // 2:])
        else:
            yield page
