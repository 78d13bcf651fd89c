"""Finds the message that makes the process die. Messages whose transaction was open when a process died are suspects:
each of them runs alone in its process, so that the next death shows which one causes it."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from bothends.stores.inbox_types import OpenRun

__all__ = ["PROCESS", "CrashSuspect", "CrashSuspects", "Isolation", "Name"]

Name = tuple[str, str]
_LOOK_S = 0.1


@dataclass(slots=True)
class CrashSuspect:
    """``crashes`` counts the deaths charged to the message so far. ``alone`` are the start markers of runs in which it
    ran alone."""

    crashes: int = 0
    alone: list[int] = field(default_factory=list)


class CrashSuspects:
    """The suspects of one consumer in one process; its threads share this object."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_name: dict[Name, CrashSuspect] = {}
        self._shared: dict[int, set[Name]] = {}
        """The messages that are left of runs with several, by start marker."""

    def __len__(self) -> int:
        return len(self._by_name)

    def load(self, runs: Iterable[OpenRun]) -> None:
        """Loads the start markers that were left open. A death is only charged if the message ran alone and the worker's
        connection is gone; a worker that still has its connection is alive."""
        by_name: dict[Name, CrashSuspect] = {}  # ``get`` takes no lock, and must never see a part of them
        with self._lock:
            self._shared.clear()
            for run in runs:
                for source, id in json.loads(run.messages):
                    suspect = by_name.setdefault((source, id), CrashSuspect())
                    if run.alone:
                        suspect.alone.append(run.id)
                        suspect.crashes = max(suspect.crashes, run.crashes + (0 if run.alive else 1))
                    else:
                        self._shared.setdefault(run.id, set()).add((source, id))
            self._by_name = by_name

    def get(self, name: Name) -> CrashSuspect | None:
        return self._by_name.get(name) if self._by_name else None

    def settled(self, name: Name) -> Sequence[int]:
        """Notes that the message is done. Returns the start markers that are no longer needed, since all of their
        messages are done."""
        with self._lock:
            suspect = self._by_name.pop(name, None)
            if suspect is None:
                return ()
            for left in self._shared.values():
                left.discard(name)
            finished = [run for run, left in self._shared.items() if not left]
            for run in finished:
                del self._shared[run]
            return suspect.alone + finished


class Isolation:
    """Allows many shared runs at a time, or one exclusive run, like a lock for readers and writers. ``share`` and ``seclude``
    wait for their turn, and return False as soon as ``stop()`` is true. A waiting exclusive run goes before new shared runs.
    Shared runs that had to wait for it go before the next exclusive run, so many suspects never hold up other messages for
    longer than one of them takes."""

    def __init__(self) -> None:
        self._condition = threading.Condition()
        self._sharing = 0
        self._waiting = 0
        self._secluded = False
        self._held_up = 0
        """How many calls of ``share`` wait."""
        self._next = 0
        """How many waiting calls of ``share`` go before the next ``seclude``."""

    def share(self, stop: Callable[[], bool]) -> bool:
        with self._condition:
            self._held_up += 1
            try:
                while self._secluded or (self._waiting and not self._next):
                    if stop():
                        return False
                    self._condition.wait(_LOOK_S)
                self._sharing += 1
                return True
            finally:
                self._held_up -= 1
                self._next = min(max(0, self._next - 1), self._held_up)

    def unshare(self) -> None:
        with self._condition:
            self._sharing -= 1
            self._condition.notify_all()

    def seclude(self, stop: Callable[[], bool]) -> bool:
        with self._condition:
            self._waiting += 1
            try:
                while self._secluded or self._sharing or self._next:
                    if stop():
                        return False
                    self._condition.wait(_LOOK_S)
                self._secluded = True
                return True
            finally:
                self._waiting -= 1
                self._condition.notify_all()

    def unseclude(self) -> None:
        with self._condition:
            self._secluded = False
            self._next = self._held_up
            self._condition.notify_all()


PROCESS = Isolation()
"""Shared by all services and consumers of this process, since a crash ends them all."""
