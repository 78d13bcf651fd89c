"""Turns a user's function into a handler: reads its signature, and refuses a function that a worker could not call."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol, overload

from bothends.base.events import EventType, describe
from bothends.core.limits import By, Limit, read_field
from bothends.core.retry import Retry
from bothends.core.signatures import class_named_by, signature_of
from bothends.errors import ConfigError
from bothends.message import Message
from bothends.service.jobs import JobRun
from bothends.service.sync_wrappers import runs_coroutines

if TYPE_CHECKING:
    from bothends.base.contexts import AsyncBatchContext, AsyncContext, BatchContext, Context
    from bothends.core.consuming import FailureDecision
    from bothends.stores import Store


JOB_TIMEOUT_S = 3600.0
"""The default ``timeout_s`` of jobs."""
TASK_TIMEOUT_S = 300.0
"""The default ``timeout_s`` of Django's tasks."""


@dataclass(frozen=True, slots=True)
class Handler:
    """A handler function of a consumer, with the event type that it handles and its options."""

    event: EventType
    function: Callable[..., Any]
    is_async: bool
    takes_context: bool
    effects: bool
    batch: bool = False
    """Whether the function takes a list of events."""
    pipeline: bool = False
    """Whether the handler's writes may be sent to the database after it has returned."""
    refine: Callable[[Any, Message], Handler] | None = None
    """Returns the handler for one decoded event, with its own ``effects``, ``retry`` and ``timeout_s``. Raises Undecodable."""
    variants: tuple[Handler, ...] = ()
    """The results of ``refine`` that are known beforehand."""
    retry: Retry | None = None
    timeout_s: float | None = None
    """If set, ``retry`` and ``timeout_s`` replace those of the consumer, whose ``timeout_s`` must be the longest."""
    after_dead: Callable[[Store, Message, FailureDecision], None] | None = None
    """A callback that a worker calls after it has committed a dead letter of this handler. It must neither block nor raise."""
    limits: tuple[Limit, ...] = ()
    """The handler's own limits, in addition to those of its consumer."""
    read_value: Callable[[Any, Message, By], object] = read_field
    """Returns the value that a limit's ``by`` selects from an event."""
    skips_run: bool = False
    """Whether this is a stand-in for the handler of a message that needs no run. It bypasses all gates and middleware."""
    copies_may_overlap: bool = True
    """Whether two workers may run copies of one message at the same time, with ``effects=True``. False for handlers that have
    neither a key nor ``ctx.once`` to keep their copies apart."""
    takes_event: bool = True
    """False for a job without parameters."""
    skips_on_dead: bool = False
    """Whether the ``on_dead`` function of the event type is skipped for this handler's dead letters."""

    @property
    def name(self) -> str:
        return f"{self.function.__module__}.{name_of(self.function)}"


def name_of(function: Callable[..., Any]) -> str:
    """Returns the name of a function, or of a callable object's class."""
    name: str = getattr(function, "__qualname__", type(function).__qualname__)
    return name


def gives_coroutines(function: Any, *, declared: bool = False) -> bool:
    """Returns whether calling ``function`` returns a coroutine.

    Looks through decorators that use ``functools.wraps``, partials, and objects with ``__call__``. A decorator that runs the
    coroutine itself counts as synchronous, unless the function is ``declared`` to be asynchronous.
    """
    if inspect.iscoroutinefunction(function):
        return True
    wrapped = function.func if isinstance(function, functools.partial) else getattr(function, "__wrapped__", None)
    if wrapped is not None:
        return gives_coroutines(wrapped, declared=declared) and (declared or not runs_coroutines(function))
    return not inspect.isroutine(function) and inspect.iscoroutinefunction(type(function).__call__)


_CONTEXTS = {"Context": False, "AsyncContext": False, "BatchContext": True, "AsyncBatchContext": True}


def _name_context(fn: Callable[..., object], parameters: Sequence[inspect.Parameter]) -> str:
    return class_named_by(parameters[1].annotation, fn) if len(parameters) > 1 else ""


def is_required(parameter: inspect.Parameter) -> bool:
    return parameter.default is parameter.empty and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)


def refuse_uncallable(
    fn: Callable[..., object], parameters: Sequence[inspect.Parameter], *, batch: bool, first: str = "event"
) -> None:
    """Raises ConfigError if a handler is a generator, or if the annotations of its positional ``parameters`` show that it
    expects other arguments than it will get."""
    called = name_of(fn)
    if parameters and class_named_by(parameters[0].annotation, fn) in _CONTEXTS:
        raise ConfigError(
            f"{called}: the {first} must be the first parameter; write def {called.rpartition('.')[2]}({first}, ctx)"
        )
    context = _name_context(fn, parameters)
    if _CONTEXTS.get(context, batch) != batch:
        needed = context.replace("Batch", "") if not batch else context.replace("Context", "BatchContext")
        raise ConfigError(f"{called}: with batch={batch} ctx must be annotated as {needed}, not {context}")
    if inspect.isgeneratorfunction(fn) or inspect.isasyncgenfunction(fn):
        raise ConfigError(
            f"{called} contains a yield, so a call would run none of its code; remove the yield, and use ctx.emit for events"
        )


def is_async_handler(fn: Callable[..., object], parameters: Sequence[inspect.Parameter]) -> bool:
    """Returns whether a worker must await the handler ``fn``. If its ``ctx`` is annotated as synchronous, a decorator may wrap
    a coroutine function and run it, so only the outermost function counts."""
    context = _name_context(fn, parameters)
    if context in ("Context", "BatchContext"):
        return inspect.iscoroutinefunction(fn)
    return gives_coroutines(fn, declared=context in _CONTEXTS)


class _HandlerOwnerProtocol(Protocol):
    """The consumer with which a decorator registers its handler."""

    def _register(self, handler: Handler) -> None: ...


class HandlerDecorator[E]:
    """The decorator that ``consumer.handle(Event)`` returns. It returns the function unchanged, so a unit test can call it."""

    def __init__(
        self,
        consumer: _HandlerOwnerProtocol,
        event: type[E],
        effects: bool,
        batch: bool = False,
        pipeline: bool = False,
        limits: tuple[Limit, ...] = (),
    ) -> None:
        self._limits = limits
        self._consumer = consumer
        self._event = event
        self._effects = effects
        self._batch = batch
        self._pipeline = pipeline

    if TYPE_CHECKING:

        @overload
        def __call__[C: Context[Any] | AsyncContext[Any], R](self, fn: Callable[[E, C], R], /) -> Callable[[E, C], R]: ...
        @overload
        def __call__[R](self, fn: Callable[[E], R], /) -> Callable[[E], R]: ...

    def __call__(self, fn: Callable[..., Any], /) -> Callable[..., Any]:
        all_parameters = signature_of(fn, evaluate=True).parameters.values()
        parameters = [p for p in all_parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
        required = list(filter(is_required, parameters))  # a dependency injector may supply keyword-only arguments
        called = name_of(fn)
        is_job = self._event is JobRun
        first = "run" if is_job else "events" if self._batch else "event"
        if not (parameters or (is_job and not all_parameters)) or any(p not in parameters[:2] for p in required):
            takes = "a job takes ()," if is_job else "a handler takes"
            raise ConfigError(f"{called}: {takes} ({first}) or ({first}, ctx)")
        refuse_uncallable(fn, parameters, batch=self._batch, first="run" if is_job else "event")
        handler = Handler(
            event=describe(self._event),
            function=fn,
            is_async=is_async_handler(fn, parameters),
            takes_event=bool(parameters),
            takes_context=len(parameters) > 1,
            effects=self._effects,
            batch=self._batch,
            pipeline=self._pipeline,
            limits=self._limits,
        )
        if self._effects and not handler.takes_context:
            raise ConfigError(f"{called}: effects=True needs the parameters ({first}, ctx), to call ctx.once() or ctx.begin()")
        self._consumer._register(handler)
        return fn


class BatchHandlerDecorator[E](HandlerDecorator[E]):
    """The decorator that ``consumer.handle(Event, batch=True)`` returns."""

    if TYPE_CHECKING:

        @overload  # type: ignore[override]
        def __call__[B: BatchContext[Any] | AsyncBatchContext[Any], R](
            self, fn: Callable[[list[E], B], R], /
        ) -> Callable[[list[E], B], R]: ...
        @overload
        def __call__[R](self, fn: Callable[[list[E]], R], /) -> Callable[[list[E]], R]: ...
        def __call__(self, fn: Callable[..., Any], /) -> Callable[..., Any]: ...


class JobDecorator(HandlerDecorator[JobRun]):
    """The decorator that ``service.job(...)`` returns."""

    if TYPE_CHECKING:

        @overload
        def __call__[C: Context[Any] | AsyncContext[Any], R](
            self, fn: Callable[[JobRun, C], R], /
        ) -> Callable[[JobRun, C], R]: ...
        @overload
        def __call__[R](self, fn: Callable[[JobRun], R], /) -> Callable[[JobRun], R]: ...
        @overload
        def __call__[R](self, fn: Callable[[], R], /) -> Callable[[], R]: ...
        def __call__(self, fn: Callable[..., Any], /) -> Callable[..., Any]: ...
