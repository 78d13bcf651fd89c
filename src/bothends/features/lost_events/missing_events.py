"""Reports up to when a consumer's events are verified, which are missing, and how to resend them (ADR 56)."""

import shlex
from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import TypedDict

from bothends.admin.console import AdminSession
from bothends.admin.status_types import Comparison, ConsumerStatus
from bothends.base.codecs import manifests
from bothends.core import consequences
from bothends.core.display import amount, duration, plural
from bothends.core.gaps import text_of
from bothends.core.message_names import TASK_TYPE
from bothends.core.times import plausible_time, rfc3339
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.service import Consumer
from bothends.service.verifiable import cannot_verify
from bothends.stores import coverage
from bothends.stores.consumers import recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.lost_events import missing_events as stored
from bothends.stores.lost_events import received_manifests
from bothends.stores.lost_events.kept_events import ManifestCountersRow, attributes_of
from bothends.stores.lost_events.received_manifests import EventLossTrackingRow
from bothends.stores.message_names import name_in
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

SILENT_S = 600.0
"""Seconds without a manifest, or without a comparison, after which that is a finding."""
_IDS_SHOWN, _MANIFESTS_MAX, _RECENT_MAX = 10, 100_000, 1_000


class DeliveryCheckCoverage(TypedDict):
    """Which of a consumer's events are verified against manifests, and which are not."""

    verified: list[Comparison]
    not_verified: list[str]


class MissingEvent(TypedDict):
    consumer: str
    topic: str
    source: str
    id: str
    type: str
    name: str
    published: str
    manifest: int


class ConsumerVerificationStatus(Comparison):
    """The verification status of one outbox and topic, with the name of the consumer."""

    consumer: str


class MissingEventsOverview(TypedDict):
    """The missing events and the verification status of several consumers, with the commands that resend the events."""

    events: list[MissingEvent]
    missing: int
    manifests_missing: int
    repairs: list[str]
    verified: list[ConsumerVerificationStatus]


def verification(
    admin: AdminSteps, name: str, topics: Sequence[str], declared: Consumer | None
) -> Steps[DeliveryCheckCoverage]:
    """Returns a consumer's verification status. ``verified`` has an entry for each outbox and topic whose manifests have
    arrived. ``not_verified`` has a sentence about each part of the consumer's events that these do not cover."""
    if declared is not None and (why := cannot_verify(declared)) is not None:
        return {"verified": [], "not_verified": [f"all events: {why}"] if topics else []}
    number, group = (yield from stored.id_and_group(admin, name)) or (0, name)
    families: dict[tuple[str, str, str], list[EventLossTrackingRow]] = {}
    for origin in (yield from received_manifests.sources(admin, number)):
        if origin.topic in topics:
            families.setdefault((origin.topic, origin.source, origin.outbox), []).append(origin)
    verified = []
    for _, family in sorted(families.items()):
        verified.append((yield from _of_outbox(admin, number, group, family)))
    no_manifests = "no manifests (lists of published events) arrive, which requires a bothends relay and outbox_keep="
    verified_topics = {comparison["topic"] for comparison in verified}
    others = [f"topic {topic}: {no_manifests}" for topic in topics if topic not in verified_topics]
    if verified and not others:
        recent = yield from stored.recent_sources(admin, number, _RECENT_MAX)
        verified_sources = {comparison["source"] for comparison in verified}
        others = [f"source {source}: {no_manifests}" for source in recent if source not in verified_sources][:_IDS_SHOWN]
    return {"verified": verified, "not_verified": others}


def _of_outbox(admin: AdminSteps, consumer: int, group: str, family: Sequence[EventLossTrackingRow]) -> Steps[Comparison]:
    latest = max(family, key=lambda source: source.until)
    origins = [source.id for source in family]
    now_s, open_since, missing_since, missing, forgotten = yield from stored.totals(admin, consumer, origins)
    open_since, missing_since = (None if at is None else plausible_time(at, now_s) for at in (open_since, missing_since))
    gaps = [gap for source in family for gap in source.gaps]
    until = min(time for time in (latest.until, open_since, *(gap.since for gap in gaps)) if time is not None)
    numbers = [gap[:2] for gap in gaps]
    ids = list[str]()
    if missing > forgotten:
        few = missing - forgotten <= _IDS_SHOWN and not gaps
        incomplete = yield from stored.incomplete_manifests(admin, consumer, origins, _MANIFESTS_MAX, with_pages=few)
        numbers += [(number, number) for number, _ in incomplete]
        ids = [id for _, pages in incomplete for _, _, id in _events(pages)]
    repair = _command(latest, ["--manifests", text_of(numbers), *_by_id(ids)], group) if numbers else None
    return {
        "topic": latest.topic,
        "source": latest.source,
        "since": rfc3339(min((source.since for source in family if source.since), default=until), up=True),
        "until": rfc3339(until),
        "age_s": round(max(0.0, now_s - until), 1),
        "ended": latest.ended,
        "missing": missing,
        "missing_since": None if missing_since is None else rfc3339(missing_since),
        "missing_age_s": None if missing_since is None else round(max(0.0, now_s - missing_since), 1),
        "forgotten": forgotten,
        "repair": repair,
        "resend": _command(latest, ["--since", rfc3339(until)], group),
        "manifests_missing": sum(gap.last - gap.first + 1 for gap in gaps),
        "unverified": sum(source.unverified for source in family),
        "silent_s": round(max(0.0, latest.checked_at - max(source.quiet_since for source in family)), 1),
        "checked_age_s": round(max(0.0, now_s - latest.checked_at), 1),
    }


def _command(source: EventLossTrackingRow, choice: Sequence[str], group: str) -> str:
    """Returns the ``bothends outbox resend`` command that sends the events in ``choice`` to ``group``. A single command must
    select all missing events: with two commands, earlier events could arrive after later ones."""
    words = ["bothends", "outbox", "resend", "--source", source.source, "--topic", source.topic, *choice, "--for", group]
    return shlex.join(words)


def _by_id(ids: Sequence[str]) -> list[str]:
    return [word for id in dict.fromkeys(ids) for word in ("--id", id)] if all(map(_can_be_typed, ids)) else []


def _can_be_typed(id: str) -> bool:
    return id.isprintable() and "`" not in id and len(id) <= 255


def _events(pages: Iterable[manifests.Page]) -> list[tuple[float, str, str]]:
    return [(at, type_, id) for at, by_type in pages for type_, ids in by_type.items() for id in ids]


def unheard(admin: AdminSteps, consumer: ConsumerStatus, sent: Iterable[ManifestCountersRow]) -> Steps[list[HealthProblem]]:
    """Returns a problem report for each topic whose manifests an outbox has ``sent`` for a long time, although the consumer has
    received none of them."""
    heard = {(comparison["topic"], comparison["source"]) for comparison in consumer["verified"]}
    lacking = [
        topic
        for topic in sent
        if topic.topic in consumer["topics"]
        and (topic.topic, topic.source) not in heard
        and not topic.ended
        and topic.listed_at - topic.began > SILENT_S
    ]
    if not lacking or not consumer["worker_alive"]:
        return []
    starts = yield from seen(admin, "start", (yield from consumer_row(admin, consumer["consumer"])).id)
    if min(starts.values(), default=SILENT_S) < SILENT_S / 5:
        return []
    return [
        HealthProblem(
            "not_verified",
            f"none of the manifests of {topic.source} for topic {topic.topic} has arrived",
            "`bothends topics check` shows what is missing; workers need permission to read the manifests",
        )
        for topic in lacking
    ]


def problems(status: ConsumerStatus) -> list[HealthProblem]:
    """Returns the problems that a consumer's verification status shows: missing events, missing manifests, and stalled
    verification."""
    name = status["consumer"]
    results = list[HealthProblem]()
    for row in status["verified"]:
        of = f"of {row['source']} in topic {row['topic']}"
        subject = f"{row['topic']}/{row['source']}"
        location = f"where {row['source']} runs"
        if row["missing"]:
            state = "overdue" if row["overdue"] else "lost"  # a queue cannot prove that a message will never come
            once = "; if this database was restored, its records of ctx.once are gone too" if status.get("has_effects") else ""
            repair = f"{location}: `{row['repair']}`"
            if row["forgotten"] == row["missing"]:
                repair = (
                    f"{row['source']} was restored from a backup, and no longer has their manifests. Try {location}: "
                    f"`{row['resend']}`; when everything else is repaired, `bothends missing dismiss {name}` accepts their "
                    "loss"
                )
            counted = f"{amount(row['missing'], 'event')} {of} {plural(row['missing'], 'is', 'are')} {state}"
            what = f"{counted}, the first published at {row['missing_since']}{once}"
            fix = f"{repair}; `bothends missing list --consumer {name}` lists them"
            results.append(HealthProblem("events_missing", what, fix, row["missing_age_s"], subject))
        if row["manifests_missing"]:
            what = f"{amount(row['manifests_missing'], 'manifest')} {of} never arrived, so events may be lost"
            fix = f"{location}: `{row['repair']}`"
            results.append(HealthProblem("manifests_missing", what, fix, row["age_s"], subject))
        if row["ended"] or not status["worker_alive"]:
            continue
        otherwise = (
            f"if the broker has lost events since, {location}: `{row['resend']}`; if no more manifests will arrive: `bothends "
            f"missing dismiss {name}` ({consequences.DISMISS})"
        )
        if row["silent_s"] > SILENT_S:
            what = f"no manifest {of} has arrived for {duration(row['silent_s'])}, so its events may be lost too"
            fix = f"see `bothends health` {location}; {otherwise}"
            results.append(HealthProblem("not_verified", what, fix, row["silent_s"], subject))
        elif row["checked_age_s"] > SILENT_S and min(status["start_ages_s"], default=SILENT_S) >= SILENT_S / 10:
            what = f"no worker has compared the events {of} for {duration(row['checked_age_s'])}"
            fix = f"see `not_verified` in a worker's log, and `bothends topics check`; {otherwise}"
            results.append(HealthProblem("not_verified", what, fix, row["checked_age_s"], subject))
    return results


def events(admin: AdminSteps, name: str, limit: int) -> Steps[list[MissingEvent]]:
    """Returns the first missing events of a consumer."""
    row = yield from consumer_row(admin, name)
    sources = {source.id: source for source in (yield from received_manifests.sources(admin, row.id))}
    missing: list[MissingEvent] = []
    after = 0
    while len(missing) < limit:
        if not (batch := (yield from received_manifests.open_manifests(admin, row.id, missing=True, after=after, most=20))):
            break
        after = batch[-1].id
        missing += [
            {
                "consumer": row.name,
                "topic": sources[manifest.origin].topic,
                "source": sources[manifest.origin].source,
                "id": id,
                "type": type_,
                "name": type_,
                "published": rfc3339(at),
                "manifest": manifest.number,
            }
            for manifest in batch
            if manifest.origin in sources
            for at, type_, id in _events(manifest.pages)
        ]
    yield from _name_tasks(admin, missing[:limit])
    return missing[:limit]


def _name_tasks(admin: AdminSteps, missing: list[MissingEvent]) -> Steps[None]:
    """Fills in the task name of each missing task call. Manifests list only event types, but a service keeps its task calls in
    the same database as their consumer."""
    calls = (event for event in missing if event["type"] == TASK_TYPE)
    for (source, topic, number), group in groupby(calls, itemgetter("source", "topic", "manifest")):
        by_id = {event["id"]: event for event in group}
        for id, attributes in (yield from attributes_of(admin, source, topic, number, set(by_id))).items():
            by_id[id]["name"] = name_in(TASK_TYPE, attributes)


def overview(console: AdminSession, consumer: str | None, service: str | None, limit: int) -> MissingEventsOverview:
    """Returns up to ``limit`` missing ``events`` of each consumer, the numbers of all that are ``missing`` and of
    ``manifests_missing``, the commands (``repairs``) that send them again, and what is ``verified``."""
    missing: list[MissingEvent] = []
    verified: list[ConsumerVerificationStatus] = []
    for database, name in console.places(consumer, service):
        admin = database.store.admin
        prefixes = console.prefixes(database, service)
        for row in database.ask(recorded(admin.table)):
            if row.topics and (name in row.names if name else row.name.startswith(prefixes) or console.declared(row.name)):
                state = database.ask(verification(admin, row.name, row.topics, console.declared(row.name)))
                verified += [{"consumer": row.name, **comparison} for comparison in state["verified"]]
                missing += database.ask(events(admin, row.name, limit)) if state["verified"] else []
    return {
        "events": missing,
        "missing": sum(comparison["missing"] for comparison in verified),
        "manifests_missing": sum(comparison["manifests_missing"] for comparison in verified),
        "repairs": [comparison["repair"] for comparison in verified if comparison["repair"]],
        "verified": verified,
    }


def dismiss(admin: AdminSteps, name: str, actor: AuditActor) -> Steps[dict[str, int]]:
    """Gives up a consumer's missing events and manifests, and stops expecting manifests from sources that have gone silent.
    Returns the counts of ``events``, ``manifests`` and ``silent_sources``."""
    row = yield from consumer_row(admin, name)
    gone = yield from stored.delete_missing(admin, row.id)
    now_s = yield from stored.now_s(admin)
    counts = {"events": sum(manifest.events for manifest in gone), "manifests": 0, "silent_sources": 0}
    for source in (yield from received_manifests.sources(admin, row.id)):
        silent = not source.ended and now_s - source.quiet_since > SILENT_S
        counts["manifests"] += sum(gap.last - gap.first + 1 for gap in source.gaps)
        counts["silent_sources"] += silent
        source_manifests = [manifest for manifest in gone if manifest.origin == source.id]
        unverified = sum(manifest.events for manifest in source_manifests)
        yield from stored.close_gaps(admin, source.id, ended=source.ended or silent, unverified=unverified)
        # The events of missing manifests are unknown, so their whole period is given up.
        if source.gaps:
            yield from coverage.note_start(admin, row.id, source.topic, skipped=True, ahead_s=source.until - now_s)
            yield from received_manifests.verify_from(admin, row.id, source, source.until)
        # Record the events as dropped, so that a later resend does not run them.
        for manifest in source_manifests:
            names = [(source.source, id) for _, _, id in _events(manifests.decode_pages(manifest.pages))]
            yield from coverage.note_dropped(admin, row.id, names)
    if any(counts.values()):
        yield from audit(admin, actor, "missing dismiss", row.name, counts)
    return counts
