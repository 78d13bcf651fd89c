"""Calls a plain function with sample arguments. The callers for frameworks derive from this one."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    aclosing,
    closing,
    nullcontext,
)
from functools import cached_property, update_wrapper
from itertools import islice
from typing import Any

from bothends.explorer.functions.callables import is_users_function
from bothends.explorer.functions.entries import Entry
from bothends.explorer.functions.expressions import Expression
from bothends.explorer.functions.moved import Moved
from bothends.explorer.functions.samples import Arguments
from bothends.explorer.loops.code import Obstacle, OwnCode, Rejected

__all__ = ["Caller"]

_DRIVERS = ("sqlalchemy.", "sqlite3", "psycopg", "aiosqlite")
_ITEMS_MAX = 10_000
"""Items that are read of a returned generator, which may have no end."""
_CUT = f"the generator was closed after {_ITEMS_MAX:,} items, so what it does later is not checked"


class _Items(list[object]):
    """What has been read of a generator."""


class Caller(OwnCode):
    """``invoke`` is the same for all code: it enters ``within``, makes the arguments, and ends their transactions. Subclasses
    replace ``send``."""

    def __init__(self, function: Any, samples: list[object], title: str = "") -> None:
        super().__init__(function, messages=samples, is_plain=True)
        self._title = title
        self.notes: list[str] = []
        """Where the check and the framework differ."""
        self.named_modules: list[str] = []
        """The modules through which the user has named the code."""
        self.within: Callable[[], AbstractContextManager[object]] = nullcontext
        """Makes the context of each call."""
        self.moved: Callable[[Any], Any] = lambda value: None
        """Returns what stands for a connection or a session in the check."""
        self.unrecorded: Callable[[], AbstractContextManager[None]] = nullcontext
        """Keeps faults from what a process does when it starts."""

    @property
    def written(self) -> Any:
        found = super().written
        method = None if isinstance(found, type) else inspect.getattr_static(found, "__call__", None)
        return inspect.unwrap(method) if callable(method) and is_users_function(inspect.unwrap(method)) else found

    @property
    def name(self) -> str:
        if self._title:
            return self._title
        return type(self.function).__name__ if super().name == "__call__" else super().name

    @property
    def modules(self) -> list[str]:
        """An object of a library, such as an application, does not make that library the user's code."""
        is_defined = inspect.isroutine(self.written) or inspect.isclass(self.written)
        return [*self.named_modules, *(super().modules if is_defined else ())]

    @property
    def is_async(self) -> bool:
        awaits = any(isinstance(one, Expression) and one.awaits for one in self.messages)
        return awaits or inspect.iscoroutinefunction(self.written) or inspect.isasyncgenfunction(self.written)

    def __call__(self) -> Any:
        """Makes the first call, outside of any delivery."""
        return self.invoke(self.messages[0], lambda: None)

    def in_context(self, function: Any) -> Callable[[], object]:
        other = Caller(function, [Arguments()])
        other.within = self.within
        return update_wrapper(lambda: other(), function, updated=())

    def label(self, number: int) -> str:
        return f"call #{number}"

    def roots(self) -> list[object]:
        """Returns containers of the framework in which the user's code keeps something."""
        return []

    @cached_property
    def entry(self) -> Entry:
        """Watches the user's own function, unless that is called directly, or dispatches by type."""
        is_certain = self.function is self.written or (inspect.isfunction(self.function) and "dispatch" in vars(self.function))
        return Entry(None if is_certain else self.written)

    def obstacle(self, *, has_failed: bool) -> Obstacle | None:
        for one in self.messages:
            if isinstance(one, Expression) and one.missing_row:
                return Obstacle(one.missing_row, "add that row to the database, or name one that is there")
        if has_failed or not self.entry.is_awaited:
            return None
        return Obstacle(
            f"the body of {self.name} never ran: what wraps it has skipped it, or has only queued it",
            "give arguments and settings with which it runs, or name a function that calls the body itself",
        )

    # One attempt

    def send(self, sample: Any, acknowledge: Callable[[], None]) -> object:
        """Calls the code as its framework does. Returns a coroutine if ``is_async``."""
        try:
            return self._note_cut(_read_out(self.function(*sample.positional, **sample.named)))
        except SystemExit as ending:
            if ending.code:
                raise
            return None  # a script has succeeded

    def _note_cut(self, result: object) -> object:
        if isinstance(result, _Items) and len(result) == _ITEMS_MAX and _CUT not in self.notes:
            self.notes.append(_CUT)
        return result

    def invoke(self, message: Any, acknowledge: Callable[[], None]) -> object:
        if self.is_async:
            return self._invoke_async(message, acknowledge)
        made: list[Any] = []
        with self.within(), ExitStack() as stack:
            values = None
            if isinstance(message, Expression):
                with message.reading():
                    values = message.evaluate(made)
            for one in filter(inspect.isgenerator, made):
                stack.callback(one.close)
            sample = self._sample(message, values)
            owned = _transactions(sample, made)
            try:
                with self.entry.watched():
                    result = _accepted(self.send(sample, acknowledge))
                for one in owned:
                    one.commit()
            except Exception:
                for one in owned:
                    one.rollback()
                raise
            return result

    async def _invoke_async(self, message: Any, acknowledge: Callable[[], None]) -> None:
        made: list[Any] = []
        async with AsyncExitStack() as stack:
            context = self.within()
            if isinstance(context, AbstractAsyncContextManager):
                await stack.enter_async_context(context)
            else:
                stack.enter_context(context)
            values = None
            if isinstance(message, Expression):
                with message.reading():
                    values = await _awaited(message.evaluate(made))
            for one in made:
                if inspect.isgenerator(one):
                    stack.callback(one.close)
                elif inspect.isasyncgen(one):
                    stack.push_async_callback(one.aclose)
            sample = self._sample(message, values)
            owned = _transactions(sample, made)
            try:
                with self.entry.watched():
                    _accepted(self._note_cut(await _read_out_async(await _awaited(self.send(sample, acknowledge)))))
                for one in owned:
                    await _awaited(one.commit())
            except Exception:
                for one in owned:
                    await _awaited(one.rollback())
                raise

    def _sample(self, message: object, values: tuple[tuple[Any, ...], dict[str, Any]] | None) -> object:
        """Returns a request as it is, and arguments as a new delivery has them. ``values`` are those of an expression."""
        id = f"00000000-0000-4000-8000-{[one is message for one in self.messages].index(True) + 1:012}"
        if values is not None:
            return Arguments(*values, id)
        if isinstance(message, Arguments):
            return Arguments(self._fresh(message.positional), self._fresh(dict(message.named)), id)
        return message

    def _fresh(self, value: Any) -> Any:
        if (moved := self.moved(value)) is not None:
            return moved
        if type(value) in (list, tuple, set):
            return type(value)(map(self._fresh, value))
        if type(value) is dict:
            return {key: self._fresh(part) for key, part in value.items()}
        return copy.deepcopy(value) if hasattr(type(value), "refresh_from_db") else value  # a model of Django's


def _transactions(sample: object, made: list[Any]) -> list[Any]:
    """Returns the connections and sessions whose transactions the maker of a call would end: its arguments, and those
    that an expression has opened or has read a row from."""
    given = [*sample.positional, *sample.named.values()] if isinstance(sample, Arguments) else []
    found = [one for one in given if type(one) is Moved and hasattr(one, "rollback") and hasattr(one, "commit")]
    for one in (*made, *given) if made else ():
        if hasattr(type(one), "_sa_class_manager"):
            one = one._sa_instance_state.async_session or one._sa_instance_state.session
        is_drivers = any(kind.__module__.startswith(_DRIVERS) for kind in type(one).__mro__)
        if is_drivers and hasattr(one, "commit") and not any(one is other for other in found):
            found.append(one)
    return found


async def _awaited(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def _read_out(result: Any) -> Any:
    """Returns the items of a generator, whose code runs only as it is read, and any other result as it is."""
    if not inspect.isgenerator(result):
        return result
    with closing(result):
        return _Items(islice(result, _ITEMS_MAX))


async def _read_out_async(result: Any) -> Any:
    if not inspect.isasyncgen(result):
        return _read_out(result)
    items = _Items()
    async with aclosing(result):
        async for item in result:
            items.append(item)
            if len(items) == _ITEMS_MAX:
                break
    return items


def _accepted(result: Any) -> Any:
    """Raises Rejected for a response with an error's status, such as that of a test client."""
    status = getattr(result, "status_code", None)
    if isinstance(status, int) and status >= 400:
        raise Rejected(status, "")
    return result
