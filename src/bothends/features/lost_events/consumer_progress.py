"""Tracks a consumer's progress. A consumer has *caught up* with a manifest when the broker will deliver no more of that
manifest's events to it.

Manifests are identified by their row ids, which increase in order of arrival. A manifest is sent after its events were
confirmed.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from bothends.brokers.contract import Broker, Partition, Queues
from bothends.engine.repairs.topic_records import has_unread

_MARKS_MAX = 1_000
_LEASES = 2


class ConsumerCatchUpProgress(Protocol):
    """Determines how far a consumer has read, so that an event which is absent from its inbox can be declared missing."""

    has_positions: bool

    def caught_up_to(self, newest: int, now: float) -> int:
        """Returns the highest manifest id that the consumer has caught up with: absent events of manifests up to it will no
        longer arrive. ``newest`` is the id of the newest manifest received, and ``now`` is in monotonic seconds. Raises
        PublishError."""
        ...

    def note_arrival(self, manifest: int, *, whole: bool) -> None:
        """Records that events of this manifest have just arrived. ``whole`` means that none of its events is absent any
        more."""
        ...

    def began_late(self, topic: str) -> bool:
        """Returns whether a new consumer of this topic may have missed earlier events, although none was lost."""
        ...


class _EndOffsetSnapshot(NamedTuple):
    """The end offsets of a consumer's topics at one moment, with the id of the newest manifest at that moment."""

    newest: int
    topic_ids: dict[str, str]
    ends: dict[Partition, int]


class LogConsumerProgress:
    """Tracks a consumer's progress on a log broker: records the end offsets of its topics, and waits until its stored positions
    have reached them. Reports the progress ``delay_s`` later, when workers have reported which event types they ignored."""

    has_positions = True

    def __init__(self, broker: Broker, group: str, topics: Sequence[str], delay_s: float) -> None:
        self._broker = broker
        self._group = group
        self._topics = topics
        self._delay_s = delay_s
        self._awaited: _EndOffsetSnapshot | None = None
        self._reached: deque[tuple[float, int]] = deque(maxlen=_MARKS_MAX)
        self._caught_up_to = 0
        self._trimmed: set[str] = set()

    def caught_up_to(self, newest: int, now: float) -> int:
        topic_ids = self._broker.topic_ids(self._topics)
        lags = self._broker.lag(self._group, list(topic_ids)) if topic_ids else []
        self._trimmed = {lag.topic for lag in lags if lag.low}
        if self._awaited is None or self._awaited.topic_ids != topic_ids:
            ends = {Partition(lag.topic, lag.partition): lag.high for lag in lags}
            self._awaited = _EndOffsetSnapshot(newest, topic_ids, ends)
        by_partition = {Partition(lag.topic, lag.partition): lag for lag in lags}
        if not all(self._has_all_ends(topic, self._awaited) for topic in self._topics):
            self._awaited = None
        elif all(
            partition in by_partition and not has_unread(self._broker, by_partition[partition], end)
            for partition, end in self._awaited.ends.items()
        ):
            self._reached.append((now, self._awaited.newest))
            self._awaited = None
        while self._reached and now - self._reached[0][0] >= self._delay_s:
            self._caught_up_to = self._reached.popleft()[1]
        return self._caught_up_to

    def _has_all_ends(self, topic: str, noted: _EndOffsetSnapshot) -> bool:
        """Returns whether ``noted`` has an end offset for every partition of the topic. A broker omits denied topics, and
        partitions without a leader. A deleted topic counts as complete, since it can deliver nothing more."""
        state = self._broker.topic(topic)
        return state.state == "missing" or sum(partition.topic == topic for partition in noted.ends) >= max(1, state.partitions)

    def note_arrival(self, manifest: int, *, whole: bool) -> None:
        """Does nothing: the positions show the progress."""

    def began_late(self, topic: str) -> bool:
        return topic in self._trimmed


class QueueConsumerCatchUpProgress:
    """Tracks a consumer's progress on queues, which have no end offsets. The consumer has caught up with a manifest once it has
    kept up for ``patience_s`` seconds in which no event of that manifest, or of an earlier one, has arrived. A queue looks
    empty while a dead worker holds its messages, so the wait lasts at least ``_LEASES`` leases.

    ``keeps_up`` returns whether this worker has been idle at some point since the last call, and no worker is stuck. Under
    steady traffic a worker is never idle, so its argument says whether all events of the newest manifest were recently present.
    """

    has_positions = False

    def __init__(
        self, queues: Queues, group: str, topics: Sequence[str], keeps_up: Callable[[bool], bool], patience_s: float
    ) -> None:
        self._queues = queues
        self._group = group
        self._topics = topics
        self._keeps_up = keeps_up
        self._patience_s = patience_s
        self._wait_s = patience_s
        """The time to wait: ``patience_s``, or longer if the leases that the broker last reported require it."""
        self._quiet_s = 0.0
        self._asked_at = -patience_s
        self._complete_at = -math.inf
        self._newest = 0
        self._marks: deque[tuple[int, float]] = deque()
        """Checkpoints, each with the id of the newest manifest at that moment and the value of ``_quiet_s`` at which its wait
        began."""
        self._caught_up_to = 0

    def caught_up_to(self, newest: int, now: float) -> int:
        self._newest = newest
        if self._keeps_up(now - self._complete_at < self._patience_s / 5) and now - self._asked_at < self._patience_s / 4:
            self._quiet_s += now - self._asked_at
        self._asked_at = now
        if self._can_add_mark() and newest > (self._marks[-1][0] if self._marks else self._caught_up_to):
            self._marks.append((newest, self._quiet_s))
        if self._has_waited():
            # Asking also proves that the broker answers, since an outage makes a worker idle too.
            states = [state for topic in self._topics if (state := self._queues.state(self._group, topic)) is not None]
            self._wait_s = max([self._patience_s, *(_LEASES * (state.lease_s or 0.0) for state in states)])
            has_backlog = any((state.oldest_s or 0.0) >= self._wait_s for state in states)
            while not has_backlog and self._has_waited():
                self._caught_up_to = self._marks.popleft()[0]
        return self._caught_up_to

    def _can_add_mark(self) -> bool:
        """Returns whether another checkpoint may be added. Once half of the capacity is used, the remaining checkpoints are
        spread over one whole wait, however long that is."""
        half = _MARKS_MAX // 2
        if len(self._marks) < half:
            return True
        return len(self._marks) < _MARKS_MAX and self._quiet_s - self._marks[-1][1] >= self._wait_s / half

    def _has_waited(self) -> bool:
        return bool(self._marks) and self._quiet_s - self._marks[0][1] >= self._wait_s

    def note_arrival(self, manifest: int, *, whole: bool) -> None:
        if whole and manifest >= self._newest:
            self._complete_at = self._asked_at
        self._marks = deque((newest, self._quiet_s if newest >= manifest else since) for newest, since in self._marks)

    def began_late(self, topic: str) -> bool:
        return True  # a queue has only the events since its creation
