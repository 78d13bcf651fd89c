"""Lets the product work on real threads and in real time, to show that the simulation does not decide the outcome.

It waits for facts instead of ticks. It has none for a pause, a retry or a stopped relay, so it takes only some histories.
"""

from contextlib import nullcontext

from tests.histories.oracle import Look
from tests.waiting import until


class RealTime:
    """Stands in for ``Scheduler``. Days still pass at once."""

    world = None
    held = nullcontext

    def until(self, is_done):
        until(is_done)

    def run(self, seconds):
        until(self._has_nothing_to_do)
        if seconds >= self.world.ground.compare_s:
            until(self._has_compared)

    def _has_nothing_to_do(self):
        """`status` reads the outbox first, so no event passes both of its looks."""
        status = self.world.read("status")
        waiting = [outbox["waiting"] + outbox["delayed_due"] for outbox in status["outboxes"]]
        waiting += [consumer["lag"] + consumer["parked"] for consumer in status["consumers"] if self.world.workers]
        return not any(waiting)

    def _has_compared(self):
        missing = self.world.missing()
        look = Look(self.world, missing)
        return sorted(look.shown()) == sorted(look.owed()) and self.world.is_verified(missing, unless_missing=True)
