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
from typing import overload

from bothends.admin import bands, causes, failovers, queues, running, troubles, warnings
from bothends.admin.console import Console, Database, WrongTables
from bothends.admin.health import HealthFinding, unreachable
from bothends.admin.hooks import StatusHooks
from bothends.admin.jobs import job_status
from bothends.admin.left_behind import left_behind
from bothends.admin.status_types import (
    AppStatus,
    ConsumerNumbers,
    ConsumerStatus,
    DebeziumStatus,
    ExclusiveRun,
    LoopStatus,
    LostTopic,
    OptionalFields,
    OutboxCounts,
    OutboxNumbers,
    OutboxStatus,
    RelayStatus,
    SlotStatus,
    TopicStatus,
    UnreadOutbox,
)
from bothends.brokers.contract import Broker, Lag
from bothends.codecs.manifests import group_for
from bothends.config.urls import mask
from bothends.core.capacity import drain_s, rate_per_s
from bothends.core.capped_counts import at_least, capped_names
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
from bothends.stores.operations.audit_log import last_pause
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX
from bothends.stores.steps import Steps
from bothends.stores.troubles import OUTBOX, Noted, Trouble, noted, unreadable

__all__ = ["consumer_status", "outbox_status", "read", "unread"]

_RECENT_MAX = 1_000
_WINDOW_S = 60.0
_LOOKED_MAX = 3
_TABLES_FIX = "`bothends schema status` shows the details"


def read(console: Console, service: str | None, hooks: StatusHooks) -> AppStatus:
    """Returns ``outboxes``, ``consumers``, ``abandoned`` groups, what is ``left_behind``, ``warnings``, and what is
    ``unknown``. Consumers that only ``inbox.add`` has used are ``loops``: they have neither lag nor workers."""
    reading = _Reading(console, service, hooks)
    for one in console.app.chosen(service):
        reading.add_service(one)
    return reading.finish()


def unread(app: str, unknown: Sequence[HealthFinding]) -> AppStatus:
    """Returns a status that has only what could not be read: as findings in ``unknown``, and as lines in ``problems``."""
    return {
        "app": app,
        "outboxes": [],
        "consumers": [],
        "loops": [],
        "abandoned": {},
        "left_behind": [],
        "warnings": [],
        "unknown": [one.as_json() for one in unknown],
        "problems": [f"{one.where}: {one.what}" for one in unknown],
    }


class _Reading:
    """Collects the parts of one status, service by service. Services may share a database or a broker."""

    def __init__(self, console: Console, chosen: str | None, hooks: StatusHooks) -> None:
        self._console = console
        self._chosen = chosen
        self._hooks = hooks
        self._outboxes: list[OutboxStatus | UnreadOutbox] = []
        self._consumers: list[ConsumerStatus] = []
        self._loops: list[LoopStatus] = []
        self._left_behind: list[HealthFinding] = []
        self._warnings: list[HealthFinding] = []
        self._unknown: list[HealthFinding] = []
        self._brokers: list[Broker] = []
        self._outbox_databases: list[Database] = []
        self._consumer_databases: dict[str, Database] = {}

    def add_service(self, service: Service) -> None:
        try:
            database = self._console.database(service)
            outbox = None if database in self._outbox_databases else self._read_outbox(service, database)
            consumers = _consumers_of(self._console, service, database, self._hooks)
            self._loops += database.ask(loops(database.store.admin, service.name))
            self._add_warnings(service, database, with_outbox=outbox is not None)
        except BothendsError as error:
            self._outboxes.append({"name": service.name, "error": str(error), "wrong_tables": isinstance(error, WrongTables)})
            self._unknown.append(
                HealthFinding(service.name, str(error), _TABLES_FIX, "tables")
                if isinstance(error, WrongTables)
                else unreachable(service.name, str(error))
            )
            return
        if outbox is not None:
            self._outbox_databases.append(database)
            self._outboxes.append(outbox)
        broker = self._answering_broker(service) if any(consumer["topics"] for consumer in consumers) else None
        for consumer in consumers:
            self._add_consumer(consumer, database, broker)

    def finish(self) -> AppStatus:
        console = self._console
        placed = [(consumer, self._consumer_databases[consumer["consumer"]]) for consumer in self._consumers]
        for where, what in self._hooks.add_troubles(console, placed, self._outbox_databases).items():
            self._unknown.append(unreachable(where, what))
        names = {name for consumer in console.app.declared() for name in console.names(consumer)}
        names |= {consumer["group"] for consumer in self._consumers if consumer["consumer"] in names}
        names |= set(map(group_for, names))
        abandoned = _abandoned(self._brokers, names, self._unknown)
        return {
            **unread(console.app.name, self._unknown),
            "outboxes": self._outboxes,
            "consumers": self._consumers,
            "loops": self._loops,
            "abandoned": abandoned,
            "left_behind": [one.as_json() for one in self._left_behind],
            "warnings": [one.as_json() for one in self._warnings],
        }

    def _read_outbox(self, service: Service, database: Database) -> OutboxStatus:
        """Also notes what is left behind in its database."""
        outbox = database.ask(outbox_status(database.store.admin))
        outbox["troubles"] += map(troubles.as_json, failovers.losses(self._console, service, database, self._unknown))
        namesakes, strangers = _left_in(self._console, database, self._chosen)
        self._left_behind += namesakes
        self._warnings += strangers
        return {"name": service.name, "database": mask(database.store.url), **outbox}

    def _add_warnings(self, service: Service, database: Database, *, with_outbox: bool) -> None:
        app = self._console.app
        ours = {name: app.full_name(one) for one in app.declared(service.name) for name in self._console.names(one)}
        places = {**ours, service.name: service.name} | ({OUTBOX: f"outbox {service.name}"} if with_outbox else {})
        self._warnings += database.ask(warnings.stored(database.store.admin, places))
        self._warnings += warnings.declared(app.settings[service.name].group_prefix, app.declared(service.name))

    def _answering_broker(self, service: Service) -> Broker | None:
        """Notes a broker that does not answer, once."""
        if (broker := self._console.broker_or_none(service)) is not None:
            self._brokers.append(broker)
            return broker
        url = mask(self._console.app.settings[service.name].broker_url or "")
        silent = f"the broker {url or '(none configured)'} does not answer, so the lag is unknown"
        if all(said.what != silent for said in self._unknown):
            self._unknown.append(unreachable(service.name, silent))
        return None

    def _add_consumer(self, consumer: ConsumerStatus, database: Database, broker: Broker | None) -> None:
        declared = self._console.declared(consumer["consumer"]) if consumer["declared"] else None
        if declared is not None:
            consumer["runbook"] = declared.runbook
            consumer["never_received_types"] = sorted(set(declared.handlers) - set(consumer["received_types"]))
        if not consumer["topics"]:
            consumer |= {"lag": 0, "lag_shares": 0, "drain_s": 0.0}
        elif broker is not None:
            add_from_broker(consumer, declared, database, broker, self._unknown)
        self._consumers.append(consumer)
        self._consumer_databases[consumer["consumer"]] = database


def _left_in(console: Console, database: Database, service: str | None) -> tuple[list[HealthFinding], list[HealthFinding]]:
    """Leaves out the rows of this application's services that have another URL. It may lead to this database with another
    role, or to a copy that has taken their messages along."""
    rows = console.owned(database)
    ours = tuple(map(console.prefix, console.app.services))
    others = [row for row, owner, _ in rows if owner is None and not row.name.startswith(ours)]
    return database.ask(left_behind(database.store.admin, others, console.started(database, service))) if others else ([], [])


def _consumers_of(console: Console, service: Service, database: Database, hooks: StatusHooks) -> list[ConsumerStatus]:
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
    consumers = []
    for row, declared in found:
        consumers.append(consumer := _with_declaration(row, declared, database))
        hooks.add_numbers(consumer, database, declared, has_positions=console.has_positions(service))
    running.add_to_status(console, database, dict(own), consumers)
    return consumers


def _with_declaration(row: ConsumerNumbers, declared: Consumer | None, database: Database) -> ConsumerStatus:
    """Adds what follows from the code. The fields that are filled in later get their places in the JSON here."""
    admin = database.store.admin
    job: OptionalFields = {}
    if declared is not None and declared.fed_by_service:
        row["applications"] = one_of_each_name(row["applications"])
    if declared is not None and declared.schedule is not None:
        job["job"] = database.ask(job_status(admin, row["consumer"], declared.schedule))
    elif declared is not None and (others := [topic for topic in declared.topics if topic not in row["topics"]]):
        # The row has the topics of the worker that started last, which may have been one of an earlier release.
        read = database.ask(consumer_counts.topics_ever_read(admin, row["group"])) if row["topics"] else others
        row["topics"] += [topic for topic in others if topic in read]
    return {
        **row,
        "declared": declared is not None,
        **job,
        "verified": [],
        "not_verified": [],
        "has_effects": declared is not None and any(handler.effects for handler in declared.handlers.values()),
        "running": 0,
        "long_runs": [],
        "runbook": None,
        "never_received_types": [],
    }


def loops(admin: AdminSteps, service: str) -> Steps[list[LoopStatus]]:
    """Returns the service's consumers that only ``inbox.add`` has used."""
    found: list[LoopStatus] = []
    for row in sorted((yield from recorded(admin.table)), key=lambda one: one.name):
        if row.loop and row.name.startswith(f"{service}."):
            found.append({"consumer": row.name, "processed_per_s": _rounded((yield from _processed_per_s(admin, row.id)))})
    return found


def add_from_broker(
    consumer: ConsumerStatus, declared: Consumer | None, database: Database, broker: Broker, unknown: list[HealthFinding]
) -> None:
    """Adds the lag of a consumer with topics, and what follows from it. Adds to ``unknown`` what the broker does not tell."""
    add = _add_lag if broker.features.positions else _add_backlog
    add(consumer, broker, unknown, STALLED_S + (declared.timeout_s if declared is not None else 0))
    if declared is None:
        _advise_forgetting(consumer)
    elif declared.bands:
        _add_bands(consumer, declared, database, broker, unknown)


def _advise_forgetting(consumer: ConsumerStatus) -> None:
    """No command of this application creates the topics and queues of a consumer that it does not declare."""
    for trouble in consumer["troubles"]:
        if trouble["kind"] == "topic_unavailable":
            trouble["fix"] = (
                f"this application does not declare it. If it was removed, `bothends consumers forget {consumer['consumer']}`; "
                "else check its topics in the application that does"
            )


def _add_bands(
    consumer: ConsumerStatus, declared: Consumer, database: Database, broker: Broker, unknown: list[HealthFinding]
) -> None:
    try:
        topics = database.ask(bands.unread(database.store.admin, consumer, declared))
        consumer["troubles"] += map(troubles.as_json, bands.left_in(broker, consumer["group"], topics))
        if consumer["lag"] and broker.features.positions and not topics and not consumer["positions_lost"]:
            starving = bands.starving(broker, consumer["group"], declared, partial(_waited_s, broker))
            consumer["troubles"] += map(troubles.as_json, starving)
    except BothendsError as error:
        unknown.append(unreachable(consumer["consumer"], f"what waits in its bands of priority is unknown: {error}"))


def _add_lag(consumer: ConsumerStatus, broker: Broker, unknown: list[HealthFinding], patience_s: float) -> None:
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
        trouble = Trouble(
            "topic_unavailable",
            f"the lag is unknown: {', '.join(gaps)}",
            "`bothends topics check` says why; `bothends topics create` makes a missing topic, and the program that fills "
            "a queue declares it. Unread messages of a deleted one are lost",
        )
        consumer["troubles"].append(troubles.as_json(trouble))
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


def _add_backlog(consumer: ConsumerStatus, broker: Broker, unknown: list[HealthFinding], patience_s: float) -> None:
    try:
        oldest_s = queues.backlog(consumer, broker)
    except BothendsError as error:
        unknown.append(unreachable(consumer["consumer"], f"the lag is unknown: {error}"))
        return
    if consumer["lag"] is not None or consumer.get("uncounted"):
        _add_pace(consumer, patience_s, lambda: oldest_s, has_ages=consumer["lag"] == 0)


def _add_pace(consumer: ConsumerStatus, patience_s: float, oldest_s: Callable[[], float], *, has_ages: bool) -> None:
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


def outbox_status(admin: AdminSteps) -> Steps[OutboxNumbers]:
    """Returns the waiting events of one outbox by topic, its rates in and out, and its live relays.

    ``in_log_bytes`` is the write-ahead log that the slot of a ``relay_source="message"`` relay retains. The events in it
    cannot be counted, and the time until they are published is unknown. ``debezium`` is None unless Debezium publishes.
    """
    topics, counts = yield from _count_events(admin)
    rate_in, rate_out = yield from _rates(admin)
    relays = yield from outbox_counts.live_relays(admin)
    slots = [_slot(one) for one in (yield from outbox_counts.slots(admin))]
    in_log = [one["retained_bytes"] or 0 for one in slots if one["carries"] == "messages" and one["wal_status"] != "missing"]
    lost = yield from losses.of_slots(admin, _RECENT_MAX)
    debezium, late = yield from debezium_status(admin, COUNT_MAX)
    damaged = yield from unreadable(admin)
    present = troubles.present((yield from noted(admin)), [OUTBOX], 0.0 if relays else None)
    ages = [one["oldest_age_s"] for one in topics if one["oldest_age_s"] is not None]
    return {
        **counts,
        "oldest_age_s": _rounded(max(ages, default=None)),
        "in_per_s": _rounded(rate_in),
        "out_per_s": _rounded(rate_out),
        "in_log_bytes": sum(in_log) if in_log else None,
        "debezium": _debezium(debezium["unconfirmed"]) if debezium else None,
        "drain_s": None if in_log or debezium else _rounded(drain_s(counts["waiting"], rate_in, rate_out)),
        "topics": [{**one, "oldest_age_s": _rounded(one["oldest_age_s"])} for one in topics],
        "relays": [_relay(one) for one in relays],
        "troubles": [*present, *map(troubles.as_json, [*late, *damaged])],
        "slots": slots,
        "slots_lost": [
            {"at": at, "slot": slot, "why": why, "after": detail["after"], "until": detail["until"]}
            for at, slot, why, detail in lost[:10]
        ],
    }


def _relay(relay: outbox_counts.LiveRelay) -> RelayStatus:
    return {
        "name": relay.name,
        "host": relay.host,
        "pid": relay.pid,
        "state": relay.state,
        "detail": relay.detail,
        "wants": relay.wants,
        "source": relay.source,
        "reason": relay.reason,
        "up_s": round(relay.up_s, 1),
        "lanes": relay.lanes,
    }


def _slot(slot: outbox_counts.Slot) -> SlotStatus:
    return {
        "slot": slot.name,
        "carries": "messages" if slot.carries_messages else "rows",
        "position": slot.position,
        "active": bool(slot.active),
        "wal_status": slot.wal_status or "missing",
        "retained_bytes": slot.retained_bytes,
        "temporary": slot.temporary,
    }


def _debezium(unconfirmed: int | None) -> DebeziumStatus:
    found: DebeziumStatus = {"unconfirmed": None}
    if unconfirmed is not None:
        found["unconfirmed"] = at_least(unconfirmed, unconfirmed >= COUNT_MAX)
        found["capped"] = capped_names(found)
    return found


def _count_events(admin: AdminSteps) -> Steps[tuple[list[TopicStatus], OutboxCounts]]:
    """Returns the counts by topic, and those of the whole outbox. Once counting has stopped, any topic may have more."""
    waiting = yield from outbox_counts.waiting(admin, COUNT_MAX, SCAN_MAX)
    held = yield from outbox_counts.held(admin, COUNT_MAX)
    more_wait = sum(one.events for one in waiting) >= COUNT_MAX or not all(one.is_whole for one in waiting)
    no_held = at_least(0, sum(one.events for one in held) >= COUNT_MAX)

    def topic_with(name: str, events: int, age_s: float | None) -> TopicStatus:
        return {"topic": name, "waiting": at_least(events, more_wait), "held": no_held, "dead": no_held, "oldest_age_s": age_s}

    topics = {one.topic: topic_with(one.topic, one.events, _age_s(one.oldest)) for one in waiting}
    for topic, state, count, oldest in held:
        row = topics.setdefault(topic, topic_with(topic, 0, None))
        if state == "dead":
            row["dead"] += count
            continue
        row["held"] += count
        row["oldest_age_s"] = max(row["oldest_age_s"] or 0.0, _age_s(oldest) or 0.0)
        if state == "unavailable":
            row["unavailable"] = True
    total = sum(one.events for one in waiting)
    if more_wait:
        total = max(total, (yield from outbox_counts.backlog(admin)))
    due, later = yield from outbox_counts.delayed(admin)
    counts: OutboxCounts = {
        "waiting": at_least(total, more_wait),
        "held": sum((one["held"] for one in topics.values()), no_held),
        "dead": sum((one["dead"] for one in topics.values()), no_held),
        "at_least": more_wait,
        "delayed": due + later,
        "delayed_due": due,
        "capped": [],
    }
    counts["capped"] = capped_names(counts)
    return [topics[name] for name in sorted(topics)], counts


def _age_s(rfc3339: str | None) -> float | None:
    """Returns the event's age by its own time, which the application's clock wrote. Only shown, never used for decisions.
    A time before 1970 counts as that year."""
    if not rfc3339:
        return None
    try:
        return max(0.0, time.time() - max(0.0, datetime.fromisoformat(rfc3339).timestamp()))
    except (ValueError, OverflowError, OSError):
        return None


@overload
def _rounded(value: float) -> float: ...
@overload
def _rounded(value: None) -> None: ...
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


def consumer_status(admin: AdminSteps, only: Collection[int] | None = None) -> Steps[list[ConsumerNumbers]]:
    """Returns the waiting messages and dead letters of each consumer that has ever run on this database, or of those with the
    ids ``only``.

    The lag is known only to the broker; ``read`` adds it.
    """
    found = yield from consumer_counts.states(admin, only)
    lost = yield from losses.of_topics(admin, _RECENT_MAX)
    reported = yield from noted(admin)
    rows = []
    for row in found:
        rows.append((yield from _numbers_of(admin, row, lost, reported)))
    return rows


def _numbers_of(
    admin: AdminSteps, row: consumer_counts.ConsumerState, lost: Sequence[losses.Loss], reported: Sequence[Noted]
) -> Steps[ConsumerNumbers]:
    names = [row.name, *row.former]
    keys = yield from consumer_counts.blocked_keys(admin, row.id, SCAN_MAX)
    parked = yield from consumer_counts.parked(admin, row.id, SCAN_MAX)
    dead = yield from causes.of_consumer(admin, row.id)
    hours = yield from consumer_counts.hours(admin, row.id)
    apps = yield from applications(admin, row.id)
    received_types = yield from seen(admin, "received", row.id)
    ignored = yield from seen(admin, "ignored", row.id)
    stalls = yield from seen(admin, "stall", row.id)
    starts = yield from seen(admin, "start", row.id)
    progress_s = min([*received_types.values(), *ignored.values()], default=math.inf)
    states = {state: count for state, count, _ in keys}
    more_keys = sum(states.values()) >= SCAN_MAX
    numbers: ConsumerNumbers = {
        "consumer": row.name,
        "group": row.group,
        "owner": row.owner,
        "paused": row.paused,
        "topics": row.topics,
        "parked_keys": at_least(sum(states.values()), more_keys),
        "held_keys": at_least(states.get("held", 0), more_keys),
        "schema_keys": at_least(states.get("schema", 0), more_keys),
        "oldest_parked_age_s": _rounded(max((age for _, _, age in keys), default=None)),
        "parked": parked,
        "parked_full": row.parked_full,
        "worker_alive": row.seen_age_s <= WORKER_GONE_S,
        "worker_seen_age_s": _rounded(max(0.0, row.seen_age_s)),
        "applications": apps,
        "received_types": sorted(received_types),
        "ignored_types": [{"type": type_, "age_s": _rounded(age)} for type_, age in ignored.items() if age < losses.LOST_S],
        **dead,
        "key_ages_s": {state: _rounded(age) for state, _, age in keys},
        "pause": (yield from last_pause(admin, names)) if row.paused else None,
        "processed_per_s": _rounded((yield from _processed_per_s(admin, row.id))),
        "lag": None,
        "drain_s": None,
        "hours": [
            {"hour": one.hour, "handled": one.handled, "copies": one.copies, "redelivered": one.redelivered} for one in hours
        ],
        "topics_lost": [LostTopic(at=at, topic=detail["topic"]) for at, target, _, detail in lost if target in names][:10],
        "positions_lost": [],
        "idle_s": _rounded(min(row.started_age_s, progress_s)),
        "stalled_s": None,
        "stalled_by": next((error for error, age in stalls.items() if age <= WORKER_GONE_S), None),
        "stalled_starts": None,
        "exclusive": (yield from _exclusive(admin, row.id)),
        "progress_age_s": None if progress_s == math.inf else _rounded(progress_s),
        "start_ages_s": [_rounded(age) for age in starts.values() if age < progress_s],
        "troubles": [
            *troubles.present(reported, names, row.seen_age_s),
            *(yield from troubles.crashes(admin, row.id)),
        ],
        "capped": [],
    }
    numbers["capped"] = capped_names(numbers)
    return numbers


def _exclusive(admin: AdminSteps, consumer: int) -> Steps[list[ExclusiveRun]]:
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


def _never_started(name: str, consumer: Consumer, reported: Sequence[Noted]) -> ConsumerNumbers:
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
