"""The backend for Django tasks: a task call is an event, and a queue is a topic with one consumer.

The task calls of a queue can be divided into three priority bands: above 0, 0, and below 0. Each band is a topic of the queue's
consumer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cache, cached_property
from typing import Any, cast

from asgiref.sync import iscoroutinefunction
from django.conf import settings
from django.db import connections
from django.utils import timezone

from bothends.base.contexts import RUNNING, Context
from bothends.django import task_calls, task_logging, task_results
from bothends.django.boxes import outbox
from bothends.django.conf import configured, keeps_own_topics, project_service
from bothends.django.orm import HANDLER, is_before_begin
from bothends.django.sensitive_arguments import sensitive_names
from bothends.django.task_calls import EnqueuedTaskCall, SensitiveTaskCall, TaskCall, arg_names, extras_of, plain
from bothends.django.task_interface import BaseTaskBackend, Task, TaskResult, signals
from bothends.django.task_options import TaskBackendOptions, TaskOptions, read_argument
from bothends.django.task_runs import TaskRun, call_on_dead, find_cancelled
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.errors import ConfigError, InvalidEvent
from bothends.message import Message
from bothends.outbox import AddOptions
from bothends.service import Consumer, Handler
from bothends.stores import Store, open_store
from bothends.stores.consumers import topics_of
from bothends.stores.django_connections import DjangoExecutor, dialect_of
from bothends.stores.steps import run
from bothends.telemetry import logs

_log = logs.get("django")

_DEADLOCK_FIX = (
    "give that task the option 'atomic': False, so that it does not hold locks, or make it lock rows in a consistent order"
)


class Backend(BaseTaskBackend):
    """Enqueues tasks in the caller's transaction. By default each runs in one transaction with its inbox row.

    Supports ``run_after``, ``priority`` and ``async def``, and with ``"results": True`` also ``get_result``.
    """

    supports_defer = True
    supports_async_task = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.supports_get_result = isinstance(self.options, Mapping) and self.options.get("results") is True

    @cached_property
    def _options(self) -> TaskBackendOptions:
        return TaskBackendOptions(self.alias, self.options)

    def declare_queues(self) -> None:
        """Declares the consumer ``tasks.<queue>`` for each queue. Raises ConfigError for wrong ``QUEUES`` and ``OPTIONS``."""
        service = project_service()
        where = f"TASKS[{self.alias!r}]"
        if not self.queues or isinstance(getattr(settings, "TASKS", {})[self.alias].get("QUEUES"), str):
            raise ConfigError(f"{where}: workers must know each queue; list them, as in 'QUEUES': ['default', 'mail']")
        options = self._options
        preload = cache(self._preload)
        for queue in sorted(self.queues):
            if f"tasks.{queue}" in service.consumers:
                raise ConfigError(f"{where}: another backend has the queue {queue!r} already; give each its own 'QUEUES'")
            consumer = service.consumer(
                f"tasks.{queue}",
                topic=topic_for(queue, 0),
                batch_max=1,  # in a shared transaction, the failure of one task would repeat the outside calls of the others
                retry=replace(options.default.retry, by=None),  # it names a parameter, so only each task's handler gets it
                timeout_s=max(task_options.timeout_s for task_options in options.every()),
                **options.of_consumers,
            )
            consumer.fed_by_service = True
            consumer.find_cancelled = find_cancelled
            consumer.subtype_deadlock_fix = _DEADLOCK_FIX
            declare_bands(consumer, queue, options.priorities)
            consumer.handle(TaskCall)(self._handler(queue))
            self._refine(consumer)
            consumer.preload = preload
            if any(task_options.on_dead is not None for task_options in options.every()):
                consumer.on_dead(TaskCall)(self._on_dead(queue))

    def enqueue(self, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult[Any]:
        """Adds the call to the open transaction, or commits it at once if there is none.

        Raises:
            InvalidEvent: For arguments that JSON cannot carry exactly or that are nested more than 100 deep, and for a task
                whose name differs from its function's name.
        """
        self.validate_task(task)
        result, call = self._call(task, args, kwargs)
        topic = topic_for(task.queue_name, call.priority, self._options.priorities)
        added = AddOptions(topic=topic, subject=task.module_path)
        if task.run_after is not None:
            added["deliver_at"] = task_results.aware(task.run_after)
        key = task_results.unique_key(topic, call) if self._options.of(call.task).unique else None
        keep = self._options.results_keep
        at_once = call.has_result and key is None
        if at_once and (stored := task_results.store_with_event(result, call, added, keep=keep)) is not None:
            result = stored
        else:
            with task_results.callers_transaction() as is_own:
                if key is not None and (waiting := task_results.joined(task, key, in_turn=is_own)) is not None:
                    return waiting
                result = replace(result, id=outbox.add(call, using=configured().alias, **added), enqueued_at=timezone.now())
                if call.has_result:
                    task_results.store(result, call, topic, key=key, keep=keep)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[Any]:
        """Returns the result of the call ``result_id`` as it is now.

        Raises:
            NotImplementedError: Without ``"results": True``.
            TaskResultDoesNotExist: For a call that was not stored, is older than ``results_keep``, or whose task no longer
                exists under the stored name.
        """
        self._need_results()
        return task_results.read(self.alias, self.queues, result_id, lambda name: self._options.of(name).timeout_s)

    def cancel(self, result_id: str) -> bool:
        """Cancels the call ``result_id`` if it waits for its time, its turn or a retry. That commits with the open transaction.

        Returns False if the call runs or has ended, or if another open transaction has joined or cancelled it. Raises as
        ``get_result`` does, except that the task itself need not exist.
        """
        self._need_results()
        return task_results.cancel(self.queues, result_id)

    def mistakes(self) -> list[str]:
        """Returns a message for each name in ``OPTIONS`` that cannot be imported or has no effect. Imports the named
        modules."""
        return list(self._options.mistakes())

    def _need_results(self) -> None:
        if not self.supports_get_result:
            raise NotImplementedError(f"TASKS[{self.alias!r}] does not store task results; add 'results': True to its OPTIONS")

    def _call(
        self, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> tuple[TaskResult[Any], EnqueuedTaskCall]:
        declared = task_calls.loaded(task.module_path, Task)
        if declared is None or declared.func is not task.func or task.func.__module__ == "__main__":
            raise InvalidEvent(f"workers cannot find {task.module_path}; write @task above a function in an app's tasks.py")
        try:
            result = task_results.ready(task, "", args, kwargs, backend=self.alias)
            call = EnqueuedTaskCall(
                task.module_path,
                plain(result.args),
                plain(result.kwargs),
                arg_names(task, args, kwargs),
                priority=int(task.priority),
                is_async=iscoroutinefunction(task.func),
                has_result=self._options.results,
            )
        except RecursionError:  # Django copies them before the codec can apply its limit
            raise InvalidEvent(f"the arguments of {task.module_path} are nested too deeply, or contain themselves") from None
        hidden = sensitive_names(task.func, call.arg_names, call.kwargs)
        return result, SensitiveTaskCall(**vars(call), bothends_hidden=hidden) if hidden else call

    def _handler(self, queue: str) -> Callable[[TaskCall, Context[Any]], None]:
        def run_task(call: TaskCall, ctx: Context[Any]) -> None:
            run = TaskRun(type(self), self._options.of(call.task), extras_of(ctx.message))
            run.carry_out(call, backend=self.alias, queue=queue)

        return run_task

    def _on_dead(self, queue: str) -> Callable[[TaskCall], object]:
        def on_dead_task(call: TaskCall) -> object:
            function = self._options.of(call.task).on_dead_function()
            assert function is not None  # the handlers of other tasks have skips_on_dead
            return call_on_dead(function, call, backend=self.alias, queue=queue)

        return on_dead_task

    def _preload(self) -> None:
        try:
            task_calls.import_all()
            for options in self._options.every():
                options.on_dead_function()
        finally:
            connections.close_all()  # an import may have run a query

    def _refine(self, consumer: Consumer) -> None:
        """Makes the consumer choose the handler for each task call by that task's options, such as timeout, retry policy and
        limits."""
        [(type_, declared)] = consumer.handlers.items()
        common = replace(declared, after_dead=task_logging.report_dead_task, copies_may_overlap=False)

        @cache
        def handler(options: TaskOptions, is_async: bool) -> Handler:
            limited = replace(common, limits=options.limit, read_value=read_argument, skips_on_dead=options.on_dead is None)
            return replace(limited, effects=is_async or not options.atomic, retry=options.retry, timeout_s=options.timeout_s)

        def refine(call: TaskCall, message: Message) -> Handler:
            return handler(self._options.of(call.task), extras_of(message).is_async)

        consumer.handlers[type_] = replace(
            common, refine=refine, variants=tuple(handler(options, False) for options in self._options.every())
        )


def declare_bands(consumer: Consumer, queue: str, wanted: bool | None) -> None:
    """Subscribes a task queue's consumer to the topics of all three priority bands, if ``wanted`` (the backend's option
    ``priorities``) is true. If it is None, that is done only where bothends creates the topics itself."""
    consumer.bands = _bands(queue)
    try:
        if keeps_own_topics() if wanted is None else wanted:
            consumer.declared_topics = consumer.bands
            consumer.makes_bands = wanted is None
    except ConfigError as error:
        # Incomplete settings, as during a build. No worker starts with them, and the system checks report them.
        _log.debug("bands_not_declared", error=error)


def topic_for(queue: str, priority: int, wanted: bool | None = None) -> str:
    """Returns the topic for a task call of this priority.

    Workers may have other settings than this process, or be of another release. So the topics that they have recorded in the
    database decide, once there is such a record. Only a priority other than 0 costs a query.
    """
    high, middle, low = _bands(queue)
    if not priority:
        return middle
    band = high if priority > 0 else low
    if wanted is not False and band in _topics_read(queue):
        return band
    _warn_once(queue)
    return middle


def _bands(queue: str) -> tuple[str, str, str]:
    """Returns a task queue's topics for high, normal and low priority. A service's name has no dot, so these cannot clash with
    the topics of another queue."""
    service = project_service().name
    return f"{service}.tasks-high.{queue}", f"{service}.tasks.{queue}", f"{service}.tasks-low.{queue}"


def _topics_read(queue: str) -> set[str]:
    service = project_service()
    connection = connections[configured().alias]
    recorded = topics_of(_store(dialect_of(connection)).admin, service.name, f"{service.name}.tasks.{queue}")
    declared = service.consumers.get(f"tasks.{queue}")
    if is_before_begin() and isinstance(HANDLER.get(), Context):  # Django's connection is refused until ctx.begin()
        topics: set[str] = cast("HandlerScope", RUNNING.get()).own(recorded)
    else:
        topics = run(recorded, DjangoExecutor(connection))
    return topics or set(declared.topics if declared is not None else ())


@cache
def _store(dialect: str) -> Store:
    return open_store(f"{dialect}://", project_service().schema)


@cache
def _warn_once(queue: str) -> None:
    _log.warning(
        "priority_ignored",
        queue=queue,
        effect="priorities in this queue are ignored, because its workers read one topic only",
        do="set 'priorities': True in the OPTIONS of TASKS, run `bothends topics create`, and restart the workers",
    )
