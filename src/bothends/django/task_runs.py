"""Runs one call of a task in a worker: with or without a transaction, with Django's signals, and with its result. Also calls
the function that the task's option ``on_dead`` names, in the transaction of the task's dead letter."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from datetime import datetime
from functools import partial
from traceback import format_exception
from typing import Any, cast

from asgiref.sync import async_to_sync, iscoroutinefunction
from django.db import connections, transaction

from bothends.base.contexts import RUNNING
from bothends.base.events import describe
from bothends.base.system.processes import this_process
from bothends.core.begun import failed_runs
from bothends.core.consuming import class_path
from bothends.core.credentials import mask_credentials
from bothends.core.error_paths import importable_path
from bothends.django import task_calls, task_logging
from bothends.django.conf import configured
from bothends.django.orm import ORM, after_transaction, refuse_broken
from bothends.django.task_calls import TaskCall, TaskCallExtras, extras_of
from bothends.django.task_interface import Task, TaskContext, TaskError, TaskResult, TaskResultStatus, normalize_json, signals
from bothends.django.task_loop import AsyncTaskCall
from bothends.django.task_options import TaskOptions
from bothends.django.task_results import errors_of, in_order, now_text, ready, worker_id
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.engine.handling.transactions.delivery import skip_run
from bothends.errors import Permanent
from bothends.message import Message
from bothends.service import Handler
from bothends.stores.common import tasks
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_VALUE_MAX = 900_000
"""Largest number of characters of a task's return value as JSON."""
_CANCEL_AFTER_S = 1.0
"""Seconds after its timeout at which a coroutine is cancelled. The worker has given the run up by then."""
_log = logs.get("django")


class UnstorableValue(Permanent):
    """Raised if a task's return value cannot be stored. It is not retried, since the task has done its work and another attempt
    would repeat that. As with Django's own backends, the result reports the underlying error."""


class TaskRun:
    """One attempt to run a Django task, inside the handler of its queue. ``sender`` is the backend's class, which sends the
    signals."""

    def __init__(self, sender: type, options: TaskOptions, extras: TaskCallExtras) -> None:
        self._sender = sender
        self._options = options
        self._extras = extras
        self._alias = configured().alias
        self._orm = ORM.get()
        self._scope = cast("HandlerScope", RUNNING.get())
        self._delivery = self._scope.delivery
        self._run = {"worker": worker_id(this_process(has_server=False)), "began": now_text()}

    def carry_out(self, call: TaskCall, *, backend: str, queue: str) -> None:
        if self._extras.has_result or self._options.on_dead is not None:
            self._delivery.about_run = self._run
        if self._extras.has_result:
            is_marked = self._orm.in_worker
            if not self._orm.own(self._scope, lambda admin: tasks.begin(admin, *self._delivery.name, is_marked=is_marked)):
                skip_run(self._delivery, _NOT_RUN)
                _end_without_run()
                return
        task = task_calls.declared(call.task, Task)
        # Copy the task only if necessary, since Django validates each copy.
        if (task.backend, task.queue_name, task.priority) != (backend, queue, self._extras.priority):
            task = task.using(backend=backend, queue_name=queue, priority=self._extras.priority)
        running = self._running(task, call)
        try:
            with nullcontext() if self._scope.begun else self._orm.autocommit(self._scope):
                signals.task_started.send(self._sender, task_result=running)
                value = self._call(running)
            refuse_broken(connections[self._alias])
            if self._extras.has_result:
                value = _storable(value)
        except BaseException as error:
            self._fail(running, error.__cause__ or error if isinstance(error, UnstorableValue) else error)
            raise
        self._succeed(running, value)

    def _running(self, task: Task[..., Any], call: TaskCall) -> TaskResult[Any]:
        message = self._delivery.message
        assert message is not None
        enqueued_at, now = in_order(message.time, self._run["began"])
        return ready(
            task,
            message.id,
            call.args,
            call.kwargs,
            status=TaskResultStatus.RUNNING,
            enqueued_at=enqueued_at,
            started_at=now,
            last_attempted_at=now,
            worker_ids=[""] * self._delivery.attempts + [self._run["worker"]],  # Django counts attempts by this list
        )

    def _call(self, running: TaskResult[Any]) -> object:
        task = running.task
        ignored = self._options.ignored()
        context = [TaskContext(task_result=running)] if task.takes_context else []
        function = self._make_synchronous(task.func) if iscoroutinefunction(task.func) else task.call
        try:
            with transaction.atomic(self._alias) if ignored and self._scope.begun else nullcontext():
                value = function(*context, *running.args, **running.kwargs)
                if self._scope.begun:
                    refuse_broken(connections[self._alias])  # leaving the block would otherwise roll back silently
        except Exception as error:
            is_group_of_ignored = isinstance(error, ExceptionGroup) and error.split(ignored)[1] is None
            if not (isinstance(error, ignored) or is_group_of_ignored):
                raise
            _log.info("task_error_ignored", task=task.module_path, error=error)
            return None
        _refuse_unfinished(value)
        return value

    def _make_synchronous(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Returns a plain function that awaits an ``async def`` task, and cancels it shortly after its timeout. A test harness
        uses a new event loop for each call, so that nothing keeps running after the test."""
        limit_s = self._options.timeout_s + _CANCEL_AFTER_S
        if self._orm.in_worker:
            runner = self._scope.runner
            permit = runner.permit
            task_call = AsyncTaskCall(runner.config.consumer.name, limit_s, permit.extend_timeout, permit.has_timed_out)
            return partial(task_call.run, function)

        async def call(*args: Any, **kwargs: Any) -> Any:
            async with asyncio.timeout(limit_s):
                return await function(*args, **kwargs)

        return async_to_sync(call)

    def _fail(self, running: TaskResult[Any], error: BaseException) -> None:
        """Records a failed attempt, and sends ``task_finished`` after the rollback, so that what a receiver writes is kept."""
        path = self._run["class"] = class_path(error)
        traceback = mask_credentials("".join(format_exception(error)))
        failure = TaskError(exception_class_path=importable_path(path), traceback=traceback)
        failed = replace(running, status=TaskResultStatus.FAILED, finished_at=self._end(now_text()), errors=[failure])
        after_transaction(partial(_while_handling, error, partial(self._finished, failed)))

    def _succeed(self, running: TaskResult[Any], value: object) -> None:
        """Stores the result of a successful attempt if results are kept, and sends ``task_finished`` only once it is
        committed."""
        finished_at = now_text()
        delivery = self._delivery
        if self._extras.has_result:
            history = failed_runs(delivery.history)
            progress = tasks.DjangoTaskStatusRecord("succeeded", delivery.attempts, history, self._run, finished_at, value)
            _store(self._scope, progress)
        done = replace(running, status=TaskResultStatus.SUCCESSFUL, finished_at=self._end(finished_at))
        object.__setattr__(done, "_return_value", value)  # as Django's backends do: the class has no other way
        transaction.on_commit(lambda: self._finished(done), using=self._alias)

    def _end(self, finished_at: str) -> datetime | None:
        assert self._delivery.message is not None
        return in_order(self._delivery.message.time, self._run["began"], finished_at)[-1]

    def _finished(self, result: TaskResult[Any]) -> None:
        with task_logging.signalling() if self._orm.in_worker else nullcontext():
            signals.task_finished.send_robust(self._sender, task_result=result)


def _store(scope: HandlerScope, progress: tasks.DjangoTaskStatusRecord | None) -> None:
    """Stores the outcome of a task call in the handler's transaction, so that it commits with the inbox row."""
    if not scope.begun:
        # On SQLite this needs the write lock. If another writer holds it beyond the busy timeout, a non-atomic task runs again.
        scope.begin()
    ORM.get().own(scope, lambda admin: tasks.end(admin, *scope.delivery.name, progress))


def _end_without_run(_: object = None) -> None:
    _log.info("task_not_run", cause="it was cancelled, or has its result already")
    _store(cast("HandlerScope", RUNNING.get()), None)


_NOT_RUN = Handler(describe(TaskCall), _end_without_run, is_async=False, takes_context=False, effects=False, skips_run=True)


def find_cancelled(admin: AdminSteps, messages: Sequence[Message]) -> Steps[dict[tuple[str, str], Handler]]:
    """Finds the cancelled task calls among ``messages``, for ``Consumer.find_cancelled``. It takes no lock, so ``TaskRun``
    checks again right before a run."""
    ids = [message.id for message in messages if extras_of(message).has_result]
    return dict.fromkeys((yield from tasks.cancelled(admin, ids)) if ids else (), _NOT_RUN)


def _storable(value: object) -> object:
    """Returns a task's return value after a round trip through JSON. Raises UnstorableValue if it is not serialisable or too
    large."""
    if value is None:
        return None
    try:
        text = json.dumps(normalize_json(value), ensure_ascii=False)
        if len(text) > _VALUE_MAX:
            raise ValueError(f"it has {len(text):,} characters as JSON, and the limit is {_VALUE_MAX:,}")
        return json.loads(text)
    except (TypeError, ValueError, RecursionError) as error:
        raise UnstorableValue(
            f"the task's return value cannot be stored ({error}); return plain JSON, such as the id of a row", reason="result"
        ) from error


def _while_handling(error: BaseException, call: Callable[[], object]) -> None:
    """Calls ``call`` within an ``except``, since receivers such as Django's own take the error from ``sys.exc_info()``."""
    traceback = error.__traceback__
    context = error.__context__
    try:
        raise error
    except BaseException:
        error.__traceback__ = traceback
        error.__context__ = context
        call()


def _refuse_unfinished(value: object) -> None:
    """Raises Permanent if a task has returned an awaitable or a generator, whose code has not run. A decorator can hide an
    ``async def`` until the call."""
    if inspect.isawaitable(value) or inspect.isgenerator(value) or inspect.isasyncgen(value):
        if inspect.iscoroutine(value):
            value.close()
        raise Permanent(
            f"the task has returned a {type(value).__name__}, whose code has not run; "
            "remove the yield, or declare the task with async def and await it"
        )


def call_on_dead(function: Callable[[Any], object], call: TaskCall, *, backend: str, queue: str) -> object:
    """Calls ``function`` with the failed result of ``call``, and returns what it returns."""
    delivery = cast("HandlerScope", RUNNING.get()).delivery
    message, failure = delivery.message, delivery.failure
    assert message is not None
    assert failure is not None
    task = task_calls.declared(call.task, Task).using(backend=backend, queue_name=queue, priority=extras_of(message).priority)
    runs = failed_runs(failure.history)
    enqueued_at, finished_at = in_order(message.time, now_text())
    result = ready(
        task,
        message.id,
        call.args,
        call.kwargs,
        status=TaskResultStatus.FAILED,
        enqueued_at=enqueued_at,
        finished_at=finished_at,
        errors=errors_of(runs),
        worker_ids=[""] * failure.attempts,  # Django counts attempts by this list
    )
    return function(result)
