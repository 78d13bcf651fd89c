"""Tracks the crash suspects: messages whose transaction was open when a process died, or froze and lost its leases.

Each suspect runs exclusively in its process, so that the next crash shows which one causes it. A slow suspect must not stop all
other consumers, so its exclusivity *lapses* after a few seconds, and a crash after that is charged to no message. After
``LAPSES_MAX`` such crashes, the suspect is exclusive for its whole run.

A crash during hundreds of slow runs must not make them run one by one. So a large group of suspects, a *crowd*, runs
concurrently, as if each had lapsed. After ``LAPSES_MAX`` crashes, only a part of the crowd runs at a time. The next crash
leaves that part as a smaller crowd, and so on until few enough are left to run exclusively.
"""

import json
from collections import Counter
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field

from bothends.stores.inbox_types import LAPSES_MAX, UnfinishedHandlerRun

Name = tuple[str, str]
CROWD_MIN = 33
"""Suspects are treated as a crowd from this many start markers on. A batch has only one marker, and its messages are quick
enough to run one by one."""
_PARTS = 8
"""A crowd that has used up its lapses is divided into this many parts."""


def names_of(run: UnfinishedHandlerRun) -> set[Name]:
    return {(source, id) for source, id in json.loads(run.messages)}


@dataclass(slots=True)
class CrashSuspect:
    """The crash history of a message that was running when a process died. Only the thread that handles the message changes
    it."""

    crashes: int = 0
    """The number of crashes that have been charged to the message so far."""
    lapses: int = 0
    """The number of crashes that were charged to no message, because this one was not running exclusively at the time."""
    alone: list[int] = field(default_factory=list)
    """The ids of the start markers that name only this message. Its next start marker replaces them."""
    shared: dict[int, set[Name]] = field(default_factory=dict)
    """The start markers that this message shares with others, each with those of its messages that are not done yet."""
    peers: int = 0
    """The number of start markers with at least as many lapses as this suspect. It does not decrease as those are done, or the
    last suspects of a crowd would run one by one."""

    @property
    def is_in_crowd(self) -> bool:
        return self.peers >= CROWD_MIN and not self.crashes


class CrashSuspects:
    """The crash suspects of one consumer in one process. No lock is needed: ``load`` replaces all suspects with one assignment,
    and if two threads finish a shared start marker at once, it is merely deleted twice."""

    def __init__(self) -> None:
        self._by_name: dict[Name, CrashSuspect] = {}
        self._running: dict[int, set[Name]] = {}
        """The suspects of crowds that run now, by their lapses."""
        self.interrupted: Container[Name] = ()
        """The messages that had an open ``ctx.once`` call when the start markers were read. A stop that cuts off such a
        call leaves no marker, so the message comes back from the broker as if it were new."""

    def __len__(self) -> int:
        return len(self._by_name)

    def load(self, runs: Iterable[UnfinishedHandlerRun]) -> None:
        """Replaces the suspects with the messages of these leftover start markers. A crash is charged only if the message ran
        exclusively and its worker is dead or frozen. A message that always freezes its worker would otherwise pass from worker
        to worker for ever, because each loses it before it can store a failure."""
        by_name: dict[Name, CrashSuspect] = {}
        markers: Counter[int] = Counter()
        for run in runs:
            names = names_of(run)
            # A lapsed run's marker counts a crash in advance. Subtract that one while its worker is working.
            lapses = max(0, run.lapses - (run.is_working and not run.alone))
            markers[lapses] += 1
            for name in names:
                suspect = by_name.setdefault(name, CrashSuspect())
                if run.alone or run.lapses or (len(names) == 1 and not run.alive):
                    suspect.alone.append(run.id)
                    suspect.crashes = max(suspect.crashes, run.crashes + (run.alone and not run.is_working))
                    suspect.lapses = max(suspect.lapses, lapses)
                else:
                    suspect.shared[run.id] = names
        for name, suspect in by_name.items():
            suspect.peers = sum(count for lapses, count in markers.items() if lapses >= suspect.lapses)
            if (before := self._by_name.get(name)) is not None and before.lapses == suspect.lapses:
                suspect.peers = max(suspect.peers, before.peers)
        self._by_name = by_name

    def enter(self, name: Name, suspect: CrashSuspect) -> bool:
        """Returns whether a suspect that belongs to a crowd may run now. If so, the caller must call ``leave`` afterwards."""
        if suspect.lapses < LAPSES_MAX:
            return True
        running = self._running.setdefault(suspect.lapses, set())
        # Add before counting, so that two threads never both take the last place.
        running.add(name)
        if len(running) <= -(-suspect.peers // _PARTS):
            return True
        running.discard(name)
        return False

    def leave(self, name: Name) -> None:
        """Ends the run of a suspect. May be repeated."""
        for running in list(self._running.values()):
            running.discard(name)

    def get(self, name: Name) -> CrashSuspect | None:
        return self._by_name.get(name) if self._by_name else None

    def settled(self, name: Name) -> Sequence[int]:
        """Notes that the message is done. Returns the start markers that are no longer needed, since all of their
        messages are done."""
        suspect = self._by_name.pop(name, None)
        if suspect is None:
            return ()
        for unfinished in suspect.shared.values():
            unfinished.discard(name)
        return suspect.alone + [run for run, unfinished in suspect.shared.items() if not unfinished]
