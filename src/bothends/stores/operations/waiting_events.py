"""Counts the events that no relay has published yet."""

from __future__ import annotations

from bothends.core.capped_counts import at_least
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN


def count_by_topic(admin: AdminSteps) -> Steps[dict[str, int]]:
    """Counts the events in the outbox by topic, each up to 10,000: unpublished, held and delayed ones, and timers.

    Dead events are not counted, since none is published until an operator acts.
    """
    result = yield admin.waiting(COUNT_MAX, SCAN_MAX)
    stopped = sum(row[1] for row in result.rows) >= COUNT_MAX or not all(row[3] for row in result.rows)
    counts = {str(row[0]): at_least(int(row[1]), stopped) for row in result.rows}
    for rows in (
        "{s}.held where state <> 'dead' order by seq",
        f"{{s}}.delayed where {NOT_WITHDRAWN} order by seq",
        "{s}.timers order by due_at",
    ):
        result = yield admin.sql(
            f"select topic, count(*) from (select topic from {rows} limit :cap) counted group by topic",
            cap=COUNT_MAX,
        )
        stopped = sum(count for _, count in result.rows) >= COUNT_MAX
        for topic, count in result.rows:
            counts[topic] = counts.get(topic, 0) + at_least(count, stopped)
    return counts
