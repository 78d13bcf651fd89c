"""Finds the risks that ``doctor`` reports for a Celery application's settings and tasks. Nothing here connects to a server."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

from bothends.celery.overrides import find_call_override
from bothends.core.error_texts import describe_error
from bothends.core.risks import ConfigurationRisk

_SUPPORTED_DRIVERS = ("py-amqp", "redis")
"""kombu's names for the clients of RabbitMQ and Redis. They also cover TLS and Sentinel."""
_TASKS_NAMED_MAX = 10


def broker_risks(app: Any, broker: Any) -> Iterator[ConfigurationRisk]:
    """Yields the risks of the settings for ``broker``, which is the application's kombu connection."""
    if (driver := broker.transport.driver_name) not in _SUPPORTED_DRIVERS:
        what = f"bothends does not support the kombu transport {driver}, so the relay may count a lost call as delivered"
        fix = "use Redis (redis://, rediss:// or sentinel://) or RabbitMQ (amqp:// or amqps://) as Celery's broker"
        yield ConfigurationRisk("warning", "celery-unsupported-broker", what, fix)
    if not app.conf.task_ignore_result and _is_on_server_of(broker, str(app.conf.result_backend or "")):
        what = "the result backend is on the broker's server, so delay() still blocks or fails while that server is down"
        fix = "store results elsewhere, or set task_ignore_result; send_task(), groups and chords still need the backend"
        yield ConfigurationRisk("warning", "celery-result-backend", what, fix)


def _is_on_server_of(broker: Any, backend_url: str) -> bool:
    default_port = broker.transport.default_port
    try:
        backend = urlsplit(backend_url.partition(";")[0])
        address = (backend.hostname, backend.port or default_port)
    except ValueError:  # each backend has a syntax of its own, such as MongoDB's list of hosts
        return False
    return backend.scheme == "rpc" or (bool(backend.hostname) and address == (broker.hostname, broker.port or default_port))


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
