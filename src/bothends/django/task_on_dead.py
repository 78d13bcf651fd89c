"""Calls the function that a task's option ``on_dead`` names, in the transaction of the task's dead letter."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from bothends.base.contexts import RUNNING
from bothends.core.begun import failed_runs
from bothends.django import task_modules
from bothends.django.task_calls import TaskCall, extras_of
from bothends.django.task_interface import Task, TaskResultStatus
from bothends.django.task_results import errors_of, in_order, now_text, ready
from bothends.engine.handling.running.handler_scope import HandlerScope


def call_on_dead(function: Callable[[Any], object], call: TaskCall, *, backend: str, queue: str) -> object:
    """Calls ``function`` with the failed result of ``call``, and returns what it returns."""
    delivery = cast("HandlerScope", RUNNING.get()).delivery
    message, failure = delivery.message, delivery.failure
    assert message is not None
    assert failure is not None
    task = task_modules.declared(call.task, Task).using(backend=backend, queue_name=queue, priority=extras_of(message).priority)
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
