"""Builds the outbox rows that resend the selected events. Each row has the record as it was first published, plus the header
``bothends-resent``, with which a consumer decides whether the copy may run (ADR 56)."""

from collections.abc import Generator, Iterable, Iterator
from itertools import groupby
from typing import Any

from msgspec.structs import replace

from bothends.base.codecs import resent
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.codecs.resent import ResentEventHeader
from bothends.base.ids import uuid7
from bothends.core.times import rfc3339
from bothends.engine.relay.records import ID, SOURCE, added_at, rows_to_records
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.features.lost_events.manifest_writer import epoch_of
from bothends.features.lost_events.resend_selection import SelectedResendEvents
from bothends.stores import Store
from bothends.stores.lost_events import kept_events
from bothends.stores.lost_events.resends import PlannedResendEvent, ResendPlan
from bothends.stores.steps import StepFunctionRunner

OTHERS_MAX = 100_000
"""The maximum number of a key's later events, besides the selected ones, that probes ask a consumer about."""
_MANIFESTS = 25


def make_copies(
    store: Store, run: StepFunctionRunner, selection: SelectedResendEvents, common: ResentEventHeader
) -> Iterator[OutboxRow]:
    """Yields the outbox rows that resend the selected events, in the order of their first publication. If a key has too many
    later events for one header, probe messages that list them come first. ``common`` has the values that all headers share."""
    plan = selection.plan
    probes: dict[tuple[str, bytes], int | None] = {}
    """The number of probes of each key that needed some; None if it has too many later events."""
    for page, events in groupby(plan.chosen(), key=lambda pair: pair[1].page):
        if (page_rows := run(kept_events.events_of(store.admin, [page])).get(page)) is None:
            raise OperatorCommandRefused("the oldest of the chosen events were purged meanwhile; run the command again")
        for place, event in events:
            if (row := _find_in_page(page_rows, event)) is None:
                continue
            # A relay may have published the event and died long before the event was kept, so use the earlier of the two times.
            # ``first`` goes back to when the event was added. So an event that was delayed for longer than the inbox's
            # retention becomes a ``maybe_handled`` dead letter when it is resent.
            header = replace(common, first=min(event.first, added_at(row)), overtaken=event.first < selection.whole_since)
            later = _split_for_headers(plan.later(event, place)) if event.key is not None else iter(())
            ids = next(later, [])
            more = next(later, None)
            if more is None or event.key is None:
                yield _make_copy(row, replace(header, later=[id for _, id in ids]))
                continue
            if (key := (event.topic, event.key)) not in probes:
                probes[key] = yield from _make_probes(plan, event, place, row, header)
            count = probes[key]
            header = replace(header, overtaken=True) if count is None else replace(header, place=place, probes=count)
            yield _make_copy(row, header)


def _find_in_page(rows: list[list[Any]], event: PlannedResendEvent) -> tuple[Any, ...] | None:
    """Returns the row of a selected event in its kept page, or None if it was erased after the selection. Searches backwards
    from its position, since erasing moves the later events of a page up."""
    for position in range(min(event.position, len(rows) - 1), -1, -1):
        if rows[position][ID].decode(errors="replace") == event.id:
            return tuple(rows[position])
    return None


def _make_probes(
    plan: ResendPlan, event: PlannedResendEvent, place: int, row: tuple[Any, ...], header: ResentEventHeader
) -> Generator[OutboxRow, None, int | None]:
    if plan.others(event, OTHERS_MAX) >= OTHERS_MAX:
        return None
    number = 0
    for number, batch in enumerate(_split_for_headers(plan.later(event, place)), 1):
        probe = replace(header, after=None, probe=number, later=[id for _, id in batch], places=[at for at, _ in batch])
        yield _make_copy(row, probe)
    return number


def _split_for_headers(later: Iterable[tuple[int, str]]) -> Iterator[list[tuple[int, str]]]:
    """Splits a key's later events into batches that each fit into one header."""
    batch: list[tuple[int, str]] = []
    size = 0
    for event in later:
        if batch and size + resent.bytes_of(event[1]) > resent.LATER_BYTES:
            yield batch
            batch = []
            size = 0
        batch.append(event)
        size += resent.bytes_of(event[1])
    if batch:
        yield batch


def _make_copy(row: tuple[Any, ...], header: ResentEventHeader) -> OutboxRow:
    """Returns the outbox row that resends a kept event. The resend header comes first, since a schema's two headers must stay
    last."""
    [record] = rows_to_records([row])
    return OutboxRow(
        id=resent.ID_PREFIX + uuid7(),
        source=row[SOURCE],
        type="",
        topic=record.topic,
        key=record.key,
        body=record.value,
        content_type=None,
        time=rfc3339(header.sent),
        version=1,
        attributes={},
        deliver_at=None,
        delay_s=None,
        strict=False,
        given_id=False,
        headers=[resent.encode(header), *(pair for pair in record.headers if pair[0] not in resent.NAMES)],
    )


def is_event(row: OutboxRow) -> bool:
    """Returns whether a row of a resend is the copy of an event, as opposed to a probe or a manifest."""
    return not row.type and not (resent.find(row.headers[:1]) or ResentEventHeader("", 0, 0)).probe


def make_manifest_copies(store: Store, run: StepFunctionRunner, selection: SelectedResendEvents) -> Iterator[OutboxRow]:
    epoch = run(epoch_of(store))
    for topic in run(kept_events.topics(store.admin)):
        for first, last in selection.manifests.get(topic.topic, ()) if topic.source == selection.criteria.source else ():
            for begin in range(first, last + 1, _MANIFESTS):
                end = min(last, begin + _MANIFESTS - 1)
                yield from run(kept_events.manifest_rows(store.admin, topic, begin, end, epoch=epoch, again=True)).values()
