"""Reads the numbers of ``status`` from databases and brokers, so that they are known even if no relay or worker runs.

Counts stop at a limit (see ``core/capped_counts.py``), so that ``status`` stays fast with a large backlog. Those of dead
letters are exact.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Sequence
from datetime import datetime
from functools import partial
from typing import Any

from bothends.admin import bands, causes, failovers, queues, running, troubles, warnings
from bothends.admin.console import Console, Database, WrongTables
from bothends.admin.consumers import last_pause
from bothends.admin.health import HealthFinding, unreachable
from bothends.admin.hooks import StatusHooks
from bothends.admin.jobs import job_status
from bothends.admin.left_behind import left_behind
from bothends.brokers.contract import Broker, Lag
from bothends.codecs.manifests import group_for
from bothends.config.urls import mask
from bothends.core.capacity import drain_s, rate_per_s
from bothends.core.capped_counts import at_least, with_capped
from bothends.errors import BothendsError, PositionLost, PublishError
from bothends.events import queue_of
from bothends.service import Consumer, Service
from bothends.stores.common.debezium import debezium_status
from bothends.stores.consumers import (
    SEEN_MAX,
    STALLED_S,
    WORKER_GONE_S,
    applications,
    one_of_each_name,
    recorded,
    seen,
)
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_counts, losses, outbox_counts, start_markers
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX
from bothends.stores.steps import Steps
from bothends.stores.troubles import OUTBOX, Noted, Trouble, noted, unreadable

__all__ = ["consumer_status", "outbox_status", "read", "unread"]

_RECENT_MAX = 1_000
_WINDOW_S = 60.0
_LOOKED_MAX = 3
_TABLES_FIX = "`bothends schema status` shows the details"


def read(console: Console, service: str | None, hooks: StatusHooks) -> dict[str, Any]:
    """Returns ``outboxes``, ``consumers``, ``abandoned`` groups, what is ``left_behind``, ``warnings``, and what is ``unread``.
    Consumers that only ``inbox.add`` has used are ``loops``: they have neither lag nor workers."""
    app = console.app
    seen = set[int]()
    loops = list[dict[str, Any]]()
    outboxes = list[dict[str, Any]]()
    consumers = list[dict[str, Any]]()
    unknown = list[HealthFinding]()
    warned = list[HealthFinding]()
    brokers = list[Broker]()
    databases = dict[str, Database]()
    read_from = list[Database]()
    left = list[HealthFinding]()
    for one in app.chosen(service):
        try:
            database = console.database(one)
            admin = database.store.admin
            outbox = {} if id(database) in seen else database.ask(outbox_status(admin))
            if outbox:
                outbox["troubles"] += failovers.losses(console, one, database, unknown)
                namesakes, strangers = _left_in(console, database, service)
                left = left + namesakes
                warned = warned + strangers
            mine = _consumers_of(console, one, database, hooks)
            loops += database.ask(_loops(admin, one.name))
            ours = {name: app.full_name(c) for c in app.declared(one.name) for name in console.names(c)}
            places = {**ours, one.name: one.name} | ({OUTBOX: f"outbox {one.name}"} if outbox else {})
            warned += database.ask(warnings.stored(admin, places))
            warned += warnings.declared(app.settings[one.name].group_prefix, app.declared(one.name))
        except BothendsError as error:
            outboxes.append({"name": one.name, "error": str(error), "wrong_tables": isinstance(error, WrongTables)})
            unknown.append(
                HealthFinding(one.name, str(error), _TABLES_FIX, "tables")
                if isinstance(error, WrongTables)
                else unreachable(one.name, str(error))
            )
            continue
        if outbox:
            seen.add(id(database))
            read_from.append(database)
            outboxes.append({"name": one.name, "database": mask(database.store.url), **outbox})
        reading = any(consumer["topics"] for consumer in mine)
        broker = console.broker_or_none(one) if reading else None
        if broker is not None:
            brokers.append(broker)
        elif reading:
            url = mask(app.settings[one.name].broker_url or "")
            silent = f"the broker {url or '(none configured)'} does not answer, so the lag is unknown"
            unknown += [] if any(said.what == silent for said in unknown) else [unreachable(one.name, silent)]
        for consumer in mine:
            declared = console.declared(consumer["consumer"]) if consumer["declared"] else None
            consumer["runbook"] = declared.runbook if declared is not None else None
            consumer["never_received_types"] = sorted(
                set(declared.handlers if declared is not None else ()) - set(consumer["received_types"])
            )
            if not consumer["topics"]:
                consumer |= {"lag": 0, "lag_shares": 0, "drain_s": 0.0}
            elif broker is not None:
                add = _add_lag if broker.features.positions else _add_backlog
                add(consumer, broker, unknown, STALLED_S + (declared.timeout_s if declared is not None else 0))
                if declared is None:
                    _advise_forgetting(consumer)
                elif declared.bands:
                    _add_bands(consumer, declared, database, broker, unknown)
        consumers += mine
        databases |= {consumer["consumer"]: database for consumer in mine}
    placed = [(consumer, databases[consumer["consumer"]]) for consumer in consumers]
    unknown += [unreachable(where, what) for where, what in hooks.add_troubles(console, placed, read_from).items()]
    names = {name for consumer in app.declared() for name in console.names(consumer)}
    names |= {consumer["group"] for consumer in consumers if consumer["consumer"] in names}
    names |= set(map(group_for, names))
    abandoned = _abandoned(brokers, names, unknown)
    return {
        "app": app.name,
        "outboxes": outboxes,
        "consumers": consumers,
        "loops": loops,
        "abandoned": abandoned,
        "left_behind": [one._asdict() for one in left],
        "warnings": [one._asdict() for one in warned],
        **unread(unknown),
    }


def _left_in(console: Console, database: Database, service: str | None) -> tuple[list[HealthFinding], list[HealthFinding]]:
    """Leaves out the rows of this application's services that have another URL. It may lead to this database with another
    role, or to a copy that has taken their messages along."""
    rows = console.owned(database)
    ours = tuple(map(console.prefix, console.app.services))
    others = [row for row, owner, _ in rows if owner is None and not row.name.startswith(ours)]
    return database.ask(left_behind(database.store.admin, others, console.started(database, service))) if others else ([], [])


def _consumers_of(console: Console, service: Service, database: Database, hooks: StatusHooks) -> list[dict[str, Any]]:
    """Returns the numbers of the service's consumers and jobs: those that have run, even if they have left the code since, and
    those that have never started."""
    admin = database.store.admin
    own = [(row, declared) for row, owner, declared in console.owned(database) if owner is service]
    by_group = {row.group: declared for row, declared in own}
    found = [(one, by_group.get(one["group"])) for one in database.ask(consumer_status(admin, [row.id for row, _ in own]))]
    found += [
        (_never_started(console.app.full_name(one), one, database.ask(noted(admin))), one)
        for one in console.app.declared(service.name)
        if one not in by_group.values()
    ]
    for row, declared in found:
        row["declared"] = declared is not None
        if declared is not None and declared.fed_by_service:
            row["applications"] = one_of_each_name(row["applications"])
        if declared is not None and declared.schedule is not None:
            row["job"] = database.ask(job_status(admin, row["consumer"], declared.schedule))
        elif declared is not None and (others := [topic for topic in declared.topics if topic not in row["topics"]]):
            # The row has the topics of the worker that started last, which may have been one of an earlier release.
            read = database.ask(consumer_counts.topics_ever_read(admin, row["group"])) if row["topics"] else others
            row["topics"] += [topic for topic in others if topic in read]
        has_effects = declared is not None and any(handler.effects for handler in declared.handlers.values())
        row |= {"verified": [], "not_verified": [], "has_effects": has_effects}
        hooks.add_numbers(row, database, declared, has_positions=console.has_positions(service))
    running.add_to_status(console, database, dict(own), [row for row, _ in found])
    return [row for row, _ in found]


def _loops(admin: AdminSteps, service: str) -> Steps[list[dict[str, Any]]]:
    found = []
    for row in sorted((yield from recorded(admin.table)), key=lambda one: one.name):
        if row.loop and row.name.startswith(f"{service}."):
            found.append({"consumer": row.name, "processed_per_s": _rounded((yield from _processed_per_s(admin, row.id)))})
    return found


def unread(unknown: Sequence[HealthFinding]) -> dict[str, Any]:
    """Returns what could not be read: as findings in ``unknown``, and as lines in ``problems``."""
    return {"unknown": [one._asdict() for one in unknown], "problems": [f"{one.where}: {one.what}" for one in unknown]}


def _advise_forgetting(consumer: dict[str, Any]) -> None:
    """No command of this application creates the topics and queues of a consumer that it does not declare."""
    for trouble in consumer["troubles"]:
        if trouble["kind"] == "topic_unavailable":
            trouble["fix"] = (
                f"this application does not declare it. If it was removed, `bothends consumers forget {consumer['consumer']}`; "
                "else check its topics in the application that does"
            )


def _add_bands(
    consumer: dict[str, Any], declared: Consumer, database: Database, broker: Broker, unknown: list[HealthFinding]
) -> None:
    try:
        topics = database.ask(bands.unread(database.store.admin, consumer, declared))
        consumer["troubles"] += [one._asdict() for one in bands.left_in(broker, consumer["group"], topics)]
        if consumer["lag"] and broker.features.positions and not topics and not consumer["positions_lost"]:
            starving = bands.starving(broker, consumer["group"], declared, partial(_waited_s, broker))
            consumer["troubles"] += [one._asdict() for one in starving]
    except BothendsError as error:
        unknown.append(unreachable(consumer["consumer"], f"what waits in its bands of priority is unknown: {error}"))


def _add_lag(consumer: dict[str, Any], broker: Broker, unknown: list[HealthFinding], patience_s: float) -> None:
    name = consumer["consumer"]
    started = consumer["worker_seen_age_s"] is not None
    try:
        partitions = broker.lag(consumer["group"], consumer["topics"])
        gaps = [gap for topic in consumer["topics"] if (gap := _left_out(broker, topic, partitions, needed=started))]
    except BothendsError as error:
        unknown.append(unreachable(name, f"the lag is unknown: {error}"))
        return
    consumer["positions_lost"] = [
        f"{one.topic}[{one.partition}]"
        for one in partitions
        if one.position >= 0 and not one.has(one.position) and not consumer["worker_alive"]
    ]
    if gaps:
        consumer["troubles"].append(
            Trouble(
                "topic_unavailable",
                f"the lag is unknown: {', '.join(gaps)}",
                "`bothends topics check` says why; `bothends topics create` makes a missing topic, and the program that fills "
                "a queue declares it. Unread messages of a deleted one are lost",
            )._asdict()
        )
        return
    lags = [(one.topic, one.unread) for one in partitions]
    consumer["lag"] = sum(lag for _, lag in lags)
    # How many workers can share the lag: a partition has one reader, a queue any number.
    consumer["lag_shares"] = sum(min(1, lag) if queue_of(topic) is None else lag for topic, lag in lags)
    try:
        _add_pace(
            consumer, patience_s, partial(_waited_s, broker, partitions), has_ages=not any(map(queue_of, consumer["topics"]))
        )
    except (PublishError, PositionLost) as error:
        unknown.append(unreachable(name, f"its next record cannot be read: {error}"))


def _add_backlog(consumer: dict[str, Any], broker: Broker, unknown: list[HealthFinding], patience_s: float) -> None:
    try:
        oldest_s = queues.backlog(consumer, broker)
    except BothendsError as error:
        unknown.append(unreachable(consumer["consumer"], f"the lag is unknown: {error}"))
        return
    if consumer["lag"] is not None or consumer.get("uncounted"):
        _add_pace(consumer, patience_s, lambda: oldest_s, has_ages=consumer["lag"] == 0)


def _add_pace(consumer: dict[str, Any], patience_s: float, oldest_s: Callable[[], float], *, has_ages: bool) -> None:
    """Adds when the backlog will be done. Finds workers that have had their time and handled nothing; the time runs from the
    first of a series of starts. Without ``has_ages``, messages may wait of which ``oldest_s`` knows nothing."""
    # Without a live worker, the recent rate does not predict when the backlog will be done.
    rate = consumer["processed_per_s"] if consumer["worker_alive"] else 0.0
    if consumer["lag"] is not None:
        consumer["drain_s"] = drain_s(consumer["lag"], 0.0, rate)
    if rate or consumer["paused"] or consumer["parked_full"]:
        return
    starts = troubles.series(consumer["start_ages_s"], patience_s)
    progress_s = math.inf if consumer["progress_age_s"] is None else consumer["progress_age_s"]
    still_s = starts[-1] if 0 < len(starts) < SEEN_MAX else progress_s  # of a longer series the first start is forgotten
    if still_s <= patience_s:
        return
    restarts = len(starts) >= troubles.STARTS_MIN and starts[0] <= troubles.RECENT_S
    if restarts and not has_ages:
        waited_s = math.inf
    else:
        waited_s = oldest_s() if consumer["worker_alive"] else 0.0
    if waited_s > patience_s:
        consumer["stalled_s"] = _rounded(min(waited_s, starts[-1] if restarts else still_s))
        consumer["stalled_starts"] = len(starts) if restarts else None


def _left_out(broker: Broker, topic: str, partitions: Sequence[Lag], *, needed: bool) -> str | None:
    """Says what the broker has left out of its answer about a topic or queue. One that is not ``needed`` yet may be missing:
    nothing waits in it, and the first start may create it."""
    answered = sum(one.topic == topic for one in partitions)
    if (queue := queue_of(topic)) is not None:
        return None if answered or not needed else f"queue {queue} is missing"
    found = broker.topic(topic)
    if answered >= max(1, found.partitions) or (found.state == "missing" and not needed):
        return None
    why = {"missing": "is missing", "denied": "is denied", "no_leader": "has a partition without a leader"}
    return f"topic {topic} " + why.get(found.state, f"has an answer for {answered} of its {found.partitions} partitions")


def _waited_s(broker: Broker, partitions: Sequence[Lag]) -> float:
    """Returns the age of the oldest next record in the partitions with the most lag. Lag alone says too little: it may be a
    record that has just come, or the marker of a Kafka transaction."""
    behind = sorted(
        (-one.unread, one.topic, one.partition, max(one.position, one.low))
        for one in partitions
        if one.unread and queue_of(one.topic) is None
    )
    records = [
        record
        for _, topic, partition, offset in behind[:_LOOKED_MAX]
        for record in broker.read(topic, partition=partition, offset=offset, max_records=1)
    ]
    return max((time.time() - record.timestamp_ms / 1000 for record in records if record.timestamp_ms > 0), default=0.0)


def _abandoned(brokers: list[Broker], declared: set[str], unknown: list[HealthFinding]) -> dict[str, int]:
    """Returns consumer groups that belong to no consumer of the application, but keep the broker from removing records."""
    found: dict[str, int] = {}
    for broker in dict.fromkeys(brokers):
        try:
            found |= broker.abandoned()
        except PublishError as error:
            unknown.append(unreachable("abandoned groups", str(error)))
    return {group: records for group, records in found.items() if group not in declared}


def outbox_status(admin: AdminSteps) -> Steps[dict[str, Any]]:
    """Returns the waiting events of one outbox by topic, its rates in and out, and its live relays.

    ``in_log_bytes`` is the write-ahead log that the slot of a ``relay_source="message"`` relay retains. The events in it
    cannot be counted, and the time until they are published is unknown. ``debezium`` is None unless Debezium publishes.
    """
    topics, counts = yield from _outbox_counts(admin)
    rate_in, rate_out = yield from _rates(admin)
    relays = yield from outbox_counts.live_relays(admin)
    slots = [
        {
            "slot": slot,
            "carries": "messages" if messages else "rows",
            "position": position,
            "active": bool(active),
            "wal_status": wal_status or "missing",
            "retained_bytes": retained,
            "temporary": temporary,
        }
        for slot, messages, position, active, wal_status, retained, temporary in (yield from outbox_counts.slots(admin))
    ]
    unread = [s["retained_bytes"] or 0 for s in slots if s["carries"] == "messages" and s["wal_status"] != "missing"]
    lost = yield from losses.of_slots(admin, _RECENT_MAX)
    debezium, late = yield from debezium_status(admin, COUNT_MAX)
    damaged = [one._asdict() for one in (yield from unreadable(admin))]
    if debezium and debezium["unconfirmed"] is not None:
        debezium = with_capped(
            debezium | {"unconfirmed": at_least(debezium["unconfirmed"], debezium["unconfirmed"] >= COUNT_MAX)}
        )
    ages = [t["oldest_age_s"] for t in topics if t["oldest_age_s"] is not None]
    return {
        **counts,
        "oldest_age_s": _rounded(max(ages, default=None)),
        "in_per_s": _rounded(rate_in),
        "out_per_s": _rounded(rate_out),
        "in_log_bytes": sum(unread) if unread else None,
        "debezium": debezium,
        "drain_s": None if unread or debezium else _rounded(drain_s(counts["waiting"], rate_in, rate_out)),
        "topics": [{**t, "oldest_age_s": _rounded(t["oldest_age_s"])} for t in topics],
        "relays": [one._replace(up_s=round(one.up_s, 1))._asdict() for one in relays],
        "troubles": troubles.present((yield from noted(admin)), [OUTBOX], 0.0 if relays else None) + late + damaged,
        "slots": slots,
        "slots_lost": [{"at": at, "slot": slot, "why": why, **detail} for at, slot, why, detail in lost[:10]],
    }


def _outbox_counts(admin: AdminSteps) -> Steps[tuple[list[dict[str, Any]], dict[str, Any]]]:
    """Returns the counts by topic, and those of the whole outbox. Once counting has stopped, any topic may have more."""
    waiting = yield from outbox_counts.waiting(admin, COUNT_MAX, SCAN_MAX)
    held = yield from outbox_counts.held(admin, COUNT_MAX)
    more_wait = sum(one.events for one in waiting) >= COUNT_MAX or not all(one.is_whole for one in waiting)
    no_held = at_least(0, sum(one.events for one in held) >= COUNT_MAX)
    zeros = {"waiting": at_least(0, more_wait), "held": no_held, "dead": no_held}
    topics: dict[str, dict[str, Any]] = {
        topic: {"topic": topic, **zeros, "waiting": at_least(count, more_wait), "oldest_age_s": _age_s(oldest)}
        for topic, count, oldest, _ in waiting
    }
    for topic, state, count, oldest in held:
        row = topics.setdefault(topic, {"topic": topic, **zeros, "oldest_age_s": None})
        row["dead" if state == "dead" else "held"] += count
        if state == "unavailable":
            row["unavailable"] = True
        if state != "dead":
            row["oldest_age_s"] = max(row["oldest_age_s"] or 0.0, _age_s(oldest) or 0.0)
    counts = {name: sum((t[name] for t in topics.values()), zero) for name, zero in zeros.items()}
    if more_wait:
        about = yield from outbox_counts.backlog(admin)
        counts["waiting"] = at_least(max(counts["waiting"], about), True)
    due, later = yield from outbox_counts.delayed(admin)
    counts |= {"at_least": more_wait, "delayed": due + later, "delayed_due": due}
    return [t for _, t in sorted(topics.items())], with_capped(counts)


def _age_s(rfc3339: str | None) -> float | None:
    """Returns the event's age by its own time, which the application's clock wrote. Only shown, never used for decisions.
    A time before 1970 counts as that year."""
    if not rfc3339:
        return None
    try:
        return max(0.0, time.time() - max(0.0, datetime.fromisoformat(rfc3339).timestamp()))
    except (ValueError, OverflowError, OSError):
        return None


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 3 if value < 10 else 1)


def _rates(admin: AdminSteps) -> Steps[tuple[float, float]]:
    out = yield from outbox_counts.recent_progress(admin, _RECENT_MAX)
    rate_out = rate_per_s([age_s for age_s, _ in out], [published for _, published in out], window_s=_WINDOW_S)
    came = yield from outbox_counts.recent_times(admin, _RECENT_MAX)
    ages = sorted(age for age in map(_age_s, came) if age is not None)
    rate_in = rate_per_s(ages, window_s=_WINDOW_S)
    if not admin.dialect.keeps_published and len(came) < _RECENT_MAX:
        rate_in = max(rate_in, rate_out)  # published rows are deleted: at least as many have come in
    return rate_in, rate_out


def consumer_status(admin: AdminSteps, only: Collection[int] | None = None) -> Steps[list[dict[str, Any]]]:
    """Returns the waiting messages and dead letters of each consumer that has ever run on this database, or of those with the
    ids ``only``.

    The lag is known only to the broker; ``read`` adds it.
    """
    found = yield from consumer_counts.states(admin, only)
    lost = yield from losses.of_topics(admin, _RECENT_MAX)
    reported = yield from noted(admin)
    rows = []
    for number, name, group, owner, paused, full, seen_age_s, former, topics, age_s in found:
        keys = yield from consumer_counts.blocked_keys(admin, number, SCAN_MAX)
        parked = yield from consumer_counts.parked(admin, number, SCAN_MAX)
        dead = yield from causes.of_consumer(admin, number)
        hours = yield from consumer_counts.hours(admin, number)
        apps = yield from applications(admin, number)
        received_types = yield from seen(admin, "received", number)
        ignored = yield from seen(admin, "ignored", number)
        stalls = yield from seen(admin, "stall", number)
        starts = yield from seen(admin, "start", number)
        progress_s = min([*received_types.values(), *ignored.values()], default=math.inf)
        states = {state: count for state, count, _ in keys}
        more_keys = sum(states.values()) >= SCAN_MAX
        rows.append(
            {
                "consumer": name,
                "group": group,
                "owner": owner,
                "paused": paused,
                "topics": topics,
                "parked_keys": at_least(sum(states.values()), more_keys),
                "held_keys": at_least(states.get("held", 0), more_keys),
                "schema_keys": at_least(states.get("schema", 0), more_keys),
                "oldest_parked_age_s": _rounded(max((age for _, _, age in keys), default=None)),
                "parked": parked,
                "parked_full": full,
                "worker_alive": seen_age_s <= WORKER_GONE_S,
                "worker_seen_age_s": _rounded(max(0.0, seen_age_s)),
                "applications": apps,
                "received_types": sorted(received_types),
                "ignored_types": [
                    {"type": type_, "age_s": _rounded(age)} for type_, age in ignored.items() if age < losses.LOST_S
                ],
                **dead,
                "key_ages_s": {state: _rounded(age) for state, _, age in keys},
                "pause": (yield from last_pause(admin, [name, *former])) if paused else None,
                "processed_per_s": _rounded((yield from _processed_per_s(admin, number))),
                "lag": None,
                "drain_s": None,
                "hours": [one._asdict() for one in hours],
                "topics_lost": [
                    {"at": at, "topic": detail["topic"]} for at, target, _, detail in lost if target in (name, *former)
                ][:10],
                "positions_lost": [],
                "idle_s": _rounded(min(age_s, progress_s)),
                "stalled_s": None,
                "stalled_by": next((error for error, age in stalls.items() if age <= WORKER_GONE_S), None),
                "stalled_starts": None,
                "exclusive": (yield from _exclusive(admin, number)),
                "progress_age_s": None if progress_s == math.inf else _rounded(progress_s),
                "start_ages_s": [_rounded(age) for age in starts.values() if age < progress_s],
                "troubles": [
                    *troubles.present(reported, [name, *former], seen_age_s),
                    *(yield from troubles.crashes(admin, number)),
                ],
            }
        )
    return [with_capped(row) for row in rows]


def _exclusive(admin: AdminSteps, consumer: int) -> Steps[list[dict[str, Any]]]:
    """Returns the crash suspects that keep all other handlers of their process waiting for their whole run."""
    return [
        {"source": source, "id": id, "worker": worker, "age_s": _rounded(max(0.0, age_s))}
        for (worker, messages), age_s in (yield from start_markers.exclusive(admin, consumer))
        for source, id in messages[:1]
    ]


def _processed_per_s(admin: AdminSteps, consumer: int) -> Steps[float]:
    """Computes what ``rate_per_s`` would from the newest inbox rows, without fetching them."""
    rows, within, oldest_s = yield from consumer_counts.recently_processed(admin, consumer, _RECENT_MAX, _WINDOW_S)
    return float(within / (max(oldest_s or 0.0, 0.001) if within == rows > 1 else _WINDOW_S))


def _never_started(name: str, consumer: Consumer, reported: Sequence[Noted]) -> dict[str, Any]:
    """Returns the numbers of a consumer that has never run on this database, in the form of ``consumer_status``."""
    return {
        "consumer": name,
        "group": name,
        "owner": consumer.owner or "",
        "paused": False,
        "topics": list(consumer.topics),
        "parked_keys": 0,
        "held_keys": 0,
        "schema_keys": 0,
        "oldest_parked_age_s": None,
        "parked": 0,
        "parked_full": False,
        "worker_alive": False,
        "worker_seen_age_s": None,
        "applications": [],
        "dead": 0,
        "fingerprints": 0,
        "oldest_dead_age_s": None,
        "processed_per_s": 0.0,
        "lag": None,
        "drain_s": None,
        "topics_lost": [],
        "hours": [],
        "positions_lost": [],
        "dead_on_hold": 0,
        "fingerprints_on_hold": 0,
        "causes": [],
        "key_ages_s": {},
        "pause": None,
        "received_types": [],
        "ignored_types": [],
        "idle_s": None,
        "stalled_s": None,
        "stalled_by": None,
        "exclusive": [],
        "progress_age_s": None,
        "start_ages_s": [],
        "stalled_starts": None,
        "troubles": troubles.present(reported, [name], None),
        "capped": [],
    }
