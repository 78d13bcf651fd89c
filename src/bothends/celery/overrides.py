"""Recognises tasks whose class runs code of its own when they are called.

Locking libraries, such as celery-once and celery-singleton, take a lock there and release it when the task has run. A rollback
discards the call but not the lock, so that code must never run earlier than the caller has asked.
"""

from typing import Any

from celery import Task


def find_call_override(task: Any) -> str | None:
    """Returns the dotted name of the method with which the task's class overrides ``delay`` or ``apply_async``, or None."""
    for base in task.__class__.__mro__:
        if base is Task:  # monitoring libraries, such as Sentry's, patch this class, and take no lock
            break
        for method in ("apply_async", "delay"):
            if method in vars(base):
                return f"{base.__module__}.{base.__qualname__}.{method}"
    return None


def advice_after_commit(app: Any, task_name: str) -> str:
    """Returns the next step for code that calls a task in an ``on_commit`` callback."""
    override = find_call_override(app._tasks.get(task_name))  # reading ``app.tasks`` would finalize the application
    if override is None:
        return "call the task's delay() or apply_async() inside the transaction, without on_commit"
    return f"change nothing if {override} takes a lock; otherwise call delay() or apply_async() inside the transaction"
