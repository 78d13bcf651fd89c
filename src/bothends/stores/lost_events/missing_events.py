"""Reads which events a consumer is missing according to its open manifests, and dismisses them. ``origins`` are ids of rows in
``sources``."""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.base.codecs.manifests import Page, decode_pages
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.lost_events.received_manifests import FORGOTTEN
from bothends.stores.steps import Steps

_OPEN = "from {s}.manifests where consumer = :consumer and origin {any:origins}"


class MissingEventTotals(NamedTuple):
    """Totals over a consumer's open manifests: how many events are missing, and since when. Times are Unix seconds."""

    now_s: float
    open_since: float | None
    missing_since: float | None
    missing: int
    forgotten: int
    """How many of the missing events belong to manifests that a restored producer no longer knows."""


class DismissedManifest(NamedTuple):
    """A manifest that an operator has dismissed, with the events that were still missing from it."""

    origin: int
    events: int
    pages: bytes
    """The missing events, encoded for ``decode_pages``."""


def id_and_group(texts: SqlBuilder, name: str) -> Steps[tuple[int, str] | None]:
    """Returns the id and consumer group of the consumer with this full name, or None."""
    result = yield texts.sql("select id, group_name from {s}.consumers where name = :name", name=name)
    return next(((id, group) for id, group in result.rows), None)


def recent_sources(texts: SqlBuilder, consumer: int, rows_max: int) -> Steps[list[str]]:
    """Returns the sources of the messages that the consumer has processed last."""
    result = yield texts.sql(
        "select distinct source from (select source from {s}.inbox where consumer = :consumer and state = 'p' "
        "order by changed_at desc limit :most) recent order by source",
        consumer=consumer,
        most=rows_max,
    )
    return [source for (source,) in result.rows]


def totals(texts: SqlBuilder, consumer: int, origins: Sequence[int]) -> Steps[MissingEventTotals]:
    result = yield texts.sql(
        "select {unix}, min(since), min(case when missing then since end), "
        "cast(coalesce(sum(case when missing then count end), 0) as {type:bigint}), "
        f"cast(coalesce(sum(case when number = {FORGOTTEN} then count end), 0) as {{type:bigint}}) {_OPEN}",
        consumer=consumer,
        origins=texts.values(origins),
    )
    return MissingEventTotals(*result.rows[0])


def incomplete_manifests(
    texts: SqlBuilder, consumer: int, origins: Sequence[int], rows_max: int, *, with_pages: bool
) -> Steps[list[tuple[int, Sequence[Page]]]]:
    """Returns the number of each of the consumer's manifests that has missing events, and with ``with_pages`` also those
    events."""
    result = yield texts.sql(
        f"select number, {'pages' if with_pages else 'null'} {_OPEN} and missing = true and number <> {FORGOTTEN} "
        "order by id limit :most",
        consumer=consumer,
        origins=texts.values(origins),
        most=rows_max,
    )
    return [(number, decode_pages(pages) if with_pages else ()) for number, pages in result.rows]


def delete_missing(admin: AdminSteps, consumer: int) -> Steps[list[DismissedManifest]]:
    """Locks the consumer's manifests, deletes those that have missing events, and returns them."""
    yield from admin.lock(f"manifests {consumer}")
    query = "delete from {s}.manifests where consumer = :consumer and missing = true"
    gone = yield from admin.change_returning(query, returning="origin, count, pages", consumer=consumer)
    return [DismissedManifest(*row) for row in gone.rows]


def now_s(texts: SqlBuilder) -> Steps[float]:
    """Returns the database's Unix time."""
    return float((yield texts.sql("select {unix}")).rows[0][0])


def close_gaps(texts: SqlBuilder, origin: int, *, ended: bool, unverified: int) -> Steps[None]:
    """Stops expecting the manifests of a source that have not arrived, and adds ``unverified`` to its count of events that
    cannot be checked."""
    query = "update {s}.sources set gaps = '[]', ended = :ended, unverified = unverified + :more where id = :id"
    yield texts.change(query, id=origin, ended=ended, more=unverified)
