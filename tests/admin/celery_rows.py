"""Puts Celery calls and workers into their tables, as relays and Celery workers leave them."""

import uuid

from tests.admin.shelf import Shelf


def add_calls(shelf: Shelf, state, count=1, *, task="shop.mail", queue="default", due_s=0.0, deadline_s=None, **more):
    """Adds calls that were due ``due_s`` seconds ago, and whose deadline was ``deadline_s`` seconds ago. Negative times are in
    the future. ``more`` has the values of other columns."""
    shelf.sql(
        f"insert into {{s}}.celery_calls (id, task_id, task, queue, state, due_at, deadline, changed_at{_each(', ', more)}) "
        "with recursive n (g) as (select 1 union all select g + 1 from n where g < :count) "
        f"select :id || g, :id || g, :task, :queue, :state, {{ago:due_s}}, {{ago:deadline_s}}, {{now}}"
        f"{_each(', :', more)} from n",
        id=uuid.uuid4().hex,
        count=count,
        task=task,
        queue=queue,
        state=state,
        due_s=due_s,
        deadline_s=due_s if deadline_s is None else deadline_s,
        **more,
    )


def add_worker(shelf: Shelf, name, *queues, left_s=86_400):
    for queue in queues:
        shelf.sql(
            "insert into {s}.celery_workers (queue, name, live_until, busy_until) values (:queue, :name, {in:left_s}, {now})",
            queue=queue,
            name=name,
            left_s=left_s,
        )


def add_consumer(shelf: Shelf, service="inventory"):
    """Records the consumer of Celery's dead letters as a worker does."""
    shelf.sql(
        "update {s}.consumers set topics = '[]', start_at = 'earliest' where id = :id", id=shelf.consumer(f"{service}.celery")
    )


def _each(prefix, names):
    return "".join(prefix + name for name in names)
