"""One history: how its world begins, how it takes a step, and how it ends."""

import gc
import importlib
import time
import traceback
from collections import Counter
from contextlib import contextmanager
from typing import NamedTuple

from tests.histories import commands, excuses, oracle, payment_oracle, repairs, trip_oracle
from tests.histories.clock import HOUR_S, MINUTE_S, Clock
from tests.histories.faults import Fault
from tests.histories.forking import Hang, in_fork, time_limit
from tests.histories.grounds import IN_MEMORY, class_of
from tests.histories.real_time import RealTime
from tests.histories.scheduler import Scheduler
from tests.histories.steps import STEPS, NotPossible
from tests.histories.steps.servers import take_backup
from tests.histories.world import World


class Outcome(NamedTuple):
    ground: str
    steps: tuple[str, ...]
    """Up to the fault, without those that were not possible."""
    counts: Counter
    kind: str | None = None
    """That of its fault."""
    fault: str = ""
    transcript: tuple[str, ...] = ()


class History:
    """Is made in a fork, since its world takes the process over."""

    def __init__(self, ground_name, world):
        self.ground_name, self.world = ground_name, world
        self.steps = ()
        self.fault = None
        with self._judged():
            self._begin()

    def _begin(self):
        """The service has run for an hour. Its backup is that old, and has a backlog and delayed events in the outbox."""
        world = self.world
        world.start()
        world.traffic()
        world.settle(world.ground.compare_s)
        world.traffic(delay_s=10 * MINUTE_S)
        world.settle()
        take_backup(world)
        world.settle()
        world.clock.forward(HOUR_S)
        world.settle(world.ground.compare_s)
        world.counts.clear()

    def take(self, name):
        """Takes a step, with traffic after it. Returns False, and has changed nothing, if the step makes no sense here."""
        world = self.world
        world.note(f"== {name}")
        self.steps += (name,)
        with self._judged():
            try:
                STEPS[name].take(world)
            except NotPossible:
                world.transcript.pop()
                self.steps = self.steps[:-1]
                return False
            world.traffic()
            world.settle()
            oracle.check_no_repeats(world)
        return True

    def end(self):
        """Runs the printed commands, waits for delayed events, and judges what is left."""
        world = self.world
        if self.fault is None:
            world.note("== the end")
            with self._judged():
                if world.ground.has_leaps:
                    oracle.check_lag(world)
                oracle.check_unfinished_is_explained(world)
                look = repairs.repair(world)
                if (wait_s := max(event.due_s for event in world.ledger.events.values()) - time.time()) > -MINUTE_S:
                    world.clock.forward(max(0, round(wait_s)))
                    look = repairs.repair(world)
                look.check_nothing_is_hidden()
                oracle.check_nothing_is_early(world)
                oracle.check_commit_order(world)
                payment_oracle.check_payments(world)
                trip_oracle.check_trips(world)
                world.note(f"effects: {' '.join(sorted(label for label, _ in world.effects()))}")
                world.counts["effects"] = world.effects().total()
                world.counts.update(f"excuse {excuse.name}" for excuse in excuses.used(world.ledger))
        kind, fault = (self.fault.kind, str(self.fault)) if self.fault else (None, "")
        return Outcome(self.ground_name, self.steps, world.counts, kind, fault, tuple(world.transcript))

    @contextmanager
    def _judged(self):
        try:
            with time_limit():
                yield
        except Fault as fault:
            self.fault = fault
        except Exception, Hang:
            self.fault = Fault("crash", traceback.format_exc()[-2000:].strip())


@contextmanager
def begun(ground_name):
    """Yields a history without steps, on simulated time."""
    kind = class_of(ground_name)
    clock = Clock(flows=ground_name not in IN_MEMORY)
    scheduler = Scheduler(clock, kind.tick_s)
    clock.install()
    scheduler.install()
    with kind(clock, scheduler) as ground:
        yield History(ground_name, World(ground, clock, scheduler))


@contextmanager
def begun_in_real_time(ground_name):
    clock, pace = Clock(flows=True), RealTime()
    clock.install()
    with class_of(ground_name)(clock, pace, has_threads=True) as ground:
        pace.world = World(ground, clock, pace)
        yield History(ground_name, pace.world)
        pace.world.stop()


def replay(ground_name, steps, *, in_real_time=False):
    """Returns the outcome of one history. Steps that are not possible are left out."""
    return in_fork(_replay, begun_in_real_time if in_real_time else begun, ground_name, steps)


def _replay(begin, ground_name, steps):
    with begin(ground_name) as history:
        for name in steps:
            if history.fault is None:
                history.take(name)
        return history.end()


def warm_up():
    """Does once what else each fork would."""
    for module in ("brokers.memory", "brokers.queue.memory", "features.lost_events.verifier", "stores.sqlite"):
        importlib.import_module(f"bothends.{module}")
    commands.speed_up()
    gc.freeze()
