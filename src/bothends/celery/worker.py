"""Guards a Celery worker. It drops the copies that a relay has published, and records the outcome of each call.

Both happen in the worker's main process, which sees each message before the pool does, and outlives a killed child. So a copy
triggers no signal and changes no result.
"""

import sys
import traceback
from collections.abc import Callable
from functools import partial, wraps
from typing import Any

from celery import Task, current_app, signals
from celery.exceptions import NotRegistered
from celery.worker.consumer.consumer import logger as consumer_logger
from celery.worker.control import Panel
from kombu.utils.imports import symbol_by_name

from bothends.celery import failures, revocations
from bothends.celery.attempts import note_arguments, note_retrying
from bothends.celery.calls import CALL_HEADER, REVOKED_HEADERS
from bothends.celery.database import CeleryDatabase
from bothends.celery.inbox_task import guard_run, has_inbox_option
from bothends.celery.requests import tracked_request_class
from bothends.celery.sending import intercept_calls, note_replacing, sender_of
from bothends.celery.tracking import CallTracker
from bothends.telemetry import logs

_log = logs.get("celery")


class WorkerGuard:
    """Receives the signals of each worker on the broker of ``app`` that starts in this process."""

    def __init__(self, app: Any, database: CeleryDatabase) -> None:
        self._app = app
        self._database = database
        self._tracker = CallTracker(database)
        self._installer = _find_importing_module()
        self._has_worker = False

    def _is_guarded(self, other: Any) -> bool:  # some projects start their workers with a second Celery object
        return other is self._app or (sender_of(other) is None and other.conf.broker_read_url == self._app.conf.broker_read_url)

    def guard_tasks(self, sender: Any, **_: Any) -> None:
        """Prepares a worker once it has imported its tasks."""
        self._has_worker = True
        if not self._is_guarded(sender.app):
            return
        conf = sender.app.conf  # a spawned process gets the settings, and imports the modules in ``include``
        conf.bothends_time_limits = (sender.time_limit, sender.soft_time_limit)  # the command line may have set them
        if self._installer is not None:
            conf.include = (*conf.include, self._installer)
        signals.task_postrun.connect(self._note_run, weak=False, dispatch_uid=f"bothends {id(self)}")
        self._guard_new_tasks(sender.app)

    def guard_spawned_process(self, **_: Any) -> None:
        """Prepares a spawned pool process, as on macOS. It runs the tasks in an unpickled copy of the application."""
        copy = current_app._get_current_object()
        if not self._has_worker and self._is_guarded(copy) and (sender := sender_of(self._app)) is not None:
            if copy is not self._app:
                intercept_calls(copy, self._database, sender.transactions)
            self._guard_new_tasks(copy)

    def _guard_new_tasks(self, app: Any) -> None:
        for task in list(app.tasks.values()):
            if "start_strategy" not in vars(task):
                task.start_strategy = partial(self._start_strategy, task, task.start_strategy)
                task.Request = tracked_request_class(symbol_by_name(task.Request), self._tracker)
                task.replace = note_replacing(task.replace)
                task.retry = note_retrying(task)
                if has_inbox_option(task):
                    task.Request = _noting_arguments(task.Request)
                guard_run(task)  # Celery does not bind a task that was added directly to its registry

    def store_unknown(self, sender: Any, message: Any, name: str, **_: Any) -> None:
        if self._is_guarded(sender.app):
            self._store_unreadable(message, NotRegistered(name))

    def stop(self, sender: Any, **_: Any) -> None:
        if self._is_guarded(sender.app):
            self._tracker.stop()

    def _note_run(self, sender: Any, **_: Any) -> None:
        self._tracker.note_run(sender.request.get(CALL_HEADER))

    def _store_unreadable(self, message: Any, error: BaseException) -> None:
        tracker = self._tracker
        if tracker.find(message) is not None or not tracker.arrive(message).is_copy:
            tracker.settle(tracker.find(message))
            failures.store_failed(self._app, tracker, message, error, "", is_counted=False)

    def _guard_consumer(self, consumer: Any) -> None:
        """Starts to track calls, and learns of the messages that Celery discards before they become a ``Request``."""
        on_decode_error, on_invalid_task = consumer.on_decode_error, consumer.on_invalid_task

        def store_undecodable(message: Any, error: Exception) -> Any:
            self._store_unreadable(message, failures.Undecodable(error))
            return on_decode_error(message, error)

        def store_invalid(body: Any, message: Any, error: Exception) -> Any:
            self._store_unreadable(message, failures.Undecodable(error))
            return on_invalid_task(body, message, error)

        consumer.on_decode_error, consumer.on_invalid_task = store_undecodable, store_invalid
        if (sender := sender_of(self._app)) is not None and sender.is_active():
            consumer.bothends_tracker = self._tracker
            self._tracker.begin(consumer)

    def _start_strategy(self, task: Any, start: Callable[..., Any], app: Any, consumer: Any, **options: Any) -> Any:
        if "on_decode_error" not in vars(consumer):
            self._guard_consumer(consumer)
            self._guard_new_tasks(app)  # a later receiver of ``worker_init``, or a bootstep, may have added some
        handle, tracker = start(app, consumer, **options), self._tracker
        uses_inbox = has_inbox_option(task)
        has_own_strategy = task.Strategy != Task.Strategy

        def handle_unless_copy(message: Any, body: Any, ack: Callable[..., None], *args: Any, **kwargs: Any) -> Any:
            admission = tracker.arrive(message, uses_inbox=uses_inbox)
            if admission.is_exhausted:
                failures.store_failed(app, tracker, message, failures.started_too_often(), "", is_counted=False)
            elif admission.is_copy:
                _log.info("copy_dropped", task=message.headers.get("task"), id=message.headers.get("id"))
            elif has_own_strategy and (message.headers or {}).get("expires") == REVOKED_HEADERS["expires"]:
                # Only Celery's own strategy is sure to discard an expired message.
                return symbol_by_name(Task.Strategy)(task, app, consumer, **options)(message, body, ack, *args, **kwargs)
            else:
                if has_own_strategy:  # as in celery-batches; it need not report an outcome through its ``Request``
                    tracker.end(tracker.find(message), "passed to the task's own strategy")
                return handle(message, body, ack, *args, **kwargs)
            return ack(consumer_logger, consumer.connection_errors)

        return handle_unless_copy


def _find_importing_module() -> str | None:
    """Returns the name of the module whose import has led to this call. Returns None for the main program."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    name = next((frame.f_globals.get("__name__") for frame in frames if frame.f_code.co_name == "<module>"), None)
    return name if name != "__main__" and name in sys.modules else None


def guard_workers(app: Any, database: CeleryDatabase) -> None:
    guard = WorkerGuard(app, database)
    signals.worker_init.connect(guard.guard_tasks, weak=False)
    signals.worker_process_init.connect(guard.guard_spawned_process, weak=False)
    signals.task_unknown.connect(guard.store_unknown, weak=False)
    signals.worker_shutdown.connect(guard.stop, weak=False)


def _storing_revocation(command: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a worker's handler of a revocation, which may come from a program without bothends, such as Flower."""

    @wraps(command)
    def store_and_revoke(state: Any, *args: Any, **arguments: Any) -> Any:
        if (tracker := getattr(state.consumer, "bothends_tracker", None)) is not None:
            tracker.write(partial(revocations.revoke, tracker.database, arguments))
        return command(state, *args, **arguments)

    return store_and_revoke


Panel.data.update({name: _storing_revocation(Panel.data[name]) for name in revocations.COMMANDS})


def _noting_arguments(request_class: Any) -> Any:
    class ArgumentNotingRequest(request_class):  # type: ignore[misc]
        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs)
            note_arguments(self)

    return ArgumentNotingRequest
