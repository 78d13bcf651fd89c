"""Prints the part of ``status`` about Celery's calls and workers."""

from bothends.admin.status_types import CeleryStatus
from bothends.cli.output import say, table
from bothends.core.display import amount, duration

_TASKS_SHOWN, _WORKERS_SHOWN = 20, 10
_QUEUES_MAX = 200


def print_celery(celery: CeleryStatus) -> None:
    tasks, workers = celery["tasks"], celery["workers"]
    say()
    say(
        f"Celery calls ({celery['consumer']}): {celery['waiting']} waiting, {celery['scheduled']} scheduled, "
        f"{celery['running']} running, {celery['failed']} failed; {amount(len(workers), 'Celery worker')}"
    )
    table(
        ("task", "queue", "waiting", "unsent", "oldest", "scheduled", "running", "failed", "workers"),
        [
            [
                task["task"],
                task["queue"] or "not known",
                task["waiting"],
                task["unsent"],
                "not known" if task["oldest_wait_s"] is None else duration(task["oldest_wait_s"] or None),
                task["scheduled"],
                task["running"],
                task["failed"],
                "not known" if task["workers"] is None else task["workers"],
            ]
            for task in tasks[:_TASKS_SHOWN]
        ],
        empty="  no calls are waiting or running",
    )
    if more := tasks[_TASKS_SHOWN:]:
        say(f"  and {amount(len(more), 'more task')} (see --json)")
    if workers:
        rows = [[worker["name"], ", ".join(worker["queues"])[:_QUEUES_MAX]] for worker in workers[:_WORKERS_SHOWN]]
        table(("Celery worker", "queues"), rows)
    if more_workers := workers[_WORKERS_SHOWN:]:
        say(f"  and {amount(len(more_workers), 'more worker')} (see --json)")
