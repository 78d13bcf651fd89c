"""Recognises a plain function that wraps a coroutine function and runs it to completion, and so is a synchronous handler.

A worker chooses between a thread and the event loop before the first call, so it has to inspect the wrapper's code.
"""

import contextlib
import dis
import inspect
import itertools
from types import FunctionType, ModuleType
from typing import Any

_WITH_RUN = ("asyncio", "anyio", "uvloop")
_RUNNING = ({"run_until_complete"}, {"async_to_sync"}, {"run_coroutine_threadsafe", "result"}, {"asyncio", "Runner", "run"})
"""Code that uses all names in one of these sets runs a coroutine to completion."""
_ADAPTING = {"get_running_loop", "_get_running_loop", "is_running"}
"""Code that uses one of these names checks for a running event loop, and may return the coroutine in that case."""
_HELPERS_DEEP = 2


def runs_coroutines(wrapper: Any, depth: int = _HELPERS_DEEP) -> bool:
    """Returns whether a plain function, or a function that it refers to, runs a coroutine with ``asyncio.run`` or the like."""
    import asyncio  # not at the top: a supervisor must start without it

    function = getattr(wrapper, "__func__", wrapper) if inspect.isroutine(wrapper) else type(wrapper).__call__
    if not isinstance(function, FunctionType) or inspect.iscoroutinefunction(function):
        return False
    values = _named_by(function)
    names = set(function.__code__.co_names)
    if names & _ADAPTING:
        return False
    if any(running <= names for running in _RUNNING) or any(value is asyncio.run for value in values.values()):
        return True
    for first, second in itertools.pairwise(dis.get_instructions(function)):
        if second.argval == "run" and second.opname in ("LOAD_ATTR", "LOAD_METHOD") and isinstance(first.argval, str):
            owner = values.get(first.argval)
            if type(owner) is asyncio.Runner or (owner.__name__ if type(owner) is ModuleType else first.argval) in _WITH_RUN:
                return True
    return depth > 0 and any(runs_coroutines(value, depth - 1) for value in values.values() if type(value) is FunctionType)


def _named_by(function: FunctionType) -> dict[str, Any]:
    """Returns the globals and the enclosing variables that a function uses."""
    values = {name: function.__globals__.get(name) for name in function.__code__.co_names}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # it has no value yet
            values[name] = cell.cell_contents
    return values
