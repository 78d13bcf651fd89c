"""Calls a function, or a task of Celery or Django, and chooses the caller for other code."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from bothends.errors import ConfigError, Permanent
from bothends.explorer.functions.plain_caller import Caller
from bothends.explorer.functions.samples import Arguments, Request, sample_of
from bothends.explorer.functions.subscribers import Subscriber
from bothends.explorer.functions.web import DjangoView, Route, app_of, has_django

__all__ = ["caller_of", "is_code"]


def _is(value: object, *packages: str) -> bool:
    """Returns whether the class of ``value`` is, or derives from, one of such a package."""
    return any(kind.__module__.startswith(packages) for kind in value.__class__.__mro__)


def is_code(value: object) -> bool:
    return callable(value) or _is(value, "django.tasks", "django_tasks")


def caller_of(code: Any, calls: Sequence[object]) -> Caller:
    """Raises ConfigError if the calls do not fit the code."""
    if isinstance(calls, str):
        raise ConfigError(f"the calls are a list; write [{calls!r}]")
    samples: list[object] = [sample_of(one) for one in calls or [()]]
    if isinstance(code, partial) and all(isinstance(one, Arguments) for one in samples):  # its arguments may be connections
        calls = [
            Arguments((*code.args, *one.positional), {**code.keywords, **one.named}) for one in cast("list[Arguments]", samples)
        ]
        return caller_of(code.func, calls)
    requests = [isinstance(one, Request) for one in samples]
    if any(requests) or _is(code, "starlette."):
        if not all(requests):
            raise ConfigError("each call of a view or a route is a request, such as 'POST /pay card=1'")
        if (app := app_of(code)) is not None:
            return Route(code, samples, app)
        if has_django():
            return DjangoView(code, samples)
        raise ConfigError(
            "a request needs an application: name the FastAPI app that has this route, or set DJANGO_SETTINGS_MODULE"
        )
    if _is(code, "celery.app.task"):
        return CeleryTask(code, samples)
    if _is(code, "faststream."):
        return Subscriber(code, samples)
    if _is(code, "django.tasks", "django_tasks"):
        return DjangoTask(code, samples)
    return Caller(code, samples)


class CeleryTask(Caller):
    """Runs the task in Celery's own tracer, so that its retries, signals and handlers of failure work."""

    def __init__(self, task: Any, samples: list[object]) -> None:
        super().__init__(task, samples)
        self.acknowledges_first = not task.acks_late
        self.late_remedy = (
            "give the task `acks_late=True, reject_on_worker_lost=True`, so that it comes again after a crash; then check "
            "again that it can run twice"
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

    def invoke(self, message: Arguments, acknowledge: Callable[[], None]) -> None:
        positional, named = self.fresh(message)
        result = self.function.apply(positional, named, task_id=self.id_of(message), throw=False)
        if result.state == "REJECTED" and not result.result.requeue:
            raise Permanent(f"Reject({result.result.reason!r}) without requeue=True") from result.result
        if isinstance(result.result, Exception) and result.state in ("FAILURE", "REJECTED", "RETRY"):
            raise result.result


class DjangoTask(Caller):
    def __init__(self, task: Any, samples: list[object]) -> None:
        super().__init__(task, samples)
        self.notes.append("after a crash or an error the check runs the task again; see whether your backend does")

    @property
    def written(self) -> Any:
        return inspect.unwrap(self.function.func)

    def invoke(self, message: Arguments, acknowledge: Callable[[], None]) -> object:
        positional, named = self.fresh(message)
        if self.function.takes_context:
            positional.insert(0, SimpleNamespace(attempt=1, task_result=SimpleNamespace(id=self.id_of(message))))
        return self.function.func(*positional, **named)
