"""Finds the kept events that an operator wants to resend, and the later events of their keys."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from bothends.core.display import shown
from bothends.core.relay_rules import EVERY_LANE, OutboxLaneGroupCursor, merge
from bothends.engine.relay.records import ID, KEY, SOURCE, TOPIC, TYPE
from bothends.stores import Store
from bothends.stores.lost_events import kept_events
from bothends.stores.lost_events.kept_events import ResendArchivePageHeader
from bothends.stores.lost_events.resends import PlannedResendEvent, ResendPlan
from bothends.stores.steps import StepFunctionRunner

_UNSETTLED_MAX = 200_000
"""More rows than a relay has in flight with any settings."""


@dataclass(frozen=True, slots=True)
class ResendCriteria:
    """Selects the events of one source that meet all conditions. Times are Unix seconds of their publication."""

    source: str
    topic: str | None = None
    since: float | None = None
    until: float | None = None
    keys: frozenset[bytes] = frozenset()
    ids: frozenset[str] = frozenset()
    manifests: Sequence[tuple[int, int]] = ()
    """Ranges of manifest numbers in ``topic``."""
    by_message: bool = False
    """Whether the source writes its events only to the write-ahead log. Copies must then be written there too, to stay behind
    them."""

    def has_page(self, head: ResendArchivePageHeader) -> bool:
        return (
            (self.since is None or head.at >= self.since)
            and (self.until is None or head.at <= self.until)
            and (not self.manifests or any(first <= head.manifest <= last for first, last in self.manifests))
        )

    def has_event(self, key: bytes | None, id: str) -> bool:
        return (not self.keys or key in self.keys) and (not self.ids or id in self.ids)


@dataclass(slots=True)
class SelectedResendEvents:
    """The kept events and manifests that were selected for a resend. The caller must close it."""

    criteria: ResendCriteria
    after: int
    """The newest page that was searched."""
    oldest: float | None
    """When the oldest kept event of the source was published."""
    whole_since: float
    """Events that were published before this time may have later ones that were not kept."""
    plan: ResendPlan = field(default_factory=ResendPlan)
    manifests: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    """By topic, the ranges of manifests all of whose events are chosen. They are sent again too."""
    not_kept: list[str] = field(default_factory=list)
    """The events, keys and manifests that were requested but are not kept."""
    keys_found: set[bytes | None] = field(default_factory=set)

    def close(self) -> None:
        self.plan.close()


def select_events(
    store: Store, run: StepFunctionRunner, criteria: ResendCriteria, searched: Callable[[int], object] = lambda _: None
) -> SelectedResendEvents:
    """Selects the kept events that match ``criteria``, reading from the first matching page to the newest. Calls ``searched``
    with the number of events in each page that it reads."""
    admin = store.admin
    oldest = run(kept_events.oldest(admin, criteria.source))
    keep = run(kept_events.keeps(admin)).get(criteria.source)
    whole_since = keep.whole_since if keep is not None and keep.on else math.inf
    selection = SelectedResendEvents(criteria, run(kept_events.newest(admin)), oldest, whole_since)
    try:
        number = criteria.manifests[0][0] if criteria.manifests else None
        first = run(kept_events.first_page(admin, criteria.source, criteria.topic, since=criteria.since, manifest=number))
        if first is not None:
            _add_pages(store, run, selection, first - 1, selection.after, searched)
        selection.not_kept += [f"event {id}" for id in sorted(criteria.ids) if not selection.plan.has(id)]
        selection.not_kept += [f"key {shown(key)}" for key in sorted(criteria.keys - selection.keys_found)]
        _add_manifests(store, run, selection)
    except BaseException:
        selection.close()
        raise
    return selection


def _add_pages(
    store: Store,
    run: StepFunctionRunner,
    selection: SelectedResendEvents,
    after: int,
    newest: int,
    searched: Callable[[int], object],
) -> None:
    """Adds the events of the kept pages after ``after``, up to ``newest``, to the resend plan. Events after page
    ``selection.after`` are not resent, and only count as later events of their keys."""
    criteria = selection.criteria
    while after < newest:
        heads, last = run(kept_events.heads(store.admin, criteria.source, criteria.topic, after))
        heads = [head for head in heads if head.id <= newest]
        after = newest if last == after else last
        events = run(kept_events.events_of(store.admin, [head.id for head in heads]))
        for head in heads:
            wanted = head.id <= selection.after and criteria.has_page(head)
            names = [(row[KEY], row[ID].decode(errors="replace")) for row in events.get(head.id, ())]
            if wanted and criteria.keys:
                selection.keys_found.update(key for key, id in names if criteria.has_event(key, id))
            selection.plan.add(
                PlannedResendEvent(head.topic, key, id, head.id, position, wanted and criteria.has_event(key, id), head.at)
                for position, (key, id) in enumerate(names)
            )
            searched(head.count)


def _add_manifests(store: Store, run: StepFunctionRunner, selection: SelectedResendEvents) -> None:
    criteria = selection.criteria
    ranges = {
        topic.topic: run(kept_events.manifests_of(store.admin, topic, since=criteria.since, until=criteria.until))
        for topic in run(kept_events.topics(store.admin))
        if topic.source == criteria.source and criteria.topic in (None, topic.topic)
    }
    low, high = ranges.get(criteria.topic or "") or (0, 0)
    for first, last in criteria.manifests:
        gone = [(first, last)] if not low else [(first, min(last, low - 1)), (max(first, high + 1), last)]
        selection.not_kept += [f"manifest {a}" if a == b else f"manifests {a}-{b}" for a, b in gone if a <= b]
    if criteria.keys or criteria.ids:
        return
    for topic, kept_range in ranges.items():
        if kept_range is not None:
            asked = criteria.manifests or [kept_range]
            wanted = [(max(first, kept_range[0]), min(last, kept_range[1])) for first, last in asked]
            selection.manifests[topic] = [(first, last) for first, last in wanted if first <= last]


def add_unsettled(store: Store, run: StepFunctionRunner, selection: SelectedResendEvents) -> None:
    """Adds to the resend plan, as later events, those that were kept after the search, and those that a stopped relay may have
    published without keeping them: the first events of the outbox and of the write-ahead log, and the held and due ones. Needed
    only if the copies are sent ahead of these events."""

    def add(rows: Sequence[tuple[str, str, str, bytes | None, str | bytes]]) -> None:
        selection.plan.add(
            PlannedResendEvent(topic, key, id if isinstance(id, str) else id.decode(errors="replace"), 0, 0, False, 0.0)
            for source, type_, topic, key, id in rows
            if type_ and source == selection.criteria.source
        )

    _add_pages(store, run, selection, selection.after, run(kept_events.newest(store.admin)), lambda _: None)
    add(run(kept_events.held_names(store.admin, _UNSETTLED_MAX)))
    if selection.criteria.by_message:
        add(run(store.relay.log(messages=True).slots.waiting(_UNSETTLED_MAX)))
    cursors = run(store.relay.leases.cursors(EVERY_LANE))
    for stream in merge(OutboxLaneGroupCursor(1 << lane, cursor.hwm, cursor.snapshot) for lane, cursor in cursors.items()):
        for _ in range(_UNSETTLED_MAX // 2_000):
            page = run(store.relay.rows.fetch([stream], limit=2_000))
            add([(row[SOURCE], row[TYPE], row[TOPIC], row[KEY], row[ID]) for row in page.rows])
            stream = page.streams[0]
            if not page.full:
                break
