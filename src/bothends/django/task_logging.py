"""Decides which task failures are logged as errors on Django's tasks logger, from which they reach ``ADMINS`` as mails.

Django logs an error for each failed attempt. Here that line becomes a warning, and the error is logged when a dead letter is
committed, so timeouts and crashes are reported too. All workers together log one error for each cause in an hour.
"""

import atexit
import json
import logging
import math
import queue
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from django.db import connections

from bothends.core.consuming import FailureDecision
from bothends.core.message_names import message_name
from bothends.core.thread_context import empty_context
from bothends.django.task_interface import signals
from bothends.errors import hint
from bothends.message import Message
from bothends.stores import Store, notices
from bothends.stores.steps import run
from bothends.telemetry import logs

_WITHIN_S, _CAUSES_MAX = 3600.0, 20
_ASK_AGAIN_S = 60.0
"""Seconds for which a process does not ask the database about a cause again."""
_WAITING_MAX = 100
_EXIT_S, _HANGS_S = 2.0, 60.0
"""Seconds after which a mail that is still being sent is reported as late: when the process exits, and when another mail waits
behind it."""
_ADVICE = (
    "`bothends dead list` shows all dead letters. For the next hour, further dead letters with the same cause appear only in "
    "the workers' logs."
)
_OF_AN_ATTEMPT = ContextVar("bothends_failed_attempt", default=False)
_log = logs.get("django")


@contextmanager
def signalling() -> Iterator[None]:
    """Within the block, Django's error line for a failed task attempt is logged as a warning. This backend sends
    ``task_finished`` in it, so the lines of other backends stay as they are."""
    token = _OF_AN_ATTEMPT.set(True)
    try:
        yield
    finally:
        _OF_AN_ATTEMPT.reset(token)


def _as_warning(record: logging.LogRecord) -> bool:
    if record.levelno == logging.ERROR and _OF_AN_ATTEMPT.get() and record.funcName == "log_task_finished":
        record.levelno = logging.WARNING
        record.levelname = "WARNING"
        logs.mask_traceback(record)
    return True


signals.logger.addFilter(_as_warning)


class _DeadLetteredTask(NamedTuple):
    store: Store
    message: Message
    failure: FailureDecision


class _DjangoDeadTaskLogger:
    """Logs the errors for dead tasks on a background thread, since a mail server can block its caller for ever. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._asked_at: dict[str, float] = {}
        self._waiting: queue.SimpleQueue[_DeadLetteredTask] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        """The background thread, which runs only while reports are waiting."""
        self._began_at = math.inf
        """When the background thread began its current report (monotonic seconds)."""

    def add(self, death: _DeadLetteredTask) -> None:
        now = time.monotonic()
        cause = death.failure.fingerprint
        with self._lock:
            self._asked_at = {fingerprint: at for fingerprint, at in self._asked_at.items() if now - at < _ASK_AGAIN_S}
            if cause in self._asked_at or len(self._asked_at) >= _WAITING_MAX:
                return
            self._asked_at[cause] = now
            is_full = self._waiting.qsize() >= _WAITING_MAX
            if is_full or now - self._began_at > _HANGS_S:
                _warn_of_slow_mail("this process sends no further mail meanwhile")
            if is_full:
                return
            self._waiting.put(death)
            if self._thread is None:
                thread = threading.Thread(target=self._serve, name="bothends-dead-tasks", daemon=True, **empty_context())
                try:
                    thread.start()
                except RuntimeError as error:  # the next dead letter tries again
                    _log.warning("admins_not_told", error=error)
                else:
                    self._thread = thread

    def finish(self) -> None:
        """Waits at exit for the reports that are still being sent, and warns if that takes long. ``logging`` would wait for a
        busy handler anyway, but silently."""
        if (thread := self._thread) is not None:
            thread.join(_EXIT_S)
            if thread.is_alive():
                _warn_of_slow_mail("this process does not exit until the mail is sent or the process is killed")
                thread.join(_HANGS_S)

    def _serve(self) -> None:
        while True:
            with self._lock:
                if self._waiting.empty():
                    self._thread = None
                    self._began_at = math.inf
                    return
                death = self._waiting.get()
                self._began_at = time.monotonic()
            try:
                with _closing_connections():
                    if _is_first(death):
                        _report(death)
                        _note_told(death)
            except Exception as error:
                _log.warning("admins_not_told", error=error)


def _warn_of_slow_mail(effect: str) -> None:
    _log.warning("admins_not_told", cause="a mail is still being sent", effect=effect, do="set EMAIL_TIMEOUT")


@contextmanager
def _closing_connections() -> Iterator[None]:
    """Closes this thread's Django connections after the block, since a mail backend may store its mails through the ORM."""
    try:
        yield
    finally:
        connections.close_all()


def _is_first(death: _DeadLetteredTask) -> bool:
    store = death.store
    try:
        with closing(store.connect(name="bothends notices")) as connection:
            return run(notices.claim(store.admin, death.failure.fingerprint, within_s=_WITHIN_S, most=_CAUSES_MAX), connection)
    except Exception as error:  # without the database, rather send one mail a minute than none
        _log.debug("notice_not_claimed", error=error)
        return True


def _note_told(death: _DeadLetteredTask) -> None:
    try:
        with closing(death.store.connect(name="bothends notices")) as connection:
            run(notices.mark_notified(death.store.admin, death.failure.fingerprint), connection)
    except Exception as error:  # the cause may get another mail
        _log.debug("notice_not_noted", error=error)


def _report(death: _DeadLetteredTask) -> None:
    """Logs the error for a dead task, using the dead letter's redacted texts. The log message becomes the mail's subject, and
    the traceback goes into its body."""
    failure = death.failure
    logger = signals.logger
    last_runs = json.loads(failure.history)[-1:]
    trace = next((failed_run["traceback"] for failed_run in last_runs if "traceback" in failed_run), failure.error)
    record = logger.makeRecord(
        logger.name,
        logging.ERROR,
        __file__,
        0,
        "Task id=%s path=%s is given up: %s",
        (logs.one_line(death.message.id[:200]), logs.one_line(message_name(death.message)), logs.one_line(failure.reason)),
        None,
        extra={"_dead_letter": True},
        sinfo=f"{trace}\n\n{hint(_ADVICE)}",
    )
    logger.handle(record)


_reporter = _DjangoDeadTaskLogger()
atexit.register(_reporter.finish)


def report_dead_task(store: Store, message: Message, failure: FailureDecision) -> None:
    """Queues the error report for a task that has become a dead letter. It is the ``after_dead`` hook of each task queue."""
    if signals.logger.isEnabledFor(logging.ERROR):
        _reporter.add(_DeadLetteredTask(store, message, failure))
