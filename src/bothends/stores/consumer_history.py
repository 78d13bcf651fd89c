"""Reads what a starting worker must know of a consumer's past, and clears the record of its starts."""

from __future__ import annotations

import json
from typing import NamedTuple

from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import BEGINS, beginning, seen_row
from bothends.stores.steps import Steps

_RESETS_MAX = 100


class ConsumerReadingHistory(NamedTuple):
    start: str
    """The ``start`` with which the consumer began, which never changes."""
    topics: list[str]
    """Every topic that it has read."""


def reading_history(texts: SqlBuilder, consumer: int) -> Steps[ConsumerReadingHistory]:
    """Returns a consumer's original start position and every topic that it has read. Both are empty if the consumer has no
    row."""
    result = yield texts.sql("select start_at, topic_ids from {s}.consumers where id = :id", id=consumer)
    return next(
        (ConsumerReadingHistory(start, list(json.loads(ids))) for start, ids in result.rows), ConsumerReadingHistory("", [])
    )


def reset_ages_s(texts: SqlBuilder, name: str, topic: str) -> Steps[list[float]]:
    """Returns the seconds since each of the latest times at which an operator set the consumer's position in the topic."""
    resets = yield texts.sql(
        "select {age:at}, detail from {s}.audit where verb = 'consumers reset' and target = :name order by id desc limit :most",
        name=name,
        most=_RESETS_MAX,
    )
    # Matches text instead of parsing, because a long detail's JSON is truncated.
    return [float(age_s) for age_s, detail in resets.rows if f'"topic": "{topic}"' in detail]


def has_inbox_rows(texts: SqlBuilder, consumer: int) -> Steps[bool]:
    return bool((yield texts.sql("select 1 from {s}.inbox where consumer = :id limit 1", id=consumer)).rows)


def clear_starts(texts: SqlBuilder, consumer: int) -> Steps[None]:
    """Deletes the rows in ``meta`` that record the starts of the consumer's workers. Skips rows that are locked."""
    yield texts.change(
        f"delete from {{s}}.meta where {BEGINS} and name in (select name from {{s}}.meta where {BEGINS} {{skip}})",
        **beginning(seen_row("start", consumer, "")),
    )
