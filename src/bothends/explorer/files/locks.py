"""Makes ``fcntl.flock`` behave as it would between processes, of which the check has only one."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any

from bothends.explorer.world.recorder import RunRecording

with suppress(ImportError):  # Windows has none
    import fcntl


class SimulatedFileLocks:
    """Tracks the ``flock`` locks that the checked code takes in one run."""

    def __init__(self, recording: RunRecording) -> None:
        self._recording = recording
        self._taken: dict[int, os.stat_result] = {}
        """The locked files by descriptor. The code may have closed a descriptor since."""
        self._refused: set[tuple[bool, int]] = set()
        """The failed attempts to lock a file, as (whether the second of two concurrent messages made it, inode)."""

    def flock(self, plain: Callable[[int, int], None], file: int | IO[Any], operation: int) -> None:
        """Locks a file with the original ``flock``. Abandons the run if one of two concurrent messages would wait for the
        other's lock, by blocking or by trying again."""
        descriptor = file if isinstance(file, int) else file.fileno()
        status = os.fstat(descriptor)
        recording = self._recording
        is_meeting = recording.beside is not None and not recording.beside.is_done
        try:
            plain(descriptor, operation | fcntl.LOCK_NB if is_meeting else operation)
        except BlockingIOError:
            asking = recording.is_beside, status.st_ino
            if is_meeting and (asking in self._refused or not operation & fcntl.LOCK_NB):
                recording.give_up()
            self._refused.add(asking)
            raise
        self._taken[descriptor] = status

    def release(self) -> None:
        """Releases all file locks, as the end of a process does."""
        taken, self._taken = self._taken, {}
        for descriptor, status in taken.items():
            with suppress(OSError):  # it is closed
                if os.path.samestat(os.fstat(descriptor), status):
                    fcntl.flock(descriptor, fcntl.LOCK_UN)
