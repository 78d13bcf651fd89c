"""Reads which of a consumer's stored messages keep failing, and for how long its due messages have waited. ``consumer`` is the
id of a row in ``consumers``."""

from typing import NamedTuple

from bothends.core.begun import NOT_SENT_END
from bothends.core.consuming import HISTORY_START, first_failure_s
from bothends.core.retry_causes import cause_in
from bothends.stores.common.wait_queues import IN_LINE, NAMED_LINES
from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import name_in, of_task
from bothends.stores.operations.consumer_counts import LISTED_MAX
from bothends.stores.operations.retry_rows import history_end
from bothends.stores.steps import Steps

FAILED_MAX = 1_000
_DUE_MAX = 500
_NEAR_HEAD_MAX = 20
_OF_FIRST_MESSAGE = (
    "(select %s from {s}.parked p where p.consumer = k.consumer and p.topic = k.topic and p.key = k.key and p.keyed = k.keyed "
    "order by p.position limit 1)"
)
_OF_HEAD = (
    f"(select {_OF_FIRST_MESSAGE} from (select consumer, topic, key, keyed, turn from {{s}}.blocked_keys where {IN_LINE} "
    f"and line = named.name order by turn limit {_NEAR_HEAD_MAX}) k where {_OF_FIRST_MESSAGE % 'p.attempts'} = 0 "
    "order by turn limit 1)"
)


class FailedMessage(NamedTuple):
    """A message that waits for a retry after an error that its handler did not expect."""

    name: str
    """The task's name, or the event type."""
    error: str
    cause: str
    """The error's fingerprint, or the name of its class if a worker of an earlier release stored it."""
    age_s: float
    """The seconds since its first failure, or since its redrive."""


class WaitQueueHead(NamedTuple):
    """The first message of a wait queue."""

    line: str
    age_s: float
    headers: bytes
    now_s: float
    """The database's clock, in Unix seconds."""


def failed(admin: AdminSteps, consumer: int) -> Steps[list[FailedMessage]]:
    """Returns up to ``FAILED_MAX`` messages whose last attempt ended with an unexpected exception or a timeout. ``NotSent`` is
    expected, but has no reason of its own, so it is recognised by its text, and a subclass by the history's mark."""
    result = yield admin.sql(
        f"select type, {of_task('headers')}, error, {{age:parked_at}}, substr(history, 1, {HISTORY_START}), {{unix}}, "
        f"{history_end(admin)} from {{s}}.parked p where consumer = :consumer and reason <> 'waiting' and attempts > 0 "
        "and reason in ('handler_error', 'handler_timeout', 'swallowed_error') "
        f"and error <> 'NotSent' and error not like :not_sent and history not like :marked limit {FAILED_MAX}",
        consumer=consumer,
        not_sent="NotSent:%",
        marked=f"%{NOT_SENT_END}",
    )
    return [
        # A message may have been parked long before its first attempt, in a wait queue or behind another message.
        FailedMessage(
            name_in(type_, headers),
            error,
            cause_in(end).fingerprint or error.partition(":")[0],
            max(0.0, min(parked_s, now_s - (first_failure_s(history) or 0.0))),
        )
        for type_, headers, error, parked_s, history, now_s, end in result.rows
    ]


def wait_queue_heads(admin: AdminSteps, consumer: int) -> Steps[list[WaitQueueHead]]:
    """Returns the first message of each of the consumer's first ``LISTED_MAX`` wait queues. Passes over retries, whose age
    includes the delays between their attempts."""
    result = yield admin.sql(
        f"{NAMED_LINES} select name, {_OF_HEAD % '{age:p.parked_at}'}, {_OF_HEAD % 'p.headers'}, {{unix}} "
        "from named where name is not null",
        consumer=consumer,
        after="",
        most=LISTED_MAX,
    )
    return [
        WaitQueueHead(line, max(0.0, age_s), bytes(headers), now_s)
        for line, age_s, headers, now_s in result.rows
        if age_s is not None and headers is not None
    ]


def overdue_s(admin: AdminSteps, consumer: int) -> Steps[float | None]:
    """Returns the seconds for which the earliest retry has been due without a worker taking it, or None if there is none."""
    # The limit is a subquery, so that a planner without statistics walks the index, and does not sort all due keys.
    result = yield admin.sql(
        "select max({age:next_at}) from (select next_at, state, lease_until from {s}.blocked_keys where consumer = :consumer "
        f"and state <> 'held' and next_at <= {{now}} order by next_at limit (select {_DUE_MAX})) due "
        "where state <> 'waiting' and lease_until is null",
        consumer=consumer,
    )
    age_s: float | None = result.rows[0][0]
    return age_s
