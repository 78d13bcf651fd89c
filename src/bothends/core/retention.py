"""Computes how long the inbox must keep a message's row, so that no copy of the message can arrive after the row is gone."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Literal, NamedTuple

from bothends.core.retry import DELAY_MAX_S, Retry
from bothends.errors import ConfigError

CHECK_S = 300.0
"""Seconds between a broker's checks for records that it may delete (Kafka's default log.retention.check.interval.ms)."""
_UNBOUNDED_ATTEMPTS = 100


class TopicRetention(NamedTuple):
    """How long a topic can still deliver a record. ``keep_s`` is None if that is for ever, as for a compacted topic.
    ``segment_s`` is how long a record may outlive ``keep_s``. If ``keep_s`` is None, ``segment_s`` is the time for which
    records are known to be kept at least."""

    topic: str
    keep_s: float | None
    segment_s: float = 0.0


def retry_horizon_s(retry: Retry) -> float:
    """Returns the longest time, in seconds, over which a message can be retried. A policy with unlimited attempts counts as
    seven days."""
    if (attempts := retry.attempts_max) is None:
        return DELAY_MAX_S
    return min(sum(retry.delay_s(n, 0.0) for n in range(1, min(attempts, _UNBOUNDED_ATTEMPTS))), DELAY_MAX_S)


def inbox_keep_s(
    consumer: str, declared: timedelta | Literal["forever"] | None, windows: Sequence[TopicRetention], retry: Retry
) -> float | None:
    """Returns the seconds for which to keep the inbox row of a processed message; None means for ever. Raises ConfigError if
    the declared time is shorter than a topic's own retention, since a copy could then be handled twice."""
    if declared == "forever":
        return None
    endless = [w.topic for w in windows if w.keep_s is None]
    bounded = [(w.keep_s or 0.0) + w.segment_s + CHECK_S for w in windows if w.keep_s is not None or w.segment_s]
    needed = max(bounded, default=0.0) + retry_horizon_s(retry)
    if declared is None:
        return None if endless or not windows else needed
    if declared.total_seconds() < needed:
        raise ConfigError(
            f"consumer {consumer}: inbox_keep={declared} is shorter than the {timedelta(seconds=int(needed))} in which its "
            "topics can redeliver a message (retention, segment, check interval and retries); raise it, or leave it out"
        )
    return declared.total_seconds()
