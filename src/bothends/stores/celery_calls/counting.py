"""Counts the open Celery calls for ``status``. Each query reads one state through its index, and stops at a limit."""

from typing import NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps


class CeleryCallCount(NamedTuple):
    """The calls of one task in one queue and state."""

    queue: str
    task: str
    calls: int
    due_s: float
    """The seconds since the earliest of them was due."""
    note: str | None


def due_calls(admin: AdminSteps, state: str, count_max: int) -> Steps[list[CeleryCallCount]]:
    """Counts up to ``count_max`` calls in ``state`` whose countdown, if they have one, has ended."""
    # The limit comes before the test of due_at, which has no index. Countdowns have the latest deadlines.
    result = yield admin.sql(
        """select queue, task, count(*), max({age:due_at}), max(note) from
           (select queue, task, due_at, note from {s}.celery_calls where state = :state order by deadline limit :cap) counted
           where due_at <= {now} group by queue, task""",
        state=state,
        cap=count_max,
    )
    return [CeleryCallCount(*row) for row in result.rows]
