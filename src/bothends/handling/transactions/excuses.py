"""Remembers the runs that have failed at no attempt, while a gate lets their message wait.

A message is excused only so many lock conflicts and timeouts. A parked one is read anew, so under a slow limit it would be
excused for ever, and use up all slots of its line.
"""

from __future__ import annotations

from bothends.handling.transactions.crash_suspects import Name
from bothends.handling.transactions.delivery import Delivery

__all__ = ["Excuses"]

_REMEMBERED_MAX = 10_000


class Excuses:
    """Those of one consumer in one process. Threads share it without a lock, since a lost update only costs further tries."""

    def __init__(self) -> None:
        self._by_name: dict[Name, tuple[int, bool]] = {}

    def save(self, delivery: Delivery) -> None:
        if delivery.contentions or delivery.timeout_excused:
            if len(self._by_name) >= _REMEMBERED_MAX:
                self._by_name.clear()
            self._by_name[delivery.name] = delivery.contentions, delivery.timeout_excused

    def restore(self, delivery: Delivery) -> None:
        if delivery.is_runnable and (saved := self._by_name.pop(delivery.name, None)) is not None:
            delivery.contentions, delivery.timeout_excused = saved
