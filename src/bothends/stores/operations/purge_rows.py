"""The SQL of the purge. Which rows have outlived their retention is decided in ``admin/purge.py``.

Each ``delete_`` function deletes up to ``limit`` rows in one statement, and returns their number. ``keep_s`` is the age in
seconds from which rows are deleted. A ``service`` or ``source`` of None means any.

Rows of ``meta`` say how long each service keeps its history.
"""

import json
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import astuple

from bothends.stores import meta
from bothends.stores.dialect import AdminSteps
from bothends.stores.meta import BEGINS, RETENTION, beginning
from bothends.stores.steps import Steps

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
    "outages": "consumer, handler",
    "sagas": "consumer, key",
}
"""The tables with rows of consumers, each with its primary key."""
CONSUMER_TABLES = tuple(_KEYS)
_SERVICES_MAX = 10_000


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
_OF_SOURCE = "coalesce(e.source = cast(:source as {type:text}), true)"
_OF_SERVICE = (
    "(cast(:service as {type:text}) is null or e.consumer + 0 in (select id from {s}.consumers where service = :service))"
)
_GIVEN_IDS = _limited("given_ids", "id, source", _OF_SOURCE + " and given_at < {ago:keep_s} order by given_at")
_LETTERS = _limited(
    "dead_letters",
    "id",
    _OF_SERVICE
    + """
    and state in ('done', 'discarded') and changed_at < {ago:keep_s} order by changed_at""",
)
# The record of an external call must outlive its message's inbox row: otherwise a later copy would make the call again. An
# unfinished message may lack that row: a dead or parked one if its consumer has no inbox, and one whose worker was killed. A
# stop leaves no trace at all, so the age counts only up to the time when the consumer last ran. An unanswered request needs no
# operator's decision, since a handler may go on without the reply. NOT EXISTS is avoided, because PostgreSQL might read the
# whole inbox for each batch.
_EFFECTS = _limited(
    "effects",
    "consumer, message_id, source, name",
    """
    e.consumer + 0 {any:consumers} and e.changed_at < {ago:by}
    and coalesce((select e.changed_at < {earlier:c.seen_at} and not c.paused from {s}.consumers c where c.id = e.consumer),
        false)
    and coalesce(e.state in ('completed', 'refused', 'not_sent') or e.name like '(ask) %', false)
    and coalesce(
        (select false from {s}.inbox i where i.consumer = e.consumer and i.id = e.message_id and i.source = e.source),
        (select false from {s}.dead_letters d where d.consumer = e.consumer and d.message_id = e.message_id
         and d.state <> 'done' limit 1),
        (select false from {s}.parked p where p.consumer = e.consumer and p.id = e.message_id limit 1),
        case when e.message_id {text:started} then (select false from {s}.runs r where r.consumer = e.consumer and exists (
            select 1 from {pairs:r.messages} m where m.source = e.source and m.id = e.message_id) limit 1) end, true)
    order by e.changed_at""",
)
_REQUESTS = _limited("requests", "id, source", _OF_SOURCE + " and deadline < {ago:keep_s} order by deadline")
_RESULTS = _limited("tasks", "id, source", "check_at < {unix} and coalesce(state = 'ended', false) order by check_at")
_JOBS = _limited("redrive_jobs", "id", "next_at is null and changed_at < {ago:keep_s}")
_TRENDS = _limited("dead_counts", "id", "hour between 1 and cast({unix} / 3600 as {type:bigint}) - 48")
_HOLDS = _limited("dead_holds", "consumer, fingerprint", "until < {unix}")
_KEPT = _limited("kept", "id", "source = :source and at < {unix} - :keep_s and manifest is not null order by at, id")
"""Deletes kept pages in order, never one before an earlier page of the same time: a resend learns from later pages which events
have overtaken an event."""
_DROPPED = _limited(
    "dropped",
    "consumer, id, source",
    "consumer = :consumer and at < (select purged_until from {s}.consumers where id = :consumer) order by at",
)
# Keep an instance while a message of its key is dead or parked. That message may be a start event, which would begin the saga
# again if it ran after the purge.
_SAGAS = _limited(
    "sagas",
    "consumer, key",
    """
    consumer = :consumer and closed < (select purged_until from {s}.consumers where id = :consumer) and coalesce(
        (select false from {s}.dead_letters d
         where d.consumer = e.consumer and d.topic {text:topics} and d.key = e.key and d.state = 'open' limit 1),
        (select false from {s}.parked p where p.consumer = e.consumer and p.topic {text:topics} and p.key = e.key limit 1),
        true)
    order by closed""",
)
_PROBES = _limited("resent_keys", "consumer, resend, topic, key", _OF_SERVICE + " and at < {unix} - :keep_s")
# Ids grow with time, so it is enough to look at the lowest ones, and no index on the time is needed.
_AUDIT = """delete from {s}.audit where id in (
    select id from (select id, at from {s}.audit order by id limit :limit) oldest where at < {ago:keep_s})"""


class InboxRowAges(NamedTuple):
    """The ages of one consumer's processed inbox rows, in seconds."""

    name: str
    oldest_s: float
    """The age of the oldest row. Only meaningful if ``last_s`` is not None."""
    last_s: float | None
    """The age of the newest row that is older than the grace period. None if there is none."""
    has_dropped: bool
    """True if the consumer has records of dropped events."""


def inbox_ages(admin: AdminSteps, names: Iterable[str], grace_s: float) -> Steps[list[InboxRowAges]]:
    """Returns the ages of the oldest and newest processed inbox rows of each consumer with one of these full names, with a
    single query. Runs outside a transaction."""
    processed = "from {s}.inbox i where i.consumer = c.id and i.state = 'p'"
    result = yield admin.sql(
        f"select c.name, (select {{age:i.changed_at}} {processed} order by i.changed_at limit 1), "
        f"(select {{age:i.changed_at}} {processed} and i.changed_at < {{ago:grace_s}} order by i.changed_at desc limit 1), "
        "(select 1 from {s}.dropped d where d.consumer = c.id order by d.at limit 1) "
        "from {s}.consumers c where c.name {text:names}",
        names=admin.values(names),
        grace_s=grace_s,
    )
    return [InboxRowAges(name, oldest_s, last_s, bool(dropped)) for name, oldest_s, last_s, dropped in result.rows]


def last_activity_s(admin: AdminSteps, consumer: int, grace_s: float) -> Steps[float | None]:
    """Returns the age of the newest processed row that is older than ``grace_s``. None if there is none."""
    last = yield admin.sql(
        "select {age:changed_at} from {s}.inbox where consumer = :consumer and state = 'p' "
        "and changed_at < {ago:grace_s} order by changed_at desc limit 1",
        consumer=consumer,
        grace_s=grace_s,
    )
    return float(last.rows[0][0]) if last.rows else None


def oldest_processed_s(admin: AdminSteps, consumer: int) -> Steps[float | None]:
    """Returns the age of the oldest processed row that has no expiry of its own. None if there is none."""
    oldest = yield admin.sql(
        "select {age:changed_at} from {s}.inbox where consumer = :consumer and state = 'p' and expires is null "
        "order by changed_at limit 1",
        consumer=consumer,
    )
    return float(oldest.rows[0][0]) if oldest.rows else None


def note_purged(admin: AdminSteps, consumer: int, age_s: float) -> Steps[None]:
    """Records that the consumer's inbox is purged up to ``age_s`` seconds ago, by moving ``purged_until`` forward. Does nothing
    if the consumer and all its rows are younger. Runs outside a transaction."""
    yield admin.change(
        "update {s}.consumers set purged_until = {unix} - :age_s where id = :consumer and purged_until < {unix} - :age_s and ("
        "purged_until > 0 or started_at < {ago:age_s} or (select changed_at from {s}.inbox where consumer = :consumer and "
        "state = 'p' order by changed_at limit 1) < {ago:age_s})",
        consumer=consumer,
        age_s=age_s,
    )


def delete_inbox_rows(admin: AdminSteps, limit: int, *, consumer: int, cutoff_s: float) -> Steps[int]:
    """Deletes a consumer's processed inbox rows that are older than ``cutoff_s``, the oldest first."""
    return _delete(admin, _INBOX, limit, consumer=consumer, cutoff_s=cutoff_s)


def delete_expired_inbox_rows(admin: AdminSteps, limit: int) -> Steps[int]:
    """Deletes inbox rows whose own expiry has passed."""
    return _delete(admin, _EXPIRED, limit)


def delete_dropped(admin: AdminSteps, limit: int, *, consumer: int) -> Steps[int]:
    """Deletes a consumer's records of dropped events, up to the time to which its inbox is purged."""
    return _delete(admin, _DROPPED, limit, consumer=consumer)


def unsettled_topics(admin: AdminSteps, consumer: int) -> Steps[set[str]]:
    """Returns the topics of a consumer's open dead letters and parked messages, including topics that it no longer reads. Reads
    one row for each topic. Runs outside a transaction."""
    topics: set[str] = set()
    # A redrive moves a message from the first table to the second, so reading in this order cannot miss it.
    for table in ("dead_letters where state = 'open' and", "parked where"):
        text = f"select topic from {{s}}.{table} consumer = :consumer and topic > :after order by topic limit 1"
        after = ""
        while rows := (yield admin.sql(text, consumer=consumer, after=after)).rows:
            topics.add(after := rows[0][0])
    return topics


def delete_sagas(admin: AdminSteps, limit: int, *, consumer: int, topics: Iterable[str]) -> Steps[int]:
    """Deletes saga instances that were closed before the time up to which the inbox is purged, unless a message of their key is
    dead or parked in one of the ``topics``."""
    return _delete(admin, _SAGAS, limit, consumer=consumer, topics=admin.values(topics))


def delete_task_results(admin: AdminSteps, limit: int) -> Steps[int]:
    """Deletes the results of ended tasks whose time is over."""
    return _delete(admin, _RESULTS, limit)


def delete_given_ids(admin: AdminSteps, limit: int, *, keep_s: float, source: str | None) -> Steps[int]:
    """Deletes ids that callers gave to their events."""
    return _delete(admin, _GIVEN_IDS, limit, keep_s=keep_s, source=source)


def delete_requests(admin: AdminSteps, limit: int, *, keep_s: float, source: str | None) -> Steps[int]:
    """Deletes requests, whose age counts from their deadline."""
    return _delete(admin, _REQUESTS, limit, keep_s=keep_s, source=source)


def delete_dead_letters(admin: AdminSteps, limit: int, *, keep_s: float, service: str | None) -> Steps[int]:
    """Deletes closed dead letters."""
    return _delete(admin, _LETTERS, limit, keep_s=keep_s, service=service)


def delete_effects(admin: AdminSteps, limit: int, *, keep_s: float, consumers: Iterable[int]) -> Steps[int]:
    """Deletes the records of these consumers' finished external calls, if their message has no inbox row, parked row, start
    marker, or dead letter that can be redriven. Skips a consumer that is paused."""
    # Read the start markers once here; the DELETE would otherwise parse all of them for each external call.
    markers = yield admin.sql("select messages from {s}.runs")
    started = {id for (messages,) in markers.rows for _, id in json.loads(messages)}
    lists = {"consumers": admin.values(consumers), "started": admin.values(sorted(started))}
    return (yield from _delete(admin, _EFFECTS, limit, by=keep_s, **lists))


def delete_probes(admin: AdminSteps, limit: int, *, keep_s: float, service: str | None) -> Steps[int]:
    """Deletes the rows of ``resent_keys``, in which consumers track the keys of a resend, once they are older than
    ``keep_s``."""
    return _delete(admin, _PROBES, limit, keep_s=keep_s, service=service)


def delete_kept_pages(admin: AdminSteps, limit: int, *, source: str, keep_s: float) -> Steps[int]:
    """Deletes a source's pages of kept events that are older than ``keep_s``, provided that a manifest has been assigned to
    them."""
    return _delete(admin, _KEPT, limit, source=source, keep_s=keep_s)


def delete_audit_rows(admin: AdminSteps, limit: int, *, keep_s: float) -> Steps[int]:
    """Deletes audit rows."""
    return _delete(admin, _AUDIT, limit, keep_s=keep_s)


def delete_redrive_jobs(admin: AdminSteps, limit: int, *, keep_s: float) -> Steps[int]:
    """Deletes redrive jobs that have ended."""
    return _delete(admin, _JOBS, limit, keep_s=keep_s)


def delete_trends(admin: AdminSteps, limit: int) -> Steps[int]:
    """Deletes the hourly counts of dead letters after two days."""
    return _delete(admin, _TRENDS, limit)


def delete_holds(admin: AdminSteps, limit: int) -> Steps[int]:
    """Deletes operators' holds on causes of dead letters once they have expired."""
    return _delete(admin, _HOLDS, limit)


def delete_rows_of(admin: AdminSteps, limit: int, *, table: str, consumer: int) -> Steps[int]:
    """Deletes a consumer's rows, of any age, from one of ``CONSUMER_TABLES``."""
    key = _KEYS[table]
    text = (
        f"delete from {{s}}.{table} where (0, {key}) in "
        f"(select 0, {key} from {{s}}.{table} where consumer = :consumer limit :limit)"
    )
    return _delete(admin, text, limit, consumer=consumer)


def last_deletions(admin: AdminSteps, consumer: int) -> list[Callable[[], Steps[int]]]:
    """Returns the last step functions for removing a consumer: they delete its rows in ``meta``, and then its own row. Each
    needs a transaction."""
    return [
        *(
            partial(_delete, admin, "delete from {s}.meta where name like :rows", rows=rows)
            for rows in meta.consumer_patterns(consumer)
        ),
        partial(_delete, admin, "delete from {s}.consumers where id = :id and service = ''", id=consumer),
    ]


def _delete(admin: AdminSteps, text: str, limit: int = 1, **params: Any) -> Steps[int]:
    """Executes a DELETE, and returns the number of deleted rows. ``limit`` is written into the SQL: for a parameter, a generic
    plan would assume a tenth of the table, and read all of that."""
    return (yield admin.sql(text.replace(":limit", f"{limit:d}"), **params)).count


class ServiceRetentionPeriods(NamedTuple):
    """The seconds for which one service keeps its history, and the ids that callers gave for its ``source``."""

    service: str
    source: str
    history_s: float
    given_ids_s: float


def stored_retentions(admin: AdminSteps) -> Steps[dict[str, ServiceRetentionPeriods]]:
    """Returns the retention periods that services have stored, by service name. Raises ConfigError for a row that cannot be
    read."""
    query = f"select name, value from {{s}}.meta where {BEGINS} limit :most"
    rows = yield admin.sql(query, **beginning(RETENTION), most=_SERVICES_MAX)
    retentions = {}
    for name, value in rows.rows:
        if (fields := meta.parsed(value, meta.ServiceRetentionFields)) is None:
            raise meta.unreadable(name)
        retentions[fields.service] = ServiceRetentionPeriods(*astuple(fields))
    return retentions


def save_retentions(admin: AdminSteps, retention: ServiceRetentionPeriods) -> Steps[None]:
    """Stores the retention periods of one service. Runs in the caller's transaction."""
    yield from admin.upsert(
        "insert into {s}.meta (name, value) values (:name, :value)",
        unique="name",
        update="value = excluded.value",
        name=RETENTION + retention.service,
        value=json.dumps(retention),
    )
