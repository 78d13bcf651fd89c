"""Stores the events that the broker has confirmed, so that they can be resent, for sources with ``outbox_keep`` (ADR 56).

The events must be stored before anything records them as published. After a crash in between, they are published and stored
again.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from bothends.base.codecs import manifests
from bothends.engine.relay.records import BODY, ID, SOURCE, TOPIC, TYPE, Row
from bothends.stores.contract import AdminSteps, HeldEventSteps
from bothends.stores.lost_events import kept_events
from bothends.stores.lost_events.kept_events import EventBatchToRetain, ResendRetentionPolicy
from bothends.stores.steps import Steps

_PAGE_BYTES = 4 * 1024 * 1024
"""The maximum size in bytes of a page with several events, and roughly that of one statement."""
_PAGES_MAX = 100
OFF_S = 60.0
"""A relay without ``outbox_keep`` turns keeping off only after this many seconds in which no other relay has declared it."""
_pack = msgspec.msgpack.Encoder().encode
_json = msgspec.json.Encoder().encode


class _RetentionDeclarationAge(NamedTuple):
    """For how many ``seconds`` a relay has seen the same ``outbox_keep`` declaration without a renewal, as of its check at
    ``seen_at``."""

    declared_at: float
    seen_at: float
    seconds: float


class ResendArchiveWriter:
    """Collects the outbox rows that the broker has confirmed to the relay registration ``me``, and stores them in pages for
    resending. ``begin`` starts fenced steps without waiting. It returns a function that waits for them, and raises
    RelayFencedOff if they had no effect."""

    def __init__(
        self, me: int, admin: AdminSteps, held: HeldEventSteps, begin: Callable[[Steps[bool]], Callable[[], None]]
    ) -> None:
        self._me = me
        self._admin = admin
        self._held = held
        self._begin = begin
        self._pending_insert: Callable[[], None] | None = None
        self._failure: Exception | None = None
        self.keeps: Mapping[str, ResendRetentionPolicy] = {}
        self.kept_sources: frozenset[str] = frozenset()
        """The sources whose events are kept now."""
        self._silences: dict[str, _RetentionDeclarationAge] = {}
        self._rows: dict[tuple[str, str], list[Row]] = {}
        self._count = self._size = 0

    def declare(self, own: Mapping[str, float | None], *, starts: bool = False) -> Steps[None]:
        """Stores, for all relays to see, how many seconds this application's sources keep their events, and reads what others
        have stored. None turns keeping off only after no relay has declared a retention for a while, since releases may run
        side by side."""
        keeps = yield from kept_events.keeps(self._admin)
        if any(seconds is not None or source in keeps for source, seconds in own.items()):
            now_s = yield from kept_events.now_s(self._admin)
            for source, seconds in own.items():
                stored = keeps.get(source)
                silent_s = self._measure_silence(source, stored, now_s)
                if (changed := _revise_keep(stored, seconds, now_s, silent_s, starts=starts)) is not None:
                    yield from kept_events.set_keep(self._admin, source, changed)
                    keeps[source] = changed
        self.keeps = keeps
        self.kept_sources = frozenset(source for source, keep in keeps.items() if keep.on)

    def _measure_silence(self, source: str, stored: ResendRetentionPolicy | None, now_s: float) -> float:
        """Returns the seconds for which this relay has seen no renewal of a source's ``outbox_keep`` declaration.

        No relay can renew it while the database is unavailable. So the declaration's age proves nothing, and a long gap between
        two checks counts only as a short one.
        """
        if stored is None:
            return 0.0
        last = self._silences.get(source)
        seconds = 0.0
        if last is not None and last.declared_at == stored.declared_at:
            seconds = last.seconds + min(abs(now_s - last.seen_at), OFF_S / 4)
        self._silences[source] = _RetentionDeclarationAge(stored.declared_at, now_s, seconds)
        return seconds

    def add(self, confirmed: Sequence[Row]) -> None:
        """Collects confirmed rows, given in the order of their publication, and starts storing them once a page is full. Skips
        manifests and rows without a type, which are copies of dead letters or of kept events."""
        if not self.kept_sources or not confirmed:
            return
        topics = {(row[SOURCE], row[TOPIC]) for row in confirmed}
        rows = [row for row in confirmed if row[TYPE] and row[TYPE] != manifests.TYPE]
        if len(topics) == 1 and rows and rows[0][SOURCE] in self.kept_sources:
            self._rows.setdefault(topics.pop(), []).extend(rows)
        else:
            rows = [row for row in rows if row[SOURCE] in self.kept_sources]
            for row in rows:
                self._rows.setdefault((row[SOURCE], row[TOPIC]), []).append(row)
        self._count += len(rows)
        self._size += sum([len(row[BODY] or b"") for row in rows])
        if self._count >= manifests.IDS_MAX or self._size >= _PAGE_BYTES:
            self.send()

    def flush(self) -> None:
        """Stores all collected rows, and waits until that is done. Raises RelayFencedOff."""
        self.send()
        self._wait_for_insert()

    def send(self) -> None:
        """Starts storing the collected rows without waiting, so that the database works while the relay publishes the next
        page."""
        if not self._rows:
            return
        gathered, self._rows = self._rows, {}
        self._count = self._size = 0
        pages: list[EventBatchToRetain] = []
        for (source, topic), rows in gathered.items():
            for page in _pack_pages(source, topic, rows):
                if len(pages) == _PAGES_MAX or sum([len(pending.events) for pending in pages]) >= _PAGE_BYTES:
                    self._send_pages(pages)
                    pages = []
                pages.append(page)
        self._send_pages(pages)

    def store(self, pages: Sequence[EventBatchToRetain]) -> None:
        self._send_pages(pages)
        self._wait_for_insert()

    def _send_pages(self, pages: Sequence[EventBatchToRetain]) -> None:
        self._wait_for_insert()
        self._pending_insert = self._begin(kept_events.keep(self._admin, self._held, self._me, pages))

    def _wait_for_insert(self) -> None:
        """Waits for the pending insert. After a failed insert, every later call raises the same error: the rows are no longer
        in memory, so no caller may assume that they were stored."""
        if self._failure is not None:
            raise self._failure
        insert, self._pending_insert = self._pending_insert, None
        if insert is not None:
            try:
                insert()
            except Exception as error:
                self._failure = error
                raise


def _revise_keep(
    stored: ResendRetentionPolicy | None, seconds: float | None, now_s: float, silent_s: float, *, starts: bool
) -> ResendRetentionPolicy | None:
    """Returns the updated ``outbox_keep`` declaration to store for a source, or None if ``stored`` needs no change."""
    if stored is None:
        return None if seconds is None else ResendRetentionPolicy(seconds, True, 0.0, now_s)
    # The row is damaged. Leave it unchanged, so that it is reported until an operator fixes it.
    if stored.seconds == math.inf:
        return None
    if seconds is None:
        return stored._replace(on=False, declared_at=now_s) if stored.on and silent_s > OFF_S else None
    if not stored.on:
        return ResendRetentionPolicy(seconds, True, now_s, now_s)
    if starts or abs(now_s - stored.declared_at) > OFF_S / 4:
        return stored._replace(seconds=seconds if starts else stored.seconds, declared_at=now_s)
    return None


def _pack_pages(source: str, topic: str, rows: Sequence[Row]) -> Iterator[EventBatchToRetain]:
    """Packs rows into pages that each fit into a manifest."""
    for begin in range(0, len(rows), manifests.IDS_MAX):
        batch = rows[begin : begin + manifests.IDS_MAX]
        by_type: dict[str, list[str]] = {type_: [] for type_ in dict.fromkeys([row[TYPE] for row in batch])}
        for row in batch:
            by_type[row[TYPE]].append(row[ID].decode(errors="replace"))
        page = EventBatchToRetain(source, topic, len(batch), _json(by_type), _pack(batch))
        if len(batch) > 1 and (len(page.ids) > manifests.BYTES_MAX or len(page.events) > _PAGE_BYTES):
            yield from _pack_pages(source, topic, batch[: len(batch) // 2])
            yield from _pack_pages(source, topic, batch[len(batch) // 2 :])
        else:
            yield page
