"""Reads the users' own tables on PostgreSQL, and finds the columns whose numbers come from sequences."""

from __future__ import annotations

from collections.abc import Set
from itertools import groupby
from operator import itemgetter

from bothends.explorer.databases.saved_states import ROWS_MAX, SavedState, quoted, texts
from bothends.explorer.databases.snapshots import check_size
from bothends.stores.steps import Sql, Steps

__all__ = ["names_of_tables", "tables"]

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
    found = yield Sql(_TABLES)
    return {(row[1], row[2]) for row in found.rows}


def tables(saved_state: SavedState, ours: Set[Name]) -> Steps[None]:
    """Reads all rows of all tables that are not ``ours``. Raises TooManyRows for a table of more than ``ROWS_MAX`` rows.

    An empty table takes no statement of its own, since a large project has a hundred of them.
    """
    found = yield Sql(_TABLES)
    theirs = {oid: (schema, table) for oid, schema, table in found.rows if (schema, table) not in ours}
    if not theirs:
        return
    sources = {oid: f"{quoted(schema)}.{quoted(table)}" for oid, (schema, table) in theirs.items()}
    all_columns = (yield Sql(_COLUMNS, {"tables": f"{{{','.join(map(str, theirs))}}}"})).rows
    columns_of = {oid: list(rows) for oid, rows in groupby(sorted(all_columns, key=itemgetter(3)), itemgetter(3))}
    filled = yield Sql(f"select array[{', '.join(f'exists (select from {source})' for source in sources.values())}]")
    shown: dict[int, tuple[str, dict[int, int]]] = {}
    for (oid, (schema, table)), is_filled in zip(theirs.items(), filled.rows[0][0], strict=True):
        name = table if schema == "public" else f"{schema}.{table}"
        columns = columns_of.get(oid, [])
        rows = (yield Sql(f"select * from {sources[oid]} limit {ROWS_MAX + 1}")).rows if is_filled else []
        check_size(name, rows)
        saved_state.put(name, [row[0] for row in columns], map(texts, rows))
        saved_state.given_out.update((name, place) for place, row in enumerate(columns) if row[1])
        shown[oid] = name, {row[2]: place for place, row in enumerate(columns)}
    yield from _referring(saved_state, shown)


def _referring(saved_state: SavedState, shown: dict[int, tuple[str, dict[int, int]]]) -> Steps[None]:
    """Adds foreign keys that refer to numbers from sequences, directly or through other tables."""
    found = yield Sql(_REFERENCES)
    before = -1
    while before != len(saved_state.given_out):  # ends, since the set only grows, at most to all columns
        before = len(saved_state.given_out)
        for source, from_columns, target, to_columns in found.rows:
            if source not in shown or target not in shown:
                continue
            (name, places), (other, others) = shown[source], shown[target]
            for mine, theirs in zip(from_columns, to_columns, strict=True):
                if (other, others[theirs]) in saved_state.given_out:
                    saved_state.given_out.add((name, places[mine]))
                    saved_state.refers[name, places[mine]] = other, others[theirs]
