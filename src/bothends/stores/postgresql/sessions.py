"""Keeps the heartbeats of handlers' connections on PostgreSQL, ends sessions with ``pg_terminate_backend``, and finds the locks
that they wait for.

A session is named ``<pid>@<start>``, since the server reuses pids. Behind a pooler that server process may serve another client
next, so the session is named after an advisory lock that each of its transactions holds
(``PgBouncerSessionState.take_name``).

A session that cannot see its own start time has a random ``application_name`` instead. PgBouncer leaves that name in place for
a client without one, so it counts only together with the table locks that a handler transaction takes when it inserts its inbox
rows.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from bothends.base.system.processes import this_process
from bothends.core.liveness import SessionHeartbeat
from bothends.core.risks import ConfigurationRisk
from bothends.stores.common.sessions import HEARTBEATS_MAX, LockWait, Session, SessionSteps
from bothends.stores.faults import sqlstate_of
from bothends.stores.postgresql.dialect import PostgresqlAdminSteps, texts
from bothends.stores.postgresql.pooler import pooler_of
from bothends.stores.steps import Sql, Steps

_NOT_ALLOWED = "42501"
_NAME = "a.pid || '@' || to_char(a.backend_start at time zone 'UTC', 'YYYYMMDDHH24MISSUS')"
"""SQL for the name of the session ``a`` of pg_stat_activity. Null if this role may not see its start time."""
_AS_LOGIN = "(select pg_has_role(session_user, 'usage') or set_config('role', 'none', true) is not null)"
"""A condition that is always true, and is tested before any row is read. A session belongs to the role that logged in. If a
setting has switched to a role that may not see it, this switches back for the rest of the statement."""
_MAY_END = """(
    (pg_has_role(a.usesysid, 'usage') or pg_has_role('pg_signal_backend', 'usage'))
    and (not exists (select from pg_roles where oid = a.usesysid and rolsuper)
         or exists (select from pg_roles where rolname = current_user and rolsuper)))"""
_IN_TRANSACTION = "(a.state not in ('idle', 'disabled') or a.backend_xid is not null)"
_COMMITTING = """(
    a.wait_event is not distinct from 'SyncRep'
    or a.state = 'active' and a.query ilike 'commit%' and a.wait_event_type is distinct from 'Client')"""
_ADMITTED = """2 = (
    select count(distinct relation) from pg_locks
    where pid = a.pid and relation in ('{s}.inbox'::regclass, '{s}.blocked_keys'::regclass))"""
_IS_FREE = "pg_try_advisory_xact_lock(substring(name from '^lock ([0-9]+)$')::bigint + 1) is not false"
"""SQL that takes the lock KEY + 1 of a session behind a pooler, which keeps its server process from going to another client.
False if its transaction is ending, or somebody else is terminating it."""
_HOLDERS = """
    select 'lock ' || (classid::bigint << 32 | objid::bigint) as name, pid from pg_locks
    where locktype = 'advisory' and objsubid = 1 and granted and (select count(*) from due where name like 'lock %') > 0"""
"""A query for the server processes that hold sessions' advisory locks. Its last condition reads all of ``due`` before pg_locks,
so the locks of ``_IS_FREE`` are taken first."""
_SESSIONS = f"""
    with holders as materialized ({_HOLDERS})
    select d.name, a.pid, a.usesysid, a.backend_start is null as hidden, {_MAY_END} as may_end,
           d.name like 'lock %' or {_IN_TRANSACTION} as in_transaction, {_COMMITTING} as committing
    from due d join pg_stat_activity a on a.datname = current_database() and (
        d.name = {_NAME} or a.backend_start is null and d.name like a.pid || '@%'
        or (d.name, a.pid) in (select * from holders) or d.name = a.application_name and {_ADMITTED})
    where {_AS_LOGIN}"""
"""A query for the server processes that the names in ``due`` stand for, or may stand for if they are hidden from this role."""
LIVE_WORKERS = f"""
    select s.worker from {{s}}.sessions s where s.name not like '%@%' or s.name in (select {_NAME} from pg_stat_activity a)
    or split_part(s.name, '@', 1) in (select pid::text from pg_stat_activity where backend_start is null)"""
"""A query for the workers that have a heartbeat on an open connection. Behind a pooler the server cannot know whether a
connection is open, so there a worker counts as alive until its heartbeats have expired."""
_END = f"""
    with due as materialized (select name, {_IS_FREE} as is_free from cast(:name as text) name),
    found as materialized ({_SESSIONS}),
    stays as (select name from found where hidden or not may_end or not :allowed union select name from due where not is_free),
    deleted as (delete from {{s}}.sessions where name = :name and not exists (select from stays))
    select count(*) filter (where TERMINATE) from found where not exists (select from stays)"""
_EXPIRE = f"""
    with still as materialized (
        select name from {{s}}.sessions where (name, beat) in (select * from unnest(:names::text[], :beats::text[]::bigint[]))
        for update skip locked),
    due as materialized (select name from still where {_IS_FREE}),
    found as materialized ({_SESSIONS}),
    stays as (select name from found where hidden or committing or in_transaction and not (may_end and :allowed)),
    deleted as (delete from {{s}}.sessions where name in (select name from due except select name from stays) returning name),
    frozen as materialized (select pid from found join deleted using (name) where in_transaction)
    select count(*) filter (where TERMINATE) from frozen"""
# A heartbeat's counter starts at a random value. Otherwise one that was deleted and created again could have its old value, and
# look as if it had stood still.
_RENEW = """
    with quick as materialized (select set_config('synchronous_commit', 'off', true))
    insert into {s}.sessions as s (name, beat, lease_s, worker, renewed)
    select name, (random() * 1e15)::bigint, :lease_s::float8, :worker, {now}
    from quick, unnest(:names::text[]) name order by name
    on conflict (name) do update set beat = s.beat + 1, lease_s = excluded.lease_s, renewed = excluded.renewed"""
_RENEW_ALL = """
    update {s}.sessions set beat = beat + 1, renewed = {now}
    where name in (select name from {s}.sessions where worker = :worker {skip})
    returning set_config('synchronous_commit', 'off', true)"""
_RIGHTS = """
    select quote_ident(current_user), has_function_privilege('pg_terminate_backend(int, bigint)', 'execute'),
           (select bool_and(has_table_privilege(s.oid, what)) from unnest('{select,insert,update,delete}'::text[]) what)
    from pg_class s join pg_namespace n on n.oid = s.relnamespace
    where n.nspname = :schema and s.relname = 'sessions' and not pg_is_in_recovery() and has_schema_privilege(n.oid, 'usage')
    and exists (select from pg_class t where t.relnamespace = n.oid and t.relname in ('runs', 'relays')
                and has_table_privilege(t.oid, 'insert'))"""
"""A query for this role's privileges to terminate sessions. It has no row for a role that can be neither a worker nor a relay,
and none on a standby, which cannot read an unlogged table."""
_OUT_OF_REACH = f"""
    with due as (select name from {{s}}.sessions limit {HEARTBEATS_MAX}), found as materialized ({_SESSIONS})
    select distinct quote_ident(current_user), r.rolname::text, r.rolsuper, hidden, may_end
    from found join pg_roles r on r.oid = usesysid where hidden or not may_end order by 2 limit 10"""
_LOCK_WAIT = f"""
    with recursive due as (select unnest(:names::text[]) as name), found as materialized ({_SESSIONS}),
    locks as materialized (select * from pg_locks where not granted or locktype = 'tuple'),
    waiting as (
        select name, pid, locktype, relation, extract(epoch from {{now}} - waitstart)::float8 as waited_s
        from found join locks using (pid) where not granted and waitstart <= {{now}} - make_interval(secs => :least_s::float8)),
    longest as (select * from waiting order by waited_s desc limit 1),
    chain (pid) as (select unnest(pg_blocking_pids(pid)) from longest union select unnest(pg_blocking_pids(pid)) from chain)
    select array(select name from waiting), w.waited_s, w.locktype,
           coalesce(w.relation, (select min(relation) from locks where pid = w.pid and locktype = 'tuple'))::regclass::text,
           c.pid, a.application_name, a.usename::text, extract(epoch from {{now}} - a.xact_start)::float8
    from longest w, chain c left join pg_stat_activity a on a.pid = c.pid
    where c.pid not in (select pid from locks where not granted and pid is not null)
    order by a.xact_start, c.pid limit 1"""
"""A query for the named sessions that wait for a lock, and for a transaction that blocks the first of them without waiting
itself. A session that waits for a row waits for a transaction id, and only its ``tuple`` lock tells the table. Every role may
read all of this, except for the start of another role's transaction."""


class PostgresqlSessionHeartbeats(SessionSteps):
    def __init__(self, texts: PostgresqlAdminSteps, worker: str | None = None) -> None:
        self._texts = texts
        self._worker = worker

    def of(self, worker: str) -> PostgresqlSessionHeartbeats:
        return PostgresqlSessionHeartbeats(self._texts, worker)

    def open(self, driver: object, lease_s: float) -> Steps[Session | None]:
        name: str | None
        if (pooler := pooler_of(driver)) is not None:
            name = pooler.take_name()
        else:
            result = yield Sql(f"select {_NAME} from pg_stat_activity a where a.pid = pg_backend_pid() and {_AS_LOGIN}")
            [(name,)] = result.rows
        if name is None:
            name = f"bothends session {secrets.token_hex(12)}"
            yield Sql(f"set application_name = '{name}'", rows=False)
        yield from self.renew([Session(name)], lease_s)
        return Session(name)

    def server(self) -> Steps[str]:
        return str((yield Sql("select extract(epoch from pg_postmaster_start_time())::text")).rows[0][0])

    def end(self, session: Session) -> Steps[None]:
        yield from self._terminating(_END, name=session)

    def renew(self, sessions: Sequence[Session], lease_s: float) -> Steps[None]:
        if sessions:
            worker = self._worker or this_process(has_server=True)
            _ = yield self._texts.sql(_RENEW, names=texts(set(sessions)), lease_s=float(lease_s), worker=worker)

    def renew_all(self, worker: str) -> Steps[None]:
        yield self._texts.sql(_RENEW_ALL, worker=worker)

    def heartbeats(self) -> Steps[list[SessionHeartbeat]]:
        result = yield self._texts.sql(f"select name, beat, lease_s from {{s}}.sessions order by name limit {HEARTBEATS_MAX}")
        return [SessionHeartbeat(*row) for row in result.rows]

    def expire(self, heartbeats: Sequence[SessionHeartbeat]) -> Steps[int]:
        return (
            yield from self._terminating(
                _EXPIRE,
                names=texts(heartbeat.session for heartbeat in heartbeats),
                beats=texts(str(heartbeat.beat) for heartbeat in heartbeats),
            )
        )

    def find_lock_wait(self, sessions: Sequence[Session], least_s: float) -> Steps[LockWait | None]:
        try:
            result = yield self._texts.sql(_LOCK_WAIT, names=texts(sessions), least_s=float(least_s))
        except Exception as error:
            if sqlstate_of(error) != _NOT_ALLOWED:
                raise
            return None
        if not result.rows:
            return None
        [(waiting, waited_s, lock_type, table, *holder)] = result.rows
        return LockWait(waiting, waited_s, _describe_locked(lock_type, table), *_describe_holder(*holder))

    def risks(self) -> Steps[list[ConfigurationRisk]]:
        """Returns warnings about missing privileges that keep this role from terminating workers' sessions. Sessions of other
        roles are only considered while they exist."""
        rights = yield Sql(_RIGHTS, {"schema": self._texts.schema})
        if not rights.rows:
            return []
        [(me, may_call, may_write)] = rights.rows
        detected = (
            []
            if may_call
            else [
                _cannot_end(
                    me, "it may not call pg_terminate_backend", f"run `grant execute on function pg_terminate_backend to {me}`"
                )
            ]
        )
        if not may_write:
            return [
                *detected,
                _cannot_end(
                    me,
                    "it lacks rights on the table sessions",
                    (f"run `grant select, insert, update, delete on {self._texts.table('sessions')} to {me}`"),
                ),
            ]
        for me, other, is_superuser, hidden, may_end in (yield self._texts.sql(_OUT_OF_REACH)).rows:
            missing_roles = [] if may_end else ["pg_signal_backend"]
            if hidden:
                missing_roles.append("pg_read_all_stats")
            lacks = ", ".join(missing_roles)
            detected.append(
                _cannot_end(
                    me,
                    f"some sessions belong to role {other}",
                    (
                        "run workers under a role that is not a superuser"
                        if is_superuser
                        else f"run `grant {lacks} to {me}`, or run all workers and relays under one role"
                    ),
                )
            )
        return detected

    def _terminating(self, text: str, **params: str) -> Steps[int]:
        """Runs a statement that terminates sessions, and returns how many it terminated. A role that may not call
        ``pg_terminate_backend`` cannot even mention it, so the statement is then repeated without the call, only to delete
        stale heartbeats."""
        try:
            result = yield self._texts.sql(text.replace("TERMINATE", "pg_terminate_backend(pid)"), allowed=True, **params)
        except Exception as error:
            if sqlstate_of(error) != _NOT_ALLOWED:
                raise
            result = yield self._texts.sql(text.replace("TERMINATE", "false"), allowed=False, **params)
        return int(result.rows[0][0])


def _describe_locked(lock_type: str, table: str | None) -> str:
    if lock_type in ("tuple", "transactionid"):
        return "a row" if table is None else f"a row of the table {table}"
    if table is not None:
        return f"the table {table}"
    return "an advisory lock" if lock_type == "advisory" else f"a lock of the type {lock_type!r}"


def _describe_holder(pid: int, application: str | None, role: str | None, open_s: float | None) -> tuple[str, str]:
    """Returns a description of a lock's holder, and how to end it. PostgreSQL gives a prepared transaction the pid 0."""
    if not pid:
        return "a prepared transaction", "find it in pg_prepared_xacts, and commit it or roll it back"
    details = [f"application {application!r}" if application else "no application name"]
    if role is not None:
        details.append(f"role {role}")
    if open_s is not None:
        details.append(f"in a transaction for {open_s:.0f} s")
    return f"PostgreSQL process {pid} ({', '.join(details)})", f"end it with `select pg_terminate_backend({pid})`"


def _cannot_end(role: str, why: str, fix: str) -> ConfigurationRisk:
    return ConfigurationRisk(
        "warning",
        "end-sessions",
        f"role {role} cannot end workers' sessions ({why}), so a stuck or frozen handler keeps its locks longer",
        fix,
    )
