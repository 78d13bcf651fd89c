"""Calls a plain function with sample arguments. The callers for frameworks derive from this one."""

from __future__ import annotations

import copy
import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    aclosing,
    closing,
    contextmanager,
    nullcontext,
)
from functools import cached_property, update_wrapper
from itertools import islice
from types import FrameType
from typing import Any

from bothends.explorer.functions.callables import is_users_function
from bothends.explorer.functions.connection_holders import ScratchConnectionProxy
from bothends.explorer.functions.expressions import CompiledCliCallArguments
from bothends.explorer.functions.samples import SampleCallArguments
from bothends.explorer.loops.code import Rejected, StandaloneUserCode, UnreachedCodeReason
from bothends.explorer.world.recorder import FaultInjectingRunRecorder

_DRIVERS = ("sqlalchemy.", "sqlite3", "psycopg", "aiosqlite")
_ITEMS_MAX = 10_000
"""Items that are read of a returned generator, which may have no end."""
_CUT = f"the generator was closed after {_ITEMS_MAX:,} items, so what it does later is not checked"


class _YieldedItems(list[object]):
    """The items that were read from a generator which the checked function returned."""


class CheckerFunctionCaller(StandaloneUserCode):
    """Calls a plain function with sample arguments, and is the base class of the callers for frameworks.

    ``invoke`` is the same for all code: it enters ``within``, builds the arguments, and ends their transactions. Subclasses
    override ``send``.
    """

    noun = "call"

    def __init__(self, function: Any, samples: list[object], title: str = "") -> None:
        super().__init__(function, messages=samples, is_plain=True)
        self._title = title
        self.notes: list[str] = []
        """Notes for the report on where the check behaves differently from the framework."""
        self.named_modules: list[str] = []
        """The modules through which the user has named the code."""
        self.within: Callable[[], AbstractContextManager[object]] = nullcontext
        """Returns the context manager within which each call runs."""
        self.moved: Callable[[Any], Any] = lambda value: None
        """Returns the replacement for a connection or a session during the check, or None for other values."""
        self.unrecorded: Callable[[], AbstractContextManager[None]] = nullcontext
        """Returns a context manager within which nothing is recorded and no fault is injected, for start-up work."""
        self.recording: Callable[[], FaultInjectingRunRecorder] = lambda: FaultInjectingRunRecorder({})

    @property
    def written(self) -> Any:
        function = super().written
        method = None if isinstance(function, type) else inspect.getattr_static(function, "__call__", None)
        return inspect.unwrap(method) if callable(method) and is_users_function(inspect.unwrap(method)) else function

    @property
    def name(self) -> str:
        if self._title:
            return self._title
        return type(self.function).__name__ if super().name == "__call__" else super().name

    @property
    def modules(self) -> list[str]:
        """The modules that count as the user's code. If the target is a library's object, such as an application, that library
        is not among them."""
        is_defined = inspect.isroutine(self.written) or inspect.isclass(self.written)
        return [*self.named_modules, *(super().modules if is_defined else ())]

    @property
    def is_async(self) -> bool:
        awaits = any(isinstance(sample, CompiledCliCallArguments) and sample.awaits for sample in self.messages)
        return awaits or inspect.iscoroutinefunction(self.written) or inspect.isasyncgenfunction(self.written)

    def __call__(self) -> Any:
        """Calls the function with the first sample, without a simulated delivery."""
        return self.invoke(self.messages[0], lambda: None)

    def in_context(self, function: Any) -> Callable[[], object]:
        other = CheckerFunctionCaller(function, [SampleCallArguments()])
        other.within = self.within
        return update_wrapper(lambda: other(), function, updated=())

    def roots(self) -> list[object]:
        """Returns the framework's objects that hold data of the user's code, so that this data is reset after a simulated
        crash."""
        return []

    @cached_property
    def entry(self) -> FunctionEntryWatcher:
        """Detects whether the user's own function is ever entered. It watches nothing if that function is called directly, or
        dispatches by type."""
        is_certain = self.function is self.written or (inspect.isfunction(self.function) and "dispatch" in vars(self.function))
        return FunctionEntryWatcher(None if is_certain else self.written)

    def obstacle(self, *, has_failed: bool) -> UnreachedCodeReason | None:
        for sample in self.messages:
            if isinstance(sample, CompiledCliCallArguments) and sample.missing_row:
                return UnreachedCodeReason(sample.missing_row, "add that row to the database, or name one that is there")
        if has_failed or not self.entry.is_awaited:
            return None
        return UnreachedCodeReason(
            f"the body of {self.name} never ran: a wrapper skipped it, or only queued it",
            "give arguments and settings with which it runs, or name a function that calls the body itself",
        )

    # One attempt

    def send(self, sample: Any, acknowledge: Callable[[], None]) -> object:
        """Calls the code with one ``sample``, as its framework does. Returns a coroutine if ``is_async``."""
        try:
            return self._note_cut(_read_out(self.function(*sample.positional, **sample.named)))
        except SystemExit as ending:
            if ending.code:
                raise
            return None  # a script has succeeded

    def _note_cut(self, result: object) -> object:
        if isinstance(result, _YieldedItems) and len(result) == _ITEMS_MAX and _CUT not in self.notes:
            self.notes.append(_CUT)
        return result

    def invoke(self, message: Any, acknowledge: Callable[[], None]) -> object:
        if self.is_async:
            return self._invoke_async(message, acknowledge)
        created: list[Any] = []
        with self.within(), ExitStack() as stack:
            values = None
            if isinstance(message, CompiledCliCallArguments):
                with message.reading():
                    values = message.evaluate(created)
            for resource in filter(inspect.isgenerator, created):
                stack.callback(resource.close)
            sample = self._sample(message, values)
            owned = _transactions(sample, created)
            try:
                with self.entry.watched():
                    result = _accepted(self.send(sample, acknowledge))
                for resource in owned:
                    resource.commit()
            except Exception:
                for resource in owned:
                    resource.rollback()
                raise
            return result

    async def _invoke_async(self, message: Any, acknowledge: Callable[[], None]) -> None:
        created: list[Any] = []
        async with AsyncExitStack() as stack:
            context = self.within()
            if isinstance(context, AbstractAsyncContextManager):
                await stack.enter_async_context(context)
            else:
                stack.enter_context(context)
            values = None
            if isinstance(message, CompiledCliCallArguments):
                with message.reading():
                    values = await _awaited(message.evaluate(created))
            for resource in created:
                if inspect.isgenerator(resource):
                    stack.callback(resource.close)
                elif inspect.isasyncgen(resource):
                    stack.push_async_callback(resource.aclose)
            sample = self._sample(message, values)
            owned = _transactions(sample, created)
            try:
                with self.entry.watched():
                    _accepted(self._note_cut(await _read_out_async(await _awaited(self.send(sample, acknowledge)))))
                for resource in owned:
                    await _awaited(resource.commit())
            except Exception:
                for resource in owned:
                    await _awaited(resource.rollback())
                raise

    def _sample(self, message: object, values: tuple[tuple[Any, ...], dict[str, Any]] | None) -> object:
        """Prepares ``message`` for one attempt: arguments are copied, as a new delivery has them, and a request is returned
        unchanged. ``values`` are the evaluated arguments of an expression."""
        id = f"00000000-0000-4000-8000-{[sample is message for sample in self.messages].index(True) + 1:012}"
        if values is not None:
            return SampleCallArguments(*values, id)
        if isinstance(message, SampleCallArguments):
            return SampleCallArguments(self._fresh(message.positional), self._fresh(dict(message.named)), id)
        return message

    def _fresh(self, value: Any) -> Any:
        if (moved := self.moved(value)) is not None:
            return moved
        if type(value) in (list, tuple, set):
            return type(value)(map(self._fresh, value))
        if type(value) in (dict, frozendict):
            return type(value)({key: self._fresh(part) for key, part in value.items()})
        return copy.deepcopy(value) if hasattr(type(value), "refresh_from_db") else value  # a model of Django's


def _transactions(sample: object, created: list[Any]) -> list[Any]:
    """Returns the connections and sessions that a real caller would commit or roll back after the call: those among its
    arguments, and those that an expression has opened or has read a row from."""
    arguments = [*sample.positional, *sample.named.values()] if isinstance(sample, SampleCallArguments) else []
    proxies = (value for value in arguments if type(value) is ScratchConnectionProxy)
    owners = [proxy for proxy in proxies if hasattr(proxy, "rollback") and hasattr(proxy, "commit")]
    for value in (*created, *arguments) if created else ():
        if hasattr(type(value), "_sa_class_manager"):
            value = value._sa_instance_state.async_session or value._sa_instance_state.session
        is_drivers = any(cls.__module__.startswith(_DRIVERS) for cls in type(value).__mro__)
        if is_drivers and hasattr(value, "commit") and not any(value is other for other in owners):
            owners.append(value)
    return owners


async def _awaited(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def _read_out(result: Any) -> Any:
    """Exhausts ``result`` if it is a generator, whose code runs only as it is read, and returns its items. Any other result is
    returned unchanged."""
    if not inspect.isgenerator(result):
        return result
    with closing(result):
        return _YieldedItems(islice(result, _ITEMS_MAX))


async def _read_out_async(result: Any) -> Any:
    if not inspect.isasyncgen(result):
        return _read_out(result)
    items = _YieldedItems()
    async with aclosing(result):
        async for item in result:
            items.append(item)
            if len(items) == _ITEMS_MAX:
                break
    return items


def _accepted(result: Any) -> Any:
    """Returns ``result``, or raises Rejected if it is a response with an HTTP error status, such as that of a test client."""
    status = getattr(result, "status_code", None)
    if isinstance(status, int) and status >= 400:
        raise Rejected(status, "")
    return result


class FunctionEntryWatcher:
    """Detects with a profile hook whether a function, or any method that a class defines, is ever called. It costs nothing once
    one of them has run.

    It sees the call below whatever decorators, routers and middleware lead to it.
    """

    def __init__(self, written: object) -> None:
        members = vars(written).values() if isinstance(written, type) else [written]
        functions = [inspect.unwrap(member) for member in members if inspect.isroutine(member)]
        self._codes = {function.__code__ for function in functions if hasattr(function, "__code__")}
        self.is_awaited = bool(self._codes)
        """Whether there is a function to watch, and it has not been called yet."""

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Watches for a call of the function within the block, in this thread and in threads that start meanwhile."""
        # Another profiler is active and could not be restored afterwards, so stop watching.
        if self.is_awaited and sys.getprofile() not in (None, self._notice):
            self.is_awaited = False
        if not self.is_awaited:
            yield
            return
        former = threading.getprofile()
        threading.setprofile(self._notice)
        sys.setprofile(self._notice)
        try:
            yield
        finally:
            sys.setprofile(None)
            threading.setprofile(former)

    def _notice(self, frame: FrameType, event: str, value: object) -> None:
        if event == "call" and frame.f_code in self._codes:
            self.is_awaited = False
        if not self.is_awaited:
            sys.setprofile(None)
