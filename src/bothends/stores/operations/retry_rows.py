"""Reads the failed first messages of a consumer's retrying keys, and makes many of these keys due at once."""

from typing import Any, NamedTuple

from bothends.core.consuming import HandlerStuck
from bothends.core.retry_causes import END_BYTES, RetryCause, cause_in
from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import name_in, of_task
from bothends.stores.steps import Steps

IS_FIRST_OF_KEY = (
    "p.consumer = k.consumer and p.topic = k.topic and p.keyed = k.keyed and p.key = k.key and p.position = ("
    "select h.position from {s}.parked h where h.consumer = k.consumer and h.topic = k.topic and h.keyed = k.keyed "
    "and h.key = k.key order by h.position limit 1)"
)
"""The SQL condition that the parked message ``p`` is the first one of the blocked key ``k``."""
_HAS_FAILED = "(p.attempts > 0 or p.reason = 'unavailable')"


class RetryingKeySelection(NamedTuple):
    """Selects keys by the cause with which their first message failed, and by topic. None selects all."""

    fingerprint: str | None = None
    """The fingerprint, or the beginning of it."""
    value: str | None = None
    topic: str | None = None


ALL = RetryingKeySelection()


class RetryingMessage(NamedTuple):
    """The failed first message of a key that waits for a retry."""

    cause: RetryCause
    type: str
    name: str
    reason: str
    error: str
    attempts: int
    age_s: float
    """Seconds for which the key has been blocked."""
    next_at: str


def history_end(admin: AdminSteps) -> str:
    """Returns SQL for the part of the history of the parked message ``p`` that ``cause_in`` needs."""
    return admin.last_bytes("p.history", END_BYTES)


def selects(admin: AdminSteps, selection: RetryingKeySelection, *of_message: str) -> tuple[str, dict[str, Any]]:
    """Returns an SQL condition for the selected blocked keys ``k``, and its parameters. ``of_message`` has further conditions
    for the key's first message ``p``."""
    texts = RetryCause(selection.fingerprint, selection.value).patterns()
    patterns = {f"pattern_{n}": text.encode() for n, text in enumerate(texts)}
    conditions = [*of_message, *(admin.contains(history_end(admin), name) for name in patterns)]
    # A scalar subquery is looked up for each key. The planner may turn EXISTS into a scan of all parked messages.
    first = f"(select {' and '.join(conditions)} from {{s}}.parked p where {IS_FIRST_OF_KEY})" if conditions else "true"
    return first + ("" if selection.topic is None else " and k.topic = :topic"), {**patterns, "topic": selection.topic}


def failed_messages(
    admin: AdminSteps, consumer: int, selection: RetryingKeySelection, most: int
) -> Steps[tuple[list[RetryingMessage], bool]]:
    """Returns the failed first messages of retrying keys, the longest blocked first, and whether the search stopped at ``most``
    keys. Keys that are due are the first to be left out, because their messages may not have failed, as after a redrive."""
    selected, params = selects(admin, selection)
    result = yield admin.sql(
        f"""select {_HAS_FAILED}, {history_end(admin)}, p.type, {of_task("headers", "p")}, p.reason, p.error, p.attempts,
               {{age:k.since}}, {{at:k.next_at}}
            from (select * from {{s}}.blocked_keys k where k.consumer = :consumer and k.state <> 'waiting'
                  and k.state = 'retrying' and {selected} order by k.next_at <= {{now}}, k.since limit {most:d}) k
            left join {{s}}.parked p on {IS_FIRST_OF_KEY} order by k.since""",
        consumer=consumer,
        **params,
    )
    messages = [
        RetryingMessage(cause_in(end), type, name_in(type, headers), *rest)
        for has_failed, end, type, headers, *rest in result.rows
        if has_failed
    ]
    return messages, len(result.rows) >= most


def make_due(admin: AdminSteps, consumer: int, selection: RetryingKeySelection, *, lease_s: float) -> Steps[int]:
    """Brings the retries of the selected keys forward to now, and returns how many it has moved. Changes no state and no
    lease, and skips locked keys, so it never waits for a worker. Runs in the caller's transaction.

    If a timed-out handler is still running, its message becomes due only in ``lease_s`` seconds. The worker needs that time to
    lease the key, which prevents a second run beside the first.
    """
    is_stuck = f"p.error like '{HandlerStuck.__name__}:%'"
    moved = 0
    for condition, delay_s in ((f"not {is_stuck}", 0.0), (is_stuck, lease_s)):
        selected, params = selects(admin, selection, _HAS_FAILED, condition)
        changed = yield admin.sql(
            "update {s}.blocked_keys set next_at = {in:delay_s} where consumer = :consumer and (topic, key, keyed) in ("
            "select k.topic, k.key, k.keyed from {s}.blocked_keys k where k.consumer = :consumer and k.state <> 'waiting' "
            f"and k.state = 'retrying' and k.next_at > {{in:delay_s}} and {selected} {{skip}})",
            consumer=consumer,
            delay_s=delay_s,
            **params,
        )
        moved += changed.count
    return moved
