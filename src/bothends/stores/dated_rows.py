"""Keeps JSON lists in the table ``meta``, each behind the database's time of its writing."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = ["DatedRow", "read", "write"]


class DatedRow(NamedTuple):
    name: str
    fields: list[Any]
    """A later release may have appended some."""
    at_s: float
    age_s: float


def write(texts: SqlTexts, name: str, fields: Sequence[object]) -> Steps[None]:
    """Stores a row, in place of the last one of that name."""
    yield texts.change(
        "insert into {s}.meta (name, value) values (:name, cast({unix} as text) || ' ' || cast(:value as text)) "
        "on conflict (name) do update set value = excluded.value",
        name=name,
        value=json.dumps(fields),
    )


def read(texts: SqlTexts, prefix: str, most: int) -> Steps[list[DatedRow]]:
    """Returns the rows whose names begin with ``prefix``, the latest first."""
    found = yield texts.sql(
        "select name, value, {unix} from {s}.meta where name like :rows order by value desc limit :most",
        rows=f"{prefix}%",
        most=most,
    )
    rows = []
    for name, value, now_s in found.rows:
        at_s, _, fields = value.partition(" ")
        rows.append(DatedRow(name, json.loads(fields), float(at_s), max(0.0, now_s - float(at_s))))
    return rows
