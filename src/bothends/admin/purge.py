"""Removes rows older than their retention, in batches small enough not to disturb other transactions.

Only processed inbox rows are removed; the rows of parked, dead and discarded messages stay. A row's age is measured up to the
consumer's last activity before the grace period, not up to now. So after a long outage the inbox still recognises messages that
the broker delivers again. The age is also not measured beyond an event that is missing or not yet verified, since a resent copy
could otherwise not be proven new. Several processes may purge at once, since each skips rows that another has locked.

The records of external calls stay for as long as their message can come again: at least for the inbox's retention, also if the
message has no inbox row. Only a process that declares the consumer knows that retention, so no other process removes them.

Services may share the tables. Each purges its own rows by its own retention. Rows that belong to none of them, such as audit
rows, stay for the longest retention. So each service records its retention in the database.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from bothends.base.config.settings import Settings
from bothends.engine.repairs.inbox_retention import inbox_cutoff_s, note_purge
from bothends.service import Service
from bothends.service.application import LoadedApplication
from bothends.stores.common import tasks
from bothends.stores.connection import Connection
from bothends.stores.consumers import by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.lost_events import kept_events
from bothends.stores.lost_events.received_manifests import unsettled_s
from bothends.stores.operations import purge_rows
from bothends.stores.operations.purge_rows import ServiceRetentionPeriods
from bothends.stores.sagas import operations
from bothends.stores.steps import Steps, run
from bothends.stores.timers import scheduled_rows
from bothends.stores.transactions import in_transaction

_DAY_S = 86_400.0
_BATCH_FIRST, _BATCH_MIN, _BATCH_MAX = 200, 20, 2_000
_SLOW_S, _QUICK_S = 0.25, 0.05
_PAGES_AT_ONCE = 20
"""A page of kept events may be megabytes large, so the usual batch size is divided by this number for them."""
_UNSETTLED_MAX_S = 30 * 86_400.0
"""The maximum number of seconds for which a missing event delays the purge of its consumer's inbox."""
_LOST_S = 90 * 86_400.0
"""Seconds after which the call of a task is taken as lost if no inbox knows it."""
_Delete = Callable[[int], Steps[int]]
"""A step function that deletes up to the given number of rows, and returns how many it has deleted."""


def retentions_sharing_tables(app: LoadedApplication, service: Service) -> list[ServiceRetentionPeriods]:
    """Returns the retention of each service of the application that uses the same tables as ``service``, itself included."""
    place = app.settings[service.name].database_url, service.schema
    return [
        ServiceRetentionPeriods(
            other.name, other.source, settings.history_keep_days * _DAY_S, settings.given_id_keep_days * _DAY_S
        )
        for other in app.services
        if ((settings := app.settings[other.name]).database_url, other.schema) == place
    ]


def record(admin: AdminSteps, ours: Sequence[ServiceRetentionPeriods]) -> Steps[dict[str, ServiceRetentionPeriods]]:
    """Stores the retentions in ``ours``, and returns the stored retentions of all services by name. Runs in the caller's
    transaction. Raises ConfigError for a row that cannot be read, since it may have the longest retention."""
    stored = yield from purge_rows.stored_retentions(admin)
    for retention in sorted(ours):
        if stored.get(retention.service) != retention:
            yield from purge_rows.save_retentions(admin, retention)
            stored[retention.service] = retention
    return stored


def _always() -> bool:
    return True


@dataclass(slots=True)
class PurgeStatistics:
    """Counts of removed rows, and the duration of the longest transaction in seconds."""

    rows: Counter[str] = field(default_factory=Counter)
    longest_s: float = 0.0


def with_old_rows(admin: AdminSteps, keeps: Mapping[str, float | None], grace_s: float) -> Steps[dict[str, float | None]]:
    """Returns ``keeps``, the inbox retentions by consumer, without the consumers that have nothing to purge. Uses one statement
    for all of them. Runs outside a transaction."""
    ages = yield from purge_rows.inbox_ages(admin, keeps, grace_s)
    young = {
        name
        for name, oldest_s, last_s, has_dropped in ages
        if not has_dropped and (last_s is None or (keep_s := keeps[name]) is None or oldest_s < last_s + keep_s)
    }
    return {name: keep_s for name, keep_s in keeps.items() if name not in young}


def purge(
    connection: Connection,
    admin: AdminSteps,
    keeps: Mapping[str, float | None],
    settings: Settings,
    *,
    retentions: Sequence[ServiceRetentionPeriods],
    purged: PurgeStatistics,
    inboxes: Container[str] | None = None,
    history: bool = True,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Purges one service's expired rows: inboxes, caller-supplied event ids, and history. ``keeps`` maps each consumer's full
    name to its result of ``keep_of``. ``retentions`` is the result of ``retentions_sharing_tables``. If ``inboxes`` is given,
    only the inboxes of those consumers are purged."""
    known = run(recorded(admin.table), connection)

    def remove(what: str, delete: _Delete) -> None:
        _batches(connection, admin, what, purged, keep_going, delete)

    remove("results of tasks", partial(purge_rows.delete_task_results, admin))
    # This check reads inbox rows, so it must run before the inbox is purged.
    _batches(connection, admin, "", PurgeStatistics(), keep_going, partial(tasks.check_due, admin, lost_s=_LOST_S))
    old = {name: keep_s for name, keep_s in keeps.items() if inboxes is None or name in inboxes}
    sagas = run(operations.find_consumers(admin), connection) if old else set()
    for name, keep_s in old.items():
        if keep_s is not None and (row := by_name(known, name)) is not None:
            grace_s = settings.purge_grace_s
            purge_inbox(connection, admin, row.id, name, keep_s, grace_s=grace_s, purged=purged, keep_going=keep_going)
            remove("dropped events", partial(purge_rows.delete_dropped, admin, consumer=row.id))
            if row.id in sagas:
                topics = run(purge_rows.unsettled_topics(admin, row.id), connection).union(row.topics)
                remove("sagas", partial(purge_rows.delete_sagas, admin, consumer=row.id, topics=topics))
    remove("expired inbox rows", partial(purge_rows.delete_expired_inbox_rows, admin))
    purge_kept(connection, admin, purged=purged, keep_going=keep_going)
    purged.rows["outbox tables"] += sum(name.startswith("outbox") for name in run(admin.free_outbox(), connection))
    _batches(connection, admin, "", PurgeStatistics(), keep_going, partial(scheduled_rows.delete_withdrawn, admin))
    stored = in_transaction(connection, partial(record, admin, retentions))
    own = stored[settings.service]
    all_retentions = list(stored.values())
    # A service that has not stored its retention yet may have the longest.
    all_stored = all(consumer.service in stored for consumer in known if consumer.service)
    same_source = [retention for retention in all_retentions if retention.source == own.source]

    for source, sharing in [(own.source, same_source), *([(None, all_retentions)] if all_stored else [])]:
        given_ids_s = max(retention.given_ids_s for retention in sharing)
        purge_given_ids(connection, admin, given_ids_s, source=source, purged=purged, keep_going=keep_going)
        if history:
            history_s = max(retention.history_s for retention in sharing)
            remove("requests", partial(purge_rows.delete_requests, admin, keep_s=history_s, source=source))
    if history:
        remove("dead letters", partial(purge_rows.delete_dead_letters, admin, keep_s=own.history_s, service=own.service))
        numbered = {row.id: keep_s for name, keep_s in keeps.items() if (row := by_name(known, name)) is not None}
        purge_calls(connection, admin, numbered, own.history_s, purged=purged, keep_going=keep_going)
        remove("probes", partial(purge_rows.delete_probes, admin, keep_s=own.history_s, service=own.service))
        longest_s = max(retention.history_s for retention in all_retentions) if all_stored else None
        purge_history(connection, admin, longest_s, purged=purged, keep_going=keep_going)


def purge_inbox(
    connection: Connection,
    admin: AdminSteps,
    consumer: int,
    name: str,
    keep_s: float,
    *,
    grace_s: float,
    purged: PurgeStatistics,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes a consumer's processed rows older than ``keep_s``, until none is left or ``keep_going()`` returns False."""
    grace_s = max(grace_s, run(unsettled_s(admin, consumer, _UNSETTLED_MAX_S), connection))
    cutoff_s = run(inbox_cutoff_s(admin, consumer, keep_s, grace_s), connection)
    if cutoff_s is None:
        return
    began = time.monotonic()
    run(note_purge(admin, consumer, cutoff_s, keep_s), connection)

    # Increase the cutoff age as time passes. Otherwise a long purge would delete rows newer than the time recorded above.
    def batch(limit: int) -> Steps[int]:
        return purge_rows.delete_inbox_rows(admin, limit, consumer=consumer, cutoff_s=cutoff_s + time.monotonic() - began)

    _batches(connection, admin, f"inbox {name}", purged, keep_going, batch)


def purge_calls(
    connection: Connection,
    admin: AdminSteps,
    keeps: Mapping[int, float | None],
    history_s: float,
    *,
    purged: PurgeStatistics,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes the records of finished external calls that are older than both ``history_s`` and their consumer's inbox
    retention. ``keeps`` has those retentions by the consumer's number."""
    purged.rows.setdefault("effects", 0)
    groups: dict[float, list[int]] = {}
    for consumer, keep_s in keeps.items():
        if keep_s is not None:
            groups.setdefault(max(keep_s, history_s), []).append(consumer)
    for keep_s, consumers in groups.items():
        delete = partial(purge_rows.delete_effects, admin, keep_s=keep_s, consumers=consumers)
        _batches(connection, admin, "effects", purged, keep_going, delete)


def purge_kept(
    connection: Connection, admin: AdminSteps, *, purged: PurgeStatistics, keep_going: Callable[[], bool] = _always
) -> None:
    """Removes the published events that are older than their source's ``outbox_keep``, page by page."""

    def pages(source: str, keep_s: float, limit: int) -> Steps[int]:
        most = max(1, limit // _PAGES_AT_ONCE)
        count = yield from purge_rows.delete_kept_pages(admin, most, source=source, keep_s=keep_s)
        purged.rows["kept pages"] += count
        return limit if count == most else 0

    for source, keep in run(kept_events.keeps(admin), connection).items():
        _batches(connection, admin, "", PurgeStatistics(), keep_going, partial(pages, source, keep.seconds))


def purge_history(
    connection: Connection,
    admin: AdminSteps,
    keep_s: float | None,
    *,
    purged: PurgeStatistics,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes closed dead letters, requests, redrive jobs and audit rows of every service, if they are older than ``keep_s``
    (None keeps them). Also removes old trends, ended holds, and the rows of forgotten consumers."""
    purge_forgotten(connection, admin, purged=purged, keep_going=keep_going)
    deletes: dict[str, _Delete] = {}
    if keep_s is not None:
        deletes["dead letters"] = partial(purge_rows.delete_dead_letters, admin, keep_s=keep_s, service=None)
        deletes["requests"] = partial(purge_rows.delete_requests, admin, keep_s=keep_s, source=None)
        deletes["audit"] = partial(purge_rows.delete_audit_rows, admin, keep_s=keep_s)
        deletes["redrive jobs"] = partial(purge_rows.delete_redrive_jobs, admin, keep_s=keep_s)
    deletes["trends"] = partial(purge_rows.delete_trends, admin)
    deletes["holds"] = partial(purge_rows.delete_holds, admin)
    for what, delete in deletes.items():
        _batches(connection, admin, what, purged, keep_going, delete)


def purge_forgotten(
    connection: Connection, admin: AdminSteps, *, purged: PurgeStatistics, keep_going: Callable[[], bool] = _always
) -> None:
    """Removes every row of the consumers that ``consumers forget`` has marked, and then the consumers."""
    for consumer in [consumer for consumer in run(recorded(admin.table), connection) if not consumer.service]:
        for table in purge_rows.CONSUMER_TABLES:
            delete = partial(purge_rows.delete_rows_of, admin, table=table, consumer=consumer.id)
            _batches(connection, admin, table.replace("_", " "), purged, keep_going, delete)
        if keep_going():
            for deletion in purge_rows.last_deletions(admin, consumer.id):
                in_transaction(connection, deletion)


def purge_given_ids(
    connection: Connection,
    admin: AdminSteps,
    keep_s: float,
    *,
    source: str | None = None,
    purged: PurgeStatistics,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes the event ids that callers supplied for ``source`` (None: any) more than ``keep_s`` ago. They may then be used
    again."""
    delete = partial(purge_rows.delete_given_ids, admin, keep_s=keep_s, source=source)
    _batches(connection, admin, "given ids", purged, keep_going, delete)


def _batches(
    connection: Connection, admin: AdminSteps, what: str, purged: PurgeStatistics, keep_going: Callable[[], bool], make: _Delete
) -> None:
    limit = _BATCH_FIRST
    while keep_going():
        began = time.monotonic()
        count = _batch(connection, admin, partial(make, limit))
        took_s = time.monotonic() - began
        purged.rows[what] += count
        purged.longest_s = max(purged.longest_s, took_s)
        if count < limit:
            return
        if took_s > _SLOW_S:
            limit = max(_BATCH_MIN, limit // 2)
        elif took_s < _QUICK_S:
            limit = min(_BATCH_MAX, limit * 2)


def _batch(connection: Connection, admin: AdminSteps, make: Callable[[], Steps[int]]) -> int:
    """Runs one delete statement, and returns its row count. Uses a transaction only if the database allows a single writer, to
    wait for its turn, or to retry after a conflict."""
    if admin.dialect.many_writers:
        try:
            return run(make(), connection)
        except Exception as error:
            if fault_of(error) is not DatabaseErrorKind.CONTENTION:
                raise
    return in_transaction(connection, make)
