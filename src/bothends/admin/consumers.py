"""Lists, pauses, resumes and forgets consumers."""

import uuid
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from bothends.admin import replays
from bothends.admin.console import AdminSession
from bothends.admin.last_position import last_position
from bothends.admin.left_behind import REMEDY, describe_owed, is_replaced
from bothends.core import consequences
from bothends.core.display import amount
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import ConfigError, PublishError
from bothends.service import Service
from bothends.service.rules import GAP_PATIENCE_MAX
from bothends.stores import coverage
from bothends.stores.carried_over import carried
from bothends.stores.celery_calls.discarding import end_calls_of_consumer
from bothends.stores.common.sequences import wait_longer
from bothends.stores.consumers import WORKER_GONE_S, StoredConsumer, functions_of, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_rows
from bothends.stores.operations.audit_log import last_pause
from bothends.stores.operations.consumer_rows import FutureWorkCountKey, count_rows_by_kind
from bothends.stores.outages import outage_rows
from bothends.stores.steps import Steps

__all__ = [
    "count_rows_by_kind",
    "consumers",
    "describe_return",
    "detach",
    "forget",
    "forgettable",
    "of_worker",
    "set_paused",
    "unhandled_work",
    "unread_retries",
    "workers",
]


def consumers(admin: AdminSteps, services: Sequence[str], names: Collection[str] = ()) -> Steps[list[dict[str, Any]]]:
    """Returns the consumers of these services, or with these names, that have run on this database. Only workers count
    ``processed``: it is None for a consumer that only ``inbox.add`` has used."""
    return [
        row._asdict() | {"processed": None if row.topics == "[]" and not row.start else row.processed}
        for row in (yield from consumer_rows.every(admin))
        if row.service in services or row.consumer in names
    ]


def workers(admin: AdminSteps, name: str) -> Steps[list[dict[str, Any]]]:
    """Returns the live workers of a consumer, with the seconds since the last report of each."""
    ages = yield from seen(admin, "worker", (yield from consumer_row(admin, name)).id)
    return [{"worker": worker, "age_s": round(age_s, 1)} for worker, age_s in sorted(ages.items()) if age_s <= WORKER_GONE_S]


def of_worker(console: AdminSession, name: str) -> tuple[Service, str]:
    """Returns the service and the full name of a consumer that workers run. Raises ConfigError for a consumer that only
    ``inbox.add`` has used."""
    service, full = console.consumer(name)
    if console.loop(service, full) is not None:
        raise ConfigError(
            f"no worker has run {full}, only inbox.add has used it; stop, start or rewind the program that calls inbox.add"
        )
    return service, full


def set_paused(admin: AdminSteps, name: str, paused: bool, actor: AuditActor) -> Steps[bool]:
    """Pauses or resumes a consumer. Resuming also makes its open circuits probe at once. Returns False, and writes no audit
    row, if nothing has changed."""
    row = yield from consumer_row(admin, name)
    if not paused:
        yield from replays.refuse_if_unfinished(admin, row)
    is_switched = yield from consumer_rows.set_paused(admin, row.id, paused)
    probes = not paused and (yield from outage_rows.probe_now(admin, row.id))
    if not (is_switched or probes):
        return False
    # A missing version could not arrive during the pause, so the messages that wait for one get that much more time.
    if is_switched and not paused and (pause := (yield from last_pause(admin, row.names))):
        yield from wait_longer(admin, row.id, max(0.0, float(pause["age_s"])), GAP_PATIENCE_MAX.total_seconds())
    yield from audit(admin, actor, "consumers pause" if paused else "consumers resume", name, {})
    return True


def detach(admin: AdminSteps, name: str, actor: AuditActor) -> Steps[None]:
    """Gives a copied database a new identity, since the consumer groups belong to the original."""
    yield from consumer_rows.change_identity(admin, uuid.uuid4().hex[:16])
    yield from audit(admin, actor, "consumers detach", name, {})


def unread_retries(console: AdminSession, service: Service, row: StoredConsumer) -> dict[str, int | None]:
    """Returns ``{"retries": count}``: the records in the consumer's legacy retry topics (release ``deacb9c``) that no worker
    has read or taken over. The count is None if the broker cannot be asked. Returns an empty dict if there are no such
    topics."""
    database = console.database(service)
    note = database.ask(carried(database.store.admin, row))
    if note is None or note.done or not (topics := note.retry_topics()):
        return {}
    try:
        broker = console.answering_broker(service)
        lags = broker.lag(note.group, existing) if (existing := list(broker.topic_ids(topics))) else []
    except ConfigError, PublishError:
        return {"retries": None}
    unread = 0
    for lag in lags:
        taken_over = note.positions.get(f"{lag.topic}:{lag.partition}", -1)
        unread += lag._replace(position=max(lag.position, taken_over)).unread
    return {"retries": unread}


def unhandled_work(name: str, counts: Mapping[str, int | None], owed: Mapping[FutureWorkCountKey, int]) -> str | None:
    """Returns the reason to refuse ``forget`` if the consumer has messages that would then never be handled, and otherwise
    None."""
    if (retries := counts.get("retries", 0)) != 0:
        return (
            f"{name} has {'an unknown number of' if retries is None else retries} unread messages in its retry topics, which "
            "would never be handled; start one of its workers, which takes over these messages, or add --unhandled"
        )
    if (queued := counts.get("queued", 0)) != 0:
        return (
            f"{name} has {'an unknown number of' if queued is None else queued} messages in its queues, which would be "
            "deleted; let one of its workers handle them, or add --unhandled"
        )
    if lost := counts.get("missing"):
        return (
            f"{name} is missing {amount(lost, 'event')}, which would never be handled; `bothends missing list` lists them: "
            "resend them for another consumer, or add --unhandled"
        )
    if counts["parked"] or counts["dead"]:
        return (
            f"{name} has {amount(counts['parked'] or 0, 'parked message')} and "
            f"{amount(counts['dead'] or 0, 'open dead letter')}, which would never be handled. If another consumer takes over "
            f"this work, declare that consumer with aliases=[{name!r}]; otherwise discard the messages (`bothends dead "
            f"discard ID --consumer {name}`), or add --unhandled"
        )
    if owed:
        return (
            f"{name} still has pending work that no declared consumer would handle: {describe_owed(owed)}; {REMEDY}. If "
            "another application handles the work, or to abandon it, add --unhandled"
        )
    return None


def describe_return(
    console: AdminSession, service: Service, name: str, row: StoredConsumer | None, *, has_foreign_group: bool
) -> str:
    """Describes what would be repeated or missed if a consumer came back after it was forgotten. ``row`` is None for a consumer
    group that only the broker knows."""
    if row is None:
        return f"if a consumer uses the group {name} again, it has no position, and the broker may have removed unread events"
    if row.loop:
        return f"if code still calls inbox.add with the name {name}, duplicates will take effect again"
    returns = f"if a later release declares {name} again, as after a rollback,"
    if not row.topics:
        return f"{returns} it counts as a new job, and its scheduled times in between are skipped"
    if not console.has_positions(service):
        return (
            f"{returns} it misses the events that were published in between, and its empty inbox does not recognise "
            "duplicates of earlier ones"
        )
    if has_foreign_group:
        return f"{returns} it has an empty inbox and no position of its own, so it can handle old events a second time"
    database = console.database(service)
    admin = database.store.admin
    broker = console.broker_or_none(service)
    if broker is not None and (unknown := last_position(database, broker, row).unknown):
        return f"{returns} it must set start=, because its position in {unknown[0]!r} is no longer known"
    parts = [
        f"{returns} it continues where it stopped, as far as the broker still retains the events",
        "With start=, it begins there instead, and its empty inbox lets it handle old events a second time",
    ]
    counts = database.ask(count_rows_by_kind(admin, row.id))
    if counts["parked"] or counts["dead"] or counts.get("sagas"):
        parts.append("Its parked messages, dead letters and saga instances do not come back")
    if database.ask(consumer_rows.has_versions(admin, row.id)):
        parts.append(
            "The versions of sequence= are deleted, so each entity's next event waits for a gap that `bothends keys advance` "
            f"closes ({consequences.ADVANCE})"
        )
    return ". ".join(parts)


def forget(admin: AdminSteps, name: str, actor: AuditActor, *, unhandled: bool = False) -> Steps[None]:
    """Marks a consumer as forgotten. It can then no longer be found by name, and ``purge_forgotten`` removes its rows.

    Events that it emitted and audit rows stay. Raises OperatorCommandRefused if it has parked messages or open dead letters,
    unless ``unhandled`` is true.
    """
    row = yield from consumer_row(admin, name)
    counts = yield from count_rows_by_kind(admin, row.id)
    if not unhandled and (refusal := unhandled_work(row.name, counts, {})):
        raise OperatorCommandRefused(refusal)
    if row.handled and row.topics:
        types = [*(yield from functions_of(admin, row.id)), *(yield from seen(admin, "received", row.id))]
        yield from coverage.note_retired(admin, types)
    yield from end_calls_of_consumer(admin, row.id)
    yield from consumer_rows.mark_forgotten(admin, row.id)
    yield from audit(admin, actor, "consumers forget", row.name, {"group": row.group, **counts})


def forgettable(console: AdminSession, name: str) -> tuple[Service, StoredConsumer | None]:
    """Looks up a consumer that an operator wants to forget. Returns its service and its record; the record is None for a
    consumer group that only the broker knows.

    Raises ConfigError if there is no such consumer or group, if the code still declares it, or if another application may.
    """
    for service in console.app.services:
        full = console.app.settings[service.name].group_prefix + name
        row = console.recorded(service, name, full)
        if row is not None and row.service != service.name:
            continue
        names = row.names if row is not None and not row.loop else {name, full}
        if any(names.intersection(console.names(consumer)) for consumer in service.consumers.values()):
            raise _still_declared(console, name)
        if row is not None or (console.app.settings[service.name].broker_url and name in console.broker(service).abandoned()):
            return service, row
    if (renamed := _of_renamed_service(console, name)) is not None:
        return renamed
    console.consumer(name)  # raises an error that lists the consumers
    raise ConfigError(f"no consumer {name!r}")


def _of_renamed_service(console: AdminSession, name: str) -> tuple[Service, StoredConsumer] | None:
    """Finds a stored consumer whose service is not part of the application, as after renaming a service. Raises ConfigError
    unless one of the application's consumers has replaced it."""
    service_names = {service.name for service in console.app.services}
    for service in console.app.services:
        row = console.recorded(service, name)
        database = console.database(service)
        if row is None or row.loop or not row.service or row.service in service_names:
            continue
        if console.declares(database, name):
            raise _still_declared(console, name)
        for successor in console.app.services:
            if database.ask(is_replaced(database.store.admin, row, console.started(database, successor.name))):
                return successor, row
        raise ConfigError(
            f"{name} belongs to a service that is not in {console.app.name}, and may be part of another application; if that "
            f"service was removed permanently, point --app at a module that declares only Service({row.service!r}), with the "
            "same database and broker"
        )
    return None


def _still_declared(console: AdminSession, name: str) -> ConfigError:
    return ConfigError(f"{name} is declared in {console.app.name}, and would lose its inbox: remove it from the code first")
