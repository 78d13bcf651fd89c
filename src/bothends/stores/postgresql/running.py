"""Determines on PostgreSQL which handlers are running, and records a slow call in the heartbeat row of its session."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.core.start_markers import StartMarkerCallInfo
from bothends.stores.common.running import HandlerRunInProgress, RunningCallNote, RunningSteps
from bothends.stores.postgresql.dialect import texts
from bothends.stores.postgresql.inbox import WORKER_LIVES
from bothends.stores.steps import Sql, Steps

_MAY_BE_CONNECTED = """
    not r.by_sessions and r.backend_pid in (select pid from pg_stat_activity where backend_start is null)"""
"""SQL for whether the start marker ``r`` of a worker of 0.2.0 or earlier names a connection whose start time this role may not
see."""
# A connection may outlast its process, behind a pooler or when a machine is lost, so the heartbeat's age is checked too.
# Workers of earlier releases do not renew that time.
_ALIVE_WORKERS = f"""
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


class PostgresqlRunningHandlers(RunningSteps):
    def _completed(self, markers: Sequence[HandlerRunInProgress]) -> Steps[list[HandlerRunInProgress]]:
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

    def note(self, notes: Sequence[RunningCallNote]) -> Steps[bool]:
        """Stores in each session's heartbeat row which handler call it is running, and returns False if a row was locked. If a
        session has both an ended call and a new one, the new one is stored."""
        latest = {
            note.session: note for note in sorted(notes, key=lambda note: note.call is not None) if note.session is not None
        }
        locked = yield self._texts.sql(
            _NOTE,
            names=texts(latest),
            runs=texts(str(note.run) for note in latest.values()),
            calls=texts("" if note.call is None else note.call.encoded() for note in latest.values()),
        )
        return not locked.rows
