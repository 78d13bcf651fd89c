"""Keeps changed files in a scratch folder that lies over the real ones.

A path is *covered* once the code is about to change it. It is copied to the same path below the scratch folder, and from
then on only the copy counts: a covered path without a copy has been deleted. What is below a covered folder is covered too.
All other paths are read where they are. This module needs the file functions that ``functions.py`` has not replaced.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
import tempfile
import threading
from collections.abc import Iterator
from tempfile import TemporaryDirectory
from weakref import WeakSet

from bothends.testing.guard import GUARDS

BYTES_MAX = 200_000_000
ENTRIES_MAX = 10_000
"""The most that one run copies of the user's files and folders."""
SPECIAL = ("/dev/", "/proc/")
"""Folders whose links lead to open files. The overlay leaves resolving them to the kernel."""
_LINKS_MAX = 40
_MADE: WeakSet[TemporaryDirectory[str]] = WeakSet()
_LOCK = threading.RLock()


class OverlayTooLarge(Exception):
    """Raised if a run would have to copy more than the limits allow."""


class FileSystemOverlay:
    """A copy-on-write layer over the real file system, kept in a scratch folder. Its methods take paths that ``resolve`` has
    returned."""

    def __init__(self) -> None:
        self._parent = os.path.realpath(tempfile.gettempdir())
        self._scratch: tempfile.TemporaryDirectory[str] | None = None
        self._covered: set[str] = set()
        self._entries = 0
        self._bytes = 0

    @property
    def is_empty(self) -> bool:
        return self._scratch is None

    def clear(self) -> None:
        """Discards all changes, and deletes the scratch folder."""
        scratch, self._scratch = self._scratch, None
        self._covered = set()
        self._entries = self._bytes = 0
        if scratch is not None:
            scratch.cleanup()

    def copy_of(self, path: str) -> str:
        """Returns where the copy of an absolute path is kept."""
        if self._scratch is None:
            self._scratch = scratch_folder("files", self._parent)
        return self._scratch.name + path

    def original_of(self, path: str) -> str:
        """Returns the real path that a path in the scratch folder is a copy of, and any other path unchanged."""
        scratch = self._scratch
        return path.removeprefix(scratch.name) if scratch is not None and path.startswith(f"{scratch.name}/") else path

    # Reading

    def resolve(self, path: str, *, follow: bool = True) -> str:
        """Returns an absolute path without symbolic links. Without ``follow``, its last part may be one."""
        parts = self.original_of(path if os.path.isabs(path) else os.path.join(os.getcwd(), path)).split("/")[::-1]
        resolved = "/"
        links = 0
        while parts:
            part = parts.pop()
            if part in ("", ".", ".."):
                resolved = os.path.dirname(resolved) if part == ".." else resolved
                continue
            entry = os.path.join(resolved, part)
            if entry.startswith(SPECIAL) or not (parts or follow) or not os.path.islink(self.locate(entry)):
                resolved = entry
                continue
            if (links := links + 1) > _LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            target = self.original_of(os.readlink(self.locate(entry)))
            resolved = "/" if os.path.isabs(target) else resolved
            parts += target.split("/")[::-1]
        return resolved

    def is_covered(self, path: str) -> bool:
        while path and path not in self._covered:
            path = path.rpartition("/")[0]
        return bool(path)

    def locate(self, path: str) -> str:
        """Returns the location from which ``path`` is read: its copy if it has been changed, else the real path."""
        return self.copy_of(path) if self.is_covered(path) else path

    def has_changed(self, folder: str) -> bool:
        """Returns whether a folder may have other entries than the real one."""
        return not self.is_empty and (self.is_covered(folder) or os.path.isdir(self.copy_of(folder)))

    def names_in(self, folder: str) -> list[str]:
        """Lists a folder, sorted so that runs repeat."""
        if self.is_covered(folder) or not self.has_changed(folder):
            return sorted(os.listdir(self.locate(folder)))
        real = [name for name in os.listdir(folder) if os.path.join(folder, name) not in self._covered]
        return sorted({*real, *os.listdir(self.copy_of(folder))})

    def touched(self) -> list[str]:
        """Returns the paths that may differ from the real ones."""
        return [] if self.is_empty else sorted({*self._covered, *map(self.original_of, _files_below(self.copy_of("/")))})

    # Changing

    def cover(self, path: str) -> str:
        """Copies ``path`` into the scratch folder unless that is done already, and returns the copy's location, where it can be
        changed. Raises OverlayTooLarge."""
        copy = self.copy_of(path)
        folder = os.path.dirname(path)
        if self.is_covered(path):
            return copy
        if os.path.isdir(folder):
            os.makedirs(self.copy_of(folder), exist_ok=True)
            if os.path.lexists(path):
                self._copy(path, copy)
            self._covered.add(path)
        elif os.path.lexists(folder):  # the change fails, and its error should say that this is no folder
            self.cover(folder)
        return copy

    def make_folder(self, path: str) -> None:
        """Makes a folder, and those above it that are missing."""
        if not os.path.lexists(self.locate(path)):
            self.make_folder(os.path.dirname(path))
            os.mkdir(self.cover(path))

    def link_target(self, target: str) -> str:
        """Returns the target for a symbolic link in the scratch folder. An absolute target is redirected there, so that the
        link leads to no real file."""
        return self.copy_of(target) if os.path.isabs(target) else target

    def _copy(self, path: str, copy: str) -> None:
        status = os.lstat(path)
        self._entries += 1
        self._bytes += status.st_size
        if self._entries > ENTRIES_MAX or self._bytes > BYTES_MAX:
            raise OverlayTooLarge
        if stat.S_ISDIR(status.st_mode):
            os.makedirs(copy, exist_ok=True)
            for name in os.listdir(path):
                self.cover(os.path.join(path, name))
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(self.link_target(os.readlink(path)), copy)
        elif stat.S_ISREG(status.st_mode):
            shutil.copy2(path, copy)
        else:  # a pipe or a socket, which can only be deleted or renamed
            os.close(os.open(copy, os.O_CREAT))


def _files_below(folder: str) -> Iterator[str]:
    for parent, _, names in os.walk(folder):
        yield from (os.path.join(parent, name) for name in names)


def scratch_folder(purpose: str, parent: str | None = None) -> TemporaryDirectory[str]:
    """Makes a folder for copies of the user's database or files. ``abandon_folders`` removes it if the process ends at once."""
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
