"""Stores warnings in the table ``meta``. They report faults that keep no message waiting, and each expires by itself."""

import json

from bothends.stores import dated_rows, meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import BEGINS, beginning
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

_NOT_SHOWN = "bands_not_read"
"""The kind of a row that workers up to 0.5.0 have stored whenever priorities were in use. It reports no fault."""
_ROWS_MAX = 2_000


def note(texts: SqlBuilder, place: str, warning: HealthProblem, lasts_s: float) -> Steps[None]:
    """Stores a warning for ``lasts_s`` seconds of the database's clock, in place of the last one of that place and kind."""
    yield from texts.upsert(
        "insert into {s}.meta (name, value) "
        "values (:name, cast({unix} + :lasts_s as {type:text}) || ' ' || cast(:value as {type:text}))",
        unique="name",
        update="value = excluded.value",
        name=_row(place, warning.kind),
        lasts_s=float(lasts_s),
        value=json.dumps([place, warning.kind, warning.what, warning.fix]),
    )


def clear(texts: SqlBuilder, place: str, kind: str) -> Steps[None]:
    yield texts.change("delete from {s}.meta where name = :name", name=_row(place, kind))


def lasting(texts: SqlBuilder) -> Steps[list[tuple[str, HealthProblem]]]:
    """Returns the stored warnings that have not expired, each with the ``place`` that it is about."""
    query = f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} order by name limit :most"
    result = yield texts.sql(query, **beginning(meta.WARNING), most=_ROWS_MAX)
    warnings = []
    for name, value, now_s in result.rows:
        if (row := dated_rows.parsed(name, value, now_s)) is not None and row.at_s > now_s:
            place, kind, what, fix, *_ = row.fields
            if kind != _NOT_SHOWN:
                warnings.append((place, HealthProblem(kind, what, fix)))
    return warnings


def _row(place: str, kind: str) -> str:
    return f"{meta.WARNING}{kind}:{place}"
