"""Groups a consumer's retrying messages by error and by the value of ``by``, and retries them together.

A message is *retrying* if it has failed and its key waits for the next attempt. Messages that wait behind it, behind a dead
letter, for a limit or for an outage are not included.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple, TypedDict

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.core.display import at_least, capped_names
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import audit_log, retry_rows
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.operations.retry_rows import ALL, RetryingKeySelection, RetryingMessage
from bothends.stores.steps import Steps

_VALUES_MAX = 5
_VERB = "keys retry"


class RetryingValue(TypedDict):
    value: str
    count: int


class RetryingGroup(TypedDict):
    """Retrying messages of one consumer that have the same fingerprint, or the same value of `by`.

    `fingerprint`, `type`, `name`, `reason` and `error` describe the oldest message with the group's most common error.
    `fingerprint` is null if an earlier release stored the failure. `values` has the five most common values, and `value_count`
    is the number of different values. `attempts` is the highest number of failed attempts."""

    consumer: str
    count: int
    capped: list[str]
    fingerprint: str | None
    type: str
    name: str
    reason: str
    error: str
    values: list[RetryingValue]
    value_count: int
    attempts: int
    oldest_age_s: float
    next_at: str


class RetryingGroups(NamedTuple):
    """The same retrying messages, grouped in two ways. The largest group comes first."""

    by_fingerprint: list[RetryingGroup]
    by_value: list[RetryingGroup]


def groups(admin: AdminSteps, consumer: str, selection: RetryingKeySelection = ALL) -> Steps[RetryingGroups]:
    """Groups up to 10,000 of a consumer's retrying messages. If there are more, the counts are lower bounds."""
    number = (yield from consumer_row(admin, consumer)).id
    messages, is_capped = yield from retry_rows.failed_messages(admin, number, selection, COUNT_MAX)
    return RetryingGroups(
        [_describe(consumer, group, is_capped) for group in _split(messages, _error_of)],
        [_describe(consumer, group, is_capped) for group in _split(messages, lambda message: message.cause.value)],
    )


def _error_of(message: RetryingMessage) -> Hashable:
    """Returns the fingerprint. Without one, the exception's class stands in for it."""
    return message.cause.fingerprint or (message.name, message.reason, message.error.partition(":")[0])


def _split(messages: Sequence[RetryingMessage], key: Callable[[RetryingMessage], Hashable]) -> list[list[RetryingMessage]]:
    by_key: dict[Hashable, list[RetryingMessage]] = {}
    for message in messages:
        by_key.setdefault(key(message), []).append(message)
    return sorted(by_key.values(), key=len, reverse=True)


def _describe(consumer: str, messages: Sequence[RetryingMessage], is_capped: bool) -> RetryingGroup:
    example = _split(messages, _error_of)[0][0]
    values = Counter(message.cause.value for message in messages if message.cause.value is not None)
    count = at_least(len(messages), is_capped)
    return {
        "consumer": consumer,
        "count": count,
        "capped": capped_names({"count": count}),
        "fingerprint": example.cause.fingerprint,
        "type": example.type,
        "name": example.name,
        "reason": example.reason,
        "error": example.error,
        "values": [{"value": value, "count": times} for value, times in values.most_common(_VALUES_MAX)],
        "value_count": len(values),
        "attempts": max(message.attempts for message in messages),
        "oldest_age_s": round(messages[0].age_s, 1),
        "next_at": min(message.next_at for message in messages),
    }


def retry_all(
    console: AdminSession,
    database: AdminDatabase,
    consumer: str,
    selection: RetryingKeySelection,
    actor: AuditActor,
    *,
    seen: int | None = None,
) -> int | None:
    """Makes the selected retrying messages due now, and returns how many were not due before. Writes one audit row if there
    were any.

    ``seen`` is the id of the last audit row when the operator chose the messages. If they were retried since then, nothing is
    changed and the result is None, so that a form that is sent twice does not use two attempts.
    """
    admin = database.store.admin
    lease_s = console.app.settings[console.consumer(consumer)[0].name].lease_s
    # ``bothends erase`` recognises a value in this form.
    target = f"all keys of {consumer}" if selection.value is None else f"value {selection.value} of {consumer}"

    def steps() -> Steps[int | None]:
        number = (yield from consumer_row(admin, consumer)).id
        yield from admin.lock(f"{_VERB} {number}")
        if seen is not None and (yield from audit_log.has_since(admin, seen, _VERB, target)):
            return None
        if count := (yield from retry_rows.make_due(admin, number, selection, lease_s=lease_s)):
            chosen = {"fingerprint": selection.fingerprint, "topic": selection.topic}
            yield from audit(
                admin, actor, _VERB, target, {"keys": count} | {name: text for name, text in chosen.items() if text}
            )
        return count

    return database.transact(steps)
