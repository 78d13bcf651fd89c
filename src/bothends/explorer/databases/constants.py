"""Finds constants in a column whose values otherwise differ from run to run: an old value, a default, a count within JSON.

A constant depends on neither the clock nor chance. So it is there again if the same faults strike at another time and with
other random numbers. That costs a run, which is only done for a value that is old, or unlike those that are known to vary.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Set
from typing import NamedTuple

from bothends.explorer.databases.unstable_values import date_in, json_in

MASKED = "‹varies›"
_FRACTION = re.compile(r"-?\d+\.\d{3,}(e[-+]\d+)?")
_KEYS = "keys"


class ColumnValuePart(NamedTuple):
    """A column value, or one element of a JSON value, as text. ``path`` locates it in the JSON, and is empty for the whole
    value."""

    path: str
    text: str

    @property
    def shape(self) -> tuple[str, int, int]:
        day = date_in(self.text)
        return self.path, 0 if _FRACTION.fullmatch(self.text) else len(self.text), day.year if day else 0


class ColumnConstantFinder:
    """Finds the constant values in one column whose values otherwise differ from run to run. It is built from the column's
    values at the start and after two undisturbed runs."""

    def __init__(self, start: Counter[str], first: Counter[str], second: Counter[str]) -> None:
        self._replaced = set(_added(first, start))
        self._varying = set(_added(first, second)) | set(_added(second, first))
        self._shapes = {part.shape for part in self._varying}
        self._paths = {part.path for part in _parts_of(first)} & {part.path for part in _parts_of(second)} | {"", _KEYS}
        """The JSON paths that both undisturbed runs have. Other paths may contain keys that vary."""
        self._constant: set[ColumnValuePart] = set()

    def find(self, reference: Counter[str], disturbed: Counter[str], again: Callable[[], Counter[str]]) -> Set[ColumnValuePart]:
        """Returns the constant values that only the ``disturbed`` run has in this column, and the values of the ``reference``
        run that they replace. ``again`` repeats the disturbed run at another time."""
        added = {part for part in _added(reference, disturbed) if part.path in self._paths} - self._varying
        doubtful = {part for part in added - self._constant if part in self._replaced or part.shape not in self._shapes}
        if doubtful:
            repeated = again()
            self._constant |= doubtful & set(_added(reference, repeated))
            self._constant |= {ColumnValuePart("", text) for text in (disturbed & repeated) - reference}
            self._shapes |= {part.shape for part in doubtful - self._constant - self._replaced}
        if not (constants := added & self._constant):
            return constants
        paths = {part.path for part in constants}
        constants |= {part for part in _added(disturbed, reference) if part.path in paths} - self._varying
        return constants | {ColumnValuePart("", text) for text in disturbed - reference} & self._constant


def with_constants(text: str, constants: Set[ColumnValuePart]) -> str:
    """Returns the masked form of a value in a varying column. Parts of the value that are among ``constants`` stay visible."""
    if ColumnValuePart("", text) in constants:
        return text
    inside = [f"{part.path}={part.text}" for part in _split(text) if part in constants]
    return f"{MASKED} with {', '.join(inside)}" if inside else MASKED


def _added(before: Counter[str], after: Counter[str]) -> Counter[ColumnValuePart]:
    return _parts_of(after - before) - _parts_of(before - after)


def _parts_of(values: Counter[str]) -> Counter[ColumnValuePart]:
    return Counter(part for text in values.elements() for part in _split(text))


def _split(text: str) -> Iterator[ColumnValuePart]:
    waiting: list[tuple[tuple[str, ...], object]] = [((), value)] if (value := json_in(text)) is not None else []
    if not waiting:
        yield ColumnValuePart("", text)
    while waiting:
        path, node = waiting.pop()
        if isinstance(node, dict):
            yield ColumnValuePart(".".join((*path, _KEYS)), repr(sorted(map(str, node))))
            waiting += (((*path, str(key)), part) for key, part in node.items())
        elif isinstance(node, list) and node:
            waiting += ((path or ("item",), part) for part in node)
        else:
            yield ColumnValuePart(".".join(path), repr(node))
