"""Compares a consumer's manifests with its inbox. An absent event is *missing* once the consumer has caught up, if it lies
within the consumer's coverage: the events that it must have handled (ADR 56)."""

from __future__ import annotations

import math
from collections.abc import Callable, Container
from dataclasses import dataclass
from functools import partial

from bothends.base.codecs.manifests import Page, count_of
from bothends.features.lost_events.consumer_progress import ConsumerCatchUpProgress
from bothends.service import Consumer
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.consumers import is_paused, seen
from bothends.stores.coverage import NEVER, ConsumerCoveredPeriods, answered
from bothends.stores.lost_events import received_manifests
from bothends.stores.lost_events.received_manifests import EventLossTrackingRow, ManifestWithMissingEvents
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs

REPORTED_S = 12.0
"""Seconds within which workers report the types that they have ignored."""
_START_S = 2.0
"""An event that was kept up to this many seconds after a consumer's start may have been published before the start."""
_RELEASE_S = 3_600.0
"""Seconds for which two releases may run side by side."""
_AT_ONCE = 5
"""The number of manifests that one statement reads."""
_ABSENT_MAX, _MANIFESTS_MAX = 4_000, 200
"""A scan ends after this many absent events, or after this many manifests."""
_IGNORED_ROUNDS = 5
_IN_VAIN_MAX, _MANIFEST_COSTS = 250, 20
"""The average number of unsuccessful inbox lookups that is allowed per round, and the number of lookups that each manifest
without progress counts for in addition."""
_QUEUE_SKIPS_MAX = 4
"""The maximum number of rounds without a scan on queues, where only scans show that events are still arriving."""
_log = logs.get("worker")


@dataclass(slots=True)
class _LostEventScanState:
    """The state of the repeated scans over one kind of manifests: those that wait for events, or those with missing events."""

    missing: bool
    after: int = 0
    """The manifest id after which the next scan continues."""
    first_left: float = math.inf
    """The id of the first manifest that still had absent events after the last scan."""
    skips: int = 0
    """Rounds until the next scan."""


class LostEventDetector:
    """Compares a consumer's manifests with its inbox, in rounds, to find lost events. A *scan* reads open manifests, and looks
    up their events in the inbox. If a scan finds far fewer events than it misses, the next rounds skip scanning, so that a
    backlog, a pause or a large loss does not load the database. Any number of workers may compare at once."""

    def __init__(
        self, consumer: Consumer, consumer_id: int, name: str, store: Store, progress: ConsumerCatchUpProgress
    ) -> None:
        self._consumer = consumer
        self._consumer_id = consumer_id
        self._name = name
        self._admin = store.admin
        self._progress = progress
        self._types: set[str] = set()
        """The types that this worker handles, or that one of another release has handled lately."""
        self._ended: dict[str, dict[str, float]] = {}
        """The time at which a handler was removed, by topic and event type."""
        self._paused = False
        self._sources: dict[int, EventLossTrackingRow] = {}
        self._foreign_sources: list[int] = []
        """The sources in topics that only workers of another release read. Those workers compare their manifests."""
        self._waiting = _LostEventScanState(missing=False)
        self._missing = _LostEventScanState(missing=True)
        """Each scan of waiting manifests begins with the oldest. Manifests with missing events are scanned in rotation."""
        self._awaits_events = False
        """Whether the last scan left an event waiting that has a handler. If so, the broker is asked for the consumer's
        progress in every round. For events without a handler, it is asked only every few rounds."""
        self._rounds = 0
        self._skipped = False

    def compare_round(self, connection: Connection, now: float) -> bool:
        """Runs one round of comparing manifests with the inbox. Returns whether it should be called again at once."""
        count, newest = run(received_manifests.pending(self._admin, self._consumer_id), connection)
        self._rounds += 1
        waiting = self._waiting
        seldom = self._rounds % _IGNORED_ROUNDS == 0 or (self._skipped and not waiting.skips)
        asks = self._awaits_events or (waiting.first_left < math.inf and seldom)
        # Ask for the progress before reading the inbox. Otherwise an event that is handled in between would look missing.
        caught_up_to = self._progress.caught_up_to(newest, now) if count and asks else 0
        if not count or (caught_up_to >= waiting.first_left and not self._paused):
            waiting.skips = 0
        self._skipped = waiting.skips > 0
        waiting.after = 0
        self._awaits_events = self._awaits_events and self._skipped
        more = self._scan_manifests(connection, waiting, caught_up_to)
        return self._scan_manifests(connection, self._missing, 0) or more

    def _scan_manifests(self, connection: Connection, scan: _LostEventScanState, caught_up_to: int) -> bool:
        """Compares a limited number of open manifests with the inbox, unless ``scan`` skips this round. Returns whether another
        scan is likely to settle more manifests now."""
        if scan.skips:
            scan.skips -= 1
            return False
        absent = looked_at = in_vain = 0
        loaded = False
        scan.first_left = math.inf
        while absent < _ABSENT_MAX and looked_at < _MANIFESTS_MAX:
            foreign = self._foreign_sources if loaded and not scan.missing else ()
            lookup = received_manifests.open_manifests(
                self._admin, self._consumer_id, missing=scan.missing, after=scan.after, most=_AT_ONCE, but=foreign
            )
            batch = run(lookup, connection)
            if not batch:
                scan.after = 0
                break
            if not loaded or any(manifest.origin not in self._sources for manifest in batch):
                loaded = True
                run(self._load_consumer(), connection)
            for manifest in batch:
                if absent >= _ABSENT_MAX:
                    break
                if scan.missing or manifest.origin not in self._foreign_sources:
                    source = self._sources.get(manifest.origin)
                    left = self._compare_manifest(connection, manifest, source, final=manifest.id <= caught_up_to)
                    settled = count_of(manifest.pages) - left
                    absent = absent + left
                    in_vain = in_vain + left - settled + (0 if settled else _MANIFEST_COSTS)
                    scan.first_left = min(scan.first_left, manifest.id if left else math.inf)
                scan.after = manifest.id
                looked_at = looked_at + 1
        # This pacing makes a very large loss slow to scan. While 400,000 events are missing, others can still be reported for
        # an hour after they have arrived.
        skips = max(0, min(in_vain, _ABSENT_MAX)) // _IN_VAIN_MAX
        scan.skips = skips if scan.missing or self._progress.has_positions else min(skips, _QUEUE_SKIPS_MAX)
        return bool(scan.after) and not absent

    def _load_consumer(self) -> Steps[None]:
        """Reads the consumer's sources, whether it is paused, and the event types that its releases handle."""
        admin = self._admin
        consumer_id = self._consumer_id
        self._sources = {source.id: source for source in (yield from received_manifests.sources(admin, consumer_id))}
        record = yield from answered(admin, consumer_id)
        self._paused = yield from is_paused(admin, consumer_id)
        self._foreign_sources = [
            source.id
            for source in self._sources.values()
            if source.topic not in self._consumer.topics and record.now_s - source.checked_at < _RELEASE_S
        ]
        self._ended = {topic: record.ended(topic) for topic in self._consumer.topics}
        received = yield from seen(admin, "received", consumer_id)
        handlers = yield from seen(admin, "handler", consumer_id)
        lately = [*received.items(), *((name.rpartition(" ")[0], age_s) for name, age_s in handlers.items())]
        self._types = {*self._consumer.handlers, *(type_ for type_, age_s in lately if age_s < _RELEASE_S)}

    def _compare_manifest(
        self, connection: Connection, manifest: ManifestWithMissingEvents, source: EventLossTrackingRow | None, *, final: bool
    ) -> int:
        """Looks up a manifest's events in the inbox, and stores the result. With ``final``, absent events are declared missing.
        Returns how many events are still absent without having just been declared missing."""
        unverified = 0
        left: list[Page] = []
        if source is not None and (manifest.missing or source.topic in self._consumer.topics):
            ended = self._ended.get(source.topic, {})
            handled = {
                type_
                for at, by_type in manifest.pages
                for type_ in by_type
                if manifest.missing or type_ in self._types or at <= ended.get(type_, NEVER)
            }
            absent = self._find_absent(connection, manifest, source, handled)
            # Events without a handler wait until the consumer has read past them, since the next release may add a handler for
            # them.
            others = any(type_ not in handled for _, by_type in manifest.pages for type_ in by_type)
            others_wait = others and self._progress.has_positions and (self._paused or not final)
            final = final and not others_wait
            self._awaits_events = self._awaits_events or bool(absent and not final and not manifest.missing)
            if absent or others_wait:
                left = _filter_pages(manifest.pages, lambda at, type_, id: id in absent if type_ in handled else others_wait)
            if final and left:
                owed = self._select_owed(left, source, run(answered(self._admin, self._consumer_id), connection))
                left, unverified = owed, count_of(left) - count_of(owed)
        else:
            unverified = count_of(manifest.pages)
        if final or count_of(left) < count_of(manifest.pages):
            settle = partial(
                received_manifests.settle, self._admin, manifest, left, missing=final or manifest.missing, unverified=unverified
            )
            in_transaction(connection, settle)
        if final and left and source is not None:
            _log.error(
                "events_missing",
                consumer=self._name,
                topic=source.topic,
                source=source.source,
                count=count_of(left),
                effect="the broker confirmed these events, but they have not arrived",
                do="bothends missing list",
            )
        return 0 if final else count_of(left)

    def _find_absent(
        self, connection: Connection, manifest: ManifestWithMissingEvents, source: EventLossTrackingRow, types: Container[str]
    ) -> set[str]:
        wanted = [id for _, by_type in manifest.pages for type_, ids in by_type.items() if type_ in types for id in ids]
        if not wanted:
            return set()
        absent = run(received_manifests.absent(self._admin, self._consumer_id, source.source, wanted), connection)
        if len(absent) < len(set(wanted)) and not manifest.missing:
            self._progress.note_arrival(manifest.id, whole=not absent)
        return absent

    def _select_owed(self, pages: list[Page], source: EventLossTrackingRow, record: ConsumerCoveredPeriods) -> list[Page]:
        """Returns the events in ``pages`` that lie within the consumer's coverage, and that the broker still had when the
        consumer began."""
        began = record.topics[source.topic].oldest if source.topic in record.topics else None
        if began is None:
            began = record.start(source.topic).at if self._progress.began_late(source.topic) else 0.0
        types = {type_ for _, by_type in pages for type_ in by_type}
        ended = record.ended(source.topic)

        def since_of(record: ConsumerCoveredPeriods, type_: str) -> float:
            clocked = max(began, record.clocked(source.topic, type_))
            return max(record.since(source.topic, type_), clocked + _START_S if source.began < clocked else 0.0)

        live = {type_ for type_ in types & self._types if type_ in self._consumer.handlers or type_ not in ended}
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
