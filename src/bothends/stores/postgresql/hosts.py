"""Serves all consumers of one process on PostgreSQL, with one statement for each purpose."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence

from bothends.codecs.manifests import Manifest
from bothends.core.times import unix_of
from bothends.stores import received_manifests
from bothends.stores.common.hosts import HostSteps, HourlyCounts, Report
from bothends.stores.consumers import CONSUMERS_MAX, WORKER_GONE_S
from bothends.stores.inbox_types import Lease
from bothends.stores.meta import BEGINS, beginning, seen_prefix, seen_row
from bothends.stores.postgresql.dialect import booleans, byteas, texts
from bothends.stores.received_manifests import Source
from bothends.stores.rows import EffectKey
from bothends.stores.steps import Steps

__all__ = ["PostgresqlHosts"]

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
"""Takes those locks of ``AdminSteps.lock`` that are free."""
_ADVANCED = """
    update {s}.sources s set number = later.number, gaps = later.gaps, until = later.until, stated = later.stated,
        ended = later.ended, quiet_since = {unix}, checked_at = {unix}
    from {rows:later id bigint, number bigint, gaps text, until float8, stated float8, ended boolean} where s.id = later.id"""
_SOURCES_MAX = 10_000


class PostgresqlHosts(HostSteps):
    seen_every_s = 5.0

    def report(self, reports: Sequence[Report]) -> Steps[set[int]]:
        done = yield self._texts.sql(
            _REPORT, reports=json.dumps([one._asdict() for one in reports]), consumers=[one.consumer for one in reports]
        )
        return {consumer for (consumer,) in done.rows}

    def add_counts(self, counts: Sequence[HourlyCounts], hour: int) -> Steps[set[int]]:
        """Only changes rows that exist. A new type or hour is left to the caller, which also deletes the old ones."""
        rows = {
            seen_row(kind, one.consumer, name): one.consumer
            for one in counts
            for kind, names in one.types.items()
            for name in names
        }
        if rows:
            for (row,) in (yield self._texts.sql(_ALIVE, names=texts(rows))).rows:
                del rows[row]
        left_out = set(rows.values())
        if not (counts := [one for one in counts if one.consumer not in left_out]):
            return set()
        done = yield self._texts.sql(
            _HOURS,
            counts=json.dumps([{"consumer": one.consumer, **one.numbers} for one in counts]),
            consumers=texts(str(one.consumer) for one in counts),
            hour=hour,
        )
        return {consumer for (consumer,) in done.rows}

    def works_for(self, applications: Mapping[int, str], worker: str) -> Steps[dict[int, list[str]]]:
        workers = {seen_row("worker", consumer, worker): consumer for consumer in applications}
        theirs = [seen_row("application", consumer, name) for consumer, name in applications.items()]
        done = yield self._texts.sql(_ALIVE, names=texts([*workers, *theirs]))
        found = yield self._texts.sql(
            f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} order by value desc limit {CONSUMERS_MAX}",
            **beginning(seen_prefix("application")),
        )
        live = defaultdict(list)
        for row, at, now_s in found.rows:
            consumer, _, name = row.removeprefix(seen_prefix("application")).partition(":")
            if (at_s := unix_of(at)) is not None and now_s - at_s <= WORKER_GONE_S:
                live[consumer].append(name)
        return {workers[row]: sorted(live[str(workers[row])]) for (row,) in done.rows if row in workers}

    def renew_keys(self, leases: Mapping[int, Sequence[Lease]], *, lease_s: float) -> Steps[None]:
        rows = [(consumer, lease) for consumer, some in leases.items() for lease in some]
        yield self._texts.change(
            _KEYS,
            consumers=texts(str(consumer) for consumer, _ in rows),
            topics=texts(lease.key.topic for _, lease in rows),
            keyed=booleans(lease.key.keyed for _, lease in rows),
            keys=byteas(lease.key.key for _, lease in rows),
            epochs=texts(str(lease.epoch) for _, lease in rows),
            lease_s=float(lease_s),
        )

    def renew_calls(self, effects: Sequence[EffectKey], *, worker: str, lease_s: float) -> Steps[None]:
        yield self._texts.change(
            _CALLS,
            consumers=texts(str(one.consumer) for one in effects),
            sources=texts(one.source for one in effects),
            ids=texts(one.message_id for one in effects),
            names=texts(one.name for one in effects),
            worker=worker,
            lease_s=float(lease_s),
        )

    def checked(self, topics: Mapping[int, Sequence[str]], *, listens: bool) -> Steps[None]:
        rows = [(consumer, topic) for consumer, some in topics.items() for topic in some]
        yield self._texts.change(
            _CHECKED,
            consumers=texts(str(consumer) for consumer, _ in rows),
            topics=texts(topic for _, topic in rows),
            listens=listens,
            away_s=received_manifests.AWAY_S,
        )

    def receive_heartbeats(self, received: Mapping[int, Sequence[Manifest]]) -> Steps[set[int]]:
        names = {received_manifests.lock_of(consumer): consumer for consumer in received}
        locked = yield self._texts.sql(_LOCK, names=texts(names), schema=self._texts.quoted)
        found = yield self._texts.sql(
            f"select consumer, {', '.join(Source._fields)}, {{unix}} from {{s}}.sources where consumer {{any:consumers}} "
            f"order by id limit {_SOURCES_MAX}",
            consumers=[names[name] for (name,) in locked.rows],
        )
        if not 0 < len(found.rows) < _SOURCES_MAX:
            return set()
        known = defaultdict(list)
        now_s = found.rows[0][-1]
        for consumer, *row, _ in found.rows:
            known[consumer].append(received_manifests.source_of(Source(*row), now_s))
        later = {
            consumer: received_manifests.after_heartbeats(some, received[consumer], now_s) for consumer, some in known.items()
        }
        if rows := [one._asdict() | {"gaps": json.dumps(one.gaps)} for some in later.values() for one in some or ()]:
            yield self._texts.change(_ADVANCED, later=json.dumps(rows))
        return {consumer for consumer, some in later.items() if some is not None}
