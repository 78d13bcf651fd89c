"""Counts the messages and keys in a consumer's wait queues, where they wait without using a retry."""

from __future__ import annotations

from typing import NamedTuple

from bothends.core.capped_counts import at_least
from bothends.stores.common.wait_queues import IN_LINE, NAMED_LINES
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX, counted
from bothends.stores.steps import Steps

LISTED_MAX = 1_000
_FROM_QUEUED_KEYS = f"from {{s}}.blocked_keys k where {IN_LINE} and line = named.name"
_LINES = f"""
    {NAMED_LINES} select name, (select count(*) from (select 1 {_FROM_QUEUED_KEYS} limit :cap) counted),
        (select (select {{age:p.parked_at}} from {{s}}.parked p where p.consumer = k.consumer and p.topic = k.topic
                 and p.key = k.key and p.keyed = k.keyed order by p.position limit 1) {_FROM_QUEUED_KEYS} order by turn limit 1)
    from named where name is not null"""


class WaitQueueSummary(NamedTuple):
    """A wait queue, as shown to operators: its name, its number of keys, and the seconds for which its first message has been
    parked."""

    name: str
    keys: int
    age_s: float


def count_waiting(admin: AdminSteps, consumer: int) -> Steps[int]:
    """Counts a consumer's messages in wait queues, up to ``SCAN_MAX``."""
    return counted(admin, "{s}.parked where consumer = :consumer and reason = 'waiting'", cap=SCAN_MAX, consumer=consumer)


def list_lines(admin: AdminSteps, consumer: int) -> Steps[list[WaitQueueSummary]]:
    """Returns a consumer's first ``LISTED_MAX`` wait queues, sorted by name. The keys of each are counted up to
    ``COUNT_MAX``."""
    result = yield admin.sql(_LINES, consumer=consumer, after="", most=LISTED_MAX, cap=COUNT_MAX)
    return [
        WaitQueueSummary(name, at_least(keys, keys >= COUNT_MAX), max(0.0, age_s or 0.0)) for name, keys, age_s in result.rows
    ]
