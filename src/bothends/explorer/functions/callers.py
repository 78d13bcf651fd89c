"""Calls a function, a task of Celery or Django, or a subscriber of FastStream, and chooses the caller for other code."""

from __future__ import annotations

import inspect
import json
import logging
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from importlib.metadata import version
from types import SimpleNamespace
from typing import Any, cast

from bothends.base.codecs.json import encode
from bothends.errors import ConfigError, Permanent
from bothends.explorer.functions.asgi import AsgiCaller
from bothends.explorer.functions.callables import body_of, class_of, command_of, functions_in, is_command, is_from, is_task
from bothends.explorer.functions.plain_caller import CheckerFunctionCaller
from bothends.explorer.functions.samples import SampleCallArguments, SampleHttpRequest, sample_of
from bothends.explorer.functions.web import WsgiCaller, application_of, protocol_of

_RUN_AGAIN = "after a crash or an error the check runs the task again; verify that your task backend does so too"


def is_code(value: object) -> bool:
    return callable(value) or is_from(value, "django.tasks", "django_tasks")


def caller_of(code: Any, calls: Sequence[object]) -> CheckerFunctionCaller:
    """Chooses the caller that invokes ``code`` with the sample ``calls`` as its framework would. A
    ``CheckerFunctionCaller`` is returned unchanged. Raises ConfigError if the calls do not fit the code."""
    if isinstance(code, CheckerFunctionCaller):
        return code
    if isinstance(calls, str):
        raise ConfigError(f"the calls must be a list; write [{calls!r}]")
    samples: list[object] = [sample_of(call) for call in calls or [()]]
    # The arguments of a partial may be connections.
    if isinstance(code, partial) and all(isinstance(sample, SampleCallArguments) for sample in samples):
        calls = [
            SampleCallArguments((*code.args, *sample.positional), {**code.keywords, **sample.named})
            for sample in cast("list[SampleCallArguments]", samples)
        ]
        return caller_of(code.func, calls)
    if any(isinstance(sample, SampleHttpRequest) for sample in samples) or (protocol_of(code) and not inspect.isroutine(code)):
        return _web_caller(code, samples)
    if is_from(code, "celery.app.task"):
        return CeleryTaskTestCaller(code, samples)
    if is_from(code, "faststream."):
        return FastStreamTestCaller(code, samples)
    if is_from(code, "django.tasks", "django_tasks"):
        return DjangoTaskCaller(code, samples)
    if is_command(code):
        command = command_of(code, samples[0].positional if isinstance(samples[0], SampleCallArguments) else ())
        return CheckerFunctionCaller(command, samples, command.__name__)
    if is_task(code):
        caller = CheckerFunctionCaller(body_of(code), samples, _declared_name(code))
        caller.notes.append(f"the task's body is checked, without its queue: {_RUN_AGAIN}")
        return caller
    return CheckerFunctionCaller(code, samples)


def _declared_name(task: object) -> str:
    """Returns the name of the global variable that holds ``task`` in its module, since a queue may rename the function."""
    names = getattr(inspect.unwrap(body_of(task)), "__globals__", {})
    return next((name for name, value in names.items() if value is task), "")


def _web_caller(code: Any, samples: list[object]) -> CheckerFunctionCaller:
    if not all(isinstance(sample, SampleHttpRequest) for sample in samples):
        raise ConfigError("each call of a view or a route must be a request, such as 'POST /pay card=1'")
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


class CeleryTaskTestCaller(CheckerFunctionCaller):
    """Calls a Celery task through Celery's own tracer, so that its retries, signals and failure handlers work."""

    noun = "task"

    def __init__(self, task: Any, samples: list[object]) -> None:
        super().__init__(task, samples)
        self.acknowledges_first = not task.acks_late
        self.late_remedy = (
            "give the task `acks_late=True, reject_on_worker_lost=True`, so that it is redelivered after a crash; then check "
            "again that it can run twice"
        )
        self.may_be_periodic = all(
            isinstance(sample, SampleCallArguments) and not (sample.positional or sample.named) for sample in samples
        )
        if task.acks_late and not task.reject_on_worker_lost:
            self.notes.append("without reject_on_worker_lost=True, Celery drops a task if only its own process is killed")
        if not issubclass(Exception, tuple(getattr(task, "autoretry_for", None) or ())):
            self.notes.append("the check runs the task again after an unhandled error; Celery would not retry it automatically")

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


class DjangoTaskCaller(CheckerFunctionCaller):
    """Calls a Django task's function, with a minimal context if it takes one."""

    def __init__(self, task: Any, samples: list[object]) -> None:
        super().__init__(task, samples)
        self.notes.append(_RUN_AGAIN)

    @property
    def written(self) -> Any:
        return inspect.unwrap(self.function.func)

    def send(self, sample: SampleCallArguments, acknowledge: Callable[[], None]) -> object:
        context = [SimpleNamespace(attempt=1, task_result=SimpleNamespace(id=sample.id))] if self.function.takes_context else []
        return self.function.func(*context, *sample.positional, **sample.named)


class FastStreamTestCaller(CheckerFunctionCaller):
    """Delivers sample messages to a FastStream subscriber, as its broker would.

    The subscriber runs with its validation, dependencies and publishers, but no middleware.

    FastStream has no public way to do that without running other subscribers too, so this uses internals of 0.6 and 0.7.
    """

    noun = "message"

    def __init__(self, handler: Any, samples: list[object]) -> None:
        super().__init__(handler, samples)
        try:
            self._subscriber = handler._subscribers[0]
            self._subscriber._build_fastdepends_model()
            self._context = self._subscriber._outer_config.fd_config.context
            self._written = handler._original_call
            policy = self._subscriber.ack_policy.name
        except (AttributeError, IndexError) as error:
            raise ConfigError(
                "this is not a FastStream 0.6 or 0.7 subscriber; name a function under @broker.subscriber, or one that it calls"
            ) from error
        class_names = {cls.__name__ for cls in type(self._subscriber).__mro__}
        is_fleeting = not class_names.isdisjoint({"ChannelSubscriber", "_ListHandlerMixin", "ListSubscriber", "CoreSubscriber"})
        self.acknowledges_first = policy == "ACK_FIRST" or is_fleeting
        self.late_remedy = (
            "read from a stream with a consumer group, since a channel or a list never delivers again"
            if is_fleeting
            else "give the subscriber `ack_policy=AckPolicy.NACK_ON_ERROR`"
        ) + "; then check again that it can run twice"
        if policy == "MANUAL" and not is_fleeting and version("faststream").startswith("0.6."):
            self.notes.append(
                "FastStream 0.6 shows ACK_FIRST as MANUAL; the check assumes that this subscriber acknowledges late"
            )
        if policy in ("REJECT_ON_ERROR", "ACK"):
            self.notes.append(f"after an error the check delivers again; with ack_policy {policy}, FastStream does not")

    @property
    def written(self) -> Any:
        return inspect.unwrap(self._written)

    @property
    def is_async(self) -> bool:
        return True

    async def send(self, sample: SampleCallArguments, acknowledge: Callable[[], None]) -> None:
        from faststream import exceptions
        from faststream.message import StreamMessage
        from faststream.response import ensure_response

        body = sample.positional[0] if sample.positional else dict(sample.named)
        payload = body.model_dump(mode="json") if hasattr(body, "model_dump") else json.loads(encode(body))
        settled: list[str] = []

        class Message(StreamMessage[None]):
            async def decode(self) -> Any:
                return payload

            async def ack(self, *_: Any, **__: Any) -> None:
                acknowledge()

            async def nack(self, *_: Any, requeue: bool = True, **__: Any) -> None:
                if requeue:
                    settled.append("nack")

            async def reject(self, requeue: bool = False, **__: Any) -> None:
                await self.nack(requeue=requeue)

        message = Message(None, json.dumps(payload).encode(), content_type="application/json", correlation_id=sample.id)
        known = {"logger": logging.Logger("faststream"), **self._subscriber._outer_config.extra_context, "message": message}
        with ExitStack() as stack:
            for name, value in known.items():
                stack.enter_context(self._context.scope(name, value))
            try:
                result = await self.function.call_wrapped(message)
            except exceptions.AckMessage, exceptions.SkipMessage:
                return
            except (exceptions.NackMessage, exceptions.RejectMessage) as answer:
                if answer.extra_options.get("requeue", isinstance(answer, exceptions.NackMessage)):
                    raise
                return
            if settled:
                raise exceptions.NackMessage
            for publisher in self.function._publishers:
                await publisher._publish(ensure_response(result).as_publish_command(), _extra_middlewares=())
