"""Remembers a message's failures that used no retry, for the time in which a gate makes the message wait.

Only a limited number of lock conflicts and timeouts per message go uncharged. A parked message is read anew and loses those
counts. Under a slow limit it would therefore be repeated forever, and use up all slots of its wait queue.
"""

from __future__ import annotations

from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.delivery import Delivery

_REMEMBERED_MAX = 10_000
LOST_CONNECTIONS_MAX = 5
"""The number of runs of one attempt that may lose a connection that they opened themselves, without using a retry. The database
accepted connections before each of these runs, so a run that loses yet another one probably breaks it itself, and repeats its
external calls each time."""


class UnchargedFailures:
    """Counts the lock conflicts, timeouts and lost connections that were not charged to a message, for one consumer in one
    process. Threads share it without a lock, because a lost update only causes further tries."""

    def __init__(self) -> None:
        self._by_name: dict[Name, tuple[int, bool]] = {}
        self._lost_connections: dict[Name, int] = {}

    def excuse_lost_connection(self, name: Name) -> bool:
        """Counts a run that has lost a connection to the consumer's database. Returns whether that is still treated as an
        outage, which uses no retry."""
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
