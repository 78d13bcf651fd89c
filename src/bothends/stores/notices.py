"""Decides which of many processes may tell people about a cause, by rows of ``meta`` that last for a while."""

from __future__ import annotations

from bothends.stores import dated_rows
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = ["claim"]

_PREFIX = "notice:"
_ROWS_MAX = 1_000


def claim(texts: SqlTexts, cause: str, *, within_s: float, most: int) -> Steps[bool]:
    """Alone. Returns whether the caller is the first for ``cause`` within that time, and among the first ``most`` for all
    causes. Callers at the same moment can exceed ``most``."""
    rows = yield from dated_rows.read(texts, _PREFIX, _ROWS_MAX)
    over = [row for row in rows if row.age_s >= within_s]
    for row in over:
        yield texts.change(
            "delete from {s}.meta where name = :name and value < :before",
            name=row.name,
            before=str(int(row.at_s + within_s / 2)),  # another caller may have written it anew
        )
    if len(rows) - len(over) >= most:
        return False
    added = yield texts.sql(
        "insert into {s}.meta (name, value) values (:name, cast({unix} as text) || ' []') "
        "on conflict (name) do nothing returning name",
        name=_PREFIX + cause,
    )
    return bool(added.rows)
