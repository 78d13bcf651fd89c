"""Reads the users' own tables on SQLite, and finds the columns whose numbers SQLite generates."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.explorer.databases.saved_states import ROWS_MAX, SavedRunState, quoted, texts
from bothends.explorer.databases.snapshots import check_size
from bothends.stores.steps import Sql, Steps


def tables(saved_state: SavedRunState) -> Steps[None]:
    """Reads the rows of all tables except those of bothends into ``saved_state``. Raises TooManyRows for a table of more than
    ``ROWS_MAX`` rows."""
    result = yield Sql(
        "select name, sql from sqlite_master where type = 'table' and name not like 'bothends\\_%' escape '\\'"
        " and name not like 'sqlite\\_%' escape '\\' order by 1"
    )
    for name, definition in result.rows:
        columns = yield Sql(f"select name, type, pk from pragma_table_info({_literal(name)})")
        rows = yield Sql(f"select * from {quoted(name)} limit {ROWS_MAX + 1}")
        check_size(name, rows.rows)
        saved_state.put(name, [row[0] for row in columns.rows], map(texts, rows.rows))
        keys = [n for n, row in enumerate(columns.rows) if row[2]]
        if len(keys) == 1 and columns.rows[keys[0]][1].upper() == "INTEGER":
            numbers = [row[keys[0]] for row in rows.rows]
            if all(isinstance(number, int) for number in numbers):
                saved_state.rowids.add((name, keys[0]))
                if _are_generated(numbers, definition):
                    saved_state.given_out.add((name, keys[0]))
    yield from _referring(saved_state)


def _literal(name: str) -> str:
    return "'" + name.replace("'", "''") + "'"


def _are_generated(numbers: Sequence[int], definition: str) -> bool:
    """Returns whether an alias of the rowid has the values that SQLite itself would have generated."""
    return "autoincrement" in definition.lower() or sorted(numbers) == list(range(1, len(numbers) + 1))


def _referring(saved_state: SavedRunState) -> Steps[None]:
    """Marks the foreign key columns in ``saved_state`` that refer to numbers which SQLite generates."""
    counted = dict(saved_state.rowids)
    for name in list(saved_state.rows):
        keys = yield Sql(f'select "table", "from", "to" from pragma_foreign_key_list({_literal(name)})')
        for target, source, column in keys.rows:
            if target in counted and column in (None, saved_state.columns[target][counted[target]]):
                saved_state.refers[name, saved_state.columns[name].index(source)] = target, counted[target]
    saved_state.given_out |= {key for key, target in saved_state.refers.items() if target in saved_state.given_out}
