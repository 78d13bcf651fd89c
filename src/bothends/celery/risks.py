"""Finds the risks that ``doctor`` reports for a Celery application's broker URL and tasks. Nothing here needs a broker."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from bothends.celery.overrides import find_call_override
from bothends.core.error_texts import describe_error
from bothends.core.risks import ConfigurationRisk

_SUPPORTED_DRIVERS = ("py-amqp", "redis")
"""kombu's names for the clients of RabbitMQ and Redis. They also cover TLS and Sentinel."""
_TASKS_NAMED_MAX = 10


def broker_risks(broker: Any) -> Iterator[ConfigurationRisk]:
    """Yields a risk if bothends does not support the transport of the kombu connection ``broker``."""
    if (driver := broker.transport.driver_name) not in _SUPPORTED_DRIVERS:
        what = f"bothends does not support the kombu transport {driver}, so the relay may count a lost call as delivered"
        fix = "use Redis (redis://, rediss:// or sentinel://) or RabbitMQ (amqp:// or amqps://) as Celery's broker"
        yield ConfigurationRisk("warning", "celery-unsupported-broker", what, fix)


def task_risks(app: Any) -> Iterator[ConfigurationRisk]:
    """Imports the application's tasks as a Celery worker does, and yields a risk for each class that may take a lock."""
    names_by_override: dict[str, list[str]] = defaultdict(list)
    try:
        app.loader.import_default_modules()
        tasks = sorted(app.tasks.items())
    except Exception as error:  # the application's modules can raise anything
        what = f"the tasks cannot be imported, so they were not checked: {describe_error(error)}"
        yield ConfigurationRisk("unknown", "celery-task-lock", what, "run `bothends doctor` where Celery's workers can start")
        return
    for name, task in tasks:
        if (override := find_call_override(task)) is not None:
            names_by_override[override].append(name)
    for override, names in names_by_override.items():
        more = f" and {len(names) - _TASKS_NAMED_MAX} more" if len(names) > _TASKS_NAMED_MAX else ""
        what = (
            f"{override} runs for each call of {', '.join(names[:_TASKS_NAMED_MAX])}{more}. If it takes a lock, a rollback "
            f"leaves that lock held, and later calls do not run. delay_on_commit() therefore waits for the commit, and a "
            f"crash right after the commit loses the call"
        )
        fix = "if it takes a lock, call these tasks only after the commit; otherwise call delay() inside the transaction"
        yield ConfigurationRisk("warning", "celery-task-lock", what, fix)
