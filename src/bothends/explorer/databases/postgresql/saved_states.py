"""Reads the users' own tables on PostgreSQL, and finds the columns whose numbers come from sequences."""

from __future__ import annotations

from collections.abc import Set
from itertools import groupby
from operator import itemgetter

from bothends.explorer.databases.saved_states import ROWS_MAX, SavedRunState, quoted, texts
from bothends.explorer.databases.snapshots import check_size
from bothends.stores.steps import Sql, Steps

_TABLES = (
    "select c.oid, n.nspname, c.relname from pg_class c join pg_namespace n on n.oid = c.relnamespace where c.relkind in "
    "('r', 'p') and not c.relispartition and c.relpersistence <> 't' and n.nspname <> 'information_schema' and n.nspname "
    "not like 'pg\\_%' and n.nspname not in ('bothends_kept', 'bothends_clock') order by 2, 3"
)
_COLUMNS = (
    "select a.attname, a.attidentity <> '' or coalesce(pg_get_expr(d.adbin, d.adrelid) like 'nextval(%', false), a.attnum, "
    "a.attrelid from pg_attribute a left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum "
    "where a.attrelid = any(:tables::oid[]) and a.attnum > 0 and not a.attisdropped order by a.attnum"
)
_REFERENCES = "select conrelid, conkey, confrelid, confkey from pg_constraint where contype = 'f'"

Name = tuple[str, str]


def names_of_tables() -> Steps[set[Name]]:
    """Returns (schema, name) of every table."""
    result = yield Sql(_TABLES)
    return {(row[1], row[2]) for row in result.rows}


def tables(saved_state: SavedRunState, ours: Set[Name]) -> Steps[None]:
    """Reads the rows of the user's tables (all that are not in ``ours``) into ``saved_state``. Raises TooManyRows for a table
    of more than ``ROWS_MAX`` rows.

    Empty tables are detected with one shared query, since a large project has a hundred of them.
    """
    result = yield Sql(_TABLES)
    user_tables = {oid: (schema, table) for oid, schema, table in result.rows if (schema, table) not in ours}
    if not user_tables:
        return
    sources = {oid: f"{quoted(schema)}.{quoted(table)}" for oid, (schema, table) in user_tables.items()}
    all_columns = (yield Sql(_COLUMNS, {"tables": f"{{{','.join(map(str, user_tables))}}}"})).rows
    columns_of = {oid: list(rows) for oid, rows in groupby(sorted(all_columns, key=itemgetter(3)), itemgetter(3))}
    filled = yield Sql(f"select array[{', '.join(f'exists (select from {source})' for source in sources.values())}]")
    shown: dict[int, tuple[str, dict[int, int]]] = {}
    for (oid, (schema, table)), is_filled in zip(user_tables.items(), filled.rows[0][0], strict=True):
        name = table if schema == "public" else f"{schema}.{table}"
        columns = columns_of.get(oid, [])
        rows = (yield Sql(f"select * from {sources[oid]} limit {ROWS_MAX + 1}")).rows if is_filled else []
        check_size(name, rows)
        saved_state.put(name, [row[0] for row in columns], map(texts, rows))
        saved_state.given_out.update((name, place) for place, row in enumerate(columns) if row[1])
        shown[oid] = name, {row[2]: place for place, row in enumerate(columns)}
    yield from _referring(saved_state, shown)


def _referring(saved_state: SavedRunState, shown: dict[int, tuple[str, dict[int, int]]]) -> Steps[None]:
    """Marks foreign key columns in ``saved_state`` as generated if they refer to numbers from sequences, directly or through
    other tables."""
    result = yield Sql(_REFERENCES)
    before = -1
    while before != len(saved_state.given_out):  # The loop ends because the set only grows, at most to all columns.
        before = len(saved_state.given_out)
        for source, from_columns, target, to_columns in result.rows:
            if source not in shown or target not in shown:
                continue
            (name, places), (other, others) = shown[source], shown[target]
            for from_column, to_column in zip(from_columns, to_columns, strict=True):
                if (other, others[to_column]) in saved_state.given_out:
                    saved_state.given_out.add((name, places[from_column]))
                    saved_state.refers[name, places[from_column]] = other, others[to_column]
