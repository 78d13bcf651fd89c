"""Computes how long a consumer's inbox rows must be kept, and records up to which time they may have been purged."""

from collections.abc import Callable, Sequence
from functools import cache

from bothends.brokers.contract import Broker
from bothends.core.retention import TopicRetention, inbox_keep_s
from bothends.service import Consumer
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import purge_rows
from bothends.stores.steps import Steps

_SKEW_S = 3_600.0
"""Seconds by which the clocks of a producer's and a consumer's database may differ. At most a quarter of the inbox's retention
is allowed for."""


def keep_of(consumer: Consumer, broker: Broker | None) -> float | None:
    """Returns the seconds that a processed inbox row is kept, from the retention of the topics; None means for ever.
    A job has no topics, and needs no ``broker``.

    Raises ConfigError for a declared retention that is too short, and PublishError if the broker does not answer.
    """
    return keeps_of([consumer], broker)[0]


def keeps_of(consumers: Sequence[Consumer], broker: Broker | None) -> list[float | None]:
    """Returns the inbox retention in seconds of each consumer, as ``keep_of`` does, but asks the broker only once for each
    topic."""
    window = None if broker is None else cache(broker.window)
    return [keep_from_windows(consumer, window) for consumer in consumers]


def keep_from_windows(consumer: Consumer, window: Callable[[str], TopicRetention] | None) -> float | None:
    """Like ``keep_of``, with a function in place of ``Broker.window``."""
    if consumer.inbox_keep == "forever" or (window is None and consumer.topics):
        return None
    windows = [window(topic) for topic in consumer.topics] if window else []
    return inbox_keep_s(consumer.name, consumer.inbox_keep, windows, consumer.retry)


def inbox_cutoff_s(admin: AdminSteps, consumer: int, keep_s: float, grace_s: float) -> Steps[float | None]:
    """Returns the age in seconds from which a consumer's inbox rows are purged: ``keep_s`` plus the age of its newest activity
    that is older than ``grace_s``. Returns None if there is no such activity."""
    last_s = yield from purge_rows.last_activity_s(admin, consumer, grace_s)
    return None if last_s is None else last_s + keep_s


def note_purgeable(admin: AdminSteps, consumer: int, keep_s: float) -> Steps[None]:
    """Records that all inbox rows old enough to be purged may already be gone, since earlier releases remove rows, oldest
    first, without recording it. Runs outside a transaction."""
    if (cutoff_s := (yield from inbox_cutoff_s(admin, consumer, keep_s, 0.0))) is not None:
        oldest_s = yield from purge_rows.oldest_processed_s(admin, consumer)
        yield from note_purge(admin, consumer, cutoff_s if oldest_s is None else max(cutoff_s, oldest_s), keep_s)


def note_purge(admin: AdminSteps, consumer: int, cutoff_s: float, keep_s: float) -> Steps[None]:
    """Records, before inbox rows are deleted, that a missing row no longer proves an event of that time to be new. Runs outside
    a transaction."""
    yield from purge_rows.note_purged(admin, consumer, cutoff_s - min(_SKEW_S, keep_s / 4))
