"""Defines the hooks through which features extend a relay. Hooks are called on the relay's thread, for a batch of rows."""

import math
from collections.abc import Sequence

from bothends.engine.relay.records import Row
from bothends.stores.common.leases import RelayLeaseRenewalResult


class RelaySchedulerHook:
    """The base class of a feature that adds rows to the outbox at planned times. This class never adds any.

    The statement that renews the relay's lease also looks for the next planned time, so an idle relay sends no further one.
    """

    @property
    def due_at(self) -> float:
        """When ``add_due_rows`` is to be called, in monotonic seconds."""
        return math.inf

    def add_due_rows(self) -> int:
        """Returns how many rows it has added."""
        return 0

    def look_back_s(self, now: float) -> float:
        """Returns how many seconds into the past the next renewal must look for planned times."""
        return 0.0

    def note_renewal(self, look_back_s: float, result: RelayLeaseRenewalResult) -> None:
        """Receives what a renewal has found."""


class RelayFeatureHooks:
    """Base class of a relay's hooks. The defaults do nothing, and a feature overrides them. One instance serves one
    registration of the relay, and any hook may raise RelayFencedOff."""

    schedule = RelaySchedulerHook()

    @property
    def stores_confirmed(self) -> bool:
        """Whether these hooks store confirmed rows. If so, the relay records the rows as published in a later call, so that it
        need not wait for the insert."""
        return False

    def before_sending(self, rows: Sequence[Row]) -> Sequence[Row]:
        """Returns the rows that go to the broker in place of these, one for each."""
        return rows

    def on_confirmed(self, rows: Sequence[Row]) -> None:
        """Receives rows that the broker has confirmed, in the order in which they were published."""

    def begin_storing(self) -> None:
        """Begins to store the confirmed rows, without waiting."""

    def before_settling(self) -> None:
        """Blocks until all confirmed rows are stored. The relay calls this before it records any row as done, and before it
        gives up lanes, because nobody reads these rows again afterwards."""

    def on_lanes_gained(self) -> None:
        """Called when the relay has taken new lanes, before it fetches their first row."""

    def on_broker_away(self, now: float) -> None:
        """Called instead of ``do_due_work`` while the broker is unavailable."""

    def do_due_work(self, now: float) -> bool:
        """Does the feature's periodic work that is due at ``now`` (monotonic seconds). Returns whether it added rows to the
        outbox."""
        return False
