"""An operator steers delayed events."""

import time

from tests.histories.application import TYPE_OF
from tests.histories.clock import HOUR_S
from tests.histories.ledger import effects_of
from tests.histories.steps.step import step


@step
def steer_delayed_events(world):
    """Cancels one and runs the others now, before a relay has read them, and again afterwards. Their first time comes only
    with a later step or at the end, so those that were hastened are owed before it."""
    for is_read in (False, True):
        known = set(world.ledger.events)
        world.traffic(delay_s=HOUR_S)
        if is_read:
            world.settle()
        cancelled, *hastened = [id for id in world.ledger.events if id not in known]
        if _outcome(world, "cancel", cancelled) == "cancelled":
            _forbid(world, world.ledger.events[cancelled])
        for id in hastened:
            if _outcome(world, "run", id) == "due_now":
                world.ledger.events[id].due_s = time.time()


def _forbid(world, event):
    """Without its order the event is not owed, and a first effect counts as one too many."""
    world.sql("shop", f"delete from orders where label = '{event.label}' returning label")
    world.ledger.repeats.subtract(effects_of([event], TYPE_OF))


def _outcome(world, verb, id):
    return (world.change("scheduled", verb, id, "--service", "shop") or {}).get("outcome")
