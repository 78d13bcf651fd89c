"""Counts what our tables contain, before an operator drops them."""

from __future__ import annotations

from typing import Literal

from bothends.core.capped_counts import at_least
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX, counted
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN

RowKind = Literal[
    "unpublished", "held", "dead", "delayed", "parked", "dead_letters", "inbox", "effects", "audit", "kept", "timers"
]

_ROWS: dict[RowKind, str] = {
    "held": "held where state <> 'dead'",
    "dead": "held where state = 'dead'",
    "delayed": f"delayed where {NOT_WITHDRAWN}",
    "timers": "timers",
    "parked": "parked",
    "dead_letters": "dead_letters where state = 'open'",
    "inbox": "inbox",
    "effects": "effects",
    "audit": "audit",
    "kept": "kept where count > 0",
}
_SINCE: dict[RowKind, int] = {"kept": 8, "timers": 11}
"""The first schema version that has the table of each of these kinds."""


def count_lost_contents(admin: AdminSteps, version: int, to: int) -> Steps[dict[RowKind, int]]:
    """Counts, by kind, the data that a downgrade from schema ``version`` to version ``to`` would delete."""
    if to == 0:
        return (yield from count_contents(admin, version))
    counts: dict[RowKind, int] = {}
    for kind, since in _SINCE.items():
        if to < since <= version:
            counts[kind] = yield from counted(admin, f"{{s}}.{_ROWS[kind]}")
    return counts


def count_contents(admin: AdminSteps, version: int) -> Steps[dict[RowKind, int]]:
    """Counts, by kind, the data that dropping bothends's tables of this schema version would delete, each kind up to
    ``COUNT_MAX``."""
    waiting = yield admin.waiting(COUNT_MAX, SCAN_MAX)
    events = sum(row[1] for row in waiting.rows)
    stopped = events >= COUNT_MAX or not all(row[3] for row in waiting.rows)
    counts: dict[RowKind, int] = {"unpublished": at_least(events, stopped)}
    for kind, rows in _ROWS.items():
        if version >= _SINCE.get(kind, 0):
            counts[kind] = yield from counted(admin, f"{{s}}.{rows}")
    return counts
