"""Stores JSON lists in the table ``meta``, each prefixed with the database's time of writing.

An unreadable row that is only a report is skipped, so that all other reports are shown. Any other unreadable row is an error,
since it decides which events may run. ``status`` lists both kinds.
"""

import json
from collections.abc import Sequence
from types import GenericAlias
from typing import Any, NamedTuple

import msgspec

from bothends.core.times import unix_of
from bothends.stores import meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import BEGINS, beginning, unreadable
from bothends.stores.steps import Steps


def _array_starting_with(*types: Any) -> type:
    """Returns a msgspec type that accepts JSON arrays whose first elements have these ``types``."""
    return msgspec.defstruct("Fields", [(f"field_{n}", type_) for n, type_ in enumerate(types)], array_like=True)


_REPORTS = {
    meta.TROUBLE: _array_starting_with(str, str, str, str, str),
    meta.WARNING: _array_starting_with(str, str, str, str),
    meta.MUTE: _array_starting_with(str, str, meta.Seconds, str, str, list[str], list[str]),
    meta.HANDLES: _array_starting_with(list[str], bool, float),
    meta.FETCHED: _array_starting_with(str, float, float | None),
    meta.RECEIPT: _array_starting_with(tuple[str, str, int, str, int], bool),
}
_FIELDS = _REPORTS | {
    meta.READS: _array_starting_with(bool, float),
    meta.ANSWERS: _array_starting_with(GenericAlias(dict, (str, _array_starting_with(str, float)))),
    meta.RECOVERED: _array_starting_with(float, list[int]),
    meta.REPLAY: _array_starting_with(str, str, bool),
    meta.RETIRED: _array_starting_with(),
    meta.POSITION: _array_starting_with(list[str], dict[str, tuple[str, dict[str, int]]], list[str], list[tuple[str, str]]),
    meta.RESTORED: _array_starting_with(int, object, float),
}
"""The type that a row's JSON must match, by the prefix of the row's name."""
KINDS = tuple(_FIELDS)


class TimestampedMetaRow(NamedTuple):
    """A row of ``meta`` that holds a JSON list and the time at which it was written."""

    name: str
    fields: list[Any]
    """The row's JSON list. A later release may have appended further elements."""
    at_s: float
    age_s: float


def write(texts: SqlBuilder, name: str, fields: Sequence[object]) -> Steps[None]:
    """Stores ``fields`` with the current time in the ``meta`` row ``name``, replacing any earlier value."""
    yield from texts.upsert(
        "insert into {s}.meta (name, value) values (:name, cast({unix} as {type:text}) || ' ' || cast(:value as {type:text}))",
        unique="name",
        update="value = excluded.value",
        name=name,
        value=json.dumps(fields),
    )


def read(texts: SqlBuilder, prefix: str, most: int) -> Steps[list[TimestampedMetaRow]]:
    """Returns up to ``most`` timestamped ``meta`` rows whose names begin with ``prefix``, the latest first."""
    query = f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} order by value desc limit :most"
    result = yield texts.sql(query, **beginning(prefix), most=most)
    rows = []
    for name, value, now_s in result.rows:
        if (row := parsed(name, value, now_s)) is not None:
            rows.append(row)
        elif meta.prefix_of(name) not in _REPORTS:
            raise unreadable(name)
    return rows


def parsed(name: str, value: str, now_s: float) -> TimestampedMetaRow | None:
    """Parses the value of a timestamped ``meta`` row. Returns None if it is damaged."""
    at, _, text = value.partition(" ")
    try:
        fields = json.loads(text)
        msgspec.convert(fields, _FIELDS.get(meta.prefix_of(name), list))
    except ValueError, msgspec.ValidationError, RecursionError:
        return None
    return None if (at_s := unix_of(at)) is None else TimestampedMetaRow(name, fields, at_s, max(0.0, now_s - at_s))
