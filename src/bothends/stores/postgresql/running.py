"""Tells on PostgreSQL whose handlers run now, and notes a long call in the heartbeat of its session."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.core.start_markers import Call
from bothends.stores.common.running import Begun, Note, RunningSteps
from bothends.stores.postgresql.dialect import texts
from bothends.stores.postgresql.inbox import WORKER_LIVES
from bothends.stores.steps import Sql, Steps

__all__ = ["PostgresqlRunning"]

_MAY_BE_CONNECTED = """
    not r.by_sessions and r.backend_pid in (select pid from pg_stat_activity where backend_start is null)"""
"""Whether the marker ``r`` of a worker of 0.2.0 or earlier names a connection whose start this role may not see."""
# A connection may outlast its process: behind a pooler, and when a host is lost. Workers of earlier releases renew no time.
_ALIVE = f"""
    with beats as materialized (
        select worker, bool_or({{age:renewed}} <= lease_s) as is_fresh from {{s}}.sessions group by worker)
    select r.id, {WORKER_LIVES} or {_MAY_BE_CONNECTED}, b.is_fresh, n.call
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


class PostgresqlRunning(RunningSteps):
    def _completed(self, markers: Sequence[Begun]) -> Steps[list[Begun]]:
        # A caller's transaction would else keep what it has read of pg_stat_activity, and miss the workers that came since.
        first = yield Sql("select pg_is_in_recovery(), pg_stat_clear_snapshot()::text")
        if first.rows[0][0]:  # a standby has neither the sessions nor their table
            return list(markers)
        found = yield self._texts.sql(_ALIVE, runs=[one.id for one in markers])
        known = {id: facts for id, *facts in found.rows}
        completed = []
        for one in markers:
            connected, is_fresh, call = known.get(one.id, (False, None, None))
            lives = is_fresh if one.worker_lives is None else one.worker_lives
            completed.append(
                one._replace(worker_lives=lives if connected else False, call=Call.decoded(call or "") or one.call)
            )
        return completed

    def note(self, notes: Sequence[Note]) -> Steps[bool]:
        """A session's next call replaces the one that has ended."""
        latest = {one.session: one for one in sorted(notes, key=lambda one: one.call is not None) if one.session is not None}
        locked = yield self._texts.sql(
            _NOTE,
            names=texts(latest),
            runs=texts(str(one.run) for one in latest.values()),
            calls=texts("" if one.call is None else one.call.encoded() for one in latest.values()),
        )
        return not locked.rows
