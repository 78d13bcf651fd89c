"""Calls a function, or a task of Celery or Django, and chooses the caller for other code."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from bothends.errors import ConfigError, Permanent
from bothends.explorer.functions.applications import application_of, protocol_of
from bothends.explorer.functions.asgi import AsgiCaller
from bothends.explorer.functions.callables import body_of, class_of, command_of, functions_in, is_command, is_from, is_task
from bothends.explorer.functions.plain_caller import FunctionCaller
from bothends.explorer.functions.samples import SampleCallArguments, SampleHttpRequest, sample_of
from bothends.explorer.functions.subscribers import FastStreamSubscriberCaller
from bothends.explorer.functions.wsgi import WsgiCaller

_RUN_AGAIN = "after a crash or an error the check runs the task again; see whether your backend does"


def is_code(value: object) -> bool:
    return callable(value) or is_from(value, "django.tasks", "django_tasks")


def caller_of(code: Any, calls: Sequence[object]) -> FunctionCaller:
    """Chooses the caller that invokes ``code`` with the sample ``calls`` as its framework would. A ``FunctionCaller`` is
    returned unchanged. Raises ConfigError if the calls do not fit the code."""
    if isinstance(code, FunctionCaller):
        return code
    if isinstance(calls, str):
        raise ConfigError(f"the calls are a list; write [{calls!r}]")
    samples: list[object] = [sample_of(call) for call in calls or [()]]
    if isinstance(code, partial) and all(
        isinstance(sample, SampleCallArguments) for sample in samples
    ):  # its arguments may be connections
        calls = [
            SampleCallArguments((*code.args, *sample.positional), {**code.keywords, **sample.named})
            for sample in cast("list[SampleCallArguments]", samples)
        ]
        return caller_of(code.func, calls)
    if any(isinstance(sample, SampleHttpRequest) for sample in samples) or (protocol_of(code) and not inspect.isroutine(code)):
        return _web_caller(code, samples)
    if is_from(code, "celery.app.task"):
        return CeleryTaskCaller(code, samples)
    if is_from(code, "faststream."):
        return FastStreamSubscriberCaller(code, samples)
    if is_from(code, "django.tasks", "django_tasks"):
        return DjangoTaskCaller(code, samples)
    if is_command(code):
        command = command_of(code, samples[0].positional if isinstance(samples[0], SampleCallArguments) else ())
        return FunctionCaller(command, samples, command.__name__)
    if is_task(code):
        caller = FunctionCaller(body_of(code), samples, _declared_name(code))
        caller.notes.append(f"the task's body is checked, without its queue: {_RUN_AGAIN}")
        return caller
    return FunctionCaller(code, samples)


def _declared_name(task: object) -> str:
    """Returns the name of the global variable that holds ``task`` in its module, since a queue may rename the function."""
    names = getattr(inspect.unwrap(body_of(task)), "__globals__", {})
    return next((name for name, value in names.items() if value is task), "")


def _web_caller(code: Any, samples: list[object]) -> FunctionCaller:
    if not all(isinstance(sample, SampleHttpRequest) for sample in samples):
        raise ConfigError("each call of a view or a route is a request, such as 'POST /pay card=1'")
    if protocol_of(code):
        app = code
    elif (owner := class_of(code)) is not None:
        app = application_of([code.__wrapped__, owner])
    else:
        app = application_of([code] if inspect.isroutine(code) or inspect.isclass(code) else [code, *functions_in(code)])
    if app is None:
        raise ConfigError(
            "a request needs an application; name the WSGI or ASGI application that has this view, as main:app or "
            "'main:create_app()' with the parentheses, or set DJANGO_SETTINGS_MODULE"
        )
    return (AsgiCaller if protocol_of(app) == "asgi" else WsgiCaller)(code, samples, app)


class CeleryTaskCaller(FunctionCaller):
    """Calls a Celery task through Celery's own tracer, so that its retries, signals and failure handlers work."""

    def __init__(self, task: Any, samples: list[object]) -> None:
        super().__init__(task, samples)
        self.acknowledges_first = not task.acks_late
        self.late_remedy = (
            "give the task `acks_late=True, reject_on_worker_lost=True`, so that it comes again after a crash; then check "
            "again that it can run twice"
        )
        self.may_be_periodic = all(
            isinstance(sample, SampleCallArguments) and not (sample.positional or sample.named) for sample in samples
        )
        if task.acks_late and not task.reject_on_worker_lost:
            self.notes.append("without reject_on_worker_lost=True, Celery drops a task if only its own process is killed")
        if not issubclass(Exception, tuple(getattr(task, "autoretry_for", None) or ())):
            self.notes.append(
                "the check runs the task again after an error that leaves it; Celery would leave that to a person"
            )

    @property
    def written(self) -> Any:
        return inspect.unwrap(getattr(self.function, "__wrapped__", self.function.run))

    @property
    def is_async(self) -> bool:
        return False

    def send(self, sample: SampleCallArguments, acknowledge: Callable[[], None]) -> None:
        result = self.function.apply(list(sample.positional), sample.named, task_id=sample.id, throw=False)
        if result.state == "REJECTED" and not result.result.requeue:
            raise Permanent(f"Reject({result.result.reason!r}) without requeue=True") from result.result
        if isinstance(result.result, Exception) and result.state in ("FAILURE", "REJECTED", "RETRY"):
            raise result.result


class DjangoTaskCaller(FunctionCaller):
    """Calls the function of a task of Django's tasks framework, with a minimal context if it takes one."""

    def __init__(self, task: Any, samples: list[object]) -> None:
        super().__init__(task, samples)
        self.notes.append(_RUN_AGAIN)

    @property
    def written(self) -> Any:
        return inspect.unwrap(self.function.func)

    def send(self, sample: SampleCallArguments, acknowledge: Callable[[], None]) -> object:
        context = [SimpleNamespace(attempt=1, task_result=SimpleNamespace(id=sample.id))] if self.function.takes_context else []
        return self.function.func(*context, *sample.positional, **sample.named)
