"""Extends Celery's ``Request``, through which a worker's main process learns each task's outcome in every pool."""

import weakref
from collections.abc import Callable
from functools import wraps
from typing import Any

from billiard.einfo import ExceptionWithTraceback
from celery.exceptions import Ignore, Reject, Retry, Terminated, TimeLimitExceeded, WorkerLostError

from bothends.celery import failures
from bothends.celery.outages import SentAgain
from bothends.celery.tracking import CallTracker, LeasedCall

_FINISHED = "finished"


def tracked_request_class(request_class: Any, tracker: CallTracker) -> Any:
    class TrackedRequest(request_class):  # type: ignore[misc]
        _is_requeued = _is_rejecting = _has_recovered = _has_outcome = False

        def __init_subclass__(cls) -> None:
            super().__init_subclass__()
            _wrap_overrides(cls, tracker)

        def __init__(self, message: Any, *args: Any, **kwargs: Any) -> None:
            self._leased = tracker.find(message)
            super().__init__(message, *args, **kwargs)
            if self._leased is not None:
                self._leased.request = weakref.ref(self)

        def on_accepted(self, *args: Any, **kwargs: Any) -> Any:
            _note_start(self._leased, tracker)  # before Celery acknowledges the message
            return super().on_accepted(*args, **kwargs)

        def reject(self, requeue: bool = False) -> None:
            if requeue and not self.acknowledged:
                self._is_requeued = True
                tracker.release(self._leased, is_voluntary=self._is_rejecting)
            super().reject(requeue=requeue)

        def send_event(self, type: str, **fields: Any) -> None:
            # When a task's process is lost, Celery 5.7 may retry the task, or find that it had succeeded.
            self._has_recovered |= type in ("task-retried", "task-succeeded")
            if type == "task-revoked":
                self._note_end("expired" if fields.get("expired") else "revoked")
            super().send_event(type, **fields)

        def on_timeout(self, soft: bool, timeout: float) -> Any:
            try:
                return super().on_timeout(soft, timeout)
            finally:
                # Only the prefork pool also calls ``on_failure``, which may return the message to the broker.
                if not soft and not tracker.is_prefork:
                    self._note_failure(TimeLimitExceeded(timeout), "")

        def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
            error = _error_of(exc_info)
            self._is_rejecting = isinstance(error, Reject)
            if isinstance(error, SentAgain):
                self._is_requeued = True
                tracker.release(self._leased, is_voluntary=True)
            elif isinstance(error, Terminated) and not (self._already_revoked or self._already_cancelled):
                # The revocation of another task has signalled this process. Celery is about to report this one as revoked.
                self._note_failure(WorkerLostError(f"the task's process has ended with the signal {error}"), "")
            try:
                return super().on_failure(exc_info, *args, **kwargs)
            finally:  # only now is it known whether Celery has given the message back to the broker
                if self._has_recovered or isinstance(error, (Retry, Ignore, *self.task.throws)):
                    self._note_end("retried" if isinstance(error, Retry) else _FINISHED)
                elif not isinstance(error, Terminated):  # Celery has revoked or cancelled such a task
                    self._note_failure(error, exc_info.traceback or "")

        def _note_end(self, note: str) -> None:
            self._has_outcome = True
            tracker.end(self._leased, note)

        def _note_failure(self, error: BaseException, trace: str) -> None:
            if not (self._has_outcome or self._is_requeued):
                self._has_outcome = True
                tracker.settle(self._leased)
                failures.store_failed(self.app, tracker, self.message, error, trace, is_counted=not self._is_rejecting)

    return TrackedRequest


def _wrap_overrides(cls: Any, tracker: CallTracker) -> None:
    """Extends the methods of a class that Celery derives from ours, because they do not call the inherited ones."""
    if "on_success" in vars(cls):
        cls.on_success = _noting_success(cls.on_success)
    if "execute_using_pool" in vars(cls) and tracker.must_start_early:
        cls.execute_using_pool = _starting_first(cls.execute_using_pool, tracker)


def _note_start(call: LeasedCall | None, tracker: CallTracker) -> None:
    if call is not None and not (call.is_settled or call.has_started):
        tracker.start(call)


def _starting_first(execute: Callable[..., Any], tracker: CallTracker) -> Callable[..., Any]:
    @wraps(execute)
    def starting(request: Any, *args: Any, **kwargs: Any) -> Any:
        _note_start(request._leased, tracker)
        return execute(request, *args, **kwargs)

    return starting


def _noting_success(on_success: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(on_success)
    def noting(request: Any, outcome: Any, **kwargs: Any) -> Any:
        try:
            return on_success(request, outcome, **kwargs)
        finally:
            # A task that raises a BaseException in a thread has an ExceptionInfo as its outcome, on which Celery fails.
            failed, value = outcome[:2] if isinstance(outcome, tuple | list) else (True, outcome)
            if not failed:
                if outcome[2] is not None:  # a killed greenlet has no runtime; its lease lapses unless it was revoked
                    request._note_end(_FINISHED)
            elif not isinstance(error := _error_of(value), Exception) or value is outcome:
                request._note_failure(error, value.traceback or "")

    return noting


def _error_of(exc_info: Any) -> BaseException:
    error: BaseException = (
        exc_info.exception.exc if isinstance(exc_info.exception, ExceptionWithTraceback) else exc_info.exception
    )
    return error
