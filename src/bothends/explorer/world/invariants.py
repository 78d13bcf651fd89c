"""Evaluates a user's invariant, and describes a violation by the invariant's name, line and values."""

from __future__ import annotations

import ast
import inspect
import linecache
import reprlib
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any

from bothends.testing.guard import SourceLocation

_VALUES_MAX = 6
_SHOWN = reprlib.Repr()
_SHOWN.maxstring = _SHOWN.maxother = 80


@dataclass(frozen=True, slots=True)
class InvariantViolation:
    text: str
    where: SourceLocation | None

    def __str__(self) -> str:
        return self.text


def violation_of(invariant: Callable[..., object], ask: Callable[[], object]) -> InvariantViolation | None:
    """Evaluates ``invariant`` by calling ``ask``, and returns a description of its violation, or None if it holds. The
    invariant's session must stay open until this returns."""
    code = getattr(inspect.unwrap(invariant), "__code__", None)
    left: list[tuple[FrameType, int]] = []

    def watch(frame: FrameType, event: str, _: object) -> None:
        if event == "return" and frame.f_code is code:
            left[:] = [(frame, frame.f_lineno)]

    before = sys.getprofile()
    sys.setprofile(watch)
    try:
        problem = "the invariant is false" if ask() is False else None
    except AssertionError as error:
        problem = str(error) or "the invariant's assertion failed"
    finally:
        sys.setprofile(before)
    if problem is None or not left:
        return None if problem is None else InvariantViolation(problem, None)
    frame, line = left[0]
    where = SourceLocation(frame.f_code.co_filename, line, frame.f_code.co_name)
    values = ", ".join(list(dict.fromkeys(_values(frame, line)))[:_VALUES_MAX])
    place = f"{where.function}, {Path(where.file).name}:{line}"
    return InvariantViolation(f"{problem} ({place}{': ' if values else ''}{values})", where)


def _values(frame: FrameType, line: int) -> Iterator[str]:
    """Yields descriptions of the values that the statement at ``line`` compares, by evaluating them once more. Without a
    comparison, it describes the function's local variables."""
    parameters = frame.f_code.co_varnames[: frame.f_code.co_argcount]
    parts = [part for part in _compared(frame.f_code.co_filename, line) if not isinstance(part, ast.Constant)]
    for part in parts:
        try:
            value = eval(compile(ast.Expression(part), "<invariant>", "eval"), frame.f_globals | frame.f_locals)
        except Exception:  # for example an `await`, or a variable of a comprehension
            continue
        if _SHOWN.repr(value) != (source := ast.unparse(part)):
            yield f"{source} is {_SHOWN.repr(value)}"
    if not parts:
        yield from (
            f"{name} is {_SHOWN.repr(value)}"
            for name, value in frame.f_locals.items()
            if name not in parameters and name.isidentifier()
        )


def _compared(file: str, line: int) -> list[Any]:
    nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
    return [
        part
        for node in nodes
        if isinstance(node, ast.Compare) and node.lineno <= line <= (node.end_lineno or line)
        for part in (node.left, *node.comparators)
    ]
