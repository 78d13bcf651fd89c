"""Lists kept events in manifests, and adds the manifests to the outbox. Only the relay that owns lane 0 does this, so manifest
numbers have no gaps.

Numbering a manifest and adding it are two statements. After a crash in between it is added again, and consumers drop the copy.
"""

import uuid
from collections.abc import Sequence
from hashlib import sha256

from bothends.base.codecs import manifests
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.features.lost_events.event_archiver import ResendArchiveWriter
from bothends.features.lost_events.later_events import LaterEventIdsHeaderWriter
from bothends.stores import Store
from bothends.stores.lost_events import kept_events
from bothends.stores.lost_events.kept_events import EventBatchToRetain, ManifestCountersRow, ResendArchivePageHeader
from bothends.stores.meta import IDENTITY
from bothends.stores.steps import Steps

EVERY_S = 5.0
_PAGES_MAX, _MANIFESTS_MAX = 2_000, 25
"""The limits for one call of ``write_due``, which must leave the relay time to renew its lease."""
_PAGE_BYTES = 24
"""The bytes that a page adds to a manifest, besides its ids."""


def epoch_of(store: Store) -> Steps[str]:
    """Returns a text that changes if the database is restored, copied or fails over."""
    identity = yield from store.relay.leases.recorded(IDENTITY)
    return sha256(str(identity).encode()).hexdigest()[:16]


class EventManifestWriter:
    """Periodically adds manifests to the outbox. A *manifest* lists the ids of the events that one source has published to one
    topic. A *heartbeat* is a manifest without ids."""

    def __init__(
        self, store: Store, pipeline: PublishPipeline, keeper: ResendArchiveWriter, later_events: LaterEventIdsHeaderWriter
    ) -> None:
        self._store = store
        self._admin = store.admin
        self._pipeline = pipeline
        self._keeper = keeper
        self._later_events = later_events
        self._run = pipeline.run
        self._next_at = 0.0

    def write_due(self, now: float) -> bool:
        """Writes the manifests and heartbeats that are due at ``now``, in monotonic seconds. Returns whether it has added
        any."""
        if now < self._next_at:
            return False
        self._next_at = now + EVERY_S
        self._run(self._keeper.declare(self._pipeline.settings.keeps))
        self._later_events.forget_if_unused()
        if not self._keeper.keeps or not self._pipeline.fetcher.lanes & 1:
            return False
        self._keeper.flush()
        now_s = self._run(kept_events.now_s(self._admin))
        known = {(topic.source, topic.topic): topic for topic in self._run(kept_events.topics(self._admin))}
        unlisted = self._run(kept_events.unlisted(self._admin, _PAGES_MAX))
        if len(unlisted) < _PAGES_MAX and self._add_heartbeats(known, unlisted, now_s):
            unlisted = self._run(kept_events.unlisted(self._admin, _PAGES_MAX))
        by_topic, whole = _group_into_manifests(unlisted)
        for source_topic, pages in by_topic.items():
            known[source_topic] = self._number_manifests(known.get(source_topic), pages, now_s)
        due = [topic for topic in known.values() if topic.added < topic.listed]
        for topic in due[:_MANIFESTS_MAX]:
            self._add_to_outbox(topic)
        if not whole or len(unlisted) == _PAGES_MAX or len(due) > _MANIFESTS_MAX:
            self._next_at = now
        return bool(due)

    def _add_heartbeats(
        self, known: dict[tuple[str, str], ManifestCountersRow], unlisted: Sequence[ResendArchivePageHeader], now_s: float
    ) -> bool:
        """Stores an empty page for each topic that is due for a heartbeat, and returns whether there was one. A topic whose
        last manifest is dated in the future is due too, since the clock was set back."""
        busy = {(head.source, head.topic) for head in unlisted}
        quiet = [
            EventBatchToRetain(*source_topic, 0, b"{}", b"")
            for source_topic, topic in known.items()
            if source_topic not in busy and not topic.ended and not 0 <= now_s - topic.listed_at < manifests.HEARTBEAT_S
        ]
        if quiet:
            self._keeper.store(quiet[: 4 * _MANIFESTS_MAX])
        return bool(quiet)

    def _number_manifests(
        self, topic: ManifestCountersRow | None, pages: Sequence[Sequence[ResendArchivePageHeader]], now_s: float
    ) -> ManifestCountersRow:
        head = pages[0][0]
        topic = topic or ManifestCountersRow(
            head.source, head.topic, uuid.uuid4().hex[:16], head.at, 0, 0, now_s, now_s, ended=False
        )
        busy_at = now_s if any(page.count for manifest_pages in pages for page in manifest_pages) else topic.busy_at
        keep = self._keeper.keeps.get(topic.source)
        ended = keep is None or not keep.on or now_s - busy_at > keep.seconds
        topic = topic._replace(listed=topic.listed + len(pages), listed_at=now_s, busy_at=busy_at, ended=ended)
        listing = kept_events.list_pages(self._pipeline.steps.held, self._admin, self._pipeline.me, topic, pages)
        self._pipeline.run_fenced(listing)
        return topic

    def _add_to_outbox(self, topic: ManifestCountersRow) -> None:
        last = min(topic.listed, topic.added + _MANIFESTS_MAX)
        epoch = self._run(epoch_of(self._store))
        for row in self._run(kept_events.manifest_rows(self._admin, topic, topic.added + 1, last, epoch=epoch)).values():
            # Add the rows one by one: several would be sent as text, which takes twice as long.
            self._run(self._store.outbox.add([row]))
        self._run(kept_events.note_added(self._admin, topic, last))


def _group_into_manifests(
    unlisted: Sequence[ResendArchivePageHeader],
) -> tuple[dict[tuple[str, str], list[list[ResendArchivePageHeader]]], bool]:
    """Groups the ``unlisted`` pages into manifests, by source and topic. Also returns whether all pages fitted within
    ``_MANIFESTS_MAX`` manifests."""
    by_topic: dict[tuple[str, str], list[list[ResendArchivePageHeader]]] = {}
    capacity: dict[tuple[str, str], tuple[int, int]] = {}
    begun = 0
    for head in unlisted:
        source_topic = (head.source, head.topic)
        size = head.ids_size + _PAGE_BYTES
        ids_left, bytes_left = capacity.get(source_topic, (-1, -1))
        if head.count > ids_left or size > bytes_left:
            if (begun := begun + 1) > _MANIFESTS_MAX:
                return by_topic, False
            by_topic.setdefault(source_topic, []).append([])
            ids_left = manifests.IDS_MAX
            bytes_left = manifests.BYTES_MAX
        by_topic[source_topic][-1].append(head)
        capacity[source_topic] = ids_left - head.count, bytes_left - size
    return by_topic, True
