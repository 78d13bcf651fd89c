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


class OpenCallCount(NamedTuple):
    """The calls of one task in one queue and state: those that are due, or those that are not."""

    queue: str
    task: str
    is_due: bool
    calls: int
    due_s: float
    """The seconds since the earliest of them was due."""
    deadline_s: float
    """The seconds since the earliest of their deadlines, which is negative if none has passed."""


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


def is_used(admin: AdminSteps) -> Steps[bool]:
    """Returns whether the database has any Celery call or Celery worker."""
    result = yield admin.sql("select (select min(id) from {s}.celery_calls), (select min(queue) from {s}.celery_workers)")
    return any(value is not None for value in result.rows[0])


def open_calls(admin: AdminSteps, state: str, count_max: int) -> Steps[list[OpenCallCount]]:
    """Counts up to ``count_max`` calls in ``state``: those that were sent first, or whose leases or countdowns end first."""
    result = yield admin.sql(
        """select queue, task, due_at <= {now}, count(*), max({age:due_at}), max({age:deadline}) from
           (select queue, task, due_at, deadline from {s}.celery_calls where state = :state
            order by deadline limit :cap) counted
           group by 1, 2, 3""",
        state=state,
        cap=count_max,
    )
    return [OpenCallCount(queue, task, bool(is_due), *rest) for queue, task, is_due, *rest in result.rows]


def dead_calls(admin: AdminSteps, consumer: int, count_max: int) -> Steps[list[tuple[str, str, int, int]]]:
    """Examines up to ``count_max`` dead calls. Returns each queue and task, the number of its calls, and how many of them have
    an open dead letter of the consumer with the id ``consumer``."""
    # The state is compared as an expression, so that no planner prefers an index of all open dead letters.
    result = yield admin.sql(
        """select queue, task, count(*), count((select 1 from {s}.dead_letters d
               where d.consumer = :consumer and d.message_id = counted.letter and d.state || '' = 'open' limit 1)) from
           (select queue, task, letter from {s}.celery_calls where state = 'dead' order by deadline desc limit :cap) counted
           group by queue, task""",
        consumer=consumer,
        cap=count_max,
    )
    return [(queue, task, calls, failed) for queue, task, calls, failed in result.rows]


def live_workers(admin: AdminSteps, rows_max: int) -> Steps[list[tuple[str, str]]]:
    """Returns up to ``rows_max`` pairs of a live Celery worker's name and a queue that it reads."""
    result = yield admin.sql("select name, queue from {s}.celery_workers where live_until > {now} limit :cap", cap=rows_max)
    return [(name, queue) for name, queue in result.rows]
