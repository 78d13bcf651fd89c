"""Defines the base class of Celery tasks that take effect once, even if their message is delivered again."""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any, ClassVar

from celery import Task
from celery.app.autoretry import add_autoretry_behaviour

from bothends.celery.attempts import TX, run_once


class InboxTask(Task):  # type: ignore[misc]
    """A Celery task whose database writes take effect once. Use it as ``base=``, or as a base of your own class.

    Each attempt runs in one transaction with an inbox row, and the tasks that it calls commit with it. A redelivered message
    does not run again, but returns the stored result, so that a chain continues. An exception or a retry rolls the writes back.
    Messages are acknowledged late, and are delivered again if the worker's process dies. Without Django, give the task the
    option ``begin``, and use ``self.tx``.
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

    @classmethod
    def bind(cls, app: Any) -> Any:
        bound = super().bind(app)
        for task in [task for task in app._tasks.values() if type(task) is cls]:
            guard_run(task)
        return bound


def guard_run(task: Any) -> None:
    """Wraps the ``run`` method of an ``InboxTask`` whose class has its own ``__call__``, which may call ``run`` directly."""
    if not isinstance(task, InboxTask) or type(task).__call__ is InboxTask.__call__ or "bothends_run" in vars(task):
        return
    add_autoretry_behaviour(task)  # Celery would add it later, outside the transaction that must store the retry
    run = task.run

    @wraps(run)
    def guarded(*args: Any, **kwargs: Any) -> Any:
        return run_once(task, partial(run, *args, **kwargs))

    task.run = task.bothends_run = guarded
