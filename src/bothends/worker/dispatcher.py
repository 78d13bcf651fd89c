"""Chooses the handler thread for each message."""

from __future__ import annotations

from collections.abc import Sequence

__all__ = ["SOON_S", "DispatchKey", "Dispatcher"]

DispatchKey = tuple[str, bytes]
"""(topic, key). Messages of a partition that have the same value must run in order."""
SOON_S = 0.02
_FIRST_S = SOON_S
"""Seconds that a message is expected to take before any was handled. With so many, each thread gets one message."""
_WEIGHT = 0.2
"""Weight of the newest batch in the average time of a message."""


class Dispatcher:
    """Keeps the messages of one key that are in flight on one thread, and so in
    order. Any other message goes to the first thread that will soon be done with its work. So quick handlers fill the batches
    of one thread, which saves transactions, and slow handlers use all threads.

    ``now_s`` must always be the time of the same monotonic clock."""

    def __init__(self, threads: int) -> None:
        self._keys: dict[DispatchKey, list[int]] = {}  # thread, messages on it
        self._loads = [0] * threads
        self._since: list[float | None] = [None] * threads
        self._cost_s = _FIRST_S

    def dispatch(self, keys: Sequence[DispatchKey | None], now_s: float) -> list[int]:
        """Chooses the threads for more messages, given by their keys (None if one has none). A message counts for its thread
        until ``leave``."""
        threads, several = [], len(self._loads) > 1
        for key in keys:
            found = self._keys.get(key) if key is not None else None
            if found is None:
                thread = self._choose(now_s) if several else 0
                if key is not None:
                    self._keys[key] = [thread, 1]
            else:
                thread = found[0]
                found[1] += 1
            self._loads[thread] += 1
            threads.append(thread)
        return threads

    def leave(self, thread: int, keys: Sequence[DispatchKey | None]) -> None:
        """Removes one message per key from the thread's load. Call it when a message is done, postponed or dropped."""
        self._loads[thread] -= len(keys)
        for key in keys:
            if key is not None and (found := self._keys.get(key)) is not None:
                found[1] -= 1
                if not found[1]:
                    del self._keys[key]

    def begin(self, thread: int, now_s: float) -> None:
        """Notes that the thread begins a batch."""
        self._since[thread] = now_s

    def end(self, thread: int, now_s: float, messages: int) -> None:
        """Notes that the thread's batch has ended, committed or not."""
        began_s, self._since[thread] = self._since[thread], None
        if began_s is not None and messages:
            self._cost_s += _WEIGHT * ((now_s - began_s) / messages - self._cost_s)

    def _choose(self, now_s: float) -> int:
        best, best_rank = 0, (True, 1 << 62)
        for thread, load in enumerate(self._loads):
            since = self._since[thread]
            late = since is not None and now_s - since > SOON_S
            if not load or (not late and (load + 1) * self._cost_s <= SOON_S):
                return thread
            rank = (late, load)
            if rank < best_rank:
                best, best_rank = thread, rank
        return best
