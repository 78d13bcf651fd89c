"""Relays as simulated processes: they go on only while the test waits, with the product's own pauses, which cost no time."""

from __future__ import annotations

import logging
import select
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from bothends.base.system import wakeup
from tests.engine.models.simulation import Simulation, Thread

STEP_S = 0.01
"""Simulated seconds between two questions of a test."""
POINT_S = 0.0002
"""What a statement takes. A relay that never waits lets time pass too, so ``until`` ends."""


class Stage:
    """The relays of one test, which take turns point by point."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation

    def start(self, main: Callable[[], None]) -> Thread:
        return self.simulation.start("relay", lambda process: main()).threads[0]

    def step(self) -> None:
        """Lets ``STEP_S`` pass. Afterwards no relay is within a transaction, so the test may write."""
        simulation, clock = self.simulation, self.simulation.clock
        processes = simulation.processes.values()
        end_s = clock.monotonic_s() + STEP_S
        while (now_s := clock.monotonic_s()) < end_s or any(process.writes for process in processes):
            alive = [thread for process in processes for thread in process.threads if not thread.dead]
            ready = [thread for thread in alive if thread.may_go_on(now_s)]
            for thread in ready:
                thread.process.step(1)
            simulation.forward(POINT_S if ready else max(POINT_S, min([end_s, *(one.wake_at for one in alive)]) - now_s))
        assert not simulation.errors, simulation.errors

    def select(self, readers: Any, writers: Any, broken: Any, timeout_s: float) -> Any:
        """A relay's socket for rings is real. Only the wait for it is simulated."""
        self.simulation.wait(timeout_s, lambda: select.select(readers, [], [], 0)[0])
        return select.select(readers, writers, broken, 0)


@contextmanager
def staged() -> Iterator[Stage]:
    """Until the block ends, the whole process has the simulated clock: ``HANG_S`` counts simulated seconds too."""
    log = logging.getLogger("bothends")
    level, propagates = log.level, log.propagate
    stage = Stage(Simulation())
    with closing(stage.simulation.clock.plain), closing(stage.simulation), pytest.MonkeyPatch.context() as patch:
        stage.simulation.open()
        log.setLevel(level)  # the simulation silences it, and tests read what relays say
        log.propagate = propagates
        patch.setattr(wakeup, "select", SimpleNamespace(select=stage.select))
        yield stage
