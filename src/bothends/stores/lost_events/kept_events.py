"""Stores published events in pages so that they can be resent, and numbers the manifests that list them. The step functions run
outside a transaction unless they say otherwise."""

import json
import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import astuple

from bothends.base.codecs import manifests
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.ids import uuid7
from bothends.core.lanes import LANES, lane
from bothends.core.times import rfc3339
from bothends.stores import meta
from bothends.stores.common.held import FIELDS, FenceableStatement, HeldEventSteps
from bothends.stores.common.outbox import columns
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.meta import BEGINS, beginning
from bothends.stores.steps import Steps

_SOURCES_MAX = _TOPICS_MAX = 10_000
_HEADS_MAX, _READ_BYTES = 500, 8 * 1024 * 1024
_NEVER, _FIRST_SEQ, _PUT_MAX = 1e12, -(10**12), 100
_ID, _ATTRIBUTES = 3, 12
"""The indexes of the id and the attributes in a kept event's row."""
_HEAD = "select id, source, topic, at, count, size, coalesce(manifest, 0), length(ids) from {s}.kept"


class ResendRetentionPolicy(NamedTuple):
    """How long a source's published events are kept for resending. After keeping is turned off, the period still applies to the
    events that are stored."""

    seconds: float
    """The retention period. Infinite if its row in ``meta`` cannot be read."""
    on: bool
    whole_since: float = 0.0
    """All events published after this time are kept. 0 if keeping was never turned off after it had been on."""
    declared_at: float = 0.0
    """When a relay with this option last confirmed it, or when it was turned off."""


class EventBatchToRetain(NamedTuple):
    """A batch of published events of one source and topic, encoded and ready to be stored for resending."""

    source: str
    topic: str
    count: int  # type: ignore[assignment]  # tuple's method of that name is not needed here
    ids: bytes
    events: bytes


class ResendArchivePageHeader(NamedTuple):
    """The metadata of a stored page of published events, without the events themselves."""

    id: int
    source: str
    topic: str
    at: float
    count: int  # type: ignore[assignment]
    size: int
    manifest: int
    """The number of the manifest that lists this page; 0 if none does."""
    ids_size: int


class ManifestCountersRow(NamedTuple):
    """The manifest counters of one source and topic whose published events are kept: a row of ``kept_topics``."""

    source: str
    topic: str
    outbox: str
    began: float
    listed: int
    added: int
    listed_at: float
    busy_at: float
    ended: bool


def now_s(texts: SqlBuilder) -> Steps[float]:
    return float((yield texts.sql("select {unix}")).rows[0][0])


# What each source has declared. Any relay of an outbox may publish any source's events.


def keeps(texts: SqlBuilder) -> Steps[dict[str, ResendRetentionPolicy]]:
    """Returns, by source, how long its published events are kept. An unreadable row stops no relay: all events of that source
    are kept, but no period counts as completely kept."""
    query = f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} limit :most"
    result = yield texts.sql(query, **beginning(meta.KEEP), most=_SOURCES_MAX)
    return {
        name.removeprefix(meta.KEEP): ResendRetentionPolicy(math.inf, True, at, at)
        if fields is None
        else ResendRetentionPolicy(*astuple(fields))
        for name, value, at in result.rows
        for fields in [meta.parsed(value, meta.EventRetentionFields)]
    }


def set_keep(texts: SqlBuilder, source: str, declared: ResendRetentionPolicy) -> Steps[None]:
    yield from texts.upsert(
        "insert into {s}.meta (name, value) values (:name, :value)",
        unique="name",
        update="value = excluded.value",
        name=meta.KEEP + source,
        value=json.dumps(declared),
    )


# Writing


def keep(admin: AdminSteps, held: HeldEventSteps, me: int, pages: Sequence[EventBatchToRetain]) -> Steps[bool]:
    """Stores up to 100 pages of published events, in order, if the relay's registration ``me`` still exists. The commit need
    not reach the disk: the commit that marks these events as published comes later, and cannot survive a crash without it."""
    params: dict[str, Any] = {}
    rows = []
    for n, page in enumerate(pages):
        params |= {
            f"source_{n}": page.source,
            f"topic_{n}": page.topic,
            f"count_{n}": page.count,
            f"ids_{n}": page.ids,
            f"events_{n}": page.events,
            f"manifest_{n}": None if manifests.has_manifests(page.topic) else 0,
        }
        rows.append(
            f"select {n} as n, cast(:source_{n} as {{type:text}}) as source, cast(:topic_{n} as {{type:text}}) as topic, "
            f"cast(:count_{n} as {{type:int}}) as count, cast(:manifest_{n} as {{type:bigint}}) as manifest, "
            f"cast(:ids_{n} as {{type:blob}}) as ids, cast(:events_{n} as {{type:blob}}) as events"
        )
    text = (
        "insert into {s}.kept (source, topic, at, count, size, manifest, ids, events) select source, topic, {unix}, count, "
        f"length(events), manifest, ids, events from ({' union all '.join(rows)}) p where true"
    )
    return held.fenced(me, [FenceableStatement(text, params, " order by n" if len(pages) > 1 else "")], flush=False)


def topics(texts: SqlBuilder) -> Steps[list[ManifestCountersRow]]:
    result = yield texts.sql(
        f"select {', '.join(ManifestCountersRow._fields)} from {{s}}.kept_topics order by ended, source, topic limit "
        f"{_TOPICS_MAX}"
    )
    return [ManifestCountersRow(*row[:-1], bool(row[-1])) for row in result.rows]  # type: ignore[call-arg]


def unlisted(texts: SqlBuilder, most: int) -> Steps[list[ResendArchivePageHeader]]:
    """Returns the oldest pages of kept events that no manifest lists yet."""
    result = yield texts.sql(f"{_HEAD} where manifest is null order by id limit :most", most=most)
    return [ResendArchivePageHeader(*row) for row in result.rows]


def list_pages(
    held: HeldEventSteps,
    texts: SqlBuilder,
    me: int,
    now: ManifestCountersRow,
    pages: Sequence[Sequence[ResendArchivePageHeader]],
) -> Steps[bool]:
    """Assigns each group of kept ``pages`` to a manifest, numbered up to ``now.listed``, and stores the topic's new state
    ``now``. Returns False, and changes nothing, if the relay's registration ``me`` has ended."""
    first = now.listed - len(pages) + 1
    listed = [
        {"page": head.id, "number": number, "size": len(group)} for number, group in enumerate(pages, first) for head in group
    ]
    casts = ("text", "text", "text", "float", "bigint", "bigint", "float", "float", "boolean")
    typed_fields = zip(ManifestCountersRow._fields, casts, strict=True)
    values = ", ".join(f"cast(:{name} as {{type:{sql_type}}})" for name, sql_type in typed_fields)
    changed = ", ".join(f"{name} = excluded.{name}" for name in ("listed", "listed_at", "busy_at", "ended"))
    return held.fenced(
        me,
        [
            FenceableStatement(
                "update {s}.kept as k set manifest = numbers.number, pages = numbers.size "
                "from {rows:numbers page bigint, number bigint, size int} where k.id = numbers.page and k.id {any:pages}",
                {"numbers": json.dumps(listed), "pages": texts.values(entry["page"] for entry in listed)},
            ),
            FenceableStatement(
                f"insert into {{s}}.kept_topics ({', '.join(ManifestCountersRow._fields)}) select {values} where true",
                now._asdict(),
                texts.on_conflict("source, topic", changed),
            ),
        ],
    )


def note_added(texts: SqlBuilder, topic: ManifestCountersRow, number: int) -> Steps[None]:
    """Records that the topic's manifests up to ``number`` have been added to the outbox. Safe to repeat."""
    query = "update {s}.kept_topics set added = :number where source = :source and topic = :topic and added < :number"
    yield texts.change(query, source=topic.source, topic=topic.topic, number=number)


# Reading


def newest(texts: SqlBuilder) -> Steps[int]:
    """Returns the id of the newest page of kept events. No page with a lower id can appear afterwards, because this waits for
    the statements that relays are running."""
    result = yield texts.sql("select coalesce(max(id), 0) from {s}.kept")
    yield texts.sql("select id from {s}.relays order by id {lock}")
    return int(result.rows[0][0])


def oldest(texts: SqlBuilder, source: str) -> Steps[float | None]:
    """Returns the time of the source's oldest page of kept events, or None."""
    result = yield texts.sql("select min(at) from {s}.kept where source = :source", source=source)
    return None if result.rows[0][0] is None else float(result.rows[0][0])


def first_page(
    texts: SqlBuilder,
    source: str,
    topic: str | None,
    *,
    since: float | None,
    manifest: int | None,
) -> Steps[int | None]:
    """Returns the id of the source's first page of kept events since the time ``since``, or, if ``manifest`` is given, since
    that manifest of the topic. None if there is no such page."""
    if manifest is None:
        query = "select min(id + 0) from {s}.kept where source = :source and at >= :since"
        result = yield texts.sql(query, source=source, since=since or 0.0)
    else:
        result = yield texts.sql(
            "select min(id + 0) from {s}.kept where source = :source and topic = :topic and manifest > 0 "
            "and manifest >= :first",
            source=source,
            topic=topic,
            first=manifest,
        )
    return None if result.rows[0][0] is None else int(result.rows[0][0])


def manifests_of(
    texts: SqlBuilder,
    topic: ManifestCountersRow,
    *,
    since: float | None,
    until: float | None,
) -> Steps[tuple[int, int] | None]:
    """Returns the first and last numbers of the topic's manifests that list events published between ``since`` and ``until``,
    or None."""
    result = yield texts.sql(
        "select min(manifest), max(manifest) from {s}.kept where source = :source and topic = :topic and manifest > 0 "
        "and at between :since and :until",
        source=topic.source,
        topic=topic.topic,
        since=since or 0.0,
        until=_NEVER if until is None else until,
    )
    return None if result.rows[0][0] is None else (result.rows[0][0], result.rows[0][1])


def heads(texts: SqlBuilder, source: str, topic: str | None, after: int) -> Steps[tuple[list[ResendArchivePageHeader], int]]:
    """Scans the next pages of kept events after the id ``after``. Returns the metadata of those with events of this source and
    topic (None: any), at most 8 MB, and the id at which to continue. That id equals ``after`` when no pages are left."""
    selected: list[ResendArchivePageHeader] = []
    size = 0
    for row in (yield texts.sql(f"{_HEAD} where id > :after order by id limit {_HEADS_MAX}", after=after)).rows:
        head = ResendArchivePageHeader(*row)
        if head.count and head.source == source and topic in (None, head.topic):
            if selected and size + head.size > _READ_BYTES:
                break
            selected.append(head)
            size += head.size
        after = head.id
    return selected, after


def events_of(texts: SqlBuilder, pages: Sequence[int]) -> Steps[dict[int, list[list[Any]]]]:
    """Returns the kept events of those ``pages`` that still exist, by page id. Each event is a row as
    ``OutboxReaderSteps.fetch`` returns it."""
    if not pages:
        return {}
    result = yield texts.sql("select id, events from {s}.kept where id {any:pages} order by id", pages=texts.values(pages))
    return {id: msgspec.msgpack.decode(events) for id, events in result.rows}


def attributes_of(texts: SqlBuilder, source: str, topic: str, manifest: int, ids: set[str]) -> Steps[dict[str, str | None]]:
    """Returns, by event id, the attributes of those ``ids`` in one manifest that are kept here. Reads only the pages that
    contain one of them."""
    query = "select id, ids from {s}.kept where source = :source and topic = :topic and manifest = :manifest and manifest > 0"
    pages = yield texts.sql(query, source=source, topic=topic, manifest=manifest)
    attributes: dict[str, str | None] = {}
    for page, listed in pages.rows:
        if not all(map(ids.isdisjoint, msgspec.json.decode(listed).values())):
            rows = (yield from events_of(texts, [page])).get(page, [])
            attributes |= {id: row[_ATTRIBUTES] for row in rows if (id := row[_ID].decode(errors="replace")) in ids}
    return attributes


def manifest_rows(
    texts: SqlBuilder,
    topic: ManifestCountersRow,
    first: int,
    last: int,
    *,
    epoch: str,
    again: bool = False,
) -> Steps[Mapping[int, OutboxRow]]:
    """Builds the outbox rows that publish the topic's manifests ``first`` to ``last``, by number. Leaves out a manifest if some
    of its pages are no longer kept."""
    result = yield texts.sql(
        "select manifest, pages, at, ids, {unix} from {s}.kept where source = :source and topic = :topic "
        "and manifest > 0 and manifest between :first and :last order by manifest, id",
        source=topic.source,
        topic=topic.topic,
        first=first,
        last=last,
    )
    declared = (yield from keeps(texts)).get(topic.source)
    kept_until = (
        _NEVER if declared is None or declared.on else min(declared.declared_at, (yield from _last_page_time(texts, topic)))
    )
    by_number: dict[int, list[tuple[Any, ...]]] = {}
    for row in result.rows:
        by_number.setdefault(row[0], []).append(row)
    return {
        number: _row_of(
            manifests.PublishedEventsManifest(
                topic.source,
                topic.topic,
                topic.outbox,
                epoch,
                number,
                topic.began,
                until=min(kept_until, max(row[2] for row in rows)),
                sent=rows[0][4],
                pages=[msgspec.Raw(b"[%r,%b]" % (at, ids)) for _, _, at, ids, _ in rows if ids != b"{}"],
                last=topic.ended and number == topic.listed,
                again=again,
                whole=declared.whole_since if declared else 0.0,
            )
        )
        for number, rows in by_number.items()
        if len(rows) == rows[0][1]
    }


def _last_page_time(texts: SqlBuilder, topic: ManifestCountersRow) -> Steps[float]:
    """Returns the time of the topic's last page, except for the empty one that ends it. After that time this database may
    have been a backup, whose original went on publishing."""
    result = yield texts.sql(
        "select max(at) from {s}.kept where source = :source and topic = :topic and manifest > 0 "
        "and manifest >= :listed - 1 and (count > 0 or manifest < :ending)",
        source=topic.source,
        topic=topic.topic,
        listed=topic.listed,
        ending=topic.listed + (not topic.ended),
    )
    return topic.began if result.rows[0][0] is None else float(result.rows[0][0])


def _row_of(manifest: manifests.PublishedEventsManifest) -> OutboxRow:
    return OutboxRow(
        id=uuid7(),
        source=manifest.source,
        type=manifests.TYPE,
        topic=manifests.topic_for(manifest.topic),
        key=manifest.outbox.encode(),
        body=msgspec.json.encode(manifest),
        content_type="application/json",
        time=rfc3339(manifest.sent),
        version=1,
        attributes={},
        headers=[],
        deliver_at=None,
        delay_s=None,
        strict=False,
        given_id=False,
    )


# Resent copies that are published ahead of the outbox


def held_names(texts: SqlBuilder, most: int) -> Steps[list[tuple[Any, ...]]]:
    """Returns source, type, topic, key and id of the first held rows, and of the first delayed ones that are due."""
    names = "select source, type, topic, key, id from {s}."
    held = yield texts.sql(names + "held order by seq limit :most", most=most)
    due = yield texts.sql(names + "delayed where deliver_at <= {now} order by deliver_at, seq limit :most", most=most)
    return [*held.rows, *due.rows]


def put_first(admin: AdminSteps, rows: Sequence[OutboxRow]) -> Steps[None]:
    """Queues ``rows`` to be published ahead of all other events. Stores them as held rows of an unavailable topic, with numbers
    below those of all events, so later events of their keys wait. Runs in the caller's transaction; the caller must be
    registered as a relay that owns every lane."""
    last = (yield admin.sql("select coalesce(max(seq), :none) from {s}.held where seq < 0", none=_FIRST_SEQ)).rows[0][0]
    names = ("seq", "lane", *FIELDS.split(", "))
    for begin in range(0, len(rows), _PUT_MAX):
        batch = [
            columns(row) | {"seq": seq, "lane": seq % LANES if row.key is None else lane(row.key)}
            for seq, row in enumerate(rows[begin : begin + _PUT_MAX], last + 1 + begin)
        ]
        values = ", ".join(f"({', '.join(f':{name}_{n}' for name in names)}, 'unavailable')" for n in range(len(batch)))
        query = f"insert into {{s}}.held ({', '.join(names)}, state) values {values}"
        yield admin.change(query, **{f"{name}_{n}": row[name] for n, row in enumerate(batch) for name in names})
