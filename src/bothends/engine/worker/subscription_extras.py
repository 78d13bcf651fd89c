"""Adapts what the subscriptions of logs and of queues offer beyond the broker contract, so that a worker treats all alike."""

import time
from collections.abc import Callable, Mapping, Sequence

from bothends.brokers.contract import Subscription
from bothends.brokers.log.group_membership import GroupMembership
from bothends.brokers.log.subscription import LogSubscription
from bothends.brokers.queue.subscription import QueueSubscription
from bothends.brokers.resting import RestingSubscription
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.engine.worker.in_flight_lock import InFlightTrackerLock
from bothends.engine.worker.stall_detector import StallDetector
from bothends.message import Record, RecordPosition


class SubscriptionExtraMethods:
    """The optional abilities of a broker subscription. This class is for one that is neither a log nor a queue, such as
    Kafka's."""

    membership: GroupMembership | None = None
    """Set if the consumer group is kept in the database, where a worker can report its load."""
    shareable: LogSubscription | None = None
    """The subscription, if the shared poll thread can take it over whenever its ``poller()`` returns one."""
    wake: Callable[[], None] | None = None
    """Ends a poll that is waiting."""

    def __init__(self, subscription: object = None) -> None:
        self._resting = subscription if isinstance(subscription, RestingSubscription) else None

    def rest(self, most_s: float, is_needed: Callable[[], bool], *, is_idle: bool) -> bool:
        """Sleeps after a poll until there may be work, or ``is_needed()``. Returns True if the next poll need not wait.
        ``is_idle`` says that no record is in flight and no retry runs."""
        return is_idle and self._resting is not None and self._resting.rest(most_s, is_needed)

    def must_spare_keys(self) -> bool:
        """Returns whether the next poll should fetch only as many records as one thread can handle."""
        return False

    def choose_topic_limits(self, in_flight: InFlightTracker, now_s: float, *, for_one_thread: bool) -> Mapping[str, int]:
        """Returns how many records the next poll may fetch from each topic, for ``limit_topics``. Empty for no limits."""
        return {}

    def limit_topics(self, limits: Mapping[str, int]) -> None:
        """Limits the next poll."""

    def select_endangered(self, records: Sequence[Record]) -> list[Record]:
        """Returns those records of the latest poll that the broker may drop if it has to deliver them again."""
        return []

    def note_fetched(self, records: Sequence[Record], lock: InFlightTrackerLock, stall_detector: StallDetector) -> None:
        """Receives the records of a poll, once they are in flight."""

    def stop_taking(self) -> bool:
        """Stops fetching from the broker. Returns whether polls may still return records that were fetched before."""
        return False

    def keep_only(self, running: Sequence[RecordPosition]) -> bool:
        """Gives all other records back to the broker. Returns False if that is only possible by leaving the group."""
        return False


class _LogSubscriptionExtras(SubscriptionExtraMethods):
    def __init__(self, subscription: LogSubscription) -> None:
        super().__init__(subscription)
        self._subscription = self.shareable = subscription
        self.membership = subscription.membership

    def rest(self, most_s: float, is_needed: Callable[[], bool], *, is_idle: bool) -> bool:
        return self._subscription.rest(most_s, is_needed)


class _QueueSubscriptionExtras(SubscriptionExtraMethods):
    def __init__(self, subscription: QueueSubscription) -> None:
        super().__init__(subscription)
        self._subscription = subscription
        self.wake = subscription.wake

    def must_spare_keys(self) -> bool:
        return self._subscription.must_spare_keys()

    def choose_topic_limits(self, in_flight: InFlightTracker, now_s: float, *, for_one_thread: bool) -> Mapping[str, int]:
        return in_flight.count_records_to_fetch_by_band(now_s, for_one_thread=for_one_thread)

    def limit_topics(self, limits: Mapping[str, int]) -> None:
        self._subscription.limit(limits)

    def select_endangered(self, records: Sequence[Record]) -> list[Record]:
        endangered = self._subscription.endangered
        return [record for record in records if record.origin in endangered] if endangered else []

    def note_fetched(self, records: Sequence[Record], lock: InFlightTrackerLock, stall_detector: StallDetector) -> None:
        """A queue has no positions, so only the age of its messages shows a backlog."""
        sent_ms = records[-1].timestamp_ms
        with lock as in_flight:
            if in_flight.prefetch is None:
                return
            in_flight.prefetch.note_message_age(time.time() - sent_ms / 1000 if sent_ms > 0 else 0.0)
            oldest = in_flight.find_oldest_band_record() or records[0]
        stall_detector.note_queue_message_age(oldest, self._subscription.state(oldest.origin.topic))

    def stop_taking(self) -> bool:
        self._subscription.stop_taking()
        return True

    def keep_only(self, running: Sequence[RecordPosition]) -> bool:
        self._subscription.keep_only(running)
        return True


def extras_of(subscription: Subscription) -> SubscriptionExtraMethods:
    if isinstance(subscription, LogSubscription):
        return _LogSubscriptionExtras(subscription)
    if isinstance(subscription, QueueSubscription):
        return _QueueSubscriptionExtras(subscription)
    return SubscriptionExtraMethods(subscription)
