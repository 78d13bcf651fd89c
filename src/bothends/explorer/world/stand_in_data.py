"""Finds the data that stand-ins keep. It belongs to the outside world, and survives the death of a simulated process.

A stand-in keeps data in its object or, if it is a function, in globals and closures. Its code shows where.
"""

from __future__ import annotations

import dis
import functools
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

_LOADS = frozenset({"LOAD_GLOBAL", "LOAD_NAME"})
_OBJECTS_MAX = 10_000


class StandInDataFinder:
    """Finds the objects and globals that the stand-ins ``ports`` use, as far as they are defined in the modules ``roots``."""

    def __init__(self, ports: Iterable[Any], roots: Collection[str]) -> None:
        self._roots = roots
        self.ids: set[int] = set()
        """The ids of the objects, of their ``__dict__`` and of their closures' cells."""
        self.assigned: dict[int, set[str]] = {}
        """Globals that the code assigns, by the id of their module's ``__dict__``."""
        waiting = deque(ports)
        while waiting and len(self.ids) < _OBJECTS_MAX:
            value = waiting.popleft()
            if id(value) not in self.ids and not isinstance(value, ModuleType | type):
                self.ids.add(id(value))
                waiting.extend(self._within(value))

    def _within(self, value: Any) -> Iterator[Any]:
        if isinstance(value, FunctionType):
            if value.__module__ in self._roots:
                yield from self._function(value)
        elif isinstance(value, MethodType):
            yield from (value.__self__, value.__func__)
        elif isinstance(value, functools.partial):
            yield from (value.func, *value.args, *value.keywords.values())
        elif isinstance(value, Mapping):
            yield from value.values()
        elif isinstance(value, list | tuple | Set | deque):
            yield from value
        elif type(value).__module__ in self._roots:
            attributes = getattr(value, "__dict__", {})
            self.ids.add(id(attributes))
            yield from attributes.values()
            for cls in type(value).__mro__:
                yield from (part for part in vars(cls).values() if isinstance(part, FunctionType))

    def _function(self, function: FunctionType) -> Iterator[Any]:
        names = function.__globals__
        for code in _codes(function.__code__):
            for step in dis.get_instructions(code):
                if step.opname in _LOADS and step.argval in names:
                    yield names[step.argval]
                elif step.opname == "STORE_GLOBAL":
                    self.assigned.setdefault(id(names), set()).add(step.argval)
        for cell in function.__closure__ or ():
            self.ids.add(id(cell))
            try:
                yield cell.cell_contents
            except ValueError:  # not filled yet
                continue
        yield from function.__defaults__ or ()
        yield from (function.__kwdefaults__ or {}).values()


def _codes(code: CodeType) -> Iterator[CodeType]:
    """Yields a function's code, and that of the functions inside it."""
    yield code
    for part in code.co_consts:
        if isinstance(part, CodeType):
            yield from _codes(part)
