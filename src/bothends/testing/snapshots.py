"""Reads the application's tables, to compare their content after one delivery and after two."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, TypeAlias

from bothends.stores import Store
from bothends.stores.steps import Sql, Steps

ROWS_MAX = 100_000
"""Largest number of rows of one table that are compared."""

Snapshot: TypeAlias = Mapping[str, Counter[tuple[str, ...]]]
"""Rows by table name, each as text, with the number of equal rows."""

_SHOWN_MAX = 5


def snapshot(store: Store) -> Steps[Snapshot]:
    """Returns all rows of all tables except those of bothends. Raises ValueError for a table of more than ``ROWS_MAX``
    rows."""
    if store.dialect.name == "postgresql":
        result = yield Sql(
            "select quote_ident(table_schema) || '.' || quote_ident(table_name) from information_schema.tables"
            " where table_type = 'BASE TABLE' and table_schema not in ('pg_catalog', 'information_schema', :ours)"
            " and table_schema not like 'pg\\_%' order by 1",
            {"ours": store.schema},
        )
    else:
        result = yield Sql(
            "select '\"' || replace(name, '\"', '\"\"') || '\"' from sqlite_master where type = 'table'"
            " and name not like 'bothends\\_%' escape '\\' and name not like 'sqlite\\_%' escape '\\' order by 1"
        )
    tables: dict[str, Counter[tuple[str, ...]]] = {}
    for (name,) in result.rows:
        rows = yield Sql(f"select * from {name} limit {ROWS_MAX + 1}")  # the database's catalogue has quoted the name
        if len(rows.rows) > ROWS_MAX:
            raise ValueError(f"deliver_twice compares whole tables, and {name} has more than {ROWS_MAX} rows")
        tables[str(name)] = Counter(_as_text(row) for row in rows.rows)
    return tables


def _as_text(row: tuple[Any, ...]) -> tuple[str, ...]:
    return tuple(repr(bytes(value) if isinstance(value, memoryview) else value) for value in row)


def difference(once: Snapshot, twice: Snapshot) -> list[str]:
    """Returns readable lines that describe the rows that a second delivery added or removed. Empty if nothing changed."""
    lines = []
    for name in sorted(once.keys() | twice.keys()):
        before = once.get(name, Counter())
        after = twice.get(name, Counter())
        for sign, rows in (("-", before - after), ("+", after - before)):
            shown = sorted(rows.elements())
            lines += [f"{name}: {sign} ({', '.join(row)})" for row in shown[:_SHOWN_MAX]]
            if len(shown) > _SHOWN_MAX:
                lines.append(f"{name}: {sign} ... and {len(shown) - _SHOWN_MAX} more rows")
    return lines
