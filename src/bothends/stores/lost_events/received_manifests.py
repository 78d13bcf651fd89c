"""Stores the manifests that a consumer has received, and which of their events its inbox lacks. Times are Unix seconds, and
those of manifests are by the producer's clock unless that is ahead. The step functions run outside a transaction unless they
say otherwise."""

import json
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from bothends.base.codecs import manifests
from bothends.base.codecs.cloudevents import is_name
from bothends.base.codecs.manifests import Page, PublishedEventsManifest
from bothends.core.gaps import MissingIntegerRange, filled, opened
from bothends.core.times import plausible_time
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

FORGOTTEN = 0
"""The number that a stored manifest gets when its producer, after a restore, has reused its number for another manifest."""
_ROWS_MAX, _CHECKED_MAX = 10_000, 1_000
_IN_ORDER = (
    "(consumer, missing, id) > (:consumer, :missing, :after) and (consumer, missing) <= (:consumer, :missing) "
    "order by consumer, missing, id"
)
"""The end of an SQL condition that pages through ``manifests``. With equalities PostgreSQL may sort all of a consumer's rows,
or read those of others."""
AWAY_S = 60.0
"""Seconds without a worker that checks manifests, after which the time for which a source has been silent starts again from
zero."""


class EventLossTrackingRow(NamedTuple):
    """What a consumer knows about the manifests of one producer for one topic, such as the last number and the gaps: a row of
    ``sources``. An implausible time is 0."""

    id: int
    topic: str
    source: str
    outbox: str
    epoch: str
    began: float
    number: int
    gaps: list[MissingIntegerRange]
    since: float
    until: float
    stated: float
    ended: bool
    unverified: int
    quiet_since: float
    checked_at: float


class ManifestWithMissingEvents(NamedTuple):
    """A received manifest that is not fully accounted for, with the events that the inbox lacked at the last check."""

    id: int
    origin: int
    number: int
    missing: bool
    pages: list[Page]


# Probes of resends


# Receiving


def sources(texts: SqlBuilder, consumer: int) -> Steps[list[EventLossTrackingRow]]:
    result = yield texts.sql(
        f"select {', '.join(EventLossTrackingRow._fields)}, {{unix}} from {{s}}.sources where consumer = :consumer "
        f"order by id desc limit {_ROWS_MAX}",
        consumer=consumer,
    )
    return [source_of(EventLossTrackingRow(*row), now_s) for *row, now_s in reversed(result.rows)]


def source_of(stored: EventLossTrackingRow, now_s: float) -> EventLossTrackingRow:
    """Converts the raw values of a ``sources`` row: parses its gaps, and replaces implausible times by 0."""
    return stored._replace(
        gaps=[
            MissingIntegerRange(first, last, plausible_time(since, now_s))
            for first, last, since in json.loads(str(stored.gaps))
        ],
        ended=bool(stored.ended),
        began=plausible_time(stored.began, now_s),
        since=plausible_time(stored.since, now_s),
        until=plausible_time(stored.until, now_s),
    )


def _local(at: float, *, sent: float, now_s: float) -> float:
    """Converts a manifest's time ``at`` to this database's clock, between 1970 and now, by subtracting how far ``sent`` shows
    the producer's clock to be ahead. A time too early for that is from before that clock jumped, and is not shifted."""
    ahead_s = max(0.0, sent - now_s)
    return min(now_s, at - ahead_s if at >= ahead_s else at)


def lock_of(consumer: int) -> str:
    """Returns the name of the lock under which a consumer's manifests are received."""
    return f"manifests {consumer}"


def after_heartbeats(
    known: Sequence[EventLossTrackingRow], received: Sequence[PublishedEventsManifest], now_s: float
) -> list[EventLossTrackingRow] | None:
    """Applies manifests without events (heartbeats) to the ``known`` sources in memory, and returns the changed sources as
    ``receive`` would leave them. Returns None if more than those rows must be written."""
    rows = {source[1:5]: source for source in reversed(known)}
    changed = {}
    for manifest in received:
        local = partial(_local, sent=manifest.sent, now_s=now_s)
        previous = rows.get((manifest.topic, manifest.source, manifest.outbox, manifest.epoch))
        if previous is None or not previous.since or manifest.again:
            return None
        if (updated := _advanced(previous, manifest, local(manifest.until))) is not None:
            if manifest.whole and min(local(manifest.whole), updated.until) > updated.since:
                return None
            rows[updated[1:5]] = changed[updated.id] = updated
    return list(changed.values())


def receive(
    texts: SqlBuilder,
    consumer: int,
    received: Sequence[tuple[PublishedEventsManifest, list[Page]]],
    *,
    young_s: float,
) -> Steps[None]:
    """Stores the manifests that a consumer has received, and ignores duplicates. Earlier manifests of a new source are expected
    only if it began at most ``young_s`` seconds ago. Runs in the caller's transaction, and only one for a consumer at a
    time."""
    known = yield from sources(texts, consumer)
    now_s = (yield texts.sql("select {unix}")).rows[0][0]
    yield from _note_forgotten(texts, consumer, known, received)
    for manifest, pages in received:
        local = partial(_local, sent=manifest.sent, now_s=now_s)
        pages = [(local(at), ids) for at, ids in pages]
        since = min((at for at, _ in pages), default=local(manifest.until))
        family = [source for source in known if source[1:4] == (manifest.topic, manifest.source, manifest.outbox)]
        previous = next((source for source in family if source.epoch == manifest.epoch), None)
        if manifest.again and (lacking := [source for source in family if filled(source.gaps, manifest.number) != source.gaps]):
            previous = lacking[0]  # it was lost before a failover
        elif previous is None:
            began = local(manifest.began)
            is_young = now_s - began <= young_s
            previous = yield from _new_source(texts, consumer, manifest, family, began, since, from_first=is_young)
            known.append(previous)
        updated = _advanced(previous, manifest, local(manifest.until))
        if updated is None:
            continue
        known[known.index(previous)] = updated = updated._replace(since=previous.since or since)
        yield texts.change(
            "update {s}.sources set number = :number, gaps = :gaps, until = :until, stated = :stated, ended = :ended, "
            "since = case when :unknown then :since else since end, quiet_since = {unix}, checked_at = {unix} where id = :id",
            id=updated.id,
            unknown=not previous.since,
            since=updated.since,
            number=updated.number,
            gaps=json.dumps(updated.gaps),
            until=updated.until,
            stated=updated.stated,
            ended=updated.ended,
        )
        if manifest.whole and (whole := min(local(manifest.whole), updated.until)) > updated.since:
            yield from verify_from(texts, consumer, updated, whole)
        if count := manifests.count_of(pages):
            yield texts.change(
                "insert into {s}.manifests (consumer, origin, number, since, count, pages) "
                "values (:consumer, :origin, :number, :since, :count, :pages)",
                consumer=consumer,
                origin=updated.id,
                number=manifest.number,
                since=since,
                count=count,
                pages=msgspec.json.encode(pages),
            )


def _note_forgotten(
    texts: SqlBuilder,
    consumer: int,
    known: Sequence[EventLossTrackingRow],
    received: Sequence[tuple[PublishedEventsManifest, list[Page]]],
) -> Steps[None]:
    """Marks stored manifests as ``FORGOTTEN`` if a resent manifest with the same number lists none of their missing events. The
    producer has then reused the number, and no resend of it will bring those events."""
    resent = {
        (source.id, manifest.number): pages
        for manifest, pages in received
        for source in (known if manifest.again else ())
        if source[1:4] == (manifest.topic, manifest.source, manifest.outbox)
    }
    if not resent:
        return
    result = yield texts.sql(
        "select id, origin, number from {s}.manifests where consumer = :consumer and missing = true and "
        f"number <> {FORGOTTEN} order by id limit {_CHECKED_MAX}",
        consumer=consumer,
    )
    for id, origin, number in (row for row in result.rows if (row[1], row[2]) in resent):
        stored = yield texts.sql("select pages from {s}.manifests where id = :id", id=id)
        if all(_ids(manifests.decode_pages(pages)).isdisjoint(_ids(resent[origin, number])) for (pages,) in stored.rows):
            yield texts.change(f"update {{s}}.manifests set number = {FORGOTTEN} where id = :id", id=id)


def _ids(pages: Sequence[Page]) -> set[str]:
    return {id for _, by_type in pages for ids in by_type.values() for id in ids}


def _new_source(
    texts: SqlBuilder,
    consumer: int,
    manifest: PublishedEventsManifest,
    family: Sequence[EventLossTrackingRow],
    began: float,
    since: float,
    *,
    from_first: bool,
) -> Steps[EventLossTrackingRow]:
    """Inserts and returns the ``sources`` row for a new source, as it would be before this manifest. A new epoch continues
    where the latest one has ended."""
    number, until = (0, began) if from_first else (manifest.number - 1, since)
    if family:
        before = max(family, key=lambda source: source.until)
        number = min(before.number, manifest.number - 1)
        until = min(before.until, since)
    values = {
        "topic": manifest.topic,
        "source": manifest.source,
        "outbox": manifest.outbox,
        "epoch": manifest.epoch,
        "began": began,
        "number": number,
        "since": until,
        "until": until,
    }
    made = yield from texts.change_returning(
        f"insert into {{s}}.sources (consumer, {', '.join(values)}, quiet_since, checked_at) "
        f"values (:consumer, :{', :'.join(values)}, {{unix}}, {{unix}})",
        returning="id",
        consumer=consumer,
        **values,
    )
    return EventLossTrackingRow(
        made.rows[0][0],
        manifest.topic,
        manifest.source,
        manifest.outbox,
        manifest.epoch,
        began,
        number,
        [],
        until,
        until,
        0.0,
        False,
        0,
        0.0,
        0.0,
    )


def _advanced(was: EventLossTrackingRow, manifest: PublishedEventsManifest, until: float) -> EventLossTrackingRow | None:
    """Returns a source's state after receiving ``manifest``, or None if the manifest is a duplicate."""
    gaps = was.gaps
    is_old = manifest.again or manifest.until <= was.stated
    if is_old and (left := filled(gaps, manifest.number)) != gaps:
        return was._replace(gaps=left)
    if is_old and manifest.number <= was.number:
        return None
    # An old number with a later time fills no gap: the producer's file was restored, and counts on from there.
    if manifest.number > was.number + 1:
        gaps = opened(gaps, MissingIntegerRange(was.number + 1, manifest.number - 1, was.until))
    return was._replace(number=manifest.number, gaps=gaps, until=until, stated=manifest.until, ended=manifest.last)


def verify_from(texts: SqlBuilder, consumer: int, of: EventLossTrackingRow, since: float) -> Steps[None]:
    """Records that the events which this source's outbox published to the topic before ``since`` cannot be verified, because
    manifests do not list them all. Runs in the caller's transaction."""
    yield texts.change(
        "update {s}.sources set since = :since where consumer = :consumer and topic = :topic and source = :source and "
        "outbox = :outbox and since < :since",
        consumer=consumer,
        topic=of.topic,
        source=of.source,
        outbox=of.outbox,
        since=since,
    )


def checked(texts: SqlBuilder, consumer: int, topics: Sequence[str], *, listens: bool) -> Steps[None]:
    """Records that a worker is checking the manifests of these topics now. The time for which a source has been silent only
    counts while the worker ``listens`` for manifests."""
    yield texts.change(
        "update {s}.sources set quiet_since = case when :listens and checked_at > {unix} - :away_s then quiet_since "
        "else {unix} end, checked_at = {unix} where id in "
        "(select id from {s}.sources where consumer = :consumer and topic {text:topics} {skip})",
        consumer=consumer,
        topics=texts.values(topics),
        listens=listens,
        away_s=AWAY_S,
    )


# Comparing


def pending(texts: SqlBuilder, consumer: int) -> Steps[tuple[int, int]]:
    """Returns how many of the consumer's manifests still await their check against the inbox, up to 10,000, and the id of the
    newest of these."""
    query = f"select count(*), coalesce(max(id), 0) from (select id from {{s}}.manifests where {_IN_ORDER} limit {_ROWS_MAX}) w"
    result = yield texts.sql(query, consumer=consumer, missing=False, after=0)
    return result.rows[0][0], result.rows[0][1]


def unsettled_s(texts: SqlBuilder, consumer: int, most_s: float) -> Steps[float]:
    """Returns the age of the consumer's oldest event that is missing or may still turn out to be, among those younger than
    ``most_s``."""
    result = yield texts.sql(
        "select {unix}, topics, (select min(since) from {s}.manifests where consumer = :consumer and since > {unix} - :most_s) "
        "from {s}.consumers where id = :consumer",
        consumer=consumer,
        most_s=most_s,
    )
    if not result.rows:
        return 0.0
    [(now_s, topics, open_since)] = result.rows
    read = [source for source in (yield from sources(texts, consumer)) if source.topic in json.loads(topics)]
    latest = {(source.topic, source.source, source.outbox): source for source in sorted(read, key=lambda source: source.until)}
    times = [
        open_since or now_s,
        *(gap.since for source in read for gap in source.gaps),
        *(source.until for source in latest.values() if not source.ended),
    ]
    return float(max(0.0, *(now_s - time for time in times if now_s - time <= most_s)))


def open_manifests(
    texts: SqlBuilder,
    consumer: int,
    *,
    missing: bool,
    after: int,
    most: int,
    but: Sequence[int] = (),
) -> Steps[list[ManifestWithMissingEvents]]:
    """Returns up to ``most`` of the consumer's manifests after the id ``after``: those with ``missing`` events, or else those
    that await their check. Leaves out manifests of the sources in ``but``."""
    result = yield texts.sql(
        "select id, origin, number, pages from {s}.manifests where coalesce(not (origin {any:but}), false) "
        f"and {_IN_ORDER} limit {most:d}",
        consumer=consumer,
        missing=missing,
        after=after,
        but=texts.values(but),
    )
    return [
        ManifestWithMissingEvents(id, origin, number, missing, manifests.decode_pages(pages))
        for id, origin, number, pages in result.rows
    ]


def absent(texts: SqlBuilder, consumer: int, source: str, ids: Sequence[str]) -> Steps[set[str]]:
    """Returns those event ``ids`` of a source that have not reached the consumer. Parked, dead, discarded and dropped events
    count as arrived."""
    impossible = {id for id in ids if not is_name(id)}
    lacks = "(select 1 from {s}.%s t where t.consumer = :consumer and t.id = wanted.id and t.source = :source) is null"
    result = yield texts.sql(  # not EXISTS: PostgreSQL might read the whole inbox
        f"select id from {{rows:wanted id text}} where case when {lacks % 'inbox'} then {lacks % 'dropped'} else false end",
        consumer=consumer,
        source=source,
        wanted=msgspec.json.encode([{"id": id} for id in ids if id not in impossible]).decode(),
    )
    return impossible.union(id for (id,) in result.rows)


def settle(
    texts: SqlBuilder, was: ManifestWithMissingEvents, left: Sequence[Page], *, missing: bool, unverified: int = 0
) -> Steps[None]:
    """Stores which events of a manifest are still absent (``left``), and whether they count as missing. Deletes the manifest if
    none are. Runs in the caller's transaction."""
    if left:
        done = yield texts.sql(
            "update {s}.manifests set pages = :pages, count = :count, since = :since, missing = :missing "
            "where id = :id and missing = :was",
            id=was.id,
            was=was.missing,
            pages=msgspec.json.encode(left),
            count=manifests.count_of(left),
            since=min(at for at, _ in left),
            missing=missing,
        )
    else:
        done = yield texts.sql("delete from {s}.manifests where id = :id", id=was.id)
    if unverified and done.count:
        query = "update {s}.sources set unverified = unverified + :more where id = :id"
        yield texts.change(query, id=was.origin, more=unverified)
