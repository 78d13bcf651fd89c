"""Reads the state of consumers, and counts their handled and waiting messages, also those in wait queues, where they wait
without using a retry. ``consumer`` is the id of a row in ``consumers``."""

import json
from collections.abc import Collection
from typing import NamedTuple, TypedDict

from bothends.core.display import at_least
from bothends.stores.common.wait_queues import IN_LINE, NAMED_LINES
from bothends.stores.consumers import CONSUMERS_MAX, WORKER_GONE_S
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX, counted
from bothends.stores.steps import Steps

LISTED_MAX = 1_000
_FROM_QUEUED_KEYS = f"from {{s}}.blocked_keys k where {IN_LINE} and line = named.name"
_LINES = f"""
    {NAMED_LINES} select name, (select count(*) from (select 1 {_FROM_QUEUED_KEYS} limit :cap) counted),
        (select (select {{age:p.parked_at}} from {{s}}.parked p where p.consumer = k.consumer and p.topic = k.topic
                 and p.key = k.key and p.keyed = k.keyed order by p.position limit 1) {_FROM_QUEUED_KEYS} order by turn limit 1)
    from named where name is not null"""


class ConsumerLivenessRow(NamedTuple):
    """A consumer's names, topics and pause state, with the seconds since its last heartbeat and its first start."""

    id: int
    name: str
    group: str
    owner: str
    paused: bool
    parked_full: bool
    seen_age_s: float
    former: list[str]
    topics: list[str]
    started_age_s: float


class ConsumerWithoutWorker(NamedTuple):
    """A consumer without a live worker."""

    id: int
    owner: str
    seen_age_s: float
    started_age_s: float


class BlockedKeyCount(NamedTuple):
    """How many of a consumer's ordering keys are blocked in one state, and for how long the oldest has been."""

    state: str
    keys: int
    oldest_age_s: float


class HourCounts(TypedDict):
    """How many messages a consumer has handled, and received as duplicates or redeliveries, in one hour."""

    hour: int
    handled: int
    copies: int
    redelivered: int


class ProcessedMessageStats(NamedTuple):
    """Statistics about a consumer's newest processed inbox rows: how many were sampled, how many of those are within a time
    window, and the age of the oldest."""

    rows: int
    within_window: int
    oldest_age_s: float | None


def states(texts: SqlBuilder, only: Collection[int] | None) -> Steps[list[ConsumerLivenessRow]]:
    """Returns all consumers, or those with the ids ``only``, by name."""
    result = yield texts.sql(
        "select id, name, group_name, owner, paused, parked_full, {age:seen_at}, former, topics, {age:started_at} "
        f"from {{s}}.consumers {'' if only is None else 'where id {any:only}'} order by name limit :most",
        only=texts.values(only or ()),
        most=CONSUMERS_MAX,
    )
    return [
        ConsumerLivenessRow(
            id, name, group, owner, bool(paused), bool(full), seen_s, json.loads(former), json.loads(topics), age_s
        )
        for id, name, group, owner, paused, full, seen_s, former, topics, age_s in result.rows
    ]


def idle(texts: SqlBuilder, ids: Collection[int]) -> Steps[list[ConsumerWithoutWorker]]:
    result = yield texts.sql(
        "select id, owner, {age:seen_at}, {age:started_at} from {s}.consumers where id {any:ids} "
        "and seen_at < {ago:gone_s} order by name",
        ids=texts.values(ids),
        gone_s=WORKER_GONE_S,
    )
    return [ConsumerWithoutWorker(*row) for row in result.rows]


def started_age_s(texts: SqlBuilder, consumer: int) -> Steps[float]:
    """Returns the seconds since the consumer's first start."""
    result = yield texts.sql("select {age:started_at} from {s}.consumers where id = :id", id=consumer)
    return float(result.rows[0][0])


def topics_ever_read(texts: SqlBuilder, group: str) -> Steps[list[str]]:
    result = yield texts.sql("select topic_ids from {s}.consumers where group_name = :group", group=group)
    return [topic for (ids,) in result.rows for topic in json.loads(ids)]


def blocked_keys(texts: SqlBuilder, consumer: int, count_max: int) -> Steps[list[BlockedKeyCount]]:
    result = yield texts.sql(
        """select state, count(*), max({age:since}) from
               (select state, since from {s}.blocked_keys where consumer = :consumer and state <> 'waiting' limit :cap) counted
               group by state
            """,
        consumer=consumer,
        cap=count_max,
    )
    return [BlockedKeyCount(*row) for row in result.rows]


def parked(admin: AdminSteps, consumer: int, count_max: int) -> Steps[int]:
    """Counts a consumer's parked messages, up to ``count_max``. Leaves out messages in wait queues, as ``blocked_keys`` does
    their keys."""
    return counted(admin, "{s}.parked where consumer = :consumer and reason <> 'waiting'", cap=count_max, consumer=consumer)


def first_parked(texts: SqlBuilder, consumer: int) -> Steps[tuple[str, str] | None]:
    """Returns the id and the last error of the consumer's first parked message."""
    query = "select id, error from {s}.parked where consumer = :consumer order by topic, key, keyed, position limit 1"
    result = yield texts.sql(query, consumer=consumer)
    return next(((id, error) for id, error in result.rows), None)


def due(admin: AdminSteps, consumer: int, within_s: float) -> Steps[tuple[int, int]]:
    """Counts the keys whose retry is due ``within_s`` seconds, and their parked messages."""
    rows = "{s}.blocked_keys where consumer = :consumer and state <> 'held' and next_at <= {ago:ago_s} order by next_at"
    keys = yield from counted(admin, rows, consumer=consumer, ago_s=-within_s)
    messages = yield from counted(
        admin,
        f"(select * from {rows} limit :cap) due join {{s}}.parked using (consumer, topic, key, keyed)",
        consumer=consumer,
        ago_s=-within_s,
    )
    return keys, messages


def hours(texts: SqlBuilder, consumer: int) -> Steps[list[HourCounts]]:
    """Returns a consumer's message counts for the last 25 hours in which it had messages, the latest first."""
    result = yield texts.sql(
        "select hour, handled, copies, redelivered from {s}.consumer_hours where consumer = :consumer order by hour desc "
        "limit 25",
        consumer=consumer,
    )
    return [
        {"hour": hour, "handled": handled, "copies": copies, "redelivered": redelivered}
        for hour, handled, copies, redelivered in result.rows
    ]


def recently_processed(texts: SqlBuilder, consumer: int, rows_max: int, window_s: float) -> Steps[ProcessedMessageStats]:
    result = yield texts.sql(
        """select count(*), count(case when changed_at >= {ago:window_s} then 1 end), {age:min(changed_at)} from
           (select changed_at from {s}.inbox where consumer = :consumer and state = 'p' order by changed_at desc limit :cap) r
        """,
        consumer=consumer,
        cap=rows_max,
        window_s=window_s,
    )
    return ProcessedMessageStats(*result.rows[0])


def last_processed_id(texts: SqlBuilder, consumer: int) -> Steps[str | None]:
    """Returns the highest id among the consumer's processed messages. For a periodic job, the id of a run is its planned
    time."""
    # COALESCE keeps the planner from using the index of processed rows, which it would read whole.
    query = "select max(id) from {s}.inbox where consumer = :consumer and coalesce(state = 'p', false)"
    result = yield texts.sql(query, consumer=consumer)
    highest: str | None = result.rows[0][0]
    return highest


def redriving(texts: SqlBuilder, jobs_max: int) -> Steps[set[str]]:
    """Returns the names of the consumers with an unfinished redrive job."""
    result = yield texts.sql(
        "select consumers from {s}.redrive_jobs where next_at is not null and coalesce(state = 'running', false) "
        f"order by next_at limit {jobs_max}"
    )
    return {name for (consumers,) in result.rows for name in json.loads(consumers)}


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
