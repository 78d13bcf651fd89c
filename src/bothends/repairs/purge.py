"""Removes rows older than their retention, in batches small enough not to disturb other transactions.

Only processed inbox rows are removed; the rows of parked, dead and discarded messages stay. A row's age counts up to the
consumer's last activity before the grace period, not up to now. So after a long outage the inbox still recognises messages
that the broker delivers again. Nor does it count beyond an event that is missing or not yet verified, whose copy could
otherwise not be proven new. Several processes may purge at once, since each skips rows that another has locked.

Services may share the tables. Each purges its own rows by its own retention. Rows that belong to none of them, such as audit
rows, stay for the longest retention.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, get_args

from bothends.brokers.contract import Broker
from bothends.config.settings import Settings
from bothends.core.retention import inbox_keep_s
from bothends.repairs.retentions import Retention, record
from bothends.service import Consumer
from bothends.stores import answered, kept_events
from bothends.stores.carried_over import note_row
from bothends.stores.common import tasks
from bothends.stores.connection import Connection
from bothends.stores.consumers import Seen, by_name, recorded, seen_row
from bothends.stores.contract import AdminSteps
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.received_manifests import unsettled_s
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction

__all__ = [
    "Purged",
    "inbox_cutoff_s",
    "keep_of",
    "keeps_of",
    "note_purgeable",
    "purge",
    "purge_forgotten",
    "purge_given_ids",
    "purge_history",
    "purge_inbox",
    "with_old_rows",
]

_BATCH_FIRST, _BATCH_MIN, _BATCH_MAX = 200, 20, 2_000
_SLOW_S, _QUICK_S = 0.25, 0.05
_KEYS = {
    "inbox": "consumer, id, source",
    "blocked_keys": "consumer, topic, key, keyed",
    "sequences": "consumer, topic, key",
    "parked": "consumer, topic, key, keyed, position",
    "dead_letters": "id",
    "runs": "id",
    "effects": "consumer, message_id, source, name",
    "consumer_hours": "consumer, hour",
    "dead_counts": "id",
    "dead_holds": "consumer, fingerprint",
    "sources": "id",
    "manifests": "id",
    "dropped": "consumer, id, source",
    "resent_keys": "consumer, resend, topic, key",
}
"""The tables with rows of consumers, each with its primary key."""


def _limited(table: str, key: str, rows: str) -> str:
    """Returns a statement that deletes up to ``:limit`` of ``rows``, and waits for no lock. Without MATERIALIZED, PostgreSQL
    may choose again for each row, and exceed the limit. Without the 0, SQLite may search only by those columns of the key that
    have the type of the first, and so read all rows of a consumer."""
    return (
        f"delete from {{s}}.{table} where (0, {key}) in (with chosen as materialized ("
        f"select {key} from {{s}}.{table} e where {rows} limit :limit {{skipof:e}}) select 0, {key} from chosen)"
    )


_INBOX = _limited(
    "inbox",
    "consumer, id, source",
    """
    consumer = :consumer and state = 'p' and changed_at < {ago:cutoff_s} and expires is null order by changed_at""",
)
_EXPIRED = _limited("inbox", "consumer, id, source", "expires < {unix} order by expires")
# Without statistics PostgreSQL expects so few rows to pass an equality that it reads the whole table. COALESCE hides it.
_OF_SOURCE = "coalesce(e.source = cast(:source as text), true)"
_OF_SERVICE = "(cast(:service as text) is null or e.consumer + 0 in (select id from {s}.consumers where service = :service))"
_GIVEN_IDS = _limited("given_ids", "id, source", _OF_SOURCE + " and given_at < {ago:keep_s} order by given_at")
_LETTERS = _limited(
    "dead_letters",
    "id",
    _OF_SERVICE
    + """
    and state in ('done', 'discarded') and changed_at < {ago:keep_s} order by changed_at""",
)
# The record of an outside call must outlive its message's inbox row: otherwise a later copy would make the call again.
# Not NOT EXISTS: PostgreSQL might read the whole inbox for each batch.
_EFFECTS = _limited(
    "effects",
    "consumer, message_id, source, name",
    _OF_SERVICE
    + """
    and e.changed_at < {ago:keep_s} and coalesce(e.state in ('completed', 'refused', 'not_sent'), false)
    and coalesce(
        (select false from {s}.inbox i where i.consumer = e.consumer and i.id = e.message_id and i.source = e.source),
        (select false from {s}.dead_letters d where d.consumer = e.consumer and d.message_id = e.message_id
         and d.state in ('open', 'redriven') limit 1), true)
    order by e.changed_at""",
)
_REQUESTS = _limited("requests", "id, source", _OF_SOURCE + " and deadline < {ago:keep_s} order by deadline")
_RESULTS = _limited("tasks", "id, source", "check_at < {unix} and coalesce(state = 'ended', false) order by check_at")
_JOBS = _limited("redrive_jobs", "id", "next_at is null and changed_at < {ago:keep_s}")
_TRENDS = _limited("dead_counts", "id", "hour between 1 and cast({unix} / 3600 as bigint) - 48")
_HOLDS = _limited("dead_holds", "consumer, fingerprint", "until < {unix}")
_KEPT = _limited("kept", "id", "source = :source and at < {unix} - :keep_s and manifest is not null order by at, id")
"""A page never goes before an earlier one of the same time: a resend learns from later pages what has overtaken an event."""
_DROPPED = _limited(
    "dropped",
    "consumer, id, source",
    "consumer = :consumer and at < (select purged_until from {s}.consumers where id = :consumer) order by at",
)
_PROBES = _limited("resent_keys", "consumer, resend, topic, key", _OF_SERVICE + " and at < {unix} - :keep_s")
_PAGES_AT_ONCE = 20
"""A kept page may have megabytes, so a batch has this share of the usual rows."""
_UNSETTLED_MAX_S = 30 * 86_400.0
"""Seconds for which a missing event delays the purge of its inbox."""
_LOST_S = 90 * 86_400.0
"""Seconds after which the call of a task is taken as lost if no inbox knows it."""
_SKEW_S = 3_600.0
"""Seconds by which the clocks of a producer's and a consumer's database may differ, if the inbox keeps four times as long."""
# Ids grow with time, so it is enough to look at the lowest ones, and no index on the time is needed.
_AUDIT = """delete from {s}.audit where id in (
    select id from (select id, at from {s}.audit order by id limit :limit) oldest where at < {ago:keep_s})"""


def _always() -> bool:
    return True


@dataclass(slots=True)
class Purged:
    """Counts of removed rows, and the duration of the longest transaction in seconds."""

    rows: Counter[str] = field(default_factory=Counter)
    longest_s: float = 0.0


def keep_of(consumer: Consumer, broker: Broker | None) -> float | None:
    """Returns the seconds that a processed inbox row is kept, from the retention of the topics; None means for ever.
    A job has no topics, and needs no ``broker``.

    Raises ConfigError for a declared retention that is too short, and PublishError if the broker does not answer.
    """
    return keeps_of([consumer], broker)[0]


def keeps_of(consumers: Sequence[Consumer], broker: Broker | None) -> list[float | None]:
    """Returns ``keep_of`` of each, and asks the broker once for each topic."""
    window = None if broker is None else cache(broker.window)
    return [
        None
        if one.inbox_keep == "forever" or (window is None and one.topics)
        else inbox_keep_s(one.name, one.inbox_keep, [window(topic) for topic in one.topics] if window else [], one.retry)
        for one in consumers
    ]


def with_old_rows(admin: AdminSteps, keeps: Mapping[str, float | None], grace_s: float) -> Steps[dict[str, float | None]]:
    """Alone. Returns ``keeps`` without the consumers of which ``purge`` would remove nothing. One statement serves all."""
    processed = "from {s}.inbox i where i.consumer = c.id and i.state = 'p'"
    found = yield admin.sql(
        f"select c.name, (select {{age:i.changed_at}} {processed} order by i.changed_at limit 1), "
        f"(select {{age:i.changed_at}} {processed} and i.changed_at < {{ago:grace_s}} order by i.changed_at desc limit 1), "
        "(select 1 from {s}.dropped d where d.consumer = c.id order by d.at limit 1) "
        "from {s}.consumers c where c.name {text:names}",
        names=admin.values(keeps),
        grace_s=grace_s,
    )
    young = {
        name
        for name, oldest_s, last_s, has_dropped in found.rows
        if not has_dropped and (last_s is None or (keep_s := keeps[name]) is None or oldest_s < last_s + keep_s)
    }
    return {name: keep_s for name, keep_s in keeps.items() if name not in young}


def purge(
    connection: Connection,
    admin: AdminSteps,
    keeps: Mapping[str, float | None],
    settings: Settings,
    *,
    retentions: Sequence[Retention],
    purged: Purged,
    history: bool = True,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Purges what one service has: inboxes, given ids, and history. ``keeps``: the answer of ``keep_of`` by full name.
    ``retentions``: the answer of ``retentions_beside``."""
    known = run(recorded(admin.table), connection)
    _batches(connection, admin, "results of tasks", purged, keep_going, partial(_delete, admin, _RESULTS))
    _batches(connection, admin, "", Purged(), keep_going, partial(tasks.check_due, admin, lost_s=_LOST_S))  # before the inbox
    for name, keep_s in keeps.items():
        if keep_s is not None and (row := by_name(known, name)) is not None:
            purge_inbox(
                connection, admin, row.id, name, keep_s, grace_s=settings.purge_grace_s, purged=purged, keep_going=keep_going
            )
            _batches(
                connection, admin, "dropped events", purged, keep_going, partial(_delete, admin, _DROPPED, consumer=row.id)
            )
    _batches(connection, admin, "expired inbox rows", purged, keep_going, partial(_delete, admin, _EXPIRED))
    purge_kept(connection, admin, purged=purged, keep_going=keep_going)
    purged.rows["outbox tables"] += sum(name.startswith("outbox") for name in run(admin.free_outbox(), connection))
    stored = in_transaction(connection, partial(record, admin, retentions))
    own = stored[settings.service]
    every = list(stored.values())
    # A service that has not stored its retention yet may have the longest.
    all_told = all(one.service in stored for one in known if one.service)
    same_source = [one for one in every if one.source == own.source]

    def remove(what: str, text: str, keep_s: float, **whose: Any) -> None:
        _batches(connection, admin, what, purged, keep_going, partial(_delete, admin, text, keep_s=keep_s, **whose))

    for source, sharing in [(own.source, same_source), *([(None, every)] if all_told else [])]:
        purge_given_ids(
            connection, admin, max(one.given_ids_s for one in sharing), source=source, purged=purged, keep_going=keep_going
        )
        if history:
            remove("requests", _REQUESTS, max(one.history_s for one in sharing), source=source)
    if history:
        remove("dead letters", _LETTERS, own.history_s, service=own.service)
        remove("effects", _EFFECTS, own.history_s, service=own.service)
        remove("probes", _PROBES, own.history_s, service=own.service)
        longest_s = max(one.history_s for one in every) if all_told else None
        purge_history(connection, admin, longest_s, purged=purged, keep_going=keep_going)


def inbox_cutoff_s(admin: AdminSteps, consumer: int, keep_s: float, grace_s: float) -> Steps[float | None]:
    """Returns the age from which rows are removed: it counts from the newest activity older than ``grace_s``. None: no rows."""
    last = yield admin.sql(
        "select {age:changed_at} from {s}.inbox where consumer = :consumer and state = 'p' "
        "and changed_at < {ago:grace_s} order by changed_at desc limit 1",
        consumer=consumer,
        grace_s=grace_s,
    )
    return float(last.rows[0][0]) + keep_s if last.rows else None


def purge_inbox(
    connection: Connection,
    admin: AdminSteps,
    consumer: int,
    name: str,
    keep_s: float,
    *,
    grace_s: float,
    purged: Purged,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes a consumer's processed rows older than ``keep_s``, until none is left or ``keep_going()`` returns False."""
    grace_s = max(grace_s, run(unsettled_s(admin, consumer, _UNSETTLED_MAX_S), connection))
    cutoff_s = run(inbox_cutoff_s(admin, consumer, keep_s, grace_s), connection)
    if cutoff_s is None:
        return
    began = time.monotonic()
    run(_note_purge(admin, consumer, cutoff_s, keep_s), connection)

    def batch(limit: int) -> Steps[int]:  # the age grows, so that a long purge does not pass the time that it has noted
        return _delete(admin, _INBOX, limit, consumer=consumer, cutoff_s=cutoff_s + time.monotonic() - began)

    _batches(connection, admin, f"inbox {name}", purged, keep_going, batch)


def note_purgeable(admin: AdminSteps, consumer: int, keep_s: float) -> Steps[None]:
    """Alone. Counts all rows as purged that may have been: earlier releases remove rows, oldest first, and record
    nothing."""
    if (cutoff_s := (yield from inbox_cutoff_s(admin, consumer, keep_s, 0.0))) is not None:
        oldest = yield admin.sql(
            "select {age:changed_at} from {s}.inbox where consumer = :consumer and state = 'p' and expires is null "
            "order by changed_at limit 1",
            consumer=consumer,
        )
        yield from _note_purge(admin, consumer, max([cutoff_s, *(float(age_s) for (age_s,) in oldest.rows)]), keep_s)


def _note_purge(admin: AdminSteps, consumer: int, cutoff_s: float, keep_s: float) -> Steps[None]:
    """Alone. Records, before rows go, that the inbox no longer proves events of that time to be new."""
    yield admin.change(
        "update {s}.consumers set purged_until = {unix} - :age_s where id = :consumer and purged_until < {unix} - :age_s and ("
        "purged_until > 0 or started_at < {ago:age_s} or (select changed_at from {s}.inbox where consumer = :consumer and "
        "state = 'p' order by changed_at limit 1) < {ago:age_s})",
        consumer=consumer,
        age_s=cutoff_s - min(_SKEW_S, keep_s / 4),
    )


def purge_kept(connection: Connection, admin: AdminSteps, *, purged: Purged, keep_going: Callable[[], bool] = _always) -> None:
    """Removes the published events that are older than their source's ``outbox_keep``, page by page."""

    def pages(source: str, keep_s: float, limit: int) -> Steps[int]:
        most = max(1, limit // _PAGES_AT_ONCE)
        count = yield from _delete(admin, _KEPT, most, source=source, keep_s=keep_s)
        purged.rows["kept pages"] += count
        return limit if count == most else 0

    for source, keep in run(kept_events.keeps(admin), connection).items():
        _batches(connection, admin, "", Purged(), keep_going, partial(pages, source, keep.seconds))


def purge_history(
    connection: Connection,
    admin: AdminSteps,
    keep_s: float | None,
    *,
    purged: Purged,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes closed dead letters, finished outside calls whose inbox row is gone, requests, redrive jobs and audit rows, all
    older than ``keep_s`` (None: keeps them), of every service. Also removes old trends, ended holds, and the rows of
    forgotten consumers."""
    purge_forgotten(connection, admin, purged=purged, keep_going=keep_going)
    aged = {"dead letters": _LETTERS, "effects": _EFFECTS, "requests": _REQUESTS, "audit": _AUDIT, "redrive jobs": _JOBS}
    for what, text in (({} if keep_s is None else aged) | {"trends": _TRENDS, "holds": _HOLDS}).items():
        _batches(
            connection, admin, what, purged, keep_going, partial(_delete, admin, text, keep_s=keep_s, service=None, source=None)
        )


def purge_forgotten(
    connection: Connection,
    admin: AdminSteps,
    *,
    purged: Purged,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes every row of the consumers that ``consumers forget`` has marked, and then the consumers."""
    for one in [one for one in run(recorded(admin.table), connection) if not one.service]:
        for table, key in _KEYS.items():
            text = (
                f"delete from {{s}}.{table} where (0, {key}) in "
                f"(select 0, {key} from {{s}}.{table} where consumer = :consumer limit :limit)"
            )
            _batches(
                connection, admin, table.replace("_", " "), purged, keep_going, partial(_delete, admin, text, consumer=one.id)
            )
        if keep_going():
            text = "delete from {s}.meta where name like :rows"
            for rows in (
                note_row(one.id),
                *answered.rows_of(one.id),
                *(seen_row(kind, one.id, "%") for kind in get_args(Seen)),
            ):
                in_transaction(connection, partial(_delete, admin, text, rows=rows))
            text = "delete from {s}.consumers where id = :id and service = ''"
            in_transaction(connection, partial(_delete, admin, text, id=one.id))


def purge_given_ids(
    connection: Connection,
    admin: AdminSteps,
    keep_s: float,
    *,
    source: str | None = None,
    purged: Purged,
    keep_going: Callable[[], bool] = _always,
) -> None:
    """Removes ids that callers gave for ``source`` (None: any) more than ``keep_s`` ago. They may then be used again."""
    _batches(
        connection, admin, "given ids", purged, keep_going, partial(_delete, admin, _GIVEN_IDS, keep_s=keep_s, source=source)
    )


def _batches(
    connection: Connection,
    admin: AdminSteps,
    what: str,
    purged: Purged,
    keep_going: Callable[[], bool],
    make: Callable[[int], Steps[int]],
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
    """A batch is one statement. It needs a transaction only to wait for its turn as the one writer, or after a conflict."""
    if admin.dialect.many_writers:
        try:
            return run(make(), connection)
        except Exception as error:
            if fault_of(error) is not StoreFault.CONTENTION:
                raise
    return in_transaction(connection, make)


def _delete(admin: AdminSteps, text: str, limit: int = 1, **params: Any) -> Steps[int]:
    """The limit becomes part of the text: a generic plan would take it for a tenth of the table, and read all of that."""
    return (yield admin.sql(text.replace(":limit", f"{limit:d}"), **params)).count
