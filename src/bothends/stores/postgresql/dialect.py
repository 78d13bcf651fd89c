"""Describes how PostgreSQL differs from other databases, and writes its SQL, including the locks that a migration needs."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple

from bothends.core.sources import SERVER_MIN
from bothends.errors import ConfigError
from bothends.stores.dialect import AdminSteps, Dialect, SqlBuilder, quoted_schema
from bothends.stores.migration_files import with_schema
from bothends.stores.postgresql import rotation
from bothends.stores.postgresql.risks import objects
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps
from bothends.stores.steps import Sql, SqlResult, Steps

POSTGRESQL = Dialect(
    name="postgresql",
    many_writers=True,
    has_server=True,
    has_schemas=True,
    has_log=True,
    check_with_commit=True,
    keeps_published=True,
    pipelines=True,
    inserts_in_with=True,
    # A handler may read a large result slowly, and the server's tcp_user_timeout would take that for a dead client.
    begin_reading=(Sql("begin read only; set local tcp_user_timeout to default", rows=False),),
)
# Each reading of the clock is a subquery, so that it is evaluated once. PostgreSQL cannot use an index to compare with a value
# that changes for each row.
_NOW = "(select clock_timestamp())"
_UNIX = "(select extract(epoch from clock_timestamp())::float8)"
_IN = "(select clock_timestamp() + make_interval(secs => cast(:{} as float8)))"
_ALTERED = re.compile(r"^(?:alter table|drop trigger \w+ on) \{s\}\.(\w+)", re.MULTILINE)
_INDEXED = re.compile(r"^create (?:unique )?index\b[^;]*?\son \{s\}\.(\w+)", re.MULTILINE)
_SET_TIMEOUT = "select set_config('statement_timeout', :limit, true)"
_ROUNDS = """do $$
declare
    rounds constant int = 6;
    patience constant text = current_setting('lock_timeout');
    altered constant regclass[] = {altered};
    wanted regclass[] = {wanted};
    one regclass;
    began timestamptz;
begin
    for round in 1..rounds loop
        began = clock_timestamp();
        begin
            foreach one in array wanted loop
                execute 'lock table ' || one::text || case when one = any(altered) then '' else ' in share mode' end;
                perform set_config('lock_timeout', '100ms', true) where round < rounds;
            end loop;
            perform set_config('lock_timeout', patience, true);
            return;
        exception when lock_not_available or deadlock_detected then
            if one = wanted[1] or round = rounds then
                raise;
            end if;
        end;
        wanted = one || array_remove(wanted, one);
        perform pg_sleep_for(greatest(clock_timestamp() - began, '200 ms'));
    end loop;
end $$"""
_MARGIN = 10_000
"""A margin for numbers that others may take while a sequence is being set. Without it, setting the sequence could move it
back."""
_COLUMNS = """
    select s.oid::regclass::text, t.oid::regclass::text, quote_ident(a.attname)
    from pg_class t join pg_attribute a on a.attrelid = t.oid and a.attnum > 0 and not a.attisdropped
    left join pg_attrdef d on d.adrelid = t.oid and d.adnum = a.attnum
    join pg_class s on s.relkind = 'S' and s.relnamespace = t.relnamespace and case when a.attidentity <> ''
        then s.oid = pg_get_serial_sequence(t.oid::regclass::text, a.attname)::regclass
        else exists (select from pg_depend where classid = 'pg_attrdef'::regclass and objid = d.oid and refobjid = s.oid) end
    where t.relnamespace = (select relnamespace from pg_class where oid = '{s}.meta'::regclass) and t.relkind in ('r', 'p')
        and not t.relispartition and s.relname <> 'outbox_seq' order by 1, 2"""


class PostgresqlAdminSteps(AdminSteps):
    dialect = POSTGRESQL
    types: ClassVar[Mapping[str, str]] = {"blob": "bytea"}
    fragments: ClassVar[Mapping[str, str]] = {
        "now": _NOW,
        "unix": _UNIX,
        "at": """to_char({} at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')""",
        "age": f"extract(epoch from {_NOW} - {{}})::float8",
        "ago": "(select clock_timestamp() - make_interval(secs => cast(:{} as float8)))",
        "in": _IN,
        "earlier": "({} - make_interval(secs => cast(:by as float8)))",
        "time": "to_timestamp(cast(:{} as float8))",
        "epoch": "to_timestamp({})",
        "unixof": "extract(epoch from {})::float8",
        "leaseclock": _NOW,
        "lease": _IN,
        "left": f"(extract(epoch from {{}})::float8 - {_UNIX})",
        "seconds": _UNIX,
        "lock": "for update",
        "skip": "for update skip locked",
        "skipof": "for update of {} skip locked",
        "share": "for share skip locked",
        "noflush": "set_config('synchronous_commit', 'off', true) is not null",
        "bytes": "{}::varchar",  # relay connections return it as bytes
        "any": "= any(cast(:{} as bigint[]))",
        "text": "= any(cast(:{} as text[]))",
        "names": "(select * from unnest(:ids::text[], :sources::text[]))",
        "pairs": "(select m ->> 0 as source, m ->> 1 as id from jsonb_array_elements(cast({} as jsonb)) m)",
    }

    def __init__(self, schema: str) -> None:
        self.schema = schema
        self.quoted = quoted_schema(schema)

    def table(self, name: str) -> str:
        return f"{self.quoted}.{name}"

    def values(self, values: Iterable[Any]) -> list[Any]:
        return list(values)

    def names(self, names: Sequence[tuple[str, str]]) -> dict[str, str]:
        return {"sources": texts(source for source, _ in names), "ids": texts(id for _, id in names)}

    def rows(self, param: str, columns: str) -> str:
        return f"json_to_recordset(cast(:{param} as json)) as {param} ({columns})"

    def prepare(self) -> Steps[None]:
        # A snapshot from before the wait for the lock would not see the migrations that another process has just applied.
        yield Sql("set transaction isolation level read committed", rows=False)
        yield from _reject_sql_ascii()
        yield Sql("select pg_advisory_xact_lock(hashtextextended(:name, 0))", {"name": f"bothends schema {self.schema}"})
        result = yield Sql("select 1 from pg_namespace where nspname = :schema", {"schema": self.schema})
        if not result.rows:  # `if not exists` alone would need the right to create schemas even where it exists
            yield Sql(f"create schema if not exists {self.quoted}", rows=False)

    def lock(self, name: str) -> Steps[None]:
        yield Sql("select pg_advisory_xact_lock(hashtextextended(:name, 0))", {"name": f"{self.quoted}.{name}"})

    def lock_ahead(self, migrations: str) -> Steps[None]:
        return lock_tables(migrations, self.quoted)

    def give_way(self, lock_s: float, silent_s: float) -> Steps[None]:
        yield Sql(
            "select set_config('lock_timeout', :lock, true), set_config('idle_in_transaction_session_timeout', :silent, true)",
            {"lock": f"{lock_s}s", "silent": f"{silent_s}s"},
        )

    def try_lock(self, name: str) -> Steps[bool]:
        result = yield Sql("select pg_try_advisory_xact_lock(hashtextextended(:name, 0))", {"name": f"{self.quoted}.{name}"})
        return bool(result.rows[0][0])

    def exists(self) -> Sql:
        return Sql("select to_regclass(:name) is not null", {"name": self.table("meta")})

    def objects(self) -> Sql:
        return objects(self.schema)

    def _columns(self) -> Sql:
        return Sql(
            "select relname::text, 'column ' || attname from pg_class t join pg_attribute on attrelid = t.oid "
            "where relnamespace = (select oid from pg_namespace where nspname = :schema) and relkind in ('r', 'p') "
            "and not relispartition and attnum > 0 and not attisdropped",
            {"schema": self.schema},
        )

    def waiting(self, rows_max: int, scan_max: int) -> Sql:
        """Returns a query for the unpublished events by topic. Published events stay in the outbox, so it compares the rows
        with the relays' cursors."""
        return self.sql(
            """
            with cursors as materialized (
                select g.lane, p.hwm, p.snapshot
                from generate_series(0, 63) g (lane) left join lateral (
                    select hwm, snapshot from {s}.relay_progress
                    where (lanes >> g.lane) & 1 = 1 order by id desc limit 1) p on true),
            edge as (
                select coalesce(min(coalesce(hwm, 0)), 0) as hwm,
                       coalesce(min(pg_snapshot_xmin(snapshot)::text::numeric), 0)::text::xid8 as xmin from cursors),
            fresh as (
                select o.seq, o.xid, {s}.lane(o.key, o.seq) as lane, o.topic, o.time, false as late from {s}.outbox o
                where o.seq > (select hwm from edge) order by o.seq limit :scan_max),
            late as (
                select o.seq, o.xid, {s}.lane(o.key, o.seq) as lane, o.topic, o.time, true as late from {s}.outbox o
                where o.xid >= (select xmin from edge) and o.seq <= (select hwm from edge)
                order by o.xid limit :scan_max),
            found as (
                select r.topic, r.time
                from (select * from late union all select * from fresh) r join cursors c using (lane)
                where c.hwm is null or r.seq > c.hwm or not pg_visible_in_snapshot(r.xid, c.snapshot) limit :rows_max)
            select topic, count(*), min(time), (select count(*) from fresh) < :scan_max from found group by topic
            """,
            rows_max=rows_max,
            scan_max=scan_max,
        )

    def unread_events(self, indexed: str = "") -> str:
        hwm = "(select min(coalesce(hwm, 0)) from cursors)"
        xmin = "coalesce((select pg_snapshot_xmin(snapshot) from cursors order by 1 limit 1), '0')"
        rows = (
            f"select * from {{s}}.outbox where {indexed}"
            if indexed
            else f"(select * from {{s}}.outbox where seq > {hwm} order by seq limit :scan_max) union all "
            f"(select * from {{s}}.outbox where xid >= {xmin} and seq <= {hwm} order by xid limit :scan_max)"
        )
        return f"""(
            with cursors as materialized (
                select g.lane, p.hwm, p.snapshot from generate_series(0, 63) g (lane)
                left join ({rotation.CURSORS}) p using (lane))
            select o.* from ({rows}) o join cursors c on c.lane = {{s}}.lane(o.key, o.seq)
            where c.hwm is null or o.seq > c.hwm or not pg_visible_in_snapshot(o.xid, c.snapshot))"""

    def backlog(self) -> Sql:
        """Returns a query that estimates the number of unpublished events from the range of row numbers in each child table of
        the outbox. It treats them separately, because the sequence jumps from one child to the next."""
        spans = " union all ".join(f"select min(seq) as low, max(seq) as high from {{s}}.outbox_{child}" for child in range(3))
        return self.sql(
            f"""
            with spans as materialized ({spans})
            select coalesce(sum(greatest(high - greatest(p.hwm, low - 1), 0)) / 64, 0)::bigint
            from spans, generate_series(0, 63) g (lane) left join lateral (
                select hwm from {{s}}.relay_progress where (lanes >> g.lane) & 1 = 1 order by id desc limit 1) p on true
            """
        )

    def free_outbox(self) -> Steps[list[str]]:
        return rotation.free_beside_relays(self)

    def repair_sequences(self) -> Steps[None]:
        return catch_up_sequences(self)

    def slots(self) -> Steps[SqlResult]:
        """Returns the recorded replication slots, and any temporary slot from which a relay reads rows instead: (name, carries
        messages, done up to, in use, wal_status, bytes of log that it keeps, temporary). Values that the server does not know
        are null."""
        kept = yield from ReplicationSlotSteps(self.schema).name()
        return (
            yield self.sql(
                """
            with ours as (
                select slot, messages, position, false as temporary from {s}.relay_log where slot <> '' union all
                select s.slot_name, false, s.confirmed_flush_lsn, true from {s}.relay_log l
                join pg_replication_slots s on s.slot_name = :kept || '_' || l.relay and s.temporary where not l.messages)
            select o.slot, o.messages, o.position::text, s.active, s.wal_status, pg_wal_lsn_diff(
                case when pg_is_in_recovery() then pg_last_wal_receive_lsn()
                     when s.restart_lsn is not null then pg_current_wal_insert_lsn() end,
                s.restart_lsn)::bigint, o.temporary
            from ours o left join pg_replication_slots s on s.slot_name = o.slot
            order by o.messages, o.temporary
            """,
                kept=kept,
            )
        )


def _reject_sql_ascii() -> Steps[None]:
    result = yield Sql("select current_setting('server_encoding'), current_database()")
    encoding, name = result.rows[0]
    if encoding == "SQL_ASCII":
        raise ConfigError(
            f"the database {name!r} has the encoding SQL_ASCII, which accepts bytes that are not text, and relays would stop "
            "at the first of them: create a database with an encoding (createdb --encoding UTF8 --template template0 ...) and "
            "move the data there"
        )


def apply_corrections(corrections: Sequence[str]) -> Steps[None]:
    """Applies the ``corrections`` that ``wrong_settings`` returned, with SET, for the whole session."""
    for correction in corrections:
        yield Sql(f"set {correction}", rows=False)


class PostgresqlBackendInfo(NamedTuple):
    """Describes the server process that has answered a statement."""

    pid: int
    is_standby: bool
    has_pooler_off: bool
    """Whether its session has the setting ``bothends.pooler = off``."""


def wrong_settings() -> Steps[tuple[PostgresqlBackendInfo, list[str]]]:
    """Returns a description of the server process, and corrections (``name = value``) for two settings that a role or a
    database may have changed. Raises ConfigError if the server is too old.

    With ``session_replication_role = replica`` no trigger and no foreign key works. bothends needs them to free the lanes of
    dead relays, keep held rows in order, and refuse a handler's COMMIT. READ COMMITTED is needed so that a statement that has
    waited for another transaction sees its changes.
    """
    result = yield Sql(
        "select current_setting('session_replication_role'), current_setting('default_transaction_isolation'), "
        "current_setting('server_version_num')::int, pg_backend_pid(), "
        "current_setting('in_hot_standby', true), current_setting('bothends.pooler', true)"
    )
    ((triggers, isolation, version, pid, standby, pooler),) = result.rows
    if version < SERVER_MIN:
        raise ConfigError(
            f"the server is PostgreSQL {version // 10_000}, and bothends needs {SERVER_MIN // 10_000} or newer; upgrade it"
        )
    corrections = []
    if triggers == "replica":
        corrections.append("session_replication_role = origin")
    if isolation != "read committed":
        corrections.append("default_transaction_isolation = 'read committed'")
    return PostgresqlBackendInfo(pid, standby == "on", pooler == "off"), corrections


# Arrays as PostgreSQL text. The driver's own conversion of lists costs more than the statement itself: a batch of a hundred
# messages has six hundred elements.


def texts(values: Iterable[str]) -> str:
    """Formats strings as a PostgreSQL array literal, for a parameter such as ``:names::text[]``."""
    escaped = [value.replace("\\", "\\\\").replace('"', '\\"') if "\\" in value or '"' in value else value for value in values]
    return '{"' + '","'.join(escaped) + '"}' if escaped else "{}"


def byteas(values: Iterable[bytes]) -> str:
    """Formats byte strings as a PostgreSQL array literal, for a parameter such as ``:hashes::bytea[]``."""
    return "{" + ",".join([f'"\\\\x{value.hex()}"' for value in values]) + "}"


def booleans(values: Iterable[bool]) -> str:
    """Formats booleans as a PostgreSQL array literal, for a parameter such as ``:flags::boolean[]``."""
    return "{" + ",".join(["t" if value else "f" for value in values]) + "}"


def lock_tables(migrations: str, schema: str) -> Steps[None]:
    """Locks the existing tables that the SQL in ``migrations`` alters or indexes, if there are two or more. ``schema`` is
    quoted. Runs in the caller's transaction, which must have a lock timeout.

    They are locked before the migration begins, so that it does not deadlock with running workers.

    No fixed order would do: a new message uses the inbox before ``blocked_keys``, and the retry of a parked one after it. So a
    round waits for one table while it has no other, and for the rest only a moment. If one of those is in use, it frees them
    all, lets workers run for at least as long as it has delayed them, and begins the next round with that table. The last round
    waits for each table, and leaves a deadlock to the server.
    """
    altered = set(_ALTERED.findall(migrations))
    wanted = altered.union(_INDEXED.findall(migrations))
    if len(wanted) < 2:
        return
    limit = (yield Sql("select current_setting('statement_timeout')")).rows[0][0]
    yield Sql(_SET_TIMEOUT, {"limit": "0"})  # all rounds are one statement
    yield Sql(with_schema(_ROUNDS.format(wanted=_array(wanted), altered=_array(altered)), schema), rows=False)
    yield Sql(_SET_TIMEOUT, {"limit": limit})


def _array(tables: set[str]) -> str:
    in_order = sorted(tables, key=lambda table: (table != "inbox", table))  # most transactions begin there
    names = ", ".join(f"to_regclass('{{s}}.{table}')" for table in in_order)
    return f"array_remove(array[{names}]::regclass[], null)"


def catch_up_sequences(texts: SqlBuilder) -> Steps[None]:
    """Advances each sequence of our tables past the highest number in its column. Leaves out the outbox's sequence, whose rows
    need more: see ``moved_outbox.py``.

    Logical replication and a data-only dump do not advance sequences.
    """
    for sequence, table, column in (yield texts.sql(_COLUMNS)).rows:
        yield Sql(
            f"select setval(cast(cast(:sequence as text) as regclass), top + {_MARGIN}) "
            f"from (select max({column}) as top from {table}) t, {sequence} where top > last_value - (not is_called)::int",
            {"sequence": sequence},
        )
