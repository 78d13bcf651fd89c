"""Compares what stays the same in values that differ from run to run: how far ahead a date is, and how long lists are."""

from __future__ import annotations

import ast
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import date, timedelta
from typing import NamedTuple, TypeVar

T = TypeVar("T", date, int)
_DATE = re.compile(r"(?:'|datetime\.date(?:time)?\()(\d{4})(?:-|, )(\d\d?)(?:-|, )(\d\d?)(?!\d)")
_CALENDAR = timedelta(days=3)
"""How far a weekend or the length of a month moves a date."""


class ColumnValuesAfterRun(NamedTuple):
    """The values of a column after one run, with the days on which that run began and ended."""

    values: Counter[str]
    began: date
    ended: date


def is_steady(first: ColumnValuesAfterRun, second: ColumnValuesAfterRun) -> bool:
    """Returns whether a column's values in two undisturbed runs are roughly alike: dates lie equally far ahead, and JSON lists
    are equally long."""
    later = second.began - first.began
    return all(abs(b - a - later) <= _CALENDAR for a, b in _pairs(date_in, first, second)) and all(
        a == b for a, b in _pairs(_length, first, second)
    )


def change(undisturbed: ColumnValuesAfterRun, disturbed: ColumnValuesAfterRun) -> tuple[str, str] | None:
    """Compares a varying column roughly between two runs. Returns a date or list length of each run if they differ by more than
    the duration of the runs explains, else None."""
    horizon = max(undisturbed.ended, disturbed.ended) + _CALENDAR
    for a, b in _pairs(date_in, undisturbed, disturbed):
        if min(a, b) > horizon and abs(b - a) > horizon - undisturbed.began:
            return str(a), str(b)
    return next(((_items(a), _items(b)) for a, b in _pairs(_length, undisturbed, disturbed) if a != b), None)


def _pairs(
    measure: Callable[[str], T | None], first: ColumnValuesAfterRun, second: ColumnValuesAfterRun
) -> Iterator[tuple[T, T]]:
    """Applies ``measure`` to the values that only one of the two runs has, and pairs the results in sorted order. Yields
    nothing if their numbers differ."""
    a, b = (
        sorted(size for size in map(measure, unmatched.elements()) if size is not None)
        for unmatched in (first.values - second.values, second.values - first.values)
    )
    if len(a) == len(b):
        yield from zip(a, b, strict=True)


def date_in(text: str) -> date | None:
    """Returns the day in the text form of a date or datetime value, or None if ``text`` is neither."""
    try:
        return date(*map(int, match.groups())) if (match := _DATE.match(text)) else None
    except ValueError:  # The text only looks like a date.
        return None


def json_in(text: str) -> object:
    """Returns the list or object in a JSON value, which the driver may have decoded. Returns None for any other value."""
    if not text.startswith(("[", "{", "'[", "'{")):
        return None
    try:
        value = ast.literal_eval(text)
        return json.loads(value) if isinstance(value, str) else value
    except (ValueError, SyntaxError, RecursionError, MemoryError):  # it is no JSON, or nested too deeply for the parser
        return None


def _length(text: str) -> int | None:
    """Counts the items of all lists in a JSON value."""
    return None if (value := json_in(text)) is None else _count(value)


def _count(value: object) -> int:
    count = 0
    waiting = [value]
    while waiting:
        if isinstance(node := waiting.pop(), dict):
            waiting += node.values()
        elif isinstance(node, list):
            count += len(node)
            waiting += node
    return count


def _items(count: int) -> str:
    return "‹1 item›" if count == 1 else f"‹{count} items›"
