"""Keeps published events in pages, and numbers the manifests that list them. Alone, unless a function says otherwise."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import astuple

from bothends.codecs import manifests
from bothends.codecs.outbox_rows import OutboxRow
from bothends.core.lanes import LANES, lane
from bothends.core.times import rfc3339
from bothends.ids import uuid7
from bothends.stores import json_rows, meta
from bothends.stores.common.held import FIELDS, Change, HeldSteps
from bothends.stores.common.outbox import columns
from bothends.stores.dialect import AdminSteps, SqlTexts
from bothends.stores.meta import BEGINS, beginning
from bothends.stores.steps import Steps

__all__ = [
    "Head",
    "Keep",
    "KeptTopic",
    "NewPage",
    "attributes_of",
    "events_of",
    "first_page",
    "heads",
    "held_names",
    "keep",
    "keeps",
    "list_pages",
    "manifest_rows",
    "manifests_of",
    "newest",
    "note_added",
    "now_s",
    "oldest",
    "put_first",
    "set_keep",
    "topics",
    "unlisted",
]

_SOURCES_MAX = _TOPICS_MAX = 10_000
_HEADS_MAX, _READ_BYTES = 500, 8 * 1024 * 1024
_NEVER, _FIRST_SEQ, _PUT_MAX = 1e12, -(10**12), 100
_ID, _ATTRIBUTES = 3, 12
"""Positions in a kept event."""
_HEAD = "select id, source, topic, at, count, size, coalesce(manifest, 0), length(ids) from {s}.kept"


class Keep(NamedTuple):
    """For how long a source's events are kept. After it was turned off, that still holds for those that are there."""

    seconds: float
    """Infinite if the row cannot be read."""
    on: bool
    whole_since: float = 0.0
    """All events are kept that were published after this time. 0: it was never off after it had been on."""
    declared_at: float = 0.0
    """When a relay with the option last said so, or when it was turned off."""


class NewPage(NamedTuple):
    source: str
    topic: str
    count: int  # type: ignore[assignment]  # tuple's method of that name is not needed here
    ids: bytes
    events: bytes


class Head(NamedTuple):
    """A kept page without its events."""

    id: int
    source: str
    topic: str
    at: float
    count: int  # type: ignore[assignment]
    size: int
    manifest: int
    """0 if none lists it."""
    ids_size: int


class KeptTopic(NamedTuple):
    """A row of ``kept_topics``."""

    source: str
    topic: str
    outbox: str
    began: float
    listed: int
    added: int
    listed_at: float
    busy_at: float
    ended: bool


def now_s(texts: SqlTexts) -> Steps[float]:
    return float((yield texts.sql("select {unix}")).rows[0][0])


# What each source has declared. Any relay of an outbox may publish any source's events.


def keeps(texts: SqlTexts) -> Steps[dict[str, Keep]]:
    """A row that cannot be read stops no relay: all events of its source are kept, and none counts as kept whole."""
    found = yield texts.sql(
        f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} limit :most", **beginning(meta.KEEP), most=_SOURCES_MAX
    )
    return {
        name.removeprefix(meta.KEEP): Keep(math.inf, True, at, at) if fields is None else Keep(*astuple(fields))
        for name, value, at in found.rows
        for fields in [json_rows.parsed(value, json_rows.KeepFields)]
    }


def set_keep(texts: SqlTexts, source: str, declared: Keep) -> Steps[None]:
    yield from texts.upsert(
        "insert into {s}.meta (name, value) values (:name, :value)",
        unique="name",
        update="value = excluded.value",
        name=meta.KEEP + source,
        value=json.dumps(declared),
    )


# Writing


def keep(admin: AdminSteps, held: HeldSteps, me: int, pages: Sequence[NewPage]) -> Steps[bool]:
    """Stores up to 100 pages, in their order. Fenced. The commit need not reach the disk: the one that makes their events
    done comes later, and cannot outlive it."""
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
    return held.fenced(me, [Change(text, params, " order by n" if len(pages) > 1 else "")], flush=False)


def topics(texts: SqlTexts) -> Steps[list[KeptTopic]]:
    found = yield texts.sql(
        f"select {', '.join(KeptTopic._fields)} from {{s}}.kept_topics order by ended, source, topic limit {_TOPICS_MAX}"
    )
    return [KeptTopic(*row[:-1], bool(row[-1])) for row in found.rows]  # type: ignore[call-arg]


def unlisted(texts: SqlTexts, most: int) -> Steps[list[Head]]:
    """Returns the oldest pages that no manifest lists yet."""
    found = yield texts.sql(f"{_HEAD} where manifest is null order by id limit :most", most=most)
    return [Head(*row) for row in found.rows]


def list_pages(held: HeldSteps, texts: SqlTexts, me: int, now: KeptTopic, pages: Sequence[Sequence[Head]]) -> Steps[bool]:
    """Gives each of ``pages`` the number of a manifest, up to ``now.listed``, and stores ``now``. Fenced."""
    first = now.listed - len(pages) + 1
    listed = [
        {"page": head.id, "number": number, "size": len(some)} for number, some in enumerate(pages, first) for head in some
    ]
    casts = ("text", "text", "text", "float", "bigint", "bigint", "float", "float", "boolean")
    values = ", ".join(f"cast(:{name} as {{type:{kind}}})" for name, kind in zip(KeptTopic._fields, casts, strict=True))
    changed = ", ".join(f"{name} = excluded.{name}" for name in ("listed", "listed_at", "busy_at", "ended"))
    return held.fenced(
        me,
        [
            Change(
                "update {s}.kept as k set manifest = numbers.number, pages = numbers.size "
                "from {rows:numbers page bigint, number bigint, size int} where k.id = numbers.page and k.id {any:pages}",
                {"numbers": json.dumps(listed), "pages": texts.values(one["page"] for one in listed)},
            ),
            Change(
                f"insert into {{s}}.kept_topics ({', '.join(KeptTopic._fields)}) select {values} where true",
                now._asdict(),
                texts.on_conflict("source, topic", changed),
            ),
        ],
    )


def note_added(texts: SqlTexts, topic: KeptTopic, number: int) -> Steps[None]:
    """Records that the manifests up to ``number`` are in the outbox. May be repeated."""
    yield texts.change(
        "update {s}.kept_topics set added = :number where source = :source and topic = :topic and added < :number",
        source=topic.source,
        topic=topic.topic,
        number=number,
    )


# Reading


def newest(texts: SqlTexts) -> Steps[int]:
    """Returns the id of the newest page. No page with a lower id can appear afterwards: this waits for the statements that
    relays are running."""
    found = yield texts.sql("select coalesce(max(id), 0) from {s}.kept")
    yield texts.sql("select id from {s}.relays order by id {lock}")
    return int(found.rows[0][0])


def oldest(texts: SqlTexts, source: str) -> Steps[float | None]:
    """Returns the time of the source's oldest page."""
    found = yield texts.sql("select min(at) from {s}.kept where source = :source", source=source)
    return None if found.rows[0][0] is None else float(found.rows[0][0])


def first_page(
    texts: SqlTexts,
    source: str,
    topic: str | None,
    *,
    since: float | None,
    manifest: int | None,
) -> Steps[int | None]:
    """Returns the lowest id of the source's pages from this time on, or from this manifest of the topic on."""
    if manifest is None:
        found = yield texts.sql(
            "select min(id + 0) from {s}.kept where source = :source and at >= :since", source=source, since=since or 0.0
        )
    else:
        found = yield texts.sql(
            "select min(id + 0) from {s}.kept where source = :source and topic = :topic and manifest > 0 "
            "and manifest >= :first",
            source=source,
            topic=topic,
            first=manifest,
        )
    return None if found.rows[0][0] is None else int(found.rows[0][0])


def manifests_of(
    texts: SqlTexts,
    topic: KeptTopic,
    *,
    since: float | None,
    until: float | None,
) -> Steps[tuple[int, int] | None]:
    """Returns the first and the last of the manifests that have pages of this time."""
    found = yield texts.sql(
        "select min(manifest), max(manifest) from {s}.kept where source = :source and topic = :topic and manifest > 0 "
        "and at between :since and :until",
        source=topic.source,
        topic=topic.topic,
        since=since or 0.0,
        until=_NEVER if until is None else until,
    )
    return None if found.rows[0][0] is None else (found.rows[0][0], found.rows[0][1])


def heads(texts: SqlTexts, source: str, topic: str | None, after: int) -> Steps[tuple[list[Head], int]]:
    """Looks at the next pages behind ``after``. Returns those with events of this source and topic (None: any), at most 8 MB,
    and the id to go on after. That is ``after`` at the end."""
    found: list[Head] = []
    size = 0
    for row in (yield texts.sql(f"{_HEAD} where id > :after order by id limit {_HEADS_MAX}", after=after)).rows:
        head = Head(*row)
        if head.count and head.source == source and topic in (None, head.topic):
            if found and size + head.size > _READ_BYTES:
                break
            found.append(head)
            size += head.size
        after = head.id
    return found, after


def events_of(texts: SqlTexts, pages: Sequence[int]) -> Steps[dict[int, list[list[Any]]]]:
    """Returns the events of those pages that are still there. Each is a row as ``RowSteps.fetch`` returns it."""
    if not pages:
        return {}
    found = yield texts.sql("select id, events from {s}.kept where id {any:pages} order by id", pages=texts.values(pages))
    return {id: msgspec.msgpack.decode(events) for id, events in found.rows}


def attributes_of(texts: SqlTexts, source: str, topic: str, manifest: int, ids: set[str]) -> Steps[dict[str, str | None]]:
    """Returns the attributes of these events of one manifest, if they are kept here. Reads only the pages that have one."""
    pages = yield texts.sql(
        "select id, ids from {s}.kept where source = :source and topic = :topic and manifest = :manifest and manifest > 0",
        source=source,
        topic=topic,
        manifest=manifest,
    )
    found: dict[str, str | None] = {}
    for page, listed in pages.rows:
        if not all(map(ids.isdisjoint, msgspec.json.decode(listed).values())):
            rows = (yield from events_of(texts, [page])).get(page, [])
            found |= {id: row[_ATTRIBUTES] for row in rows if (id := row[_ID].decode(errors="replace")) in ids}
    return found


def manifest_rows(
    texts: SqlTexts,
    topic: KeptTopic,
    first: int,
    last: int,
    *,
    epoch: str,
    again: bool = False,
) -> Steps[Mapping[int, OutboxRow]]:
    """Returns the outbox rows of these manifests, by number. Leaves out those whose pages are not all kept any more."""
    found = yield texts.sql(
        "select manifest, pages, at, ids, {unix} from {s}.kept where source = :source and topic = :topic "
        "and manifest > 0 and manifest between :first and :last order by manifest, id",
        source=topic.source,
        topic=topic.topic,
        first=first,
        last=last,
    )
    declared = (yield from keeps(texts)).get(topic.source)
    kept_until = _NEVER if declared is None or declared.on else min(declared.declared_at, (yield from _last_sign(texts, topic)))
    by_number: dict[int, list[tuple[Any, ...]]] = {}
    for row in found.rows:
        by_number.setdefault(row[0], []).append(row)
    return {
        number: _row_of(
            manifests.Manifest(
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


def _last_sign(texts: SqlTexts, topic: KeptTopic) -> Steps[float]:
    """Returns the time of the topic's last page, except for the empty one that ends it. After that time this database may
    have been a backup, whose original went on publishing."""
    found = yield texts.sql(
        "select max(at) from {s}.kept where source = :source and topic = :topic and manifest > 0 "
        "and manifest >= :listed - 1 and (count > 0 or manifest < :ending)",
        source=topic.source,
        topic=topic.topic,
        listed=topic.listed,
        ending=topic.listed + (not topic.ended),
    )
    return topic.began if found.rows[0][0] is None else float(found.rows[0][0])


def _row_of(manifest: manifests.Manifest) -> OutboxRow:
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


# Copies that go ahead of the outbox


def held_names(texts: SqlTexts, most: int) -> Steps[list[tuple[Any, ...]]]:
    """Returns source, type, topic, key and id of the first held rows, and of the first delayed ones that are due."""
    names = "select source, type, topic, key, id from {s}."
    held = yield texts.sql(names + "held order by seq limit :most", most=most)
    due = yield texts.sql(names + "delayed where deliver_at <= {now} order by deliver_at, seq limit :most", most=most)
    return [*held.rows, *due.rows]


def put_first(admin: AdminSteps, rows: Sequence[OutboxRow]) -> Steps[None]:
    """Inside, by a registration that has every lane. Holds the rows as if their topics had been unavailable, with numbers below
    those of all events. So relays publish them first, and later events of their keys wait."""
    last = (yield admin.sql("select coalesce(max(seq), :none) from {s}.held where seq < 0", none=_FIRST_SEQ)).rows[0][0]
    names = ("seq", "lane", *FIELDS.split(", "))
    for begin in range(0, len(rows), _PUT_MAX):
        some = [
            columns(row) | {"seq": seq, "lane": seq % LANES if row.key is None else lane(row.key)}
            for seq, row in enumerate(rows[begin : begin + _PUT_MAX], last + 1 + begin)
        ]
        values = ", ".join(f"({', '.join(f':{name}_{n}' for name in names)}, 'unavailable')" for n in range(len(some)))
        yield admin.change(
            f"insert into {{s}}.held ({', '.join(names)}, state) values {values}",
            **{f"{name}_{n}": row[name] for n, row in enumerate(some) for name in names},
        )
