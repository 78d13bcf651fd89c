"""Tells on PostgreSQL whose handlers run now, and notes long calls in their start markers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bothends.core.running import Call
from bothends.stores.common.running import Begun, RunningSteps
from bothends.stores.postgresql.dialect import texts
from bothends.stores.postgresql.inbox import WORKER_LIVES
from bothends.stores.steps import Sql, Steps

__all__ = ["PostgresqlRunning"]

# A connection may outlast its process: behind a pooler, and when a host is lost. Workers of earlier releases renew no time.
_ALIVE = f"""
    with beats as materialized (
        select worker, bool_or({{age:renewed}} <= lease_s) as is_fresh from {{s}}.sessions group by worker)
    select r.id, {WORKER_LIVES}, b.is_fresh from {{s}}.runs r left join beats b using (worker) where r.id {{any:runs}}"""
# Handlers run in READ COMMITTED, so their COMMIT can delete a marker that was changed meanwhile.
_NOTE = """
    with quick as materialized (select set_config('synchronous_commit', 'off', true)),
    noted as (
        update {s}.runs r set call = n.call from quick, unnest(:runs::bigint[], :calls::text[]) n (id, call)
        where r.id = n.id and r.id = any(array(select id from {s}.runs where id {any:runs} and worker = :worker {skip}))
        returning r.id)
    select id from {s}.runs where id {any:runs} and worker = :worker except select id from noted"""


class PostgresqlRunning(RunningSteps):
    def _completed(self, markers: Sequence[Begun]) -> Steps[list[Begun]]:
        if (yield Sql("select pg_is_in_recovery()")).rows[0][0]:  # a standby has neither the sessions nor their table
            return list(markers)
        found = yield self._texts.sql(_ALIVE, runs=[one.id for one in markers])
        known = {id: (connected, is_fresh) for id, connected, is_fresh in found.rows}
        completed = []
        for one in markers:
            connected, is_fresh = known.get(one.id, (False, None))
            lives = is_fresh if one.worker_lives is None else one.worker_lives
            completed.append(one._replace(worker_lives=lives if connected else False))
        return completed

    def note(self, worker: str, calls: Mapping[int, Call | None]) -> Steps[set[int]]:
        encoded = texts("" if call is None else call.encoded() for call in calls.values())
        locked = yield self._texts.sql(_NOTE, runs=list(calls), calls=encoded, worker=worker)
        return {id for (id,) in locked.rows}
