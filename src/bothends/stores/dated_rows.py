"""Keeps JSON lists in the table ``meta``, each behind the database's time of its writing.

A report that cannot be read is passed over, so that all others are shown. Any other such row is an error, since it decides
which events may run. ``status`` names both.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from types import GenericAlias
from typing import Any, NamedTuple

import msgspec

from bothends.core.times import unix_of
from bothends.stores import meta
from bothends.stores.dialect import SqlTexts
from bothends.stores.json_rows import unreadable
from bothends.stores.meta import BEGINS, beginning
from bothends.stores.steps import Steps

__all__ = ["KINDS", "DatedRow", "parsed", "read", "write"]


def _begins(*types: Any) -> type:
    """Returns the type of lists that begin with such values."""
    return msgspec.defstruct("Fields", [(f"field_{n}", one) for n, one in enumerate(types)], array_like=True)


_REPORTS = {
    meta.TROUBLE: _begins(str, str, str, str, str),
    meta.WARNING: _begins(str, str, str, str),
    meta.RECEIPT: _begins(tuple[str, str, int, str, int], bool),
}
_FIELDS = _REPORTS | {
    meta.READS: _begins(bool, float),
    meta.ANSWERS: _begins(GenericAlias(dict, (str, _begins(str, float)))),
    meta.RECOVERED: _begins(float, list[int]),
    meta.RETIRED: _begins(),
    meta.RESTORED: _begins(int, object, float),
}
"""By the prefix of a row's name."""
KINDS = tuple(_FIELDS)


class DatedRow(NamedTuple):
    name: str
    fields: list[Any]
    """A later release may have appended some."""
    at_s: float
    age_s: float


def write(texts: SqlTexts, name: str, fields: Sequence[object]) -> Steps[None]:
    """Stores a row, in place of the last one of that name."""
    yield from texts.upsert(
        "insert into {s}.meta (name, value) values (:name, cast({unix} as {type:text}) || ' ' || cast(:value as {type:text}))",
        unique="name",
        update="value = excluded.value",
        name=name,
        value=json.dumps(fields),
    )


def read(texts: SqlTexts, prefix: str, most: int) -> Steps[list[DatedRow]]:
    """Returns the rows whose names begin with ``prefix``, the latest first."""
    found = yield texts.sql(
        f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} order by value desc limit :most",
        **beginning(prefix),
        most=most,
    )
    rows = []
    for name, value, now_s in found.rows:
        if (row := parsed(name, value, now_s)) is not None:
            rows.append(row)
        elif meta.prefix_of(name) not in _REPORTS:
            raise unreadable(name)
    return rows


def parsed(name: str, value: str, now_s: float) -> DatedRow | None:
    """Returns None if the row cannot be read."""
    at, _, text = value.partition(" ")
    try:
        fields = json.loads(text)
        msgspec.convert(fields, _FIELDS.get(meta.prefix_of(name), list))
    except (ValueError, msgspec.ValidationError, RecursionError):
        return None
    return None if (at_s := unix_of(at)) is None else DatedRow(name, fields, at_s, max(0.0, now_s - at_s))
