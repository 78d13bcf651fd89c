"""Reads the table ``requests`` for operators."""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores.dialect import SqlBuilder
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.steps import Steps


class RequestRow(NamedTuple):
    """A request and its reply, as shown to operators. Times are RFC 3339."""

    id: str
    type: str
    asked_at: str
    deadline: str
    replied_at: str | None
    past_deadline: bool
    """Whether the deadline passed before a reply came."""
    replies: int
    reply_type: str | None
    reply: bytes | None
    """The reply's body. Only read when a single request is looked up by its id."""


def latest_requests(texts: SqlBuilder, source: str, *, id: str | None, limit: int) -> Steps[list[RequestRow]]:
    """Returns the request ``id`` of ``source``, or those with the latest deadlines."""
    result = yield texts.sql(
        "select id, type, {at:asked_at}, {at:deadline}, {at:replied_at}, coalesce(replied_at, {now}) > deadline, replies, "
        f"reply_type, {'null' if id is None else 'reply'} from {{s}}.requests r where source = :source "
        f"{'' if id is None else 'and id = :id'} order by r.deadline desc limit :limit",
        source=source,
        id=id,
        limit=limit,
    )
    return [
        RequestRow(
            id, type, asked_at, deadline, replied_at, bool(is_late), replies, reply_type, None if body is None else bytes(body)
        )
        for id, type, asked_at, deadline, replied_at, is_late, replies, reply_type, body in result.rows
    ]


def count_unanswered(texts: SqlBuilder, source: str, *, recent_s: float, overdue_s: float) -> Steps[dict[str, int]]:
    """Counts by type, up to ``COUNT_MAX`` in all, the requests without a reply whose deadline passed between ``recent_s`` and
    ``overdue_s`` seconds ago."""
    result = yield texts.sql(
        "select type, count(*) from (select type from {s}.requests where source = :source and replied_at is null "
        "and deadline between {ago:recent_s} and {ago:overdue_s} limit :cap) counted group by type order by type",
        source=source,
        recent_s=recent_s,
        overdue_s=overdue_s,
        cap=COUNT_MAX,
    )
    return {row[0]: row[1] for row in result.rows}
