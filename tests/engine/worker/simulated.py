"""Simulated time for tests that are written as if their workers were threads.

Wherever the test waits (``until``, ``Event.wait``), its workers go on in an order that a seed decides, and time passes.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from greenlet import getcurrent

from bothends.brokers.log.subscription import LogSubscription
from bothends.brokers.memory import MemoryLog
from tests.engine.models.simulation import Simulation, Thread

TURN_S = 0.0002
"""What a thread takes from one statement to the next, so that the test also sees work that is half done."""


class Stage(Simulation):
    """A simulation whose processes go on while the test waits."""

    current: Stage | None = None

    def wait(self, timeout: float | None, ready: Callable[[], Any] | None = None) -> Any:
        if isinstance(getcurrent(), Thread):
            return super().wait(timeout, ready)
        end_s = self.clock.monotonic_s() + (math.inf if timeout is None and ready else timeout or 0.0)
        is_news = ready is not None  # a pause in which nobody has moved would only bring the same answer again
        while True:
            now_s = self.clock.monotonic_s()
            alive = [thread for process in self.processes.values() for thread in process.threads if not thread.dead]
            able = [thread for thread in alive if thread.may_go_on(now_s)]
            is_over = (now_s >= end_s and is_news) or (ready is not None and ready())
            # The test's own connection cannot wait for the file, so a transaction that can end does so first.
            if is_over and not (able and any(process.writes for process in self.processes.values())):
                return ready and ready()
            is_news = is_news or bool(able) or not alive
            if able:
                thread = self.chance.choice(able)
                thread.wake_at = thread.ready = None
                thread.switch()
                self.forward(TURN_S)
            else:
                next_s = min([thread.wake_at for thread in alive] + [end_s if is_news else math.inf])
                assert next_s < math.inf, "everybody waits for somebody else"
                self.forward(next_s - now_s)


@contextlib.contextmanager
def staged() -> Iterator[Stage]:
    """Logs and unique names stay as they are, and so does the time of other threads."""
    log, owner, began_s = logging.getLogger("bothends"), threading.get_ident(), time.time()
    level, propagate, urandom = log.level, log.propagate, os.urandom
    real = {(time, "sleep"): time.sleep, (time, "monotonic"): time.monotonic, (threading.Event, "wait"): threading.Event.wait}

    def by_thread(ours: Callable[..., Any], theirs: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *given, **named: (ours if threading.get_ident() == owner else theirs)(*given, **named)

    stage = Stage()
    stage.clock.restart(began_s)  # other tests use the same database
    stage.open()
    with contextlib.closing(stage), pytest.MonkeyPatch.context() as patch:
        log.setLevel(level)
        log.propagate = propagate
        for (holder, name), theirs in real.items():
            patch.setattr(holder, name, by_thread(getattr(holder, name), theirs))
        patch.setattr(os, "urandom", urandom)
        patch.setattr(MemoryLog, "wait", lambda log, version, seconds: stage.wait(seconds, lambda: log.version() != version))
        patch.setattr(LogSubscription, "rest", lambda *_: False)  # the threads that would end it have the real time
        patch.setattr(Stage, "current", stage)
        yield stage
        assert stage.errors == []
