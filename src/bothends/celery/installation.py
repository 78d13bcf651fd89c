"""Connects a Celery application to a service: its calls, its workers and the service's relay."""

from typing import Any

from bothends.celery import redriving, sending, worker
from bothends.celery.broker import CeleryBroker
from bothends.celery.database import CeleryDatabase
from bothends.celery.inbox_task import guard_run
from bothends.celery.transactions import CallerTransactions
from bothends.errors import ConfigError
from bothends.service import Service


def install(app: Any, service: Service) -> None:
    """Sends the calls of a Celery application through the outbox of ``service``, and guards its workers.

    Call it where the application is created, so that callers, Celery's workers and the relay all run it. A Django project sets
    ``BOTHENDS["CELERY"]`` instead. It declares the consumer ``celery``, which has the dead letters of failed tasks.

    Raises:
        ConfigError: If ``app`` is not a Celery application, if the application or the service is already connected to
            another, or if the service has ``debezium=True``.
    """
    if not hasattr(app, "amqp_cls"):
        raise ConfigError(f"{app!r:.100} is not a Celery application; pass the object that Celery(...) returns")
    installed = sending.sender_of(app)
    if installed is not None and installed.database.service is service:
        return
    if installed is not None or service.second_broker is not None:
        raise ConfigError("a service can have one Celery application, and an application one service; call install only once")
    if service.debezium:
        raise ConfigError(
            f"Debezium cannot publish Celery calls; give them a service without debezium=True, not {service.name}"
        )
    transactions = CallerTransactions()
    if service.orm is not None:
        from bothends.celery.django import DjangoTransactions

        transactions = DjangoTransactions()
    database = CeleryDatabase(service)
    redriving.declare_consumer(app, database)
    service.second_broker = CeleryBroker(app, database)
    sending.intercept_calls(app, database, transactions)
    worker.guard_workers(app, database)
    for task in app._tasks.values():  # these may be older than the import of bothends; ``app.tasks`` would finalize ``app``
        guard_run(task)
