"""Implements the task option ``inbox=True``, with which a Celery task's database writes take effect once."""

from collections.abc import Callable
from functools import partial, wraps
from inspect import getattr_static
from typing import Any

from celery import Task
from celery.app.autoretry import add_autoretry_behaviour

from bothends.celery.attempts import TX, run_once


class _DefaultTx:
    """Provides ``self.tx`` to a task with ``inbox=True``. Unlike a property, it yields to a ``tx`` that the task assigns."""

    def __get__(self, task: Any, owner: type | None = None) -> Any:
        return TX.get()


def has_inbox_option(task: Any) -> bool:
    """Returns whether a task or its class has ``inbox=True``. Never evaluates an application's own property of that name."""
    option = getattr_static(task, "inbox", None)
    return isinstance(option, int) and option == 1


def guard_run(task: Any) -> None:
    """Wraps the ``run`` method of a task with ``inbox=True``, so that the task keeps its base class."""
    if not has_inbox_option(task) or "bothends_run" in vars(task):
        return
    task.acks_late = task.reject_on_worker_lost = True
    if not hasattr(type(task), "tx"):
        type(task).tx = _DefaultTx()
    add_autoretry_behaviour(task)  # Celery would add it later, outside the transaction that must store the retry
    run = task.run

    @wraps(run)
    def guarded(*args: Any, **kwargs: Any) -> Any:
        return run_once(task, partial(run, *args, **kwargs))

    task.run = task.bothends_run = guarded


def _guarding(bind: Callable[..., Any]) -> Any:
    """Wraps ``Task.bind``, which Celery calls for each new task after it has applied ``task_annotations``."""

    @wraps(bind)
    def bind_and_guard(cls: Any, app: Any) -> Any:
        bound = bind(cls, app)
        if has_inbox_option(cls):
            for task in [task for task in app._tasks.values() if type(task) is cls]:
                guard_run(task)
        return bound

    return classmethod(bind_and_guard)


# This covers every application, so that a task of one without bothends fails, and does not run unprotected.
Task.bind = _guarding(Task.bind.__func__)
