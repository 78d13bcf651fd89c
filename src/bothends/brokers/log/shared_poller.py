"""Polls many subscriptions on one thread, with one request to the broker.

The shared poller handles only the ordinary case. A subscription that meets an error, or whose partitions change, is left out
until its own ``poll`` has dealt with that.

Each subscription remembers which partitions it has read to their end, so that it reads only those that may have records.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple, Protocol, runtime_checkable

from bothends.brokers.contract import Partition
from bothends.brokers.time_limit import poll_limit
from bothends.message import Record

_RECORDS_MAX = 2_000
"""Records that one request asks for. Partitions without a known backlog share half of them, and backlogs get the rest."""
_PLACES_MAX = 200
"""The most read positions of each kind, caught up or with a backlog, that one request includes."""
_STORE_APART_S = 0.4
"""Seconds between two requests to store positions. It is a little less than the time between two polls of an idle worker."""

ReadPosition = tuple[Partition, int, str]
"""A partition, the offset from which it is read, and the id that its topic must have."""


class CaughtUpPartitions:
    """Tracks which partitions one subscription has read to their end. A thread that learns of an append removes the partition
    from ``ends`` while holding ``lock``, and then calls ``wake``."""

    def __init__(self, lock: threading.Lock) -> None:
        self._lock = lock
        self.ends: dict[Partition, tuple[str, int] | None] = {}
        """For each partition, the topic's id and the end offset. The value is None from the start of a read, so that an append
        during the read is not missed."""
        self.news = threading.Event()
        self.on_news: Callable[[], None] | None = None

    def reading(self, partition: Partition) -> None:
        with self._lock:
            self.ends[partition] = None

    def read_to_end(self, partition: Partition, log: str, end: int) -> None:
        with self._lock:
            # If the entry is gone, the partition has changed since ``reading``. The read may have missed that record, so the
            # partition must be read again.
            if partition in self.ends:
                self.ends[partition] = (log, end)

    def wake(self) -> None:
        if not self.news.is_set():
            self.news.set()
        if (on_news := self.on_news) is not None:
            on_news()


class RecordPage(NamedTuple):
    records: list[Record]
    """The records from the requested offset on, without a gap."""
    high: int
    """The offset of the partition's next record."""


@runtime_checkable
class SupportsSharedPolling(Protocol):
    """An optional extension of ``Records`` that reads many partitions with one request, and that is notified of appends."""

    poller: SharedPoller
    quiet: CaughtUpPartitions | None
    """The partitions that were read to their end. The first call of ``version`` sets it."""

    def is_watching(self) -> bool:
        """Returns whether the log is being watched for appends. While it is not, ``version`` raises an error. Never blocks."""
        ...

    def pages(self, wanted: Mapping[ReadPosition, int]) -> Mapping[ReadPosition, RecordPage | None]:
        """Reads up to the wanted number of records from each position, in the given order, until the answer is full. Positions
        that were not read are left out. A page is None if ``read`` may raise an error for that position. Never raises."""
        ...


class _SharedPollSubscription(Protocol):
    """The part of ``LogSubscription`` that the shared poller uses."""

    served_in: int

    def poller(self) -> SharedPoller | None: ...

    def watch(self, on_news: Callable[[], None] | None) -> None: ...

    def store_later(self) -> threading.Condition | None: ...

    def plan_read(
        self, room: int, recent: dict[ReadPosition, int], backlogs: dict[ReadPosition, int]
    ) -> dict[ReadPosition, int]: ...

    def read_pages(self, wanted: Mapping[ReadPosition, int]) -> Mapping[ReadPosition, RecordPage | None]: ...

    def take_pages(self, plan: Mapping[ReadPosition, int], pages: Mapping[ReadPosition, RecordPage | None]) -> list[Record]: ...


class SharedPoller:
    """Polls all subscriptions of one broker with combined requests. Only one thread at a time may use a subscription, whether
    directly or through the poller."""

    def __init__(self) -> None:
        self._turn = 0
        self._to_notify: set[threading.Condition] = set()
        """The conditions of the heartbeat threads that have positions to store and have not been notified yet."""
        self._notified_at = -math.inf
        self._lock = threading.Lock()
        """Guards the two fields above, because each host in the process polls from its own thread."""

    def watch(self, subscription: _SharedPollSubscription, on_news: Callable[[], None] | None) -> None:
        """Registers ``on_news``, which is called whenever an unpaused partition of the subscription may have records, and at
        once if one may have some now. Any thread may call it, so it must not block. None removes the callback."""
        subscription.watch(on_news)

    def poll[S: _SharedPollSubscription](self, rooms: Mapping[S, int]) -> dict[S, list[Record]]:
        """Polls the subscriptions with one request, and queues their acknowledged positions for storing. ``rooms`` has the most
        records that each may get. Several subscriptions may get the same ``Record`` objects. Never raises, and calls neither
        ``assigned`` nor ``revoked``.

        If a subscription has records left, its ``on_news`` is called, unless its limit is 0: that call would make the caller
        spin. The caller must poll such a subscription again when it has capacity.
        """
        polled: dict[S, list[Record]] = {subscription: [] for subscription in rooms}
        # The subscriptions that were served longest ago plan first. A request is limited in size, so with a fixed order the
        # last ones might never be read.
        ready = [subscription for subscription in sorted(rooms, key=attrgetter("served_in")) if subscription.poller()]
        self._store(ready)
        recent: dict[ReadPosition, int] = {}
        backlogs: dict[ReadPosition, int] = {}
        plans = [subscription.plan_read(rooms[subscription], recent, backlogs) for subscription in ready]
        pages: Mapping[ReadPosition, RecordPage | None] = {}
        if recent or backlogs:
            with poll_limit(0.0):
                # All subscriptions read the same broker, so any one of them can make the request for all.
                pages = ready[0].read_pages(_within_limits(recent, backlogs))
        self._turn += 1
        for subscription, plan in zip(ready, plans, strict=True):
            if plan and (records := subscription.take_pages(plan, pages)):
                polled[subscription], subscription.served_in = records, self._turn
        return polled

    def _store(self, subscriptions: Sequence[_SharedPollSubscription]) -> None:
        """Queues the subscriptions' acknowledged positions, and wakes the heartbeat threads at most every ``_STORE_APART_S``.
        The positions are thus stored together, however often the caller acknowledges."""
        due = {changed for subscription in subscriptions if (changed := subscription.store_later())}
        with self._lock:
            self._to_notify |= due
            if not self._to_notify or (now := time.monotonic()) < self._notified_at + _STORE_APART_S:
                return
            due, self._to_notify, self._notified_at = self._to_notify, set(), now
        for changed in due:
            with changed:
                changed.notify_all()


def _within_limits(recent: dict[ReadPosition, int], backlogs: dict[ReadPosition, int]) -> dict[ReadPosition, int]:
    """Returns how many records one request reads from each position. Partitions with a backlog come last, and get only the
    capacity that the caught-up partitions in ``recent`` leave."""
    first = list(recent.items())[:_PLACES_MAX]
    each = max(1, _RECORDS_MAX // 2 // max(1, len(first)))
    wanted = {place: min(count, each) for place, count in first}
    left = _RECORDS_MAX - sum(wanted.values())
    for place, count in list(backlogs.items())[:_PLACES_MAX]:
        if left <= 0:
            break
        wanted[place] = max(wanted.get(place, 0), min(count, left))
        left -= count
    return wanted
