"""Finds the user's runtime directory, and gives each worker process its member number by locks in it."""

import contextlib
import os
import re
import stat
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import IO

from bothends.errors import ConfigError

MEMBERS_MAX = 256
"""Largest number of members of one group on one host."""
KEEP_S = 1.0
EXPECTED_S = 8.0
"""How long a group may still wait for a member that died: Kafka's smallest session timeout (6 s) and some time more."""
_ANOTHER = "set BOTHENDS_RUNTIME_DIR to a directory that this user can write to (it may have any owner)"


def directory(given: str | None = None) -> Path:
    """Returns the runtime directory, which is made if it is missing: ``given``, else ``$XDG_RUNTIME_DIR/bothends``, else
    ``/tmp/bothends-<uid>``. Raises ConfigError if it cannot be written. ``given`` may have any owner, as a mounted volume has;
    the other two must belong to this user alone, since anybody could have made them."""
    base = os.environ.get("XDG_RUNTIME_DIR", "")
    if given:
        path = Path(given)
    elif base and os.access(base, os.W_OK):
        path = Path(base) / "bothends"
    else:
        path = Path("/tmp") / f"bothends-{os.getuid()}"
    try:
        path.mkdir(mode=0o700, parents=bool(given), exist_ok=True)
        status = path.lstat()
    except OSError as error:
        raise ConfigError(f"the runtime directory {path} cannot be used ({error}); {_ANOTHER}") from error
    if not given and (not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid() or status.st_mode & 0o022):
        raise ConfigError(f"{path} is not a directory that only this user owns and can write to; remove it, or {_ANOTHER}")
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        raise ConfigError(
            f"user {os.getuid()} may not read and write the runtime directory {path}, which belongs to user {status.st_uid}; "
            f"allow it (chown, or fsGroup in Kubernetes), or {_ANOTHER}"
        )
    return path


class GroupMemberNumberLock:
    """Holds a member number that no other process of this user and host has in any of ``groups``, until the process ends.

    The number is held by file locks, which the kernel releases however the process dies. Numbers of members that died
    within the last seconds are taken first, the earliest death first: the group still waits for that member, so the new
    process takes its place. Otherwise the lowest free number is taken.
    """

    def __init__(self, groups: Sequence[str], where: Path, *, index: int | None = None) -> None:
        self._groups = sorted(set(groups))
        self._where = where
        self._files: list[IO[bytes]] = []
        self._lock = threading.Lock()
        """Makes ``keep`` and ``release`` thread-safe."""
        if index is not None:
            self.index = index
            return
        for candidate in self._candidates():
            if self._take(candidate):
                self.index = candidate
                self.keep()
                return
        names = ", ".join(self._groups)
        raise ConfigError(
            f"{MEMBERS_MAX} members of {names} are already running on this host; start further workers with --member N"
        )

    def keep(self) -> None:
        """Updates the time of the lock files, which shows that this process is alive."""
        with self._lock:
            for file in self._files:
                os.utime(file.fileno())

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        """Calls ``keep`` each second, until ``stop``."""
        ready.set()
        while not stop.wait(KEEP_S):
            self.keep()

    def _candidates(self) -> list[int]:
        now = time.time()
        recent: dict[int, float] = {}
        for index in range(MEMBERS_MAX):
            with contextlib.suppress(OSError, IndexError):
                last = self._path(self._groups[0], index).stat().st_mtime
                if abs(now - last) < EXPECTED_S:
                    recent[index] = last
        return sorted(range(MEMBERS_MAX), key=lambda index: (index not in recent, recent.get(index, 0.0), index))

    def _path(self, group: str, index: int) -> Path:
        return self._where / f"{re.sub(r'[^A-Za-z0-9._-]', '_', group)}.{index}.member"

    def _take(self, index: int) -> bool:
        import fcntl  # missing on Windows, which has no workers: it only supports adding events and the test kit

        for group in self._groups:
            try:
                self._files.append(open(self._path(group, index), "ab"))  # noqa: SIM115 - held for life
                fcntl.flock(self._files[-1], fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError, PermissionError:  # the number of a live process, or of another user of the directory
                self.release()
                return False
        return True

    def release(self) -> None:
        with self._lock:
            for file in self._files:
                file.close()
            self._files.clear()
