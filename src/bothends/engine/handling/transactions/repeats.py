"""Delays the repeats of a handler with ``effects=True`` that use no attempt, as after a database outage or a lock conflict.

No rollback undoes such a handler's calls to other systems, so quick repeats would flood those systems. The runs are counted in
memory, because the database may be unable to store anything.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from bothends.core.backoff import Backoff
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, NotBegun, SleepCommand
from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.delivery import Delivery

_BACKOFF = Backoff(1.0, 30.0)
_CHECK_EVERY_S = 0.1
_REMEMBERED_MAX = 10_000


@dataclass(slots=True)
class _UnstoredRuns:
    """The runs of one message whose outcome was not stored."""

    count: int
    repeat_at_s: float | None = None
    """When the next run may begin. None until the last run has ended."""


class EffectsRepeatBackoff:
    """Makes a message wait before its ``effects=True`` handler runs again, if the outcome of its last run was not stored.

    It serves one consumer in one process, and knows messages by name, so it also covers one that is parked, given back or read
    again. Without ``is_stopping``, as in the test kit, it never pauses. Threads share it without a lock, because a lost update
    only changes one pause.
    """

    def __init__(self, is_stopping: Callable[[], bool] | None = None) -> None:
        self._is_stopping = is_stopping
        self._by_name: dict[Name, _UnstoredRuns] = {}

    def note_run(self, delivery: Delivery) -> None:
        """Counts a run that is about to begin."""
        if self._is_stopping is not None:
            if len(self._by_name) >= _REMEMBERED_MAX:
                self._by_name.clear()
            before = self._by_name.get(delivery.name)
            self._by_name[delivery.name] = _UnstoredRuns(1 if before is None else before.count + 1)

    def note_ended(self, delivery: Delivery, clock: Callable[[], float]) -> None:
        """Starts the pause after a run, unless it has started already."""
        if (runs := self._by_name.get(delivery.name)) is not None and runs.repeat_at_s is None:
            runs.repeat_at_s = clock() + _BACKOFF.after(runs.count)

    def note_stored(self, delivery: Delivery) -> None:
        """Forgets a message that is done, or whose failure is stored together with a delay of its own."""
        self._by_name.pop(delivery.name, None)

    def must_pause(self, delivery: Delivery) -> bool:
        return delivery.name in self._by_name and delivery.effects and delivery.is_runnable

    def pause(self, delivery: Delivery, clock: Callable[[], float]) -> Commands[None]:
        """Pauses until the message may run again. Raises NotBegun as soon as the worker stops or loses the message."""
        self.note_ended(delivery, clock)  # an abandoned thread may not have done so
        if self._is_stopping is None or (runs := self._by_name.get(delivery.name)) is None or runs.repeat_at_s is None:
            return
        while (left_s := runs.repeat_at_s - clock()) > 0:
            if self._is_stopping() or not (yield ControlCommand.FENCE):
                raise NotBegun
            yield SleepCommand(min(left_s, _CHECK_EVERY_S))
