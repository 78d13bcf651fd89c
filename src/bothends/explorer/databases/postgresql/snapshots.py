"""Reads a user's PostgreSQL database from its catalog, on one connection.

A template would need every other session to end, and pg_dump may be missing. Neither sees what a test's open transaction has
written. Owners, grants and policies are not copied.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Any

import psycopg
from psycopg.rows import tuple_row

from bothends.base.config.urls import mask
from bothends.errors import ConfigError, StoreUnavailable
from bothends.explorer.databases.saved_states import ROWS_MAX
from bothends.explorer.databases.snapshots import UserDbCloneScript, check_size
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.postgresql.connection import CONNECT_TIMEOUT_S

_SHOWN_MAX = 60
_SCHEMAS = """
with own as (select oid, nspname from pg_namespace where nspname !~ '^pg_' and nspname <> 'information_schema'
    and nspname <> all(%(left)s)),
extended as (select objid from pg_depend where deptype = 'e'),
relations as (select c.*, c.oid::regclass::text as name from pg_class c
    where c.relnamespace in (select oid from own) and c.oid not in (select objid from extended))
"""
_OPTIONS = "format('increment %%s minvalue %%s maxvalue %%s start %%s', seqincrement, seqmin, seqmax, seqstart)"
_COLUMNS = f"""(select coalesce(string_agg(format('%%I %%s', attname, format_type(atttypid, atttypmod))
    || case when attcollation not in (0, 100) then ' collate ' || attcollation::regcollation else '' end
    || case when attidentity <> '' then ' generated ' || case attidentity when 'a' then 'always' else 'by default' end
            || (select format(' as identity (sequence name %%s %%s)', seqrelid::regclass, {_OPTIONS}) from pg_sequence
                join pg_depend on objid = seqrelid and deptype = 'i' where refobjid = c.oid and refobjsubid = attnum)
        when attgenerated <> '' then ' generated always as (' || pg_get_expr(adbin, adrelid) || ') stored'
        else coalesce(' default ' || pg_get_expr(adbin, adrelid), '') end
    || case when attnotnull then ' not null' else '' end, ', ' order by attnum), '')
    from pg_attribute left join pg_attrdef on adrelid = attrelid and adnum = attnum
    where attrelid = c.oid and attnum > 0 and not attisdropped)"""
_DEFINITIONS = f"""
select format('create schema if not exists %%I', nspname) from own
union all select format('create extension if not exists %%I schema %%s cascade', extname, extnamespace::regnamespace)
    from pg_extension
union all select format('create collation %%s (provider = %%s, locale = %%L, deterministic = %%s)', k.oid::regcollation,
    case collprovider when 'i' then 'icu' else 'libc' end,
    coalesce(to_jsonb(k) ->> 'colllocale', to_jsonb(k) ->> 'colliculocale', collcollate), collisdeterministic::text)
    from pg_collation k where collnamespace in (select oid from own)
union all select format('create type %%s as enum (%%s)', t.oid::regtype, (select string_agg(quote_literal(enumlabel), ', '
    order by enumsortorder) from pg_enum where enumtypid = t.oid))
    from pg_type t where typtype = 'e' and typnamespace in (select oid from own) and t.oid not in (select objid from extended)
union all select format('create domain %%s as %%s %%s %%s', t.oid::regtype, format_type(typbasetype, typtypmod),
    'default ' || typdefault, (select string_agg(pg_get_constraintdef(oid), ' ') from pg_constraint where contypid = t.oid))
    from pg_type t where typtype = 'd' and typnamespace in (select oid from own) and t.oid not in (select objid from extended)
union all select format('create type %%s as (%%s)', name, {_COLUMNS}) from relations c where relkind = 'c'
union all select format('create sequence %%s as %%s %%s', name, seqtypid::regtype, {_OPTIONS})
    from relations c join pg_sequence on seqrelid = c.oid
    where not exists (select from pg_depend where objid = c.oid and deptype = 'i')
union all select pg_get_functiondef(p.oid) from pg_proc p
    where prokind in ('f', 'p') and pronamespace in (select oid from own) and p.oid not in (select objid from extended)
union all select case when relispartition
    then format('create table %%s partition of %%s %%s', name,
        (select inhparent::regclass from pg_inherits where inhrelid = c.oid), pg_get_expr(relpartbound, c.oid))
    else format('create table %%s (%%s) %%s', name, {_COLUMNS},
        (select 'inherits (' || string_agg(inhparent::regclass::text, ', ') || ')' from pg_inherits where inhrelid = c.oid)) end
    || coalesce(' partition by ' || pg_get_partkeydef(c.oid), '')
    from relations c where relkind in ('r', 'p')
"""
_TABLES = """select name, (select string_agg(quote_ident(attname), ', ' order by attnum) from pg_attribute
    where attrelid = c.oid and attnum > 0 and not attisdropped and attgenerated = ''),
    has_table_privilege(c.oid, 'select') and has_schema_privilege(relnamespace, 'usage') from relations c where relkind = 'r'"""
_SETTINGS = """select distinct on (split_part(setting, '=', 1)) setting from pg_db_role_setting, unnest(setconfig) setting
    where setdatabase = (select oid from pg_database where datname = current_database())
    and setrole in (0, (select oid from pg_roles where rolname = current_user))
    and setting ~* '^(search_path|timezone|default_transaction_isolation)='
    order by split_part(setting, '=', 1), setrole desc"""
_RULES = """
select format('alter table %%s add constraint %%I %%s', name, conname, pg_get_constraintdef(k.oid))
    from pg_constraint k join relations c on c.oid = conrelid where contype in ('p', 'u', 'c', 'x', 'f') and conislocal
    and conparentid = 0
union all select replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON ') from pg_index join relations c on c.oid = indrelid
    where not exists (select from pg_constraint where conindid = indexrelid and contype <> 'f')
    and not exists (select from pg_inherits where inhrelid = indexrelid)
union all select format('create %%s view %%s as %%s', case relkind when 'm' then 'materialized' end, name,
    pg_get_viewdef(c.oid)) from relations c where relkind in ('v', 'm')
union all select pg_get_ruledef(r.oid) from pg_rewrite r join relations c on c.oid = ev_class where rulename <> '_RETURN'
union all select pg_get_triggerdef(t.oid) from pg_trigger t join relations c on c.oid = tgrelid
    where not tgisinternal and tgparentid = 0 and tgenabled <> 'D'
union all select format('alter sequence %%s owned by %%s.%%I', name, refobjid::regclass, attname) from relations c
    join pg_depend on objid = c.oid and deptype = 'a' join pg_attribute on attrelid = refobjid and attnum = refobjsubid
    where relkind = 'S'
"""
_SEQUENCES = """select format('select %%L, last_value, is_called from %%s', name, name) from relations c
    where relkind = 'S' and has_table_privilege(c.oid, 'select') and has_schema_privilege(relnamespace, 'usage')"""


def read(source: psycopg.Connection[Any] | str, left: frozenset[str]) -> UserDbCloneScript:
    """Copies the definitions and rows of a PostgreSQL database, except for the schemas in ``left``. ``source`` is a connection
    or a URL. Raises ConfigError and StoreUnavailable."""
    if isinstance(source, str):
        try:
            connection = psycopg.connect(source, autocommit=True, connect_timeout=CONNECT_TIMEOUT_S)
        except psycopg.Error as error:
            raise StoreUnavailable(f"the check starts from a copy of {mask(source)}, and cannot connect: {error}") from error
        with connection:
            connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ  # all tables as of one moment
            return read(connection, left)
    try:
        with source.transaction(force_rollback=True):
            return _read(psycopg.Cursor(source, row_factory=tuple_row), left)
    except psycopg.Error as error:
        raise ConfigError(
            f"the check cannot read your database: {error}; configure the code with a test database and a role that can read it"
        ) from error


def has_written(connection: psycopg.Connection[Any]) -> bool:
    """Returns whether the connection has a transaction open that has changed something."""
    if connection.info.transaction_status is not psycopg.pq.TransactionStatus.INTRANS:
        return False
    try:
        cursor = psycopg.Cursor(connection, row_factory=tuple_row).execute("select pg_current_xact_id_if_assigned()")
    except psycopg.Error as error:
        raise StoreUnavailable(
            f"a transaction that was open before the check was lost: {error}; run the check again"
        ) from error
    return cursor.fetchall()[0][0] is not None


def _read(cursor: psycopg.Cursor[Any], left: frozenset[str]) -> UserDbCloneScript:
    def ask(text: str) -> list[Any]:
        return cursor.execute((_SCHEMAS + text).encode(), {"left": list(left)}).fetchall()

    cursor.execute("set local search_path = pg_catalog; set local datestyle = iso; set local lock_timeout = '10s'")
    snapshot = UserDbCloneScript()
    snapshot.steps.append(partial(_define, snapshot, [text for (text,) in ask(_DEFINITIONS)]))
    for name, columns, is_readable in ask(_TABLES):
        if not is_readable:
            snapshot.left_out.append(f"the rows of {name}, which this role may not read")
        elif columns:
            with cursor.copy(f"copy (select {columns} from only {name} limit {ROWS_MAX + 1}) to stdout".encode()) as copy:
                rows = [bytes(row) for row in copy]
            check_size(name, rows)
            if rows:
                snapshot.steps.append(partial(_fill, name, columns, rows))
    snapshot.steps.append(partial(_define, snapshot, [text for (text,) in ask(_RULES)]))
    snapshot.steps += [partial(_set_sequence, cursor.execute(text.encode()).fetchall()[0]) for (text,) in ask(_SEQUENCES)]
    if options := [as_option(setting) for (setting,) in ask(_SETTINGS)]:
        snapshot.environment["PGOPTIONS"] = " ".join([*options, os.environ.get("PGOPTIONS", "")])
    return snapshot


def as_option(setting: str) -> str:
    """Returns ``name=value`` as a part of libpq's ``options``."""
    return "-c" + setting.replace("\\", "\\\\").replace(" ", "\\ ")


def _define(snapshot: UserDbCloneScript, statements: list[str], connection: psycopg.Connection[Any]) -> None:
    """Runs the DDL ``statements``, and retries those that failed because they need a later one, until a round makes no
    progress. What still fails is listed in ``snapshot.left_out``."""
    connection.execute("set check_function_bodies = off")
    while statements:
        failed: dict[str, psycopg.Error] = {}
        for text in statements:
            try:
                connection.execute(text.encode())
            except psycopg.Error as error:
                if fault_of(error) is not DatabaseErrorKind.OTHER:
                    raise
                failed[text] = error
        if len(failed) == len(statements):
            for text, refusal in failed.items():
                snapshot.left_out.append(f"{' '.join(text.split())[:_SHOWN_MAX]} ({refusal.diag.message_primary})")
            return
        statements = list(failed)


def _fill(table: str, columns: str, rows: list[bytes], connection: psycopg.Connection[Any]) -> None:
    if connection.execute("select to_regclass(%s)", [table]).fetchall()[0][0] is not None:  # else it is noted as left out
        with connection.cursor().copy(f"copy {table} ({columns}) from stdin".encode()) as copy:
            copy.write(b"".join(rows))


def _set_sequence(state: tuple[str, int, bool], connection: psycopg.Connection[Any]) -> None:
    connection.execute("select setval(to_regclass(%s), %s, %s)", state)
