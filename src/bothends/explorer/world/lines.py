"""Finds the line of the user's code that causes a step, also if a greenlet or a thread makes the step on its behalf."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from itertools import islice
from types import FrameType
from typing import Any

from bothends.testing.guard import SourceLocation

Place = tuple[SourceLocation, ...]
"""A line of the user's code, followed by the user's lines that called it. One helper with two callers makes two places."""

_FRAMES_MAX = 400
_ASK_S = 1.0


def users_line(is_users: Callable[[str], bool], loop: asyncio.AbstractEventLoop | None) -> SourceLocation | None:
    """Returns the innermost line of the user's code on the stack. In the thread of aiosqlite or of ``sync_to_async``, returns
    the line at which a coroutine of ``loop`` waits."""
    frames = list(islice(_stack(), _FRAMES_MAX))
    asgiref_frame = next((frame for frame in frames if frame.f_code.co_name == "thread_handler"), None)  # of asgiref
    inner_frames = frames[: frames.index(asgiref_frame)] if asgiref_frame else frames
    if (user_frame := next((frame for frame in inner_frames if is_users(frame.f_code.co_filename)), None)) is not None:
        return _where(user_frame)
    loop = asgiref_frame.f_locals.get("loop") if asgiref_frame else loop
    if loop is None or not loop.is_running() or asyncio._get_running_loop() is loop:
        return None
    answer: Future[SourceLocation | None] = Future()
    loop.call_soon_threadsafe(lambda: answer.set_result(_waiting(is_users)))  # by then the coroutine waits
    try:
        return answer.result(_ASK_S)
    except TimeoutError:  # the loop is blocked
        return None


def users_place(is_users: Callable[[str], bool]) -> Place:
    """Returns the lines of the user's code on the stack, from the innermost."""
    return tuple(_where(frame) for frame in islice(_stack(), _FRAMES_MAX) if is_users(frame.f_code.co_filename))


def _stack() -> Iterator[FrameType]:
    """Yields frames from the innermost, and goes on in the greenlet that SQLAlchemy's asyncio layer has left."""
    frame: FrameType | None = sys._getframe(2)
    greenlet = sys.modules["greenlet"].getcurrent() if "greenlet" in sys.modules else None
    while frame is not None:
        yield frame
        frame = frame.f_back
        if frame is None and greenlet is not None and (greenlet := greenlet.parent) is not None:
            frame = greenlet.gr_frame


def _waiting(is_users: Callable[[str], bool]) -> SourceLocation | None:
    """Returns the innermost line of the user's code at which an asyncio task is suspended. A task that waits for other tasks is
    chosen last."""
    candidates: list[tuple[bool, int, SourceLocation]] = []
    for task in asyncio.all_tasks():
        step: Any = task.get_coro()
        where = None
        while (frame := getattr(step, "cr_frame", None) or getattr(step, "gi_frame", None)) is not None:
            where = _where(frame) if is_users(frame.f_code.co_filename) else where
            step = getattr(step, "cr_await", None) or getattr(step, "gi_yieldfrom", None)
        if where is not None:
            candidates.append((hasattr(getattr(task, "_fut_waiter", None), "_children"), where.line, where))
    return min(candidates, key=lambda candidate: candidate[:2])[2] if candidates else None


def _where(frame: FrameType) -> SourceLocation:
    return SourceLocation(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name)
