"""Warns about each ``InboxTask`` that runs without the application's own base class, such as a tenant library's."""

from typing import Any

from celery import signals
from kombu.utils.imports import symbol_by_name

from bothends.celery.database import CeleryDatabase
from bothends.celery.inbox_task import InboxTask
from bothends.celery.stored_warnings import StoredWarning
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

_NAMES_MAX = 5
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
    warning = StoredWarning(problem)

    def renew(request: Any, **_: Any) -> None:
        if request.name in names:
            warning.renew(database)

    warning.renew(database)
    signals.task_received.connect(renew, weak=False)
