"""Keeps copies of a scratch database on PostgreSQL within that database, and restores them with one statement, in a few
milliseconds.

Cloning the database takes 70 ms, truncating all tables 40 ms, deleting and inserting rows 1 ms. So rows are deleted and
inserted, with triggers and foreign keys off, and only in tables that differ. All tables are truncated once one has grown.
"""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.explorer.databases.postgresql.server_clock import SCHEMA as CLOCK
from bothends.stores.steps import Sql, Steps

SCHEMA = "bothends_kept"
_BYTES_MAX = 65_536
"""Bytes by which a table may grow beyond ``_COPIES_MAX`` times its kept size, since the space of rows that earlier runs deleted
slows down reading."""
_COPIES_MAX = 8
_PAGE_BYTES = 8_192
_BUMP = 1_009
_OURS = f"n.nspname in ('pg_catalog', 'information_schema', '{SCHEMA}', '{CLOCK}') or n.nspname like 'pg\\_%'"

_SETUP = f"""
create schema {SCHEMA};
create function {SCHEMA}.shape() returns text language sql stable as $$
    select md5(string_agg(concat_ws(' ', c.oid, c.relname, c.relkind, c.relnatts, c.relchecks, c.relhastriggers), ','
        order by c.oid))
    from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace where not ({_OURS})
$$;
"""


class _CopiedTableInfo(NamedTuple):
    name: str
    columns: str
    bytes: int
    digest: str | None
    """A hash of the table's rows in their physical order. None if the table is empty."""


def can_replace_rows() -> Steps[bool]:
    """Returns whether this role may restore rows with triggers and foreign keys off, and whether the database has no data
    except rows. Otherwise each run needs a new copy of the database."""
    result = yield Sql("select rolsuper from pg_roles where rolname = current_user")
    if not result.rows[0][0]:
        return False
    result = yield Sql(
        "select exists (select from pg_class c where c.relkind in ('m', 'f')) or exists (select from pg_largeobject_metadata)"
    )
    return not result.rows[0][0]


def keep(number: int) -> Steps[None]:
    """Copies the rows of all tables and the values of all sequences, and creates the SQL function that restores them as copy
    ``number``."""
    if number == 0:
        yield Sql(_SETUP, rows=False)
    tables = (
        yield Sql(
            "select format('%I.%I', n.nspname, c.relname), (select coalesce(string_agg(quote_ident(a.attname), ', ' "
            "order by a.attnum), '') from pg_attribute a where a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped "
            "and a.attgenerated = ''), pg_relation_size(c.oid) from pg_class c join pg_namespace n on n.oid = c.relnamespace "
            f"where c.relkind = 'r' and c.relpersistence <> 't' and not ({_OURS}) order by c.oid"
        )
    ).rows
    sequences = (
        yield Sql(
            "select format('%I.%I', n.nspname, c.relname), s.seqincrement, s.seqmin, s.seqmax from pg_class c join "
            f"pg_namespace n on n.oid = c.relnamespace join pg_sequence s on s.seqrelid = c.oid where not ({_OURS}) order by "
            "c.oid"
        )
    ).rows
    kept: list[_CopiedTableInfo] = []
    for place, (name, columns, size) in enumerate(tables):
        ((digest,),) = (yield Sql(_digest(name))).rows
        kept.append(_CopiedTableInfo(name, columns, size, digest))
        if digest is not None:
            yield Sql(f"create table {SCHEMA}.k{number}_{place} as select {columns} from only {name}", rows=False)
    counted: list[tuple[str, int, bool, int]] = []
    for name, increment, least, most in sequences:
        ((last, called),) = (yield Sql(f"select last_value, is_called from {name}")).rows
        bumped = last + increment * _BUMP
        counted.append((name, last, called, bumped if least <= bumped <= most else last))
    result = yield Sql(f"select {SCHEMA}.shape()")
    yield Sql(_function(number, str(result.rows[0][0]), kept, counted), rows=False)


def _digest(table: str) -> str:
    return f"select md5(string_agg(row(bothends_row.*)::text, '' order by bothends_row.ctid)) from only {table} bothends_row"


def _put_back(table: _CopiedTableInfo, copy: str, afresh: str) -> str:
    """Returns the PL/pgSQL that restores the rows of ``table`` from the table ``copy``, if they differ.

    Inserted rows fill the gaps of deleted ones, which may change the order in which a query without ORDER BY finds them. If
    that happens in a table of one page, the SQL expression ``afresh`` is called: only there is truncating sure to restore the
    order.
    """
    name, columns, size, digest = table
    if digest is None or not columns:
        return f"delete from only {name};"
    differs = f"({_digest(name)}) is distinct from '{digest}'"
    in_order = f"if not p_afresh and {differs} then return {afresh}; end if;" if size <= _PAGE_BYTES else ""
    return (
        f"if {differs} then delete from only {name}; "
        f"insert into {name} ({columns}) overriding system value select {columns} from {copy}; {in_order} end if;"
    )


def _function(
    number: int, shape: str, tables: Sequence[_CopiedTableInfo], counted: Sequence[tuple[str, int, bool, int]]
) -> str:
    growths = ", ".join(f"pg_relation_size('{table.name}') - {table.bytes * _COPIES_MAX}" for table in tables)
    truncate = f"truncate {', '.join(table.name for table in tables)};" if tables else "null;"
    afresh = f"{SCHEMA}.restore_{number}(p_noise, true)"
    back = [_put_back(table, f"{SCHEMA}.k{number}_{place}", afresh) for place, table in enumerate(tables)]
    plain = [f"perform setval('{name}', {last}, {str(called).lower()});" for name, last, called, _ in counted]
    noisy = [f"perform setval('{name}', {bumped}, true);" for name, _, _, bumped in counted] or ["null;"]
    return (
        f"create function {SCHEMA}.restore_{number}(p_noise boolean, p_afresh boolean) returns boolean language plpgsql as $$ "
        f"begin if {SCHEMA}.shape() <> '{shape}' then return false; end if; "
        "perform set_config('session_replication_role', 'replica', true); "
        f"if p_afresh or greatest(0, {growths or '0'}) > {_BYTES_MAX} then {truncate} end if; "
        f"{' '.join(back)} {' '.join(plain)} if p_noise then {' '.join(noisy)} end if; return true; end $$"
    )


def restoring(number: int, *, noise: bool, afresh: bool) -> Steps[bool]:
    """Restores the rows and sequences that were saved as copy ``number``.

    Returns False if tables were created or altered since, which restoring rows cannot undo.
    """
    query = f"select {SCHEMA}.restore_{number}(:noise::boolean, :afresh::boolean)"
    result = yield Sql(query, {"noise": noise, "afresh": afresh})
    return bool(result.rows[0][0])
