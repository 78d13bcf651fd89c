"""Tells up to when a consumer's events are verified, which are missing, and how to get them (ADR 56)."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import TypedDict

from bothends.admin.console import Console
from bothends.admin.hooks import Problem
from bothends.admin.status_types import Comparison, ConsumerStatus
from bothends.codecs import manifests
from bothends.core.display import amount
from bothends.core.gaps import text_of
from bothends.core.message_names import TASK_TYPE
from bothends.core.times import believable, rfc3339
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.service import Consumer
from bothends.service.verifiable import cannot_verify
from bothends.stores import answered, received_manifests
from bothends.stores.consumers import recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.kept_events import KeptTopic, attributes_of
from bothends.stores.message_names import name_in
from bothends.stores.operations import missing_events as stored
from bothends.stores.received_manifests import Source
from bothends.stores.steps import Steps
from bothends.stores.troubles import Trouble

__all__ = [
    "SILENT_S",
    "MissingEvent",
    "dismiss",
    "events",
    "overview",
    "problems",
    "unheard",
    "verification",
]

SILENT_S = 600.0
"""Seconds without a manifest, or without a comparison, after which that is a finding."""
_IDS_SHOWN, _MANIFESTS_MAX, _RECENT_MAX = 10, 100_000, 1_000


class Coverage(TypedDict):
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


class ConsumerComparison(Comparison):
    consumer: str


class Overview(TypedDict):
    events: list[MissingEvent]
    missing: int
    manifests_missing: int
    repairs: list[str]
    verified: list[ConsumerComparison]


def verification(admin: AdminSteps, name: str, topics: Sequence[str], declared: Consumer | None) -> Steps[Coverage]:
    """Returns ``verified``, with an entry for each outbox and topic whose manifests have come, and ``not_verified``, with a
    sentence about each part of the consumer's events that these do not cover."""
    if declared is not None and (why := cannot_verify(declared)) is not None:
        return {"verified": [], "not_verified": [f"all events: {why}"] if topics else []}
    number, group = (yield from stored.id_and_group(admin, name)) or (0, name)
    families: dict[tuple[str, str, str], list[Source]] = {}
    for one in (yield from received_manifests.sources(admin, number)):
        if one.topic in topics:
            families.setdefault((one.topic, one.source, one.outbox), []).append(one)
    verified = []
    for _, family in sorted(families.items()):
        verified.append((yield from _of_outbox(admin, number, group, family)))
    no_manifests = "no manifests come, which takes a relay of bothends and outbox_keep="
    others = [f"topic {topic}: {no_manifests}" for topic in topics if topic not in {one["topic"] for one in verified}]
    if verified and not others:
        recent = yield from stored.recent_sources(admin, number, _RECENT_MAX)
        others = [f"source {source}: {no_manifests}" for source in recent if source not in {one["source"] for one in verified}][
            :_IDS_SHOWN
        ]
    return {"verified": verified, "not_verified": others}


def _of_outbox(admin: AdminSteps, consumer: int, group: str, family: Sequence[Source]) -> Steps[Comparison]:
    latest = max(family, key=lambda one: one.until)
    origins = [one.id for one in family]
    now_s, open_since, missing_since, missing, forgotten = yield from stored.totals(admin, consumer, origins)
    open_since, missing_since = (None if at is None else believable(at, now_s) for at in (open_since, missing_since))
    gaps = [gap for one in family for gap in one.gaps]
    until = min(time for time in (latest.until, open_since, *(gap.since for gap in gaps)) if time is not None)
    numbers = [gap[:2] for gap in gaps]
    ids = list[str]()
    if missing > forgotten:
        few = missing - forgotten <= _IDS_SHOWN and not gaps
        found = yield from stored.incomplete_manifests(admin, consumer, origins, _MANIFESTS_MAX, with_pages=few)
        numbers += [(number, number) for number, _ in found]
        ids = [id for _, pages in found for _, _, id in _events(pages)]
    repair = _command(latest, ["--manifests", text_of(numbers), *_by_id(ids)], group) if numbers else None
    return {
        "topic": latest.topic,
        "source": latest.source,
        "since": rfc3339(min((one.since for one in family if one.since), default=until), up=True),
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
        "unverified": sum(one.unverified for one in family),
        "silent_s": round(max(0.0, latest.checked_at - max(one.quiet_since for one in family)), 1),
        "checked_age_s": round(max(0.0, now_s - latest.checked_at), 1),
    }


def _command(of: Source, choice: Sequence[str], group: str) -> str:
    """One command must choose all that is missing: after a second one, earlier events could be late."""
    return shlex.join(["bothends", "outbox", "resend", "--source", of.source, "--topic", of.topic, *choice, "--for", group])


def _by_id(ids: Sequence[str]) -> list[str]:
    return [word for id in dict.fromkeys(ids) for word in ("--id", id)] if all(map(_can_be_typed, ids)) else []


def _can_be_typed(id: str) -> bool:
    return id.isprintable() and "`" not in id and len(id) <= 255


def _events(pages: Iterable[manifests.Page]) -> list[tuple[float, str, str]]:
    return [(at, type_, id) for at, by_type in pages for type_, ids in by_type.items() for id in ids]


def unheard(admin: AdminSteps, consumer: ConsumerStatus, sent: Iterable[KeptTopic]) -> Steps[list[Trouble]]:
    """Finds a consumer that has had none of the manifests that an outbox has ``sent`` for a long time."""
    heard = {(one["topic"], one["source"]) for one in consumer["verified"]}
    lacking = [
        one
        for one in sent
        if one.topic in consumer["topics"]
        and (one.topic, one.source) not in heard
        and not one.ended
        and one.listed_at - one.began > SILENT_S
    ]
    if not lacking or not consumer["worker_alive"]:
        return []
    starts = yield from seen(admin, "start", (yield from consumer_row(admin, consumer["consumer"])).id)
    if min(starts.values(), default=SILENT_S) < SILENT_S / 5:
        return []
    return [
        Trouble(
            "not_verified",
            f"none of the manifests of {one.source} for topic {one.topic} has come",
            "`bothends topics check` shows what is missing; workers need the right to read them",
        )
        for one in lacking
    ]


def problems(status: ConsumerStatus) -> list[Problem]:
    """Returns the problems in one consumer's ``verified``."""
    name = status["consumer"]
    found = list[Problem]()
    for one in status["verified"]:
        of = f"of {one['source']} in topic {one['topic']}"
        subject = f"{one['topic']}/{one['source']}"
        there = f"where {one['source']} runs"
        if one["missing"]:
            state = "overdue" if one["overdue"] else "lost"  # a queue cannot prove that a message will never come
            once = "; if this database was restored, its records of ctx.once are gone too" if status.get("has_effects") else ""
            repair = f"{there}: `{one['repair']}`"
            if one["forgotten"] == one["missing"]:
                repair = (
                    f"{one['source']} was restored, and has forgotten their manifests. Try {there}: `{one['resend']}`; "
                    f"when all else is repaired, `bothends missing dismiss {name}` gives them up"
                )
            found.append(
                Problem(
                    f"{amount(one['missing'], 'event')} {of} {'is' if one['missing'] == 1 else 'are'} {state}, the first "
                    f"published at {one['missing_since']}{once}",
                    f"{repair}; `bothends missing list --consumer {name}` names them",
                    "events_missing",
                    one["missing_age_s"],
                    subject,
                )
            )
        if one["manifests_missing"]:
            found.append(
                Problem(
                    f"{amount(one['manifests_missing'], 'manifest')} {of} never came, so events may be lost",
                    f"{there}: `{one['repair']}`",
                    "manifests_missing",
                    one["age_s"],
                    subject,
                )
            )
        if one["ended"] or not status["worker_alive"]:
            continue
        otherwise = (
            f"if the broker has lost events since, {there}: `{one['resend']}`; "
            f"if no more manifests will come: `bothends missing dismiss {name}`"
        )
        if one["silent_s"] > SILENT_S:
            found.append(
                Problem(
                    f"no manifest {of} has come for {one['silent_s'] / 60:.0f} min, so its events may be lost too",
                    f"see `bothends health` {there}; {otherwise}",
                    "not_verified",
                    one["silent_s"],
                    subject,
                )
            )
        elif one["checked_age_s"] > SILENT_S and min(status["start_ages_s"], default=SILENT_S) >= SILENT_S / 10:
            found.append(
                Problem(
                    f"no worker has compared the events {of} for {one['checked_age_s'] / 60:.0f} min",
                    f"see `not_verified` in a worker's log, and `bothends topics check`; {otherwise}",
                    "not_verified",
                    one["checked_age_s"],
                    subject,
                )
            )
    return found


def events(admin: AdminSteps, name: str, limit: int) -> Steps[list[MissingEvent]]:
    """Returns the first missing events of a consumer."""
    row = yield from consumer_row(admin, name)
    sources = {one.id: one for one in (yield from received_manifests.sources(admin, row.id))}
    found: list[MissingEvent] = []
    after = 0
    while len(found) < limit:
        if not (some := (yield from received_manifests.open_manifests(admin, row.id, missing=True, after=after, most=20))):
            break
        after = some[-1].id
        found += [
            {
                "consumer": row.name,
                "topic": sources[one.origin].topic,
                "source": sources[one.origin].source,
                "id": id,
                "type": type_,
                "name": type_,
                "published": rfc3339(at),
                "manifest": one.number,
            }
            for one in some
            if one.origin in sources
            for at, type_, id in _events(one.pages)
        ]
    yield from _name_tasks(admin, found[:limit])
    return found[:limit]


def _name_tasks(admin: AdminSteps, missing: list[MissingEvent]) -> Steps[None]:
    """Manifests list only types. But a service keeps the calls of its tasks in the database of their consumer."""
    calls = (one for one in missing if one["type"] == TASK_TYPE)
    for (source, topic, number), group in groupby(calls, itemgetter("source", "topic", "manifest")):
        by_id = {one["id"]: one for one in group}
        for id, attributes in (yield from attributes_of(admin, source, topic, number, set(by_id))).items():
            by_id[id]["name"] = name_in(TASK_TYPE, attributes)


def overview(console: Console, consumer: str | None, service: str | None, limit: int) -> Overview:
    """Returns up to ``limit`` missing ``events`` of each consumer, the numbers of all that are ``missing`` and of
    ``manifests_missing``, the commands (``repairs``) that send them again, and what is ``verified``."""
    found: list[MissingEvent] = []
    verified: list[ConsumerComparison] = []
    for database, name in console.places(consumer, service):
        admin = database.store.admin
        prefixes = console.prefixes(database, service)
        for row in database.ask(recorded(admin.table)):
            if row.topics and (name in row.names if name else row.name.startswith(prefixes) or console.declared(row.name)):
                state = database.ask(verification(admin, row.name, row.topics, console.declared(row.name)))
                verified += [{"consumer": row.name, **one} for one in state["verified"]]
                found += database.ask(events(admin, row.name, limit)) if state["verified"] else []
    return {
        "events": found,
        "missing": sum(one["missing"] for one in verified),
        "manifests_missing": sum(one["manifests_missing"] for one in verified),
        "repairs": [one["repair"] for one in verified if one["repair"]],
        "verified": verified,
    }


def dismiss(admin: AdminSteps, name: str, actor: Actor) -> Steps[dict[str, int]]:
    """Gives up a consumer's missing events and manifests, and expects no more manifests of sources that are silent. Returns
    the three numbers."""
    row = yield from consumer_row(admin, name)
    gone = yield from stored.delete_missing(admin, row.id)
    now_s = yield from stored.now_s(admin)
    counts = {"events": sum(manifest.events for manifest in gone), "manifests": 0, "silent_sources": 0}
    for one in (yield from received_manifests.sources(admin, row.id)):
        silent = not one.ended and now_s - one.quiet_since > SILENT_S
        counts["manifests"] += sum(gap.last - gap.first + 1 for gap in one.gaps)
        counts["silent_sources"] += silent
        its = [manifest for manifest in gone if manifest.origin == one.id]
        unverified = sum(manifest.events for manifest in its)
        yield from stored.close_gaps(admin, one.id, ended=one.ended or silent, unverified=unverified)
        if one.gaps:  # their events are unknown, so their whole time is given up
            yield from answered.note_start(admin, row.id, one.topic, skipped=True, ahead_s=one.until - now_s)
            yield from received_manifests.verify_from(admin, row.id, one, one.until)
        for manifest in its:  # so that no later resend runs them
            names = [(one.source, id) for _, _, id in _events(manifests.decode_pages(manifest.pages))]
            yield from answered.note_dropped(admin, row.id, names)
    if any(counts.values()):
        yield from audit(admin, actor, "missing dismiss", row.name, counts)
    return counts
