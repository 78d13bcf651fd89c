"""Defines where a feature joins a relay's work. A hook is called for a batch of rows, on the relay's thread."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.relay.records import Row

__all__ = ["RelayHooks"]


class RelayHooks:
    """Does nothing; a feature overrides the hooks. One object serves one registration, and any hook may raise FencedOff."""

    @property
    def stores_confirmed(self) -> bool:
        """Whether confirmed rows are stored. The relay then settles them in a later call, so as not to wait for that."""
        return False

    def before_sending(self, rows: Sequence[Row]) -> Sequence[Row]:
        """Returns the rows that go to the broker in place of these, one for each."""
        return rows

    def on_confirmed(self, rows: Sequence[Row]) -> None:
        """Takes rows that the broker has confirmed, in the order of their publication."""

    def begin_storing(self) -> None:
        """Begins to store the confirmed rows, without waiting."""

    def before_settling(self) -> None:
        """Returns when all confirmed rows are stored. The relay calls it before it records any row as done, and before it
        gives up lanes: after that nobody reads these rows again."""

    def on_lanes_gained(self) -> None:
        """Is called before the first row of new lanes is fetched."""

    def on_broker_away(self, now: float) -> None:
        """Is called in place of ``do_due_work`` while the relay waits for the broker."""

    def do_due_work(self, now: float) -> bool:
        """Does what is due at ``now``, in monotonic seconds. Returns whether it has added rows to the outbox."""
        return False
