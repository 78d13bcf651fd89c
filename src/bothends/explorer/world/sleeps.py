"""Simulates ``asyncio.sleep``: sleeps overlap, and the clock moves only when no task of the user's has anything to do."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from time import perf_counter
from typing import Any

from bothends.testing.guard import is_user_file

_PATIENCE_S = 1.0
"""Real seconds after which a sleep ends although another task still works."""
_TIMEOUT_ROUNDS = 3
"""Rounds of the event loop in which a timeout that has run out during a sleep cancels it."""
_BETWEEN_TASKS = tuple(
    os.path.join(os.path.dirname(asyncio.__file__), f"{name}.py") for name in ("locks", "queues", "tasks", "taskgroups")
)


class AsyncSleepSimulator:
    """Implements ``asyncio.sleep`` on the simulated clock. ``pass_on`` lets the other tasks run once. ``passed_s`` reads the
    clock, and ``forward`` advances it."""

    def __init__(
        self,
        pass_on: Callable[[], Awaitable[object]],
        passed_s: Callable[[], float],
        forward: Callable[[float], None],
    ) -> None:
        self._pass_on = pass_on
        self._passed_s = passed_s
        self._forward = forward
        self._due_s: dict[asyncio.Task[Any] | None, float] = {}

    async def sleep(self, seconds: float) -> None:
        task = asyncio.current_task()
        due_s = self._due_s[task] = self._passed_s() + seconds
        until_s = perf_counter() + min(seconds, _PATIENCE_S)
        try:
            await self._pass_on()
            while self._passed_s() < due_s and (self._is_behind(due_s) or (perf_counter() < until_s and self._others_work())):
                await self._pass_on()
        finally:
            del self._due_s[task]
        self._forward(due_s - self._passed_s())
        for _ in range(_TIMEOUT_ROUNDS if seconds > 0 else 0):
            await self._pass_on()

    def _is_behind(self, due_s: float) -> bool:
        return any(self._due_s.get(task, due_s) < due_s for task in asyncio.all_tasks())

    def _others_work(self) -> bool:
        return any(_works(task) for task in asyncio.all_tasks() if task not in self._due_s)


def _works(task: asyncio.Task[Any]) -> bool:
    """Returns whether a task of the user's can run, or waits for something other than tasks, such as a database."""
    files = []
    name = ""
    step: Any = task.get_coro()
    while (frame := getattr(step, "cr_frame", None) or getattr(step, "gi_frame", None)) is not None:
        files.append(frame.f_code.co_filename)
        name = frame.f_code.co_qualname
        step = getattr(step, "cr_await", None) or getattr(step, "gi_yieldfrom", None)
    if getattr(task, "_fut_waiter", None) is None:
        return any(map(is_user_file, files)) or files == [os.path.join(os.path.dirname(__file__), "clock.py")]
    if name == "TaskGroup.__aexit__":  # also that of anyio
        return False
    return any(map(is_user_file, files)) and not (is_user_file(files[-1]) or files[-1] in _BETWEEN_TASKS)
