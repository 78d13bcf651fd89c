"""Warns about each ``InboxTask`` that runs without the application's own base class, such as a tenant library's."""

import time
from functools import partial
from typing import Any

from celery import signals
from kombu.utils.imports import symbol_by_name

from bothends.celery.database import CeleryDatabase
from bothends.celery.inbox_task import InboxTask
from bothends.stores import warnings
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

_NAMES_MAX = 5
_LASTS_S = 86_400.0
_RENEW_S = 600.0
_log = logs.get("celery")


def displaced_base(app: Any) -> tuple[type, list[str]]:
    """Returns the base class of the application's tasks, and the names of the tasks in which ``InboxTask`` takes its place."""
    base, configured = app.Task, symbol_by_name(app.task_cls)
    if base.__bases__ == (configured,) and base.__module__ == configured.__module__:
        base = configured  # Celery has derived ``app.Task`` from it, and the application has not replaced that
    if base.__module__.startswith("celery."):
        return base, []
    return base, sorted(name for name, task in app.tasks.items() if isinstance(task, InboxTask) and not isinstance(task, base))


def warn_of_displaced_base(app: Any, database: CeleryDatabase) -> None:
    """Logs the warning, and stores it for ``health``. The worker renews the stored warning while it receives such tasks."""
    base, names = displaced_base(app)
    if not names:
        return
    shown = ", ".join(names[:_NAMES_MAX]) + (f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else "")
    problem = HealthProblem(
        "task_base_displaced",
        f"InboxTask replaces the Celery application's base class {base.__module__}.{base.__name__}, so these tasks run "
        f"without what that class sets up, such as a tenant or an application context: {shown}",
        "replace base=InboxTask with the task option inbox=True, once all Celery workers have this release of bothends",
    )
    _log.warning("task_base_displaced", effect=problem.what, do=problem.fix)
    renew_at_s = 0.0

    def store() -> None:
        nonlocal renew_at_s
        renew_at_s = time.monotonic() + _RENEW_S
        try:
            database.transact(partial(warnings.note, database.store.admin, database.service.name, problem, _LASTS_S))
        except Exception as error:  # the worker must go on without its database
            _log.warning("warning_not_stored", kind=problem.kind, error=error, effect="health does not show it yet")

    def renew(request: Any, **_: Any) -> None:
        if time.monotonic() >= renew_at_s and request.name in names:
            store()

    store()
    signals.task_received.connect(renew, weak=False)
