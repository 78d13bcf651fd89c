"""The step functions of a worker process on PostgreSQL: its consumers, their groups, and its running handlers. One statement
for each purpose serves all consumers of the process."""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from bothends.base.codecs.manifests import PublishedEventsManifest
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.core.times import unix_of
from bothends.stores.common.hosts import HostSteps, PendingHourlyCounts, ProcessedCountReport
from bothends.stores.common.running import ActiveHandlerRun, CurrentCallInBatch, RunningSteps
from bothends.stores.consumers import CONSUMERS_MAX, WORKER_GONE_S
from bothends.stores.groups import DIGESTS, RENEW, GroupRows
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.lost_events import received_manifests
from bothends.stores.lost_events.received_manifests import EventLossTrackingRow
from bothends.stores.meta import BEGINS, beginning, seen_prefix, seen_row
from bothends.stores.postgresql.dialect import booleans, byteas, texts
from bothends.stores.postgresql.inbox import WORKER_LIVES
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Sql, Steps

_REPORT = """
    update {s}.consumers c set processed = c.processed + r.processed, seen_at = case when r.joined then {now} else c.seen_at end
    from (select consumer, sum(processed) as processed, bool_or(joined) as joined
          from {rows:reports consumer bigint, processed bigint, joined boolean} group by consumer) r
    where c.id = r.consumer
    and c.id = any(array(select id from {s}.consumers where id {any:consumers} for no key update skip locked))
    returning c.id"""
# These four find each row by its primary key, in a subquery of its own. For a join PostgreSQL may read the whole table.
_ALIVE = """
    update {s}.meta set value = cast({unix} as text) where ctid = any(array(
        select (select m.ctid from {s}.meta m where m.name = n.name {skip}) from unnest(:names::text[]) n (name)))
    returning name"""
_HOURS = """
    update {s}.consumer_hours h
    set handled = h.handled + n.handled, copies = h.copies + n.copies, redelivered = h.redelivered + n.redelivered
    from (select consumer, sum(handled) as handled, sum(copies) as copies, sum(redelivered) as redelivered
          from {rows:counts consumer bigint, handled bigint, copies bigint, redelivered bigint} group by consumer) n
    where h.consumer = n.consumer and h.ctid = any(array(
        select (select o.ctid from {s}.consumer_hours o where o.consumer = c and o.hour = :hour {skip})
        from unnest(:consumers::text[]::bigint[]) c))
    returning h.consumer"""
_KEYS = """
    update {s}.blocked_keys set lease_until = {lease:lease_s} where ctid = any(array(
        select (select b.ctid from {s}.blocked_keys b where (b.consumer, b.topic, b.keyed, b.key) = (n.c, n.t, n.w, n.k)
                and coalesce(b.epoch = n.epoch and b.lease_until is not null, false) {skip})
        from unnest(:consumers::text[]::bigint[], :topics::text[], :keyed::boolean[], :keys::bytea[], :epochs::text[]::bigint[])
            n (c, t, w, k, epoch)))"""
_CALLS = """
    update {s}.effects set lease_until = {lease:lease_s} where ctid = any(array(
        select (select e.ctid from {s}.effects e where (e.consumer, e.source, e.message_id, e.name) = (n.c, n.s, n.m, n.name)
                and coalesce(e.worker = :worker and e.state = 'in_progress', false) {skip})
        from unnest(:consumers::text[]::bigint[], :sources::text[], :ids::text[], :names::text[]) n (c, s, m, name)))"""

_CHECKED = """
    update {s}.sources set checked_at = {unix},
        quiet_since = case when :listens and checked_at > {unix} - :away_s then quiet_since else {unix} end
    where id in (select id from {s}.sources
        where (consumer, topic) in (select * from unnest(:consumers::text[]::bigint[], :topics::text[])) {skip})"""
_LOCK = """
    select name from unnest(:names::text[]) name
    where pg_try_advisory_xact_lock(hashtextextended(cast(:schema as text) || '.' || name, 0))"""
"""SQL that takes those named locks of ``AdminSteps.lock`` that are free, and returns their names."""
_ADVANCED = """
    update {s}.sources s set number = later.number, gaps = later.gaps, until = later.until, stated = later.stated,
        ended = later.ended, quiet_since = {unix}, checked_at = {unix}
    from {rows:later id bigint, number bigint, gaps text, until float8, stated float8, ended boolean} where s.id = later.id"""
_SOURCES_MAX = 10_000
# A connection may outlast its process, behind a pooler or when a machine is lost, so the heartbeat's age is checked too.
_ALIVE_WORKERS = f"""
    with beats as materialized (
        select worker, bool_or({{age:renewed}} <= lease_s) as is_fresh from {{s}}.sessions group by worker)
    select r.id, {WORKER_LIVES}, b.is_fresh, n.call
    from {{s}}.runs r left join beats b on b.worker = r.worker
    left join {{s}}.sessions n on (n.worker, n.run) = (r.worker, r.id) and n.call <> '' where r.id {{any:runs}}"""
_NOTE = """
    with quick as materialized (select set_config('synchronous_commit', 'off', true)),
    noted as (
        update {s}.sessions s set run = n.run, call = n.call
        from quick, unnest(:names::text[], :runs::text[]::bigint[], :calls::text[]) n (name, run, call)
        where s.name = n.name and s.name = any(array(select name from {s}.sessions where name = any(:names::text[]) {skip}))
        returning s.name)
    select name from {s}.sessions where name = any(:names::text[]) except select name from noted"""


class PostgresqlMultiConsumerSteps(HostSteps):
    seen_every_s = 5.0

    def report(self, reports: Sequence[ProcessedCountReport]) -> Steps[set[int]]:
        done = yield self._texts.sql(
            _REPORT,
            reports=json.dumps([report._asdict() for report in reports]),
            consumers=[report.consumer for report in reports],
        )
        return {consumer for (consumer,) in done.rows}

    def add_counts(self, counts: Sequence[PendingHourlyCounts], hour: int) -> Steps[set[int]]:
        """Adds to the hourly counts of several consumers, and returns those for which it did. Only updates rows that exist: a
        new event type or hour is left to the caller, which also deletes the old ones."""
        rows = {
            seen_row(kind, counted.consumer, name): counted.consumer
            for counted in counts
            for kind, names in counted.types.items()
            for name in names
        }
        if rows:
            for (row,) in (yield self._texts.sql(_ALIVE, names=texts(rows))).rows:
                del rows[row]
        left_out = set(rows.values())
        if not (counts := [counted for counted in counts if counted.consumer not in left_out]):
            return set()
        done = yield self._texts.sql(
            _HOURS,
            counts=json.dumps([{"consumer": counted.consumer, **counted.numbers} for counted in counts]),
            consumers=texts(str(counted.consumer) for counted in counts),
            hour=hour,
        )
        return {consumer for (consumer,) in done.rows}

    def works_for(self, applications: Mapping[int, str], worker: str) -> Steps[dict[int, list[str]]]:
        workers = {seen_row("worker", consumer, worker): consumer for consumer in applications}
        application_rows = [seen_row("application", consumer, name) for consumer, name in applications.items()]
        done = yield self._texts.sql(_ALIVE, names=texts([*workers, *application_rows]))
        query = f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} order by value desc limit {CONSUMERS_MAX}"
        result = yield self._texts.sql(query, **beginning(seen_prefix("application")))
        live = defaultdict(list)
        for row, at, now_s in result.rows:
            consumer, _, name = row.removeprefix(seen_prefix("application")).partition(":")
            if (at_s := unix_of(at)) is not None and now_s - at_s <= WORKER_GONE_S:
                live[consumer].append(name)
        return {workers[row]: sorted(live[str(workers[row])]) for (row,) in done.rows if row in workers}

    def renew_keys(self, leases: Mapping[int, Sequence[BlockedKeyLease]], *, lease_s: float) -> Steps[None]:
        rows = [(consumer, lease) for consumer, consumer_leases in leases.items() for lease in consumer_leases]
        yield self._texts.change(
            _KEYS,
            consumers=texts(str(consumer) for consumer, _ in rows),
            topics=texts(lease.key.topic for _, lease in rows),
            keyed=booleans(lease.key.keyed for _, lease in rows),
            keys=byteas(lease.key.key for _, lease in rows),
            epochs=texts(str(lease.epoch) for _, lease in rows),
            lease_s=float(lease_s),
        )

    def renew_calls(self, effects: Sequence[ExternalCallPrimaryKey], *, worker: str, lease_s: float) -> Steps[None]:
        yield self._texts.change(
            _CALLS,
            consumers=texts(str(effect.consumer) for effect in effects),
            sources=texts(effect.source for effect in effects),
            ids=texts(effect.message_id for effect in effects),
            names=texts(effect.name for effect in effects),
            worker=worker,
            lease_s=float(lease_s),
        )

    def checked(self, topics: Mapping[int, Sequence[str]], *, listens: bool) -> Steps[None]:
        rows = [(consumer, topic) for consumer, consumer_topics in topics.items() for topic in consumer_topics]
        yield self._texts.change(
            _CHECKED,
            consumers=texts(str(consumer) for consumer, _ in rows),
            topics=texts(topic for _, topic in rows),
            listens=listens,
            away_s=received_manifests.AWAY_S,
        )

    def receive_heartbeats(self, received: Mapping[int, Sequence[PublishedEventsManifest]]) -> Steps[set[int]]:
        names = {received_manifests.lock_of(consumer): consumer for consumer in received}
        locked = yield self._texts.sql(_LOCK, names=texts(names), schema=self._texts.quoted)
        result = yield self._texts.sql(
            f"select consumer, {', '.join(EventLossTrackingRow._fields)}, {{unix}} from {{s}}.sources "
            f"where consumer {{any:consumers}} order by id limit {_SOURCES_MAX}",
            consumers=[names[name] for (name,) in locked.rows],
        )
        if not 0 < len(result.rows) < _SOURCES_MAX:
            return set()
        known = defaultdict(list)
        now_s = result.rows[0][-1]
        for consumer, *row, _ in result.rows:
            known[consumer].append(received_manifests.source_of(EventLossTrackingRow(*row), now_s))
        later = {
            consumer: received_manifests.after_heartbeats(sources, received[consumer], now_s)
            for consumer, sources in known.items()
        }
        rows = [source._asdict() | {"gaps": json.dumps(source.gaps)} for sources in later.values() for source in sources or ()]
        if rows:
            yield self._texts.change(_ADVANCED, later=json.dumps(rows))
        return {consumer for consumer, sources in later.items() if sources is not None}


class PostgresqlConsumerGroups(GroupRows):
    """The PostgreSQL-specific SQL for consumer groups."""

    _server = "extract(epoch from pg_postmaster_start_time())::text"
    _impatience = "(select set_config('lock_timeout', '100ms', true)) is not null"  # leaves nothing in a pooler's session

    def _renew(self, **parameters: Any) -> Steps[list[tuple[Any, ...]]]:
        return (yield self._sql(f"with renewed as ({RENEW}) select * from renewed union all {DIGESTS}", **parameters)).rows


class PostgresqlRunningHandlers(RunningSteps):
    """Determines on PostgreSQL which handlers are running, and records a slow call in the heartbeat row of its session."""

    def _completed(self, markers: Sequence[ActiveHandlerRun]) -> Steps[list[ActiveHandlerRun]]:
        # A caller's transaction would else keep what it has read of pg_stat_activity, and miss the workers that came since.
        first = yield Sql("select pg_is_in_recovery(), pg_stat_clear_snapshot()::text")
        if first.rows[0][0]:  # a standby has neither the sessions nor their table
            return list(markers)
        result = yield self._texts.sql(_ALIVE_WORKERS, runs=[marker.id for marker in markers])
        known = {id: facts for id, *facts in result.rows}
        completed = []
        for marker in markers:
            connected, is_fresh, call = known.get(marker.id, (False, None, None))
            lives = is_fresh if marker.worker_lives is None else marker.worker_lives
            completed.append(
                marker._replace(
                    worker_lives=lives if connected else False, call=StartMarkerCallInfo.decoded(call or "") or marker.call
                )
            )
        return completed

    def note(self, notes: Sequence[CurrentCallInBatch]) -> Steps[bool]:
        """Stores in each session's heartbeat row which handler call it is running, and returns False if a row was locked. If a
        session has both an ended call and a new one, the new one is stored."""
        ended_first = sorted(notes, key=lambda note: note.call is not None)
        latest = {note.session: note for note in ended_first if note.session is not None}
        locked = yield self._texts.sql(
            _NOTE,
            names=texts(latest),
            runs=texts(str(note.run) for note in latest.values()),
            calls=texts("" if note.call is None else note.call.encoded() for note in latest.values()),
        )
        return not locked.rows
