"""Restores iterators in global variables, such as a counter of invoice numbers, for each simulated process.

Python cannot rewind an iterator, so each process gets a new one. A generator is created again by calling its function. For
any other iterator, its values are kept and given out again.
"""

from __future__ import annotations

import copy
import functools
import gc
import inspect
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import BuiltinMethodType, CodeType, FunctionType, GeneratorType, MethodWrapperType
from typing import Any

_MODULES = ("builtins", "itertools")


class PerSimulatedProcessValue:
    """Holds a value, such as an iterator, that is created again for each simulated process."""

    __slots__ = ("_make", "_now")

    def __init__(self, make: Callable[[], Any]) -> None:
        self._make = make
        self._now: Any = None

    @property
    def now(self) -> Any:
        """Returns the value of the current process."""
        if self._now is None:
            self._now = self._make()
        return self._now

    def renew(self) -> None:
        self._now = None

    def has_moved(self) -> bool:
        """Returns whether the current simulated process has advanced this iterator."""
        now = self.now
        new = self._make()
        if isinstance(now, GeneratorType):
            return _place(now) != _place(new)
        return isinstance(now, Iterator) and next(copy.copy(now), None) is not next(copy.copy(new), None)


class IteratorRestorer:
    """Recreates the iterators in the user's memory for each simulated process. Each is recorded once, so that shared ones stay
    shared."""

    def __init__(self) -> None:
        self._found: dict[int, PerSimulatedProcessValue | None] = {}
        self._keep: list[Any] = []
        self._lasting: set[int] = set()

    def renew(self) -> None:
        """Creates new iterators for a new process."""
        for anew in self._found.values():
            if anew is not None:
                anew.renew()

    def goes_on(self, value: Any) -> bool:
        """Returns whether ``value`` is a generator that had already started and cannot be recreated in that state. It keeps its
        position from run to run."""
        return id(value) in self._lasting

    def held(self, value: Any) -> Any:
        """Returns a ``PerSimulatedProcessValue`` that recreates ``value`` if it is or contains an iterator, and otherwise
        ``value`` itself."""
        if not issubclass(type(value), Iterator | MethodWrapperType | BuiltinMethodType | functools.partial | tuple):
            return value
        if id(value) not in self._found:
            self._keep.append(value)
            self._found[id(value)] = None  # ends the recursion if the value contains itself
            make = self._maker(value)
            self._found[id(value)] = None if make is None else PerSimulatedProcessValue(make)
        return self._found[id(value)] or value

    def _maker(self, value: Any) -> Callable[[], Any] | None:
        if isinstance(value, GeneratorType):
            return self._generator(value)
        if isinstance(value, Iterator):
            if type(value).__module__ not in _MODULES:
                return None
            (kept,) = itertools.tee(value, 1)
            return functools.partial(copy.copy, kept)
        if isinstance(value, MethodWrapperType | BuiltinMethodType):
            owner = self.held(value.__self__)
            return (lambda: getattr(owner.now, value.__name__)) if isinstance(owner, PerSimulatedProcessValue) else None
        if isinstance(value, functools.partial):
            parts = self._parts(value.args)
            named = {name: self.held(part) for name, part in value.keywords.items()}
            if not _any(parts) and not _any(named.values()):
                return None
            return lambda: functools.partial(
                value.func, *map(present, parts), **{name: present(part) for name, part in named.items()}
            )
        parts = self._parts(value)
        return (lambda: tuple(map(present, parts))) if type(value) is tuple and _any(parts) else None

    def _parts(self, values: Iterable[Any]) -> list[Any]:
        return [self.held(part) for part in values]

    def _generator(self, value: GeneratorType[Any, Any, Any]) -> Callable[[], Any] | None:
        """Returns a function that recreates the generator ``value`` from its function and arguments, or None if that is
        impossible. It also works if a first ``next`` has started the generator."""
        code = value.gi_code
        frame = value.gi_frame
        functions = (part for part in gc.get_referents(value) if isinstance(part, FunctionType) and part.__code__ is code)
        function = next(functions, None)
        if frame is None or function is None:  # the generator has already ended
            return None
        begun = inspect.getgeneratorstate(value) != inspect.GEN_CREATED
        try:
            parts, named = self._arguments(code, dict(frame.f_locals))
        except KeyError:  # the generator has deleted one of its arguments
            self._lasting.add(id(value))
            return None

        def make() -> Any:
            generator = function(*map(present, parts), **{name: present(part) for name, part in named.items()})
            if begun:
                next(generator, None)
            return generator

        if begun and _place(make()) != _place(value):
            self._lasting.add(id(value))
            return None
        return make

    def _arguments(self, code: CodeType, variables: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        most = code.co_argcount + code.co_kwonlyargcount
        rest = iter(code.co_varnames[most:])
        more = variables[next(rest)] if code.co_flags & inspect.CO_VARARGS else ()
        options = variables[next(rest)] if code.co_flags & inspect.CO_VARKEYWORDS else {}
        named = {name: variables[name] for name in code.co_varnames[code.co_argcount : most]} | options
        positional = [variables[name] for name in code.co_varnames[: code.co_argcount]]
        return self._parts([*positional, *more]), {name: self.held(part) for name, part in named.items()}


def _place(value: GeneratorType[Any, Any, Any]) -> tuple[int, str] | None:
    """Returns how far a generator has run."""
    frame = value.gi_frame
    return None if frame is None else (frame.f_lasti, repr(frame.f_locals))


def present(value: Any) -> Any:
    """Unwraps a ``PerSimulatedProcessValue`` to the value of the current simulated process. Any other value is returned
    unchanged."""
    return value.now if isinstance(value, PerSimulatedProcessValue) else value


def _any(values: Iterable[Any]) -> bool:
    return any(isinstance(value, PerSimulatedProcessValue) for value in values)
