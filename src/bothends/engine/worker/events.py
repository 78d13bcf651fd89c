"""Defines the notifications that a worker's threads pass to its ``observe`` function."""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from bothends.core.consuming import FailureDecision, fingerprint
from bothends.core.error_texts import describe_error
from bothends.core.message_names import subtype_of
from bothends.engine.handling.transactions.delivery import Delivery, hide_all, problem_failure


class BatchHandled(NamedTuple):
    """The outcomes of one batch: the number of messages by outcome, and the seconds that the batch took."""

    consumer: str
    outcomes: dict[str, int]
    seconds: float
    deliveries: Sequence[Delivery] = ()


class MessageFailed(NamedTuple):
    """Reports that a run has failed, or that a message cannot be handled at all. If a call with several messages failed, this
    describes the first one."""

    consumer: str
    outcome: str
    """``parked`` (it will run again), ``dead``, or ``apart`` (several messages, which will run again one by one)."""
    type: str
    id: str
    attempts: int
    reason: str
    error: str
    fingerprint: str
    subtype: str | None = None


def failure_of(delivery: Delivery) -> FailureDecision | None:
    """Returns why a message was parked or is dead, also if it could not be decoded."""
    if delivery.failure is None and delivery.problem is not None:
        return problem_failure(delivery, hold=False)
    return delivery.failure


def failed_of(consumer: str, delivery: Delivery) -> MessageFailed | None:
    """Builds the notification for a message that was parked or is dead. Returns None if the message only waits behind another
    one."""
    failure = failure_of(delivery)
    if failure is None or delivery.outcome is None:
        return None
    return MessageFailed(
        consumer,
        delivery.outcome.value,
        delivery.message.type if delivery.message is not None else "",
        delivery.name[1],
        failure.attempts,
        failure.reason,
        failure.error,
        failure.fingerprint,
        subtype_of(delivery.message),
    )


def failed_together(consumer: str, deliveries: Sequence[Delivery], error: BaseException) -> MessageFailed:
    """Describes a batch handler's call that failed with several messages."""
    message = deliveries[0].message
    return MessageFailed(
        consumer,
        "apart",
        message.type if message is not None else "",
        deliveries[0].name[1],
        0,
        "handler_error",
        f"with {len(deliveries)} messages: {describe_error(error, partial(hide_all, deliveries))}",
        fingerprint(error, "handler_error"),
    )
