"""Names the headers of requests and replies, and defines how a reply is stored."""

import re
from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

import msgspec

from bothends.base.events import event, is_topic

REPLY_TO = "ce_replyto"
"""In a request: the topic for the reply, or ``queue:NAME`` for a queue of RabbitMQ."""
DEADLINE = "ce_deadline"
"""In a request: the time (RFC 3339) after which it must not be begun."""
WITHDRAW_AFTER = "ce_withdrawafter"
"""In a saga's step that has an undo: the time (RFC 3339) after which it is withdrawn if it is not begun."""
WAITING = "ce_waiting"
"""In a request that a handler sends: the commands whose consumers wait for it, as a JSON list."""
REQUEST_ID, REQUEST_SOURCE = "ce_requestid", "ce_requestsource"
"""In a reply: the request that it answers."""
TO_QUEUES, REPLY_QUEUE = "queue:*", "ce_replyqueue"
"""The topic, in the outbox, of all replies to queues; and the header that names the queue."""
FAILED = "bothends-request-failed"
_OWN_QUEUE = re.compile(r"bothends-group\..*|(?!amq\.).*(-[0-9]{1,4}|\.about)", re.DOTALL)
_ERRORS_SHOWN_TO_CALLER = frozenset({"Permanent", "Undecodable", "EffectNotAllowed", "RequestFailed"})
"""The errors whose text is sent to the caller. Other errors may quote SQL parameters, or a URL with its password."""
_HIDDEN_ERROR = "the receiver's dead letter has the error"
DISCARDED_LETTER = "an operator has discarded the request"


@event(FAILED)
class FailureReply(msgspec.Struct):
    """The reply to a request that has no answer, and will get none."""

    reason: str
    error: str

    @property
    def is_of_dead_letter(self) -> bool:
        """Whether this failure reply comes from a dead letter, so that the receiver's handler has run and failed. The handler
        may then have chosen any ``reason``, and have had any effect. Receivers of all releases send the texts that are compared
        here, so they must not change."""
        return self.error in (_HIDDEN_ERROR, DISCARDED_LETTER) or self.error.partition(":")[0] in _ERRORS_SHOWN_TO_CALLER


WITHDRAWN = FailureReply("dropped", "its deadline had passed before it began, so it was withdrawn and not carried out")
"""The reply to a withdrawn step. Sagas recognise its text, which must not change."""


class EncodedReply(NamedTuple):
    """The encoded reply to a request, as it is stored."""

    type: str
    version: int
    body: bytes
    content_type: str | None = None


def deadline_after_s(headers: Iterable[tuple[str, bytes]], since_s: float) -> float | None:
    """Returns the seconds from the Unix time ``since_s`` to the deadline of a request or a saga's step, or None if the message
    has no valid deadline."""
    for name, value in headers:
        if name in (DEADLINE, WITHDRAW_AFTER):
            try:
                deadline = datetime.fromisoformat(value.decode())
            except ValueError:
                continue
            if deadline.tzinfo is not None:
                return max(0.0, deadline.timestamp() - since_s)
    return None


def failure(reason: str, error: str) -> EncodedReply:
    return EncodedReply(FAILED, 1, msgspec.json.encode(FailureReply(reason, error)), "application/json")


def dead_letter_failure(reason: str, error: str) -> EncodedReply:
    return failure(reason, error if error.partition(":")[0] in _ERRORS_SHOWN_TO_CALLER else _HIDDEN_ERROR)


def is_reply_queue(name: str) -> bool:
    """Returns whether replies may be sent to this RabbitMQ queue. The queues that hold a topic's partitions or bothends' own
    metadata are refused."""
    return _OWN_QUEUE.fullmatch(name) is None


def is_reply_topic(name: str) -> bool:
    """Returns whether replies may go to this topic. A request must not be able to direct its reply into a topic of events."""
    return is_topic(name) and name.endswith(".replies")
