"""Defines the two ways to declare a Celery task that takes effect once: the option ``inbox=True``, and ``InboxTask``."""

from collections.abc import Callable
from functools import partial, wraps
from inspect import getattr_static, iscoroutinefunction
from typing import Any, ClassVar

from celery import Task
from celery.app.autoretry import add_autoretry_behaviour

from bothends.celery.attempts import TX, has_returned, run_once
from bothends.celery.sending import sender_of
from bothends.celery.stored_warnings import StoredWarning
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

_log = logs.get("celery")


class InboxTask(Task):  # type: ignore[misc]
    """A Celery task whose database writes take effect once. Use it as ``base=``, or as a base of your own class.

    Each attempt runs in one transaction with an inbox row, and the tasks that it calls commit with it. A redelivered message
    does not run again, but returns the stored result, so that a chain continues. An exception or a retry rolls the writes back.
    Messages are acknowledged late, and are delivered again if the worker's process dies. Without Django, give the task the
    option ``begin``, and use ``self.tx``.

    The task option ``inbox=True`` gives the same guarantee, and keeps the application's own base class.
    """

    acks_late = True
    reject_on_worker_lost = True
    begin: ClassVar[Callable[[], Any] | None] = None
    """Opens the transaction, as for ``Inbox.once``: ``Session.begin``, for instance. Django projects use ``atomic()``."""

    @property
    def tx(self) -> Any:
        """The session or connection of the running attempt. The task must neither commit nor roll it back."""
        return TX.get()

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return run_once(self, partial(super().__call__, *args, **kwargs))


class _DefaultTx:
    """Provides ``self.tx`` to a task with ``inbox=True``. Unlike a property, it yields to a ``tx`` that the task assigns."""

    def __get__(self, task: Any, owner: type | None = None) -> Any:
        return TX.get()


def has_inbox_option(task: Any) -> bool:
    """Returns whether a task or its class has ``inbox=True``. Never evaluates an application's own property of that name."""
    option = getattr_static(task, "inbox", None)
    return isinstance(option, int) and option == 1


def guard_run(task: Any) -> None:
    """Wraps the ``run`` method of a task with ``inbox=True``, so that the task keeps its base class. Also wraps that of an
    ``InboxTask`` whose class has its own ``__call__``, which may call ``run`` directly."""
    has_class = isinstance(task, InboxTask)
    is_needed = type(task).__call__ is not InboxTask.__call__ if has_class else has_inbox_option(task)
    if not is_needed or "bothends_run" in vars(task):
        return
    if not has_class:
        task.acks_late = task.reject_on_worker_lost = True
        if not hasattr(type(task), "tx"):
            type(task).tx = _DefaultTx()
    is_async = iscoroutinefunction(task.run)
    add_autoretry_behaviour(task)  # Celery would add it later, outside the transaction that must store the retry
    run = task.run
    effect = f"{task.name} has run outside the inbox, so a redelivery of its message repeats its writes"
    fix = "define the task with def, and make InboxTask its first base class, ahead of the class with __call__"
    warning = StoredWarning(HealthProblem("task_not_protected", effect, fix))

    @wraps(run)
    def guarded(*args: Any, **kwargs: Any) -> Any:
        if has_class and TX.get() is None and (is_async or has_returned(task)):  # release 0.4.0 ran these, so do not refuse
            _log.warning("task_not_protected", task=task.name, effect=effect, do=fix)
            if (sender := sender_of(task.app)) is not None and sender.is_active():
                warning.renew(sender.database)
            return run(*args, **kwargs)
        return run_once(task, partial(run, *args, **kwargs), by_arguments=not has_class)

    task.run = task.bothends_run = guarded


def _guarding(bind: Callable[..., Any]) -> Any:
    """Wraps ``Task.bind``, which Celery calls for each new task after it has applied ``task_annotations``."""

    @wraps(bind)
    def bind_and_guard(cls: Any, app: Any) -> Any:
        bound = bind(cls, app)
        if issubclass(cls, InboxTask) or has_inbox_option(cls):
            for task in [task for task in app._tasks.values() if type(task) is cls]:
                guard_run(task)
        return bound

    return classmethod(bind_and_guard)


# This covers every application, so that a task of one without bothends fails, and does not run unprotected.
Task.bind = _guarding(Task.bind.__func__)
