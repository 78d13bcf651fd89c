"""Counts the outcomes of messages until the maintenance thread writes the numbers to the database."""

import time
from collections.abc import Mapping, Sequence

from bothends.base.codecs import erased
from bothends.base.events import TYPE_MAX
from bothends.brokers.contract import Partition
from bothends.core.consuming import DeliveryOutcome
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery
from bothends.engine.worker.work import InFlightRecord
from bothends.stores.common.hosts import PendingHourlyCounts
from bothends.stores.consumers import SEEN_MAX
from bothends.stores.meta import Seen

_PROCESSED, _PARKED, _DEAD = DeliveryOutcome.PROCESSED.value, DeliveryOutcome.PARKED.value, DeliveryOutcome.DEAD.value


class OutcomeCounts:
    """Counts message outcomes for the consumer's statistics. It is part of ``InFlightTracker``, and guarded by the same
    lock."""

    def __init__(self) -> None:
        self._processed: int | None = None
        self._numbers = {"handled": 0, "copies": 0, "redelivered": 0}
        self._types: dict[Seen, set[str]] = {}
        self._ignored_at: dict[str, float] = {}
        self._first_new_message_in: dict[Partition, tuple[int, int]] = {}
        """For each partition, the latest assignment in which it had a message that was not a duplicate, and the offset of the
        first such message."""
        self._moved_for_long_runs: set[Partition] = set()

    def note_assigned(self, partitions: Sequence[Partition], *, for_long_runs: bool) -> None:
        """Records whether these partitions were reassigned because a worker is busy with long runs. Such a partition is read
        again from the long run's message on. That indicates no problem, so its redeliveries are not counted."""
        self._moved_for_long_runs.difference_update(partitions)
        self._moved_for_long_runs.update(partitions if for_long_runs else ())

    def add(self, counts: Mapping[str, int]) -> None:
        processed = counts.get(_PROCESSED, 0)
        self._processed = (self._processed or 0) + processed
        self._numbers["handled"] += processed + counts.get(_PARKED, 0) + counts.get(_DEAD, 0)

    def add_duplicates(self, items: Sequence[InFlightRecord], duplicates: Sequence[bool]) -> None:
        """Counts duplicates by their cause. Right after an assignment, a duplicate is a redelivery, because its position had
        not been stored. So is a duplicate that was held back while later messages ran. A duplicate that follows a new message
        is a second copy in the topic."""
        for item, duplicate in zip(items, duplicates, strict=True):
            first = self._first_new_message_in.get(item.partition)
            had_new_message = first is not None and first[0] == item.assignment and first[1] <= item.record.origin.offset
            if had_new_message:
                self._numbers["copies"] += duplicate
            elif not duplicate:
                self._first_new_message_in[item.partition] = item.assignment, item.record.origin.offset
            elif item.partition not in self._moved_for_long_runs:
                self._numbers["redelivered"] += 1

    def add_types(self, deliveries: Sequence[Delivery]) -> None:
        """Records which event types have been received or ignored. Any producer may have written the names, so they are
        truncated and made printable."""
        handlers = {
            delivery.message.type: delivery.handler
            for delivery in deliveries
            if delivery.message is not None and (delivery.handler is not None or delivery.decoded is DecodeStatus.IGNORE)
        }
        handlers.pop(erased.TYPE, None)
        for name, handler in handlers.items():
            printable = (name if name.isprintable() else ascii(name))[:TYPE_MAX]
            if handler is None:
                if len(self._ignored_at) < SEEN_MAX or printable in self._ignored_at:
                    self._ignored_at[printable] = time.monotonic()
            elif len(types := self._types.setdefault("received", set())) < SEEN_MAX:
                types.add(printable)

    def take_processed(self) -> int | None:
        """Returns how many messages were processed since the last call; None if none has had any outcome."""
        processed, self._processed = self._processed, None
        return processed

    def take(self, consumer: int) -> PendingHourlyCounts | None:
        """Returns what was counted since the last call, if anything."""
        taken = PendingHourlyCounts(consumer, self._numbers, self._types, self._ignored_at)
        self._numbers, self._types, self._ignored_at = dict.fromkeys(self._numbers, 0), {}, {}
        return taken if taken.types or taken.ignored_at or any(taken.numbers.values()) else None
