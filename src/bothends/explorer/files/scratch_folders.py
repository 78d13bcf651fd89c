"""Makes the folders that hold copies of the user's database and files, and removes them if the process ends at once."""

from __future__ import annotations

import shutil
import threading
from tempfile import TemporaryDirectory
from weakref import WeakSet

from bothends.testing.guard import GUARDS

_MADE: WeakSet[TemporaryDirectory[str]] = WeakSet()
_LOCK = threading.RLock()


def scratch_folder(purpose: str, parent: str | None = None) -> TemporaryDirectory[str]:
    with _LOCK:
        folder = TemporaryDirectory(prefix=f"bothends-{purpose}-", dir=parent)
        _MADE.add(folder)
    return folder


def abandon_folders() -> None:
    """Deletes all scratch folders when the process is about to exit without its normal clean-up. It never releases the lock, so
    that no further folder is created."""
    _LOCK.acquire()
    for folder in list(_MADE):
        if (guard := GUARDS.now) is not None:  # the folder may be older than the guard
            guard.temporary(folder.name)
        shutil.rmtree(folder.name, ignore_errors=True)
