"""Builds the errors for records and group members that a log refuses."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Sequence

from bothends.brokers.contract import DatabaseId, Outgoing
from bothends.brokers.log.log import ConsumerGroupMember
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.telemetry import logs

RECORD_BYTES_MAX = 1_048_576
"""Bytes of key, value and headers of one record. Larger records are refused, as Kafka does by default."""
_TOLD_AFTER_S = 15.0
_log = logs.get("brokers")


class PublishFailureLogger:
    """Logs one warning when a publisher's requests have kept failing for 15 s. The relay itself only sees that nothing is
    confirmed."""

    def __init__(self) -> None:
        self._since: float | None = None

    def failed(self, error: PublishError) -> None:
        self._since = time.monotonic() if self._since is None else self._since
        if time.monotonic() - self._since < _TOLD_AFTER_S:
            _log.debug("request_failed", error=error)
        else:
            self._since = math.inf
            _log.warning("publish_failed", error=error, effect="unconfirmed events are sent again")

    def succeeded(self) -> None:
        self._since = None


def refusals(records: Sequence[Outgoing], topic_of: Callable[[str], object]) -> dict[int, PublishError]:
    """Checks a batch before it is written, and returns the error of each record by its index. ``topic_of`` returns
    something false for a missing topic. If one record is refused, all others fail with reason ``not_sent``."""
    errors: dict[int, PublishError] = {}
    topics = {topic for topic, _, _, _ in records}
    missing = {topic for topic in topics if not topic_of(topic)}
    for index, (topic, key, value, headers) in enumerate(records):
        size = len(key or b"") + len(value or b"") + sum(len(name) + len(data) for name, data in headers)
        if topic in missing:
            errors[index] = PublishError(
                f"topic {topic!r} does not exist; create it with: bothends topics create",
                blame=Blame.TOPIC,
                reason="unknown_topic",
            )
        elif size > RECORD_BYTES_MAX:
            errors[index] = PublishError(
                f"topic {topic!r}: a record of {size} bytes, at most {RECORD_BYTES_MAX} are taken",
                blame=Blame.MESSAGE,
                reason="too_large",
            )
    if errors:
        errors |= {index: not_sent(next(iter(errors.values()))) for index in range(len(records)) if index not in errors}
    return errors


def refused_topics(records: Sequence[Outgoing], topics: Collection[str], refusal: PublishError) -> dict[int, PublishError]:
    """Returns an error for each record, by index, after the broker has refused ``topics``: ``refusal`` for the records of those
    topics, and ``not_sent`` for the others."""
    return {index: refusal if record.topic in topics else not_sent(refusal) for index, record in enumerate(records)}


def size_risk(size: int, fix: str) -> ConfigurationRisk:
    """Returns the warning for a broker whose message size limit, ``size`` bytes, is below what the outbox's ``add`` accepts."""
    return ConfigurationRisk(
        "warning",
        "message-size",
        f"it takes only {size} bytes, so a larger event passes `add`, and then is dead in the outbox and holds its key",
        fix,
    )


def fenced(member: ConsumerGroupMember) -> PublishError:
    return PublishError(
        f"group {member.group!r}: another process has joined as member {member.name!r}; give each its own (--member N)",
        blame=Blame.BROKER,
        reason="fenced",
    )


def is_fatal_for_member(error: PublishError) -> bool:
    """Returns whether the error ends a group member for good: it was fenced, or the broker denies it access. A single denied
    topic does not, because the member can still read its other topics."""
    return error.reason == "fenced" or (error.reason == "denied" and error.blame is Blame.BROKER)


def not_sent(cause: PublishError) -> PublishError:
    return PublishError(
        f"not sent, because of an earlier failure of this publisher: {cause}", blame=cause.blame, reason="not_sent"
    )


def check_claim(group: str, owner: DatabaseId | None, mine: DatabaseId | None) -> None:
    """Raises ConfigError if the consumer group's ``owner`` is another database than ``mine``. Each database would get only a
    part of the events, and both would look healthy. The check passes if either is None, which means unknown."""
    if owner is None or mine is None or owner.id == mine.id:
        return
    raise ConfigError(
        f"consumer group {group} belongs to the database {owner.name} ({owner.id}), and this worker has {mine.name} "
        f"({mine.id}): each of them would get only a part of the events. If these are two deployments, give this one a "
        f"group_prefix (BOTHENDS_GROUP_PREFIX) or its service another name. If the database was moved, upgraded or restored, "
        f"stop all workers of the group, then start them once with --adopt"
    )
