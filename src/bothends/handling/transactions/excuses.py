"""Remembers the runs that have failed at no attempt, while a gate lets their message wait.

A message is excused only so many lock conflicts and timeouts. A parked one is read anew, so under a slow limit it would be
excused for ever, and use up all slots of its line.
"""

from __future__ import annotations

from bothends.handling.transactions.crash_suspects import Name
from bothends.handling.transactions.delivery import Delivery

__all__ = ["Excuses"]

_REMEMBERED_MAX = 10_000
LOST_CONNECTIONS_MAX = 5
"""Runs of one attempt that may lose a connection which they have opened themselves. The database accepted connections before
each of them, so a run that loses yet another probably breaks it, and repeats its outside calls each time."""


class Excuses:
    """Those of one consumer in one process. Threads share it without a lock, since a lost update only costs further tries."""

    def __init__(self) -> None:
        self._by_name: dict[Name, tuple[int, bool]] = {}
        self._lost_connections: dict[Name, int] = {}

    def excuse_lost_connection(self, name: Name) -> bool:
        """Counts a run that has lost a connection to the consumer's database. Returns whether that is taken for an outage."""
        if len(self._lost_connections) >= _REMEMBERED_MAX:
            self._lost_connections.clear()
        count = self._lost_connections.pop(name, 0) + 1
        if count <= LOST_CONNECTIONS_MAX:
            self._lost_connections[name] = count
        return count <= LOST_CONNECTIONS_MAX

    def save(self, delivery: Delivery) -> None:
        if delivery.contentions or delivery.timeout_excused:
            if len(self._by_name) >= _REMEMBERED_MAX:
                self._by_name.clear()
            self._by_name[delivery.name] = delivery.contentions, delivery.timeout_excused

    def restore(self, delivery: Delivery) -> None:
        if delivery.is_runnable and (saved := self._by_name.pop(delivery.name, None)) is not None:
            delivery.contentions, delivery.timeout_excused = saved
