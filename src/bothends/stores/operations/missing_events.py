"""Reads what a consumer's open manifests say is missing, and gives it up. ``origins`` are ids of rows in ``sources``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from bothends.codecs.manifests import Page, decode_pages
from bothends.stores.dialect import AdminSteps, SqlTexts
from bothends.stores.received_manifests import FORGOTTEN
from bothends.stores.steps import Steps

__all__ = [
    "Dismissed",
    "Totals",
    "close_gaps",
    "delete_missing",
    "id_and_group",
    "incomplete_manifests",
    "now_s",
    "recent_sources",
    "totals",
]

_OPEN = "from {s}.manifests where consumer = :consumer and origin {any:origins}"


class Totals(NamedTuple):
    """Sums up open manifests. Times are Unix seconds."""

    now_s: float
    open_since: float | None
    missing_since: float | None
    missing: int
    forgotten: int
    """Missing events whose manifests a restored producer no longer knows."""


class Dismissed(NamedTuple):
    """A deleted manifest, with the events that it still missed."""

    origin: int
    events: int
    pages: bytes
    """For ``decode_pages``."""


def id_and_group(texts: SqlTexts, name: str) -> Steps[tuple[int, str] | None]:
    """Finds a consumer by the name in its row."""
    found = yield texts.sql("select id, group_name from {s}.consumers where name = :name", name=name)
    return next(((id, group) for id, group in found.rows), None)


def recent_sources(texts: SqlTexts, consumer: int, rows_max: int) -> Steps[list[str]]:
    """Returns the sources of the messages that the consumer has processed last."""
    found = yield texts.sql(
        "select distinct source from (select source from {s}.inbox where consumer = :consumer and state = 'p' "
        "order by changed_at desc limit :most) recent order by source",
        consumer=consumer,
        most=rows_max,
    )
    return [source for (source,) in found.rows]


def totals(texts: SqlTexts, consumer: int, origins: Sequence[int]) -> Steps[Totals]:
    found = yield texts.sql(
        "select {unix}, min(since), min(case when missing then since end), "
        "cast(coalesce(sum(case when missing then count end), 0) as {type:bigint}), "
        f"cast(coalesce(sum(case when number = {FORGOTTEN} then count end), 0) as {{type:bigint}}) {_OPEN}",
        consumer=consumer,
        origins=texts.values(origins),
    )
    return Totals(*found.rows[0])


def incomplete_manifests(
    texts: SqlTexts, consumer: int, origins: Sequence[int], rows_max: int, *, with_pages: bool
) -> Steps[list[tuple[int, Sequence[Page]]]]:
    """Returns the number of each manifest that misses events, and ``with_pages`` these events."""
    found = yield texts.sql(
        f"select number, {'pages' if with_pages else 'null'} {_OPEN} and missing = true and number <> {FORGOTTEN} "
        "order by id limit :most",
        consumer=consumer,
        origins=texts.values(origins),
        most=rows_max,
    )
    return [(number, decode_pages(pages) if with_pages else ()) for number, pages in found.rows]


def delete_missing(admin: AdminSteps, consumer: int) -> Steps[list[Dismissed]]:
    """Takes the lock on the consumer's manifests, and deletes those that miss events."""
    yield from admin.lock(f"manifests {consumer}")
    gone = yield from admin.change_returning(
        "delete from {s}.manifests where consumer = :consumer and missing = true",
        returning="origin, count, pages",
        consumer=consumer,
    )
    return [Dismissed(*row) for row in gone.rows]


def now_s(texts: SqlTexts) -> Steps[float]:
    """Returns the database's Unix time."""
    return float((yield texts.sql("select {unix}")).rows[0][0])


def close_gaps(texts: SqlTexts, origin: int, *, ended: bool, unverified: int) -> Steps[None]:
    """Expects none of a source's absent manifests any more, and adds to its ``unverified`` events."""
    yield texts.change(
        "update {s}.sources set gaps = '[]', ended = :ended, unverified = unverified + :more where id = :id",
        id=origin,
        ended=ended,
        more=unverified,
    )
