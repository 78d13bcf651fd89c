"""Lets a crash suspect run exclusively."""

import threading
from collections.abc import Callable

_LOOK_S = 0.1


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
