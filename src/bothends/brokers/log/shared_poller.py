"""Polls many subscriptions on one thread, with one request to the broker.

It handles only the ordinary case. A subscription that meets an error, or whose partitions change, has no poller until its own
``poll`` has dealt with that.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple, Protocol, TypeVar, runtime_checkable

from bothends.brokers.contract import Partition
from bothends.brokers.log.quiet import Quiet
from bothends.brokers.time_limit import poll_limit
from bothends.message import Record

__all__ = ["Page", "Place", "ReadsTogether", "SharedPoller"]

_RECORDS_MAX = 2_000
"""Records that one request asks for. Partitions without a known backlog share half of them, and backlogs get the rest."""
_PLACES_MAX = 200
"""Places of either kind that one request reads."""
_STORE_APART_S = 0.4
"""Seconds between two requests to store positions. It is a little less than the time between two polls of an idle worker."""

Place = tuple[Partition, int, str]
"""A partition, the offset from which it is read, and the id that its topic must have."""


class Page(NamedTuple):
    records: list[Record]
    """They follow the place's offset without a gap."""
    high: int
    """The offset of the partition's next record."""


@runtime_checkable
class ReadsTogether(Protocol):
    """May be implemented by ``Records`` that can read many partitions with one request, and that are told of appends."""

    poller: SharedPoller
    quiet: Quiet | None
    """Is set by the first call of ``version``."""

    def is_watching(self) -> bool:
        """Returns False while ``version`` would raise an error. Never waits."""
        ...

    def pages(self, wanted: Mapping[Place, int]) -> Mapping[Place, Page | None]:
        """Reads at most so many records from each place, in this order, until the answer is full. Leaves out the places that
        it has not read. The page is None if ``read`` may raise an error for that place. Raises nothing."""
        ...


class _Subscription(Protocol):
    """A ``LogSubscription``, as the poller sees it."""

    served_in: int

    def poller(self) -> SharedPoller | None: ...

    def watch(self, on_news: Callable[[], None] | None) -> None: ...

    def store_later(self) -> threading.Condition | None: ...

    def plan_read(self, room: int, recent: dict[Place, int], backlogs: dict[Place, int]) -> dict[Place, int]: ...

    def read_pages(self, wanted: Mapping[Place, int]) -> Mapping[Place, Page | None]: ...

    def take_pages(self, plan: Mapping[Place, int], pages: Mapping[Place, Page | None]) -> list[Record]: ...


S = TypeVar("S", bound=_Subscription)


class SharedPoller:
    """Serves all subscriptions of one broker. Only one thread at a time may use a subscription, directly or through this."""

    def __init__(self) -> None:
        self._turn = 0
        self._to_notify: set[threading.Condition] = set()
        """The conditions of the threads that have positions to store, and were not told yet."""
        self._notified_at = -math.inf
        self._lock = threading.Lock()
        """Guards the last two fields, since each host of the process has a reader of its own."""

    def watch(self, subscription: _Subscription, on_news: Callable[[], None] | None) -> None:
        """Calls ``on_news`` whenever a partition that is not paused may have records, and at once if one may have now. Any
        thread may make that call, so it must not wait. None ends the watch."""
        subscription.watch(on_news)

    def poll(self, rooms: Mapping[S, int]) -> dict[S, list[Record]]:
        """Returns at most so many records for each subscription, and has their acknowledged positions stored. Subscriptions
        may get the same ``Record`` objects. Raises nothing, and calls neither ``assigned`` nor ``revoked``.

        A subscription with records left gets a call of its ``on_news``, unless its room is 0: that call would make the caller
        spin. The caller must poll such a subscription again when it has room."""
        found: dict[S, list[Record]] = {subscription: [] for subscription in rooms}
        ready = [subscription for subscription in sorted(rooms, key=attrgetter("served_in")) if subscription.poller()]
        self._store(ready)
        recent: dict[Place, int] = {}
        backlogs: dict[Place, int] = {}
        plans = [subscription.plan_read(rooms[subscription], recent, backlogs) for subscription in ready]
        pages: Mapping[Place, Page | None] = {}
        if recent or backlogs:
            with poll_limit(0.0):
                pages = ready[0].read_pages(_within_limits(recent, backlogs))
        self._turn += 1
        for subscription, plan in zip(ready, plans, strict=True):
            if plan and (records := subscription.take_pages(plan, pages)):
                found[subscription], subscription.served_in = records, self._turn
        return found

    def _store(self, subscriptions: Sequence[_Subscription]) -> None:
        """However often the caller acknowledges, the positions of all subscriptions are stored together."""
        due = {changed for subscription in subscriptions if (changed := subscription.store_later())}
        with self._lock:
            self._to_notify |= due
            if not self._to_notify or (now := time.monotonic()) < self._notified_at + _STORE_APART_S:
                return
            due, self._to_notify, self._notified_at = self._to_notify, set(), now
        for changed in due:
            with changed:
                changed.notify_all()


def _within_limits(recent: dict[Place, int], backlogs: dict[Place, int]) -> dict[Place, int]:
    """Puts the backlogs last, so that they get only what the consumers that are caught up leave."""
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
