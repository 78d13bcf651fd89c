"""Lets a crash suspect run exclusively in this process, like the writer of a lock for readers and writers."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from bothends.handling.transactions.commands import Lapse, Turn

__all__ = ["EXCLUSIVE_S", "PROCESS", "Isolation", "Lapsing"]

EXCLUSIVE_S = 3.0
"""Seconds for which a suspect waits for other runs to end, and then keeps new ones out."""


class Lapsing(NamedTuple):
    """An exclusive run that lapses at ``at_s`` (monotonic seconds). ``worker`` must change its start marker first."""

    worker: object
    lapse: Lapse
    at_s: float


class Isolation:
    """Allows many shared runs at a time, or one exclusive run. A *runner* is any object that stands for a place of a
    worker. No method waits.

    Waiting suspects go before new shared runs. Shared runs that had to wait go before the next suspect, so many suspects
    never hold up other messages for longer than one of them takes."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        """Guards all fields below."""
        self._shared: dict[object, float] = {}
        """The shared runs, with the time at which each began."""
        self._held_up: dict[object, Callable[[], object]] = {}
        """The runners that wait for a shared run, each with its ``wake``."""
        self._suspects: set[object] = set()
        """Runners that wait to be exclusive."""
        self._exclusive: object | None = None
        self._lapsing: Lapsing | None = None

    def enter(self, runner: object, wake: Callable[[], object]) -> bool:
        """Returns whether a shared run has begun. If not, the runner must ask again or ``leave``; ``wake`` is called under the
        lock when it is worth asking."""
        with self._lock:
            if self._exclusive is None and not self._suspects:
                self._held_up.pop(runner, None)
                self._shared.setdefault(runner, time.monotonic())
            elif runner not in self._shared:
                self._held_up[runner] = wake
            return runner in self._shared

    def exclude(self, runner: object, *, whole: bool) -> Turn:
        """Turns a shared run into the exclusive one, if it is its turn. After WAIT the runner must ask again or ``leave``.
        Unless ``whole``, it does not wait for a run that is ``EXCLUSIVE_S`` old."""
        with self._lock:
            self._shared.pop(runner, None)
            self._suspects.add(runner)
            if self._exclusive is not None:
                return Turn.WAIT
            if not self._shared:
                self._suspects.remove(runner)
                self._exclusive = runner
                return Turn.EXCLUSIVE
            if whole or time.monotonic() - min(self._shared.values()) < EXCLUSIVE_S:
                return Turn.WAIT
            self._suspects.remove(runner)
            self._admit(runner)
            return Turn.SHARED

    def share(self, runner: object) -> None:
        """Turns the exclusive run into a shared one, if it is this runner's."""
        with self._lock:
            if self._exclusive is runner:
                self._admit(runner)

    def leave(self, runner: object) -> None:
        """Ends the runner's run, of any kind. The poll thread calls this for an abandoned thread; it may be repeated."""
        with self._lock:
            self._shared.pop(runner, None)
            self._held_up.pop(runner, None)
            self._suspects.discard(runner)
            if self._exclusive is runner or (self._exclusive is None and self._held_up and not self._suspects):
                self._admit()

    def lapse_later(self, runner: object, worker: object, lapse: Lapse) -> None:
        with self._lock:
            if self._exclusive is runner:
                self._lapsing = Lapsing(worker, lapse, time.monotonic() + EXCLUSIVE_S)

    def due(self, worker: object) -> Lapsing | None:
        """Returns the exclusive run if it is this worker's, and must lapse now."""
        with self._lock:
            lapsing = self._lapsing
        return lapsing if lapsing is not None and lapsing.worker is worker and lapsing.at_s <= time.monotonic() else None

    def lapse(self, lapsing: Lapsing) -> None:
        """Turns that exclusive run into a shared one, unless it has ended. It is too old for other suspects to wait for."""
        with self._lock:
            if self._lapsing is lapsing:
                self._shared[self._exclusive] = lapsing.at_s - EXCLUSIVE_S
                self._admit()

    def _admit(self, *runners: object) -> None:
        """Ends the exclusive run, and lets all that were held up begin, with ``runners``."""
        self._exclusive = self._lapsing = None
        self._shared |= dict.fromkeys((*runners, *self._held_up), time.monotonic())
        for wake in self._held_up.values():
            wake()
        self._held_up.clear()


PROCESS = Isolation()
"""Shared by all services and consumers of this process, since a crash ends them all."""
