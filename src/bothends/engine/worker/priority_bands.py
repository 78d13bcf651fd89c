"""Chooses what runs next for a consumer that has one topic per priority. Each such topic is a *band*, and band 0 is the
highest."""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, groupby, islice

from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.worker.dispatcher import RETRIES_S, KeyOrderDispatcher
from bothends.engine.worker.work import HandlerWorkItem, InFlightRecord
from bothends.stores.inbox_types import BlockedKeyLease

PASSES = 9
"""The number of batches of a higher band that may go first before a lower band gets one."""
_COOLDOWN_MAX_S = 3600.0


class PriorityDispatcher:
    """A replacement for ``KeyOrderDispatcher`` that serves several priorities (bands), with one dispatcher for each. A key
    includes its topic, so there is no ordering between bands.

    The highest band with a ready record goes first. Topics have a limited retention, so a lower band gets a *turn* now and
    then: at most every tenth batch, on one thread, and for a tenth of the time of all threads.

    Retries go before the records of their own and of lower bands, as they do without bands. While a higher band has records,
    retries get one thread and at most every second batch. They cannot simply wait for those records, because their leases would
    leave no capacity for urgent retries.
    """

    def __init__(self, topics: Sequence[str], threads: int) -> None:
        self.topics = tuple(topics)
        self.leases: deque[BlockedKeyLease] = deque()
        self._band_by_topic = {topic: band for band, topic in enumerate(topics)}
        self._bands = [KeyOrderDispatcher() for _ in topics]
        self._cooldown_factor = max(0.0, (PASSES + 1) / threads - 1)
        """The seconds that a band goes without a turn for each second that its latest batch took."""
        self._cooldown_until_s = [0.0] * len(topics)
        self._passes = [[0] * band for band in range(len(topics))]
        """For each band, how often each higher one has gone first while it has waited."""
        self._running_retries: Counter[int] = Counter()
        self._retry_is_next = False
        self._retries_first_since_s: float | None = None
        """Since when retries have gone before records that could have run."""

    def __iter__(self) -> Iterator[InFlightRecord]:
        return chain(*self._bands)

    @property
    def waiting(self) -> int:
        return sum(self.waiting_by_band())

    def waiting_by_band(self) -> list[int]:
        return [band.waiting for band in self._bands]

    def first_record_of_each_band(self) -> list[InFlightRecord]:
        """Returns the first record of each band, whether it runs or waits."""
        return [item for band in self._bands for item in islice(band, 1)]

    def add(self, items: Sequence[InFlightRecord]) -> None:
        for topic, band_items in groupby(items, lambda item: item.partition.topic):
            self._bands[self._band_by_topic[topic]].add(list(band_items))

    def drop(self, gone: Callable[[InFlightRecord], bool]) -> None:
        for band in self._bands:
            band.drop(gone)

    def next_lease(self, now_s: float) -> BlockedKeyLease | None:
        lease = min(self._find_runnable_leases(), key=self._band_of_lease, default=None)
        if lease is None:
            return None
        if not (ready := self._find_ready_bands()):
            self._retries_first_since_s = None
        elif ready[0] < self._band_of_lease(lease):
            if not self._retry_is_next or any(count for band, count in self._running_retries.items() if band > ready[0]):
                self._retry_is_next = True
                return None
        elif self._retries_first_since_s is None:
            self._retries_first_since_s = now_s
        elif now_s - self._retries_first_since_s > RETRIES_S:
            return None
        self._retry_is_next = False
        self.leases.remove(lease)
        return lease

    def next_records(self, most: int, now_s: float, free: int, is_soon_done: Callable[[int], bool]) -> list[InFlightRecord]:
        self._retries_first_since_s = None
        if not (ready := self._find_ready_bands()):
            return []
        first, *lower = ready
        chosen = next((band for band in lower if self._is_lower_band_due(band, first, now_s)), first)
        for band, passes in enumerate(self._passes):
            if band == chosen or band not in ready:
                passes[:] = [0] * band
            elif band > chosen:
                passes[chosen] += 1
        return self._bands[chosen].next_records(most, now_s, free, is_soon_done)

    def _is_lower_band_due(self, band: int, first: int, now_s: float) -> bool:
        return self._passes[band][first] >= PASSES and not self._bands[band].running and now_s >= self._cooldown_until_s[band]

    def note_work_time(self, work: HandlerWorkItem, began_s: float, now_s: float) -> None:
        """Starts the cooldown of a work item's band, in proportion to how long the work item took."""
        if work.items:
            band = self._band_by_topic[work.items[0].partition.topic]
            self._cooldown_until_s[band] = now_s + min(_COOLDOWN_MAX_S, self._cooldown_factor * (now_s - began_s))

    def has_ready(self) -> bool:
        return any(self._find_runnable_leases()) or bool(self._find_ready_bands())

    def count_ready_keys(self, most: int, bands: int | None = None) -> int:
        """Returns how many threads could start on the waiting records, up to ``most``. If ``bands`` is given, only that many of
        the highest bands count."""
        return min(most, sum(band.count_ready_keys(most) for band in self._bands[:bands]))

    def peek_next_records(self, most: int) -> list[InFlightRecord]:
        return next((band.peek_next_records(most) for band in self._bands if band.waiting), [])

    def lock_keys(self, work: HandlerWorkItem) -> None:
        self._dispatcher_of_work(work).lock_keys(work)
        if work.lease is not None:
            self._running_retries[self._band_of_lease(work.lease)] += 1

    def unlock_keys(self, work: HandlerWorkItem, done: Sequence[InFlightRecord] = ()) -> None:
        self._dispatcher_of_work(work).unlock_keys(work, done)
        if work.lease is not None:
            self._running_retries[self._band_of_lease(work.lease)] -= 1

    # Claims

    def held_back_names(self) -> Iterable[Name]:
        return [name for band in self._bands for name in band.held_back_names()]

    def hold_back(
        self, items: Sequence[InFlightRecord], names: Sequence[Name], is_claimed: Callable[[Name], bool]
    ) -> list[int]:
        return self._dispatcher_of_records(items).hold_back(items, names, is_claimed)

    def release_unclaimed(self, is_claimed: Callable[[Name], bool]) -> None:
        for band in self._bands:
            band.release_unclaimed(is_claimed)

    # Which band

    def _find_ready_bands(self) -> list[int]:
        """Returns the bands with a record that could run, the highest first."""
        return [number for number, band in enumerate(self._bands) if band.waiting and band.has_ready()]

    def _find_runnable_leases(self) -> Iterable[BlockedKeyLease]:
        return (lease for lease in self.leases if self._bands[self._band_of_lease(lease)].is_free(lease))

    def _band_of_lease(self, lease: BlockedKeyLease) -> int:
        """Returns the band of a leased key. A key that was parked from a topic that the consumer no longer reads gets the
        middle band."""
        return self._band_by_topic.get(lease.key.topic, len(self._bands) // 2)

    def _dispatcher_of_work(self, work: HandlerWorkItem) -> KeyOrderDispatcher:
        return self._dispatcher_of_records(work.items) if work.lease is None else self._bands[self._band_of_lease(work.lease)]

    def _dispatcher_of_records(self, items: Sequence[InFlightRecord]) -> KeyOrderDispatcher:
        """Returns the dispatcher for a work item's records, which all belong to one band. If no records are left, returns the
        first dispatcher."""
        return self._bands[self._band_by_topic[items[0].partition.topic] if items else 0]
