"""Reads which of a consumer's stored messages keep failing, and for how long its due messages have waited. ``consumer`` is the
id of a row in ``consumers``."""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.core.begun import NOT_SENT_END
from bothends.core.consuming import HISTORY_START, first_failure_s
from bothends.core.limits import WAIT_QUEUE_PREFIX
from bothends.core.retry_causes import cause_in, reason_in
from bothends.stores.common.wait_queues import IN_LINE, NAMED_LINES
from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.consumer_counts import LISTED_MAX
from bothends.stores.operations.retry_rows import IS_FIRST_OF_KEY, history_end
from bothends.stores.steps import Steps

FAILED_MAX = 1_000
_DUE_MAX = 500
_NEAR_HEAD_MAX = 1_000
_RETRYING_QUEUES_MAX = 10
_OF_FIRST_MESSAGE = (
    "(select %s from {s}.parked p where p.consumer = k.consumer and p.topic = k.topic and p.key = k.key and p.keyed = k.keyed "
    "order by p.position limit 1)"
)
_FRONT = f"select consumer, topic, key, keyed from {{s}}.blocked_keys where {IN_LINE} and line = %s order by turn limit %s"
# The outer query has no ORDER BY, because SQLite would then look up the message of every key, also after the first match.
_OF_HEAD = (
    f"(select {_OF_FIRST_MESSAGE} from ({_FRONT % ('named.name', _NEAR_HEAD_MAX)}) k "
    f"where {_OF_FIRST_MESSAGE % 'p.attempts'} = 0 limit 1)"
)
_UNEXPECTED = ("handler_error", "handler_timeout", "swallowed_error")
_WAS_SENT = "error <> 'NotSent' and error not like :not_sent and history not like :marked"
"""``NotSent`` is expected, but has no reason of its own. Its text identifies it, and the history's mark a subclass."""
_NOT_SENT = {"not_sent": "NotSent:%", "marked": f"%{NOT_SENT_END}"}


class FailedMessage(NamedTuple):
    """A message that waits for a retry after an error that its handler did not expect."""

    name: str
    """The task's name, or the event type."""
    error: str
    fingerprint: str | None
    """None if a worker of an earlier release stored the error."""
    age_s: float
    """The seconds since its first failure, or since its redrive."""
    source: str
    id: str

    @property
    def cause(self) -> str:
        return self.fingerprint or self.error.partition(":")[0]


class WaitQueueHead(NamedTuple):
    """The first message of a wait queue."""

    line: str
    age_s: float
    headers: bytes
    now_s: float
    """The database's clock, in Unix seconds."""


def failed(admin: AdminSteps, consumer: int, *, besides: Sequence[str] = ()) -> Steps[list[FailedMessage]]:
    """Returns up to ``FAILED_MAX`` messages whose last attempt ended with an unexpected exception or a timeout, and that are in
    no wait queue. Leaves out the event types and tasks in ``besides``."""
    others, params = "", dict[str, object]()
    for number, name in enumerate(besides):
        condition, values = is_named(admin, name, "headers", suffix=f"_{number}")
        others, params = f"{others} and not ({condition})", params | values
    result = yield admin.sql(
        f"select {_columns_of_failure(admin)} from {{s}}.parked p where consumer = :consumer and reason <> 'waiting' "
        f"and attempts > 0 and reason in {_UNEXPECTED}{others} and {_WAS_SENT} limit {FAILED_MAX}",
        consumer=consumer,
        **_NOT_SENT,
        **params,
    )
    return [_failed_message(*row) for row in result.rows]


def failed_behind_limits(admin: AdminSteps, consumer: int) -> Steps[list[FailedMessage]]:
    """Like ``failed``, for messages whose retry waits for a limit. A retry keeps its place, so these messages are at the front
    of their wait queues."""
    attempts = f"(select {_OF_FIRST_MESSAGE % 'p.attempts'} from ({_FRONT % ('named.name', 1)}) k)"
    result = yield admin.sql(
        f"{NAMED_LINES} select name from named where name like :prefix and {attempts} > 0 limit {_RETRYING_QUEUES_MAX}",
        consumer=consumer,
        after="",
        most=LISTED_MAX,
        prefix=f"{WAIT_QUEUE_PREFIX}%",
    )
    messages = []
    for (line,) in result.rows:
        front = yield admin.sql(
            f"select {_columns_of_failure(admin)} from ({_FRONT % (':line', FAILED_MAX // _RETRYING_QUEUES_MAX)}) k "
            f"join {{s}}.parked p on {IS_FIRST_OF_KEY} where p.attempts > 0 and {_WAS_SENT}",
            consumer=consumer,
            line=line,
            **_NOT_SENT,
        )
        messages += [_failed_message(*row) for row in front.rows if reason_in(row[-1]) in _UNEXPECTED]
    return messages


def _columns_of_failure(admin: AdminSteps) -> str:
    """Returns SQL for the arguments of ``_failed_message``."""
    return (
        f"p.source, p.id, type, {of_task('headers')}, error, {{age:parked_at}}, substr(history, 1, {HISTORY_START}), {{unix}}, "
        f"{history_end(admin)}"
    )


def _failed_message(
    source: str,
    id_: str,
    type_: str,
    headers: bytes | None,
    error: str,
    parked_s: float,
    history: str,
    now_s: float,
    end: bytes,
) -> FailedMessage:
    # A message may have been parked long before its first attempt, in a wait queue or behind another message.
    age_s = max(0.0, min(parked_s, now_s - (first_failure_s(history) or 0.0)))
    return FailedMessage(name_in(type_, headers), error, cause_in(end).fingerprint, age_s, source, id_)


def history_of(admin: AdminSteps, consumer: int, message: FailedMessage) -> Steps[str]:
    """Returns a message's failure history, which is empty if the message has left meanwhile."""
    query = "select history from {s}.parked where consumer = :consumer and id = :id and source = :source limit 1"
    result = yield admin.sql(query, consumer=consumer, id=message.id, source=message.source)
    return str(result.rows[0][0]) if result.rows else "[]"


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
