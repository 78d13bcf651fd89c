"""Counts the outcomes of messages until the maintenance thread writes the numbers to the database."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from bothends.brokers.contract import Partition
from bothends.events import TYPE_MAX
from bothends.handling.transactions.delivery import DecodeResult, Delivery
from bothends.stores.consumers import SEEN_MAX
from bothends.stores.meta import Seen
from bothends.worker.work import Item

__all__ = ["OutcomeCounts"]


class OutcomeCounts:
    """Part of ``InFlight``, and so under its lock."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._types: dict[Seen, set[str]] = {"received": set(), "ignored": set()}
        self._first_new_message_in: dict[Partition, int] = {}
        """The assignment in which a partition last had a message that was not a duplicate."""

    def add(self, counts: Counter[str]) -> None:
        self._counts += counts

    def add_duplicates(self, items: Sequence[Item], duplicates: Sequence[bool]) -> None:
        """Counts duplicates by their cause. Right after an assignment a duplicate is a redelivery, since its position was
        not stored. Once the partition has had a new message, a duplicate is a second copy in the topic."""
        counts: Counter[str] = Counter()
        for item, duplicate in zip(items, duplicates, strict=True):
            if not duplicate:
                self._first_new_message_in[item.partition] = item.assignment
            else:
                had_new_message = self._first_new_message_in.get(item.partition) == item.assignment
                counts["copies" if had_new_message else "redelivered"] += 1
        if counts:
            self.add(counts)

    def add_types(self, deliveries: Sequence[Delivery]) -> None:
        """Notes which types of events have come. Any producer may have written them, so they are cut and made printable."""
        found = {
            one.message.type: one.handler
            for one in deliveries
            if one.message is not None and (one.handler is not None or one.decoded is DecodeResult.IGNORE)
        }
        for name, handler in found.items():
            types = self._types["ignored" if handler is None else "received"]
            if len(types) < SEEN_MAX:
                types.add((name if name.isprintable() else ascii(name))[:TYPE_MAX])

    def unwritten_types(self) -> list[tuple[Seen, set[str]]]:
        """Returns the types that are not yet written to the database."""
        return [(kind, set(types)) for kind, types in self._types.items() if types]

    def mark_types_written(self, kind: Seen, types: set[str]) -> None:
        self._types[kind] -= types

    def take(self) -> Counter[str]:
        """Returns what was counted since the last call."""
        taken, self._counts = self._counts, Counter()
        return taken
