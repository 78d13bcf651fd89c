"""Guards a Celery worker. It drops the copies that a relay has published, and stores failed tasks as dead letters.

Both happen in the worker's main process, which sees each message before the pool does, and outlives a killed child. So a copy
triggers no signal and changes no result.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Any

from billiard.einfo import ExceptionWithTraceback
from celery import signals
from celery.exceptions import Ignore, NotRegistered, Retry, Terminated
from celery.worker.consumer.consumer import logger as consumer_logger
from kombu.utils.imports import symbol_by_name

from bothends.celery import failures
from bothends.celery.attempts import note_arguments, note_retrying
from bothends.celery.base_classes import warn_of_displaced_base
from bothends.celery.calls import CALL_HEADER, PUBLISH_HEADER
from bothends.celery.database import KEEP_S, NAME, CeleryDatabase
from bothends.celery.inbox_task import guard_run, has_inbox_option
from bothends.celery.sending import note_replacing, sender_of
from bothends.stores.common.markers import StandaloneInboxKey
from bothends.telemetry import logs

_WARN_EVERY_S = 60.0
_log = logs.get("celery")


class RelayCopyFilter:
    """Recognises a call that a relay has published a second time, because it was killed before it recorded the first.

    The first message of a call to arrive wins. Its redeliveries by the broker pass, as they do without bothends: a task with
    ``acks_late`` relies on them.
    """

    def __init__(self, database: CeleryDatabase) -> None:
        self._database = database
        self._warn_at = 0.0

    def is_copy(self, headers: dict[str, Any]) -> bool:
        if CALL_HEADER not in headers:
            return False
        database = self._database
        try:
            key = StandaloneInboxKey(f"{database.service.name}.{NAME}", database.source, headers[CALL_HEADER])
            publish_id = bytes.fromhex(headers[PUBLISH_HEADER])
            first = database.transact(lambda: database.store.markers.add(key, publish_id, None, keep_s=KEEP_S, wait=True))
        except Exception as error:  # whatever is wrong with the database, losing the task would be worse than a copy
            if time.monotonic() >= self._warn_at:
                self._warn_at = time.monotonic() + _WARN_EVERY_S
                _log.warning("copies_not_filtered", error=error, effect="tasks run even if a relay has published them twice")
            return False
        return first is not None and first.hash != publish_id


def guard_workers(app: Any, database: CeleryDatabase) -> None:
    """Prepares each worker on the broker of ``app`` that starts in this process, once it has imported its tasks."""
    copies = RelayCopyFilter(database)

    def is_guarded(other: Any) -> bool:  # some projects start their workers with a second Celery object
        return other is app or (sender_of(other) is None and other.conf.broker_read_url == app.conf.broker_read_url)

    def guard_tasks(sender: Any, **_: Any) -> None:
        if not is_guarded(sender.app):
            return
        sender.app.bothends_time_limits = (sender.time_limit, sender.soft_time_limit)  # the command line may have set them
        for task in sender.app.tasks.values():
            if "start_strategy" not in vars(task):
                task.start_strategy = partial(_start_filtering, task.start_strategy, copies)
                task.Request = _storing_failures(symbol_by_name(task.Request), database)
                task.replace = note_replacing(task.replace)
                task.retry = note_retrying(task)
                if has_inbox_option(task):
                    task.Request = _noting_arguments(task.Request)
                guard_run(task)  # Celery does not bind a task that was added directly to its registry

    def check_base_class(sender: Any, **_: Any) -> None:
        if is_guarded(sender.app):
            warn_of_displaced_base(sender.app, database)

    def store_unknown(sender: Any, message: Any, name: str, **_: Any) -> None:
        if is_guarded(sender.app) and not copies.is_copy(message.headers or {}):
            failures.store(app, database, message, NotRegistered(name), "")

    signals.worker_init.connect(guard_tasks, weak=False)
    signals.worker_ready.connect(check_base_class, weak=False)
    signals.task_unknown.connect(store_unknown, weak=False)


def _start_filtering(start: Callable[..., Any], copies: RelayCopyFilter, app: Any, consumer: Any, **options: Any) -> Any:
    handle = start(app, consumer, **options)

    def handle_unless_copy(message: Any, body: Any, ack: Callable[..., None], *args: Any, **kwargs: Any) -> Any:
        headers = message.headers or {}
        if not copies.is_copy(headers):
            return handle(message, body, ack, *args, **kwargs)
        _log.info("copy_dropped", task=headers.get("task"), id=headers.get("id"))
        return ack(consumer_logger, consumer.connection_errors)

    return handle_unless_copy


def _noting_arguments(request_class: Any) -> Any:
    class ArgumentNotingRequest(request_class):  # type: ignore[misc]
        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs)
            note_arguments(self)

    return ArgumentNotingRequest


def _storing_failures(request_class: Any, database: CeleryDatabase) -> Any:
    class FailureStoringRequest(request_class):  # type: ignore[misc]
        is_requeued = False
        has_recovered = False

        def reject(self, requeue: bool = False) -> None:
            self.is_requeued = requeue and not self.acknowledged
            super().reject(requeue=requeue)

        def send_event(self, type: str, **fields: Any) -> None:
            # When a task's process is lost, Celery 5.7 may retry the task, or find that it had succeeded.
            self.has_recovered |= type in ("task-retried", "task-succeeded")
            super().send_event(type, **fields)

        def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
            try:
                return super().on_failure(exc_info, *args, **kwargs)
            finally:  # only now is it known whether Celery has given the message back to the broker
                error = exc_info.exception.exc if isinstance(exc_info.exception, ExceptionWithTraceback) else exc_info.exception
                is_expected = isinstance(error, (Retry, Ignore, Terminated, *self.task.throws))
                if not (self.is_requeued or self.has_recovered or is_expected):
                    failures.store(self.app, database, self.message, error, exc_info.traceback or "")

    return FailureStoringRequest
