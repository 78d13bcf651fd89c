"""Helpers for writing operators' queries, and the limits at which their counts stop."""

from collections.abc import Sequence
from typing import Any

from bothends.core.display import at_least
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import SqlResult, Steps

COUNT_MAX = 10_000
SCAN_MAX = 200_000
"""Counts stop at ``COUNT_MAX``, so that they are quick with a large backlog. Scans of the outbox, and counts of parked messages
and their keys, stop at ``SCAN_MAX``, which is above the default of ``parked_max``."""


def listed(params: dict[str, Any], name: str, values: Sequence[Any]) -> str:
    """Adds ``values`` to ``params`` and returns their placeholders, ``:name_0, :name_1``, which all databases accept."""
    keys = [f"{name}_{n}" for n in range(len(values))]
    params.update(zip(keys, values, strict=True))
    return ", ".join(f":{key}" for key in keys)


def named(result: SqlResult, names: str) -> list[dict[str, Any]]:
    """Returns a query's rows as dicts. ``names`` has the column names, separated by spaces."""
    return [dict(zip(names.split(), row, strict=True)) for row in result.rows]


def counted(admin: AdminSteps, rows: str, *, cap: int = COUNT_MAX, **params: Any) -> Steps[int]:
    """Counts ``rows`` (a table, with its conditions). At ``cap`` it stops, and returns an ``CappedCount``."""
    result = yield admin.sql(f"select count(*) from (select 1 from {rows} limit :cap) counted", cap=cap, **params)
    return at_least(int(result.rows[0][0]), result.rows[0][0] >= cap)
