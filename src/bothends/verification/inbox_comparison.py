"""Compares a consumer's manifests with its inbox. An absent event is *missing* once the consumer has caught up, if the consumer
answers for it (ADR 56)."""

from __future__ import annotations

import math
from collections.abc import Callable, Container
from dataclasses import dataclass
from functools import partial

from bothends.codecs.manifests import Page, count_of
from bothends.service import Consumer
from bothends.stores import Store, received_manifests
from bothends.stores.answered import NEVER, Answered, answered
from bothends.stores.connection import Connection
from bothends.stores.consumers import is_paused, seen
from bothends.stores.received_manifests import Open, Source
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs
from bothends.verification.consumer_progress import ConsumerProgress

__all__ = ["REPORTED_S", "InboxComparison"]

REPORTED_S = 12.0
"""Seconds within which workers report the types that they have ignored."""
_START_S = 2.0
"""Seconds after a consumer's start in which an event may have been kept that was published before it."""
_RELEASE_S = 3_600.0
"""Seconds for which two releases may run side by side."""
_AT_ONCE = 5
"""Manifests that one statement reads."""
_ABSENT_MAX, _MANIFESTS_MAX = 4_000, 200
"""A round ends after it has looked for so many events in vain, or at so many manifests."""
_IGNORED_ROUNDS = 5
_IN_VAIN_MAX, _MANIFEST_COSTS = 250, 20
"""Events that are looked for in vain per round, on average, and for how many of them each manifest counts besides."""
_QUEUE_SKIPS_MAX = 4
"""Rounds without a scan on queues, where only scans tell that events still come."""
_log = logs.get("worker")


@dataclass(slots=True)
class _Scan:
    """The state of the scans of one kind of manifests: those that wait, or those with missing events."""

    missing: bool
    after: int = 0
    """The id behind which the next scan goes on."""
    first_left: float = math.inf
    """The id of the first manifest in which the last scan has left events."""
    skips: int = 0
    """Rounds until the next scan."""


class InboxComparison:
    """Compares in rounds. A *scan* reads open manifests, and looks for their events in the inbox. One that finds far fewer
    events than it misses is followed by rounds without a scan, so that a backlog, a pause or a large loss does not load the
    database. Any number of workers may compare at once."""

    def __init__(self, consumer: Consumer, consumer_id: int, name: str, store: Store, progress: ConsumerProgress) -> None:
        self._consumer = consumer
        self._consumer_id = consumer_id
        self._name = name
        self._admin = store.admin
        self._progress = progress
        self._types: set[str] = set()
        """The types that this worker handles, or that one of another release has handled lately."""
        self._ended: dict[str, dict[str, float]] = {}
        """By topic and type, when a handler has left."""
        self._paused = False
        self._sources: dict[int, Source] = {}
        self._foreign_sources: list[int] = []
        """The sources in topics that only workers of another release read. They compare these."""
        self._waiting = _Scan(missing=False)
        self._missing = _Scan(missing=True)
        """Each scan begins with the oldest manifest that waits. Those with missing events are scanned in rotation."""
        self._awaits_events = False
        """Whether the last scan has left an event waiting that has a handler. The broker is then asked in every round. For
        those without a handler, it is asked in every few."""
        self._rounds = 0
        self._skipped = False

    def compare_round(self, connection: Connection, now: float) -> bool:
        """Scans the oldest manifests. Returns whether it should be called again at once."""
        count, newest = run(received_manifests.pending(self._admin, self._consumer_id), connection)
        self._rounds += 1
        waiting = self._waiting
        seldom = self._rounds % _IGNORED_ROUNDS == 0 or (self._skipped and not waiting.skips)
        asks = self._awaits_events or (waiting.first_left < math.inf and seldom)
        caught_up_to = self._progress.caught_up_to(newest, now) if count and asks else 0  # before the inbox is read
        if not count or (caught_up_to >= waiting.first_left and not self._paused):
            waiting.skips = 0
        self._skipped = waiting.skips > 0
        waiting.after = 0
        self._awaits_events = self._awaits_events and self._skipped
        more = self._scan_manifests(connection, waiting, caught_up_to)
        return self._scan_manifests(connection, self._missing, 0) or more

    def _scan_manifests(self, connection: Connection, scan: _Scan, caught_up_to: int) -> bool:
        """Returns whether more manifests are likely to be settled now."""
        if scan.skips:
            scan.skips -= 1
            return False
        absent = looked_at = in_vain = 0
        loaded = False
        scan.first_left = math.inf
        while absent < _ABSENT_MAX and looked_at < _MANIFESTS_MAX:
            found = run(
                received_manifests.open_manifests(
                    self._admin,
                    self._consumer_id,
                    missing=scan.missing,
                    after=scan.after,
                    most=_AT_ONCE,
                    but=self._foreign_sources if loaded and not scan.missing else (),
                ),
                connection,
            )
            if not found:
                scan.after = 0
                break
            if not loaded or any(one.origin not in self._sources for one in found):
                loaded = True
                run(self._load_consumer(), connection)
            for one in found:
                if absent >= _ABSENT_MAX:
                    break
                if scan.missing or one.origin not in self._foreign_sources:
                    left = self._compare_manifest(connection, one, self._sources.get(one.origin), final=one.id <= caught_up_to)
                    settled = count_of(one.pages) - left
                    absent = absent + left
                    in_vain = in_vain + left - settled + (0 if settled else _MANIFEST_COSTS)
                    scan.first_left = min(scan.first_left, one.id if left else math.inf)
                scan.after = one.id
                looked_at = looked_at + 1
        skips = max(0, min(in_vain, _ABSENT_MAX)) // _IN_VAIN_MAX
        scan.skips = skips if scan.missing or self._progress.has_positions else min(skips, _QUEUE_SKIPS_MAX)
        return bool(scan.after) and not absent

    def _load_consumer(self) -> Steps[None]:
        """Reads the consumer's sources, its pause, and the types that its releases handle."""
        admin = self._admin
        consumer_id = self._consumer_id
        self._sources = {one.id: one for one in (yield from received_manifests.sources(admin, consumer_id))}
        record = yield from answered(admin, consumer_id)
        self._paused = yield from is_paused(admin, consumer_id)
        self._foreign_sources = [
            one.id
            for one in self._sources.values()
            if one.topic not in self._consumer.topics and record.now_s - one.checked_at < _RELEASE_S
        ]
        self._ended = {topic: record.ended(topic) for topic in self._consumer.topics}
        received = yield from seen(admin, "received", consumer_id)
        handlers = yield from seen(admin, "handler", consumer_id)
        lately = [*received.items(), *((name.rpartition(" ")[0], age_s) for name, age_s in handlers.items())]
        self._types = {*self._consumer.handlers, *(type_ for type_, age_s in lately if age_s < _RELEASE_S)}

    def _compare_manifest(self, connection: Connection, one: Open, source: Source | None, *, final: bool) -> int:
        """Returns how many of the manifest's events are neither there nor newly missing."""
        unverified = 0
        left: list[Page] = []
        if source is not None and (one.missing or source.topic in self._consumer.topics):
            ended = self._ended.get(source.topic, {})
            handled = {
                type_
                for at, by_type in one.pages
                for type_ in by_type
                if one.missing or type_ in self._types or at <= ended.get(type_, NEVER)
            }
            absent = self._find_absent(connection, one, source, handled)
            # The next release may have a handler for the others, as long as the consumer has not read past them.
            others = any(type_ not in handled for _, by_type in one.pages for type_ in by_type)
            others_wait = others and self._progress.has_positions and (self._paused or not final)
            final = final and not others_wait
            self._awaits_events = self._awaits_events or bool(absent and not final and not one.missing)
            if absent or others_wait:
                left = _filter_pages(one.pages, lambda at, type_, id: id in absent if type_ in handled else others_wait)
            if final and left:
                owed = self._select_owed(left, source, run(answered(self._admin, self._consumer_id), connection))
                left, unverified = owed, count_of(left) - count_of(owed)
        else:
            unverified = count_of(one.pages)
        if final or count_of(left) < count_of(one.pages):
            settle = partial(
                received_manifests.settle, self._admin, one, left, missing=final or one.missing, unverified=unverified
            )
            in_transaction(connection, settle)
        if final and left and source is not None:
            _log.error(
                "events_missing",
                consumer=self._name,
                topic=source.topic,
                source=source.source,
                count=count_of(left),
                effect="the broker has confirmed them, and they have not arrived",
                do="bothends missing list",
            )
        return 0 if final else count_of(left)

    def _find_absent(self, connection: Connection, one: Open, source: Source, types: Container[str]) -> set[str]:
        wanted = [id for _, by_type in one.pages for type_, ids in by_type.items() if type_ in types for id in ids]
        absent = (
            run(received_manifests.absent(self._admin, self._consumer_id, source.source, wanted), connection)
            if wanted
            else set()
        )
        if len(absent) < len(set(wanted)) and not one.missing:
            self._progress.note_arrival(one.id, whole=not absent)
        return absent

    def _select_owed(self, pages: list[Page], source: Source, record: Answered) -> list[Page]:
        """Returns those of these events for which the consumer answers, and which the broker had when it began."""
        began = record.topics[source.topic].oldest if source.topic in record.topics else None
        if began is None:
            began = record.start(source.topic).at if self._progress.began_late(source.topic) else 0.0
        types = {type_ for _, by_type in pages for type_ in by_type}
        ended = record.ended(source.topic)

        def since_of(record: Answered, type_: str) -> float:
            clocked = max(began, record.clocked(source.topic, type_))
            return max(record.since(source.topic, type_), clocked + _START_S if source.began < clocked else 0.0)

        live = {one for one in types & self._types if one in self._consumer.handlers or one not in ended}
        since = {type_: since_of(record, type_) for type_ in live}
        former = {type_: (since_of(record.before_the_end(), type_), ended[type_]) for type_ in types & ended.keys()}

        def is_owed(at: float, type_: str, _: str) -> bool:
            return at > since.get(type_, math.inf) or (type_ in former and former[type_][0] < at <= former[type_][1])

        return _filter_pages(pages, is_owed)


def _filter_pages(pages: list[Page], wanted: Callable[[float, str, str], bool]) -> list[Page]:
    chosen = [
        (at, {type_: [id for id in ids if wanted(at, type_, id)] for type_, ids in by_type.items()}) for at, by_type in pages
    ]
    return [(at, {type_: ids for type_, ids in by_type.items() if ids}) for at, by_type in chosen if any(by_type.values())]
