"""Makes the outbox rows that send chosen events again. Each has the record of its first publication, and ``bothends-resent``
with what a consumer needs to decide whether it may run (ADR 56)."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import groupby
from typing import Any

from msgspec.structs import replace

from bothends.codecs import resent
from bothends.codecs.outbox_rows import OutboxRow
from bothends.codecs.resent import Resent
from bothends.core.times import rfc3339
from bothends.ids import uuid7
from bothends.relay.records import ID, SOURCE, added_at, outgoing
from bothends.repairs.errors import Refused
from bothends.stores import Store, kept_events
from bothends.stores.resend_plan import Planned, ResendPlan
from bothends.stores.steps import Run
from bothends.verification.manifest_writer import epoch_of
from bothends.verification.resend_selection import ResendSelection

__all__ = ["make_copies", "is_event", "make_manifest_copies"]

OTHERS_MAX = 100_000
"""Most later events of one key that probes ask for, besides the chosen ones."""
_MANIFESTS = 25


def make_copies(store: Store, run: Run, selection: ResendSelection, common: Resent) -> Iterator[OutboxRow]:
    """Yields the copies in the order of their first publication. A key with many later events gets its probes first.
    ``common`` has what all headers share."""
    plan = selection.plan
    probes: dict[tuple[str, bytes], int | None] = {}
    """The number of probes of each key that needed some; None if it has too many later events."""
    for page, events in groupby(plan.chosen(), key=lambda one: one[1].page):
        if (page_rows := run(kept_events.events_of(store.admin, [page])).get(page)) is None:
            raise Refused("the oldest of the chosen events were purged meanwhile; run the command again")
        for place, event in events:
            if (row := _find_in_page(page_rows, event)) is None:
                continue
            # A relay may have published it, and died, long before it was kept.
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
            yield _make_copy(
                row, replace(header, overtaken=True) if count is None else replace(header, place=place, probes=count)
            )


def _find_in_page(rows: list[list[Any]], event: Planned) -> tuple[Any, ...] | None:
    """Returns None for an event that was erased after it was chosen. The later ones of its page have moved up then."""
    for position in range(min(event.position, len(rows) - 1), -1, -1):
        if rows[position][ID].decode(errors="replace") == event.id:
            return tuple(rows[position])
    return None


def _make_probes(
    plan: ResendPlan,
    event: Planned,
    place: int,
    row: tuple[Any, ...],
    header: Resent,
) -> Generator[OutboxRow, None, int | None]:
    if plan.others(event, OTHERS_MAX) >= OTHERS_MAX:
        return None
    number = 0
    for number, some in enumerate(_split_for_headers(plan.later(event, place)), 1):
        yield _make_copy(
            row, replace(header, after=None, probe=number, later=[id for _, id in some], places=[at for at, _ in some])
        )
    return number


def _split_for_headers(later: Iterable[tuple[int, str]]) -> Iterator[list[tuple[int, str]]]:
    """Yields as many events at a time as one header takes."""
    some: list[tuple[int, str]] = []
    size = 0
    for one in later:
        if some and size + resent.bytes_of(one[1]) > resent.LATER_BYTES:
            yield some
            some = []
            size = 0
        some.append(one)
        size += resent.bytes_of(one[1])
    if some:
        yield some


def _make_copy(row: tuple[Any, ...], header: Resent) -> OutboxRow:
    """The header comes first, since a schema's two headers must stay the last."""
    [record] = outgoing([row])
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
        headers=[resent.encode(header), *(one for one in record.headers if one[0] not in resent.NAMES)],
    )


def is_event(row: OutboxRow) -> bool:
    """Returns False for a probe and for a manifest."""
    return not row.type and not (resent.find(row.headers[:1]) or Resent("", 0, 0)).probe


def make_manifest_copies(store: Store, run: Run, selection: ResendSelection) -> Iterator[OutboxRow]:
    epoch = run(epoch_of(store))
    for topic in run(kept_events.topics(store.admin)):
        for first, last in selection.manifests.get(topic.topic, ()) if topic.source == selection.criteria.source else ():
            for begin in range(first, last + 1, _MANIFESTS):
                end = min(last, begin + _MANIFESTS - 1)
                yield from run(kept_events.manifest_rows(store.admin, topic, begin, end, epoch=epoch, again=True)).values()
