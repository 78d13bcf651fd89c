"""Remembers the crash suspects: messages whose transaction was open when a process died.

Each suspect runs exclusively in its process, so that the next death shows which one causes it. So that a slow suspect does
not stop all other consumers, its exclusive run *lapses* after a few seconds, and a death after that is charged to no message.
After ``LAPSES_MAX`` such deaths it is exclusive for its whole run.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from bothends.stores.inbox_types import OpenRun

__all__ = ["CrashSuspect", "CrashSuspects", "Name"]

Name = tuple[str, str]


@dataclass(slots=True)
class CrashSuspect:
    """Only the thread that has the message changes this."""

    crashes: int = 0
    """Deaths that are charged to the message so far."""
    lapses: int = 0
    """Deaths that were charged to no message, because it was not exclusive at the time."""
    alone: list[int] = field(default_factory=list)
    """The start markers of runs in which it was the suspect."""
    shared: dict[int, set[Name]] = field(default_factory=dict)
    """The start markers that it shares with others, each with those of its messages that are not done."""


class CrashSuspects:
    """The suspects of one consumer in one process. It needs no lock: ``load`` replaces all of them with one assignment, and
    if two threads finish a shared marker at once, it is deleted twice."""

    def __init__(self) -> None:
        self._by_name: dict[Name, CrashSuspect] = {}

    def __len__(self) -> int:
        return len(self._by_name)

    def load(self, runs: Iterable[OpenRun]) -> None:
        """Loads the start markers that were left open. A death is only charged if the message ran exclusively and the
        worker's connection is gone; a worker that still has its connection is alive."""
        by_name: dict[Name, CrashSuspect] = {}
        for run in runs:
            names = {(source, id) for source, id in json.loads(run.messages)}
            for name in names:
                suspect = by_name.setdefault(name, CrashSuspect())
                if run.alone or run.lapses:  # the marker of a lapsed run counts a death in advance
                    suspect.alone.append(run.id)
                    suspect.crashes = max(suspect.crashes, run.crashes + (run.alone and not run.alive))
                    suspect.lapses = max(suspect.lapses, run.lapses - (run.alive and not run.alone))
                else:
                    suspect.shared[run.id] = names
        self._by_name = by_name

    def get(self, name: Name) -> CrashSuspect | None:
        return self._by_name.get(name) if self._by_name else None

    def settled(self, name: Name) -> Sequence[int]:
        """Notes that the message is done. Returns the start markers that are no longer needed, since all of their
        messages are done."""
        suspect = self._by_name.pop(name, None)
        if suspect is None:
            return ()
        for left in suspect.shared.values():
            left.discard(name)
        return suspect.alone + [run for run, left in suspect.shared.items() if not left]
