"""Carries out Python's file operations on the overlay. Each method gets the original function, and then its arguments.

An operation calls the original with the paths of copies, so the kernel still decides what happens, and which error is raised.
What is not led to a copy keeps its real path, and the guard decides about it.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import IO, Any

from bothends.explorer.files.changes import FileChangeRecorder
from bothends.explorer.files.overlay import BYTES_MAX, ENTRIES_MAX, SPECIAL, FileSystemOverlay, OverlayTooLarge
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.testing.guard import WRITING, SideEffectGuardForTests, SideEffectKind, is_logging
from bothends.testing.open_descriptors import path_of

type Plain = Callable[..., Any]
type Named = str | bytes | os.PathLike[str] | os.PathLike[bytes]
_FOLDERS_MAX = 100
with suppress(ImportError):  # Windows has none
    import fcntl


class OverlayFileOps:
    """Implements the functions of ``os`` on top of the overlay. Folders that the code creates once, and will not create again
    in a later run, are added to ``folders``."""

    def __init__(
        self, overlay: FileSystemOverlay, changes: FileChangeRecorder, guard: SideEffectGuardForTests, folders: dict[str, None]
    ) -> None:
        self.overlay = overlay
        self.guard = guard
        self.locks = SimulatedFileLocks(changes.recording)
        self._changes = changes
        self._folders = folders

    def _resolve(self, path: Named | int, folder: int | None = None, *, follow: bool = True) -> str:
        name = path_of(path) if isinstance(path, int) else os.fsdecode(path)
        if not name:
            raise _error(errno.ENOENT, name)
        return self.overlay.resolve(name if folder is None else os.path.join(path_of(folder), name), follow=follow)

    def _is_real(self, path: str) -> bool:
        """Returns whether changes to ``path`` bypass the overlay: it is a device, a temporary file of the system, or a log."""
        is_allowed = path.startswith(SPECIAL) or self.guard.is_temporary(path) or is_logging()
        return is_allowed and not self.overlay.is_covered(path)

    def _cover(self, path: str) -> str:
        try:
            return path if self._is_real(path) else self.overlay.cover(path)
        except OverlayTooLarge:
            self.guard.refuse(
                SideEffectKind.WRITE,
                f"a change of {path}",
                f"a run copies at most {ENTRIES_MAX:,} files and {BYTES_MAX // 10**6} MB; give the code small sample files",
            )

    def _step(self, verb: str, *paths: str) -> None:
        if not all(map(self._is_real, paths)):
            self._changes.step(verb, *paths)

    # Reading

    def inspect(self, plain: Plain, path: Named | int, *more: object, dir_fd: int | None = None, **options: object) -> object:
        if isinstance(path, int):
            return plain(path, *more, **options)
        follow = bool(options.get("follow_symlinks", plain.__name__ not in ("lstat", "readlink")))
        with _naming(path):
            return plain(self.overlay.locate(self._resolve(path, dir_fd, follow=follow)), *more, **options)

    def readlink(self, plain: Plain, path: Named, *, dir_fd: int | None = None) -> str | bytes:
        return _like(path, self.overlay.original_of(str(self.inspect(plain, path, dir_fd=dir_fd))))

    def listdir(self, plain: Plain, path: Named | int | None = None) -> list[str | bytes]:
        target = "." if path is None else path
        with _naming(target):
            return [_like(target, name) for name in self.overlay.names_in(self._resolve(target))]

    def scandir(self, plain: Plain, path: Named | int | None = None) -> object:
        target = "." if path is None else path
        folder = self._resolve(target)
        if not self.overlay.has_changed(folder) and self._resolves_without_overlay(target, folder):
            return plain(path)
        with _naming(target):
            return _OverlayScandir([_OverlayDirEntry(target, folder, name) for name in self.overlay.names_in(folder)])

    def _resolves_without_overlay(self, given: Named | int, resolved: str) -> bool:
        """Returns whether the path that the code has ``given`` leads to ``resolved`` in the real file system too, without a
        link or folder that exists only in the overlay."""
        return isinstance(given, int) or os.fsdecode(os.path.realpath(given)) == resolved

    # Changing

    def open(self, plain: Plain, path: Named, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> object:
        is_exclusive = flags & os.O_CREAT and flags & os.O_EXCL
        resolved = self._resolve(path, dir_fd, follow=not (is_exclusive or flags & os.O_NOFOLLOW))
        located = self.overlay.locate(resolved)
        with _naming(path):
            if not flags & WRITING or _is_no_file(located):
                return plain(located, flags, mode)
            if is_exclusive and os.path.lexists(located):
                raise _error(errno.EEXIST, path)
            self._step("append" if flags & os.O_APPEND else "write", resolved)
            return plain(self._cover(resolved), flags, mode)

    def truncate(self, plain: Plain, path: Named | int, length: int) -> None:
        if isinstance(path, int):
            plain(path, length)
            return
        self._step("write", resolved := self._resolve(path))
        with _naming(path):
            plain(self._cover(resolved), length)

    def mark(self, plain: Plain, path: Named | int, *more: object, dir_fd: int | None = None, **options: object) -> None:
        """Changes the mode, owner or times of a path in the overlay. The user's folders are left unchanged, since they would
        have to be copied."""
        if isinstance(path, int):
            plain(path, *more, **options)
            return
        resolved = self._resolve(path, dir_fd, follow=bool(options.get("follow_symlinks", plain.__name__ != "lchown")))
        if self._is_real(resolved) or self.overlay.is_covered(resolved) or not os.path.isdir(resolved):
            with _naming(path):
                plain(self._cover(resolved), *more, **options)

    def remove(self, plain: Plain, path: Named, *, dir_fd: int | None = None) -> None:
        self._step("delete", resolved := self._resolve(path, dir_fd, follow=False))
        with _naming(path):
            plain(self._cover(resolved))

    def rmtree(self, plain: Plain, path: Named, *more: object, dir_fd: int | None = None, **options: object) -> None:
        self._step("delete", resolved := self._resolve(path, dir_fd, follow=False))
        with _naming(path):
            plain(self._cover(resolved), *more, **options)

    def rename(
        self, plain: Plain, src: Named, dst: Named, *, src_dir_fd: int | None = None, dst_dir_fd: int | None = None
    ) -> None:
        source = self._resolve(src, src_dir_fd, follow=False)
        target = self._resolve(dst, dst_dir_fd, follow=False)
        self._step("rename", source, target)
        with _naming(src, dst):
            plain(self._cover(source), self._cover(target))

    def link(
        self,
        plain: Plain,
        src: Named,
        dst: Named,
        *,
        src_dir_fd: int | None = None,
        dst_dir_fd: int | None = None,
        follow_symlinks: bool = True,
    ) -> None:
        source = self._resolve(src, src_dir_fd, follow=follow_symlinks)
        self._step("write", target := self._resolve(dst, dst_dir_fd, follow=False))
        with _naming(src, dst):
            plain(self._cover(source), self._cover(target), follow_symlinks=follow_symlinks)

    def symlink(
        self, plain: Plain, src: Named, dst: Named, target_is_directory: bool = False, *, dir_fd: int | None = None
    ) -> None:
        self._step("write", link := self._resolve(dst, dir_fd, follow=False))
        with _naming(src, dst):
            plain(src if self._is_real(link) else self.overlay.link_target(os.fsdecode(src)), self._cover(link))

    def mkdir(self, plain: Plain, path: Named, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
        resolved = self._resolve(path, dir_fd, follow=False)
        if os.path.lexists(self.overlay.locate(resolved)):
            raise _error(errno.EEXIST, path)
        with _naming(path):
            plain(self._cover(resolved), mode)
        may_stay = self.overlay.is_covered(resolved) and resolved not in self.guard.made and len(self._folders) < _FOLDERS_MAX
        if may_stay and self._changes.happens_once(resolved):
            self._folders[resolved] = None

    def rmdir(self, plain: Plain, path: Named, *, dir_fd: int | None = None) -> None:
        resolved = self._resolve(path, dir_fd, follow=False)
        with _naming(path):
            if self.overlay.names_in(resolved):
                raise _error(errno.ENOTEMPTY, path)
            self._changes.stop_if_dead(resolved)
            plain(self._cover(resolved))

    def flock(self, plain: Plain, file: int | IO[Any], operation: int, /) -> None:
        self.locks.flock(plain, file, operation)


def _error(number: int, path: Named) -> OSError:
    return OSError(number, os.strerror(number), path)


@contextmanager
def _naming(path: Named | int, other: Named | None = None) -> Iterator[None]:
    """Makes an OSError within the block name the paths that the code passed, and not their copies in the overlay."""
    try:
        yield
    except OSError as error:
        if error.filename is not None:
            error.filename = path if isinstance(path, int) else os.fspath(path)
        if error.filename2 is not None and other is not None:
            error.filename2 = os.fspath(other)
        raise


def _like(given: Named | int, name: str) -> str | bytes:
    """Returns ``name`` as bytes if the path that the code has ``given`` is bytes, as the functions of ``os`` do."""
    return os.fsencode(name) if not isinstance(given, int) and isinstance(os.fspath(given), bytes) else name


def _is_no_file(path: str) -> bool:
    """Returns whether a path is a pipe or a device, or a folder, which is opened for a temporary file without a name."""
    return os.path.exists(path) and not os.path.isfile(path)


class _OverlayDirEntry:
    """Replaces ``os.DirEntry`` for a folder with changes. The checked code calls its methods, so their ``os`` calls read from
    the overlay."""

    def __init__(self, given: Named | int, folder: str, name: str) -> None:
        self.name = _like(given, name)
        self.path = name if isinstance(given, int) else _like(given, os.path.join(os.fsdecode(given), name))
        self._resolved = os.path.join(folder, name)

    def __fspath__(self) -> str | bytes:
        return self.path

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return os.stat(self._resolved, follow_symlinks=follow_symlinks)

    def inode(self) -> int:
        return os.lstat(self._resolved).st_ino

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        return os.path.isdir(self._resolved) and (follow_symlinks or not self.is_symlink())

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        return os.path.isfile(self._resolved) and (follow_symlinks or not self.is_symlink())

    def is_symlink(self) -> bool:
        return os.path.islink(self._resolved)

    def is_junction(self) -> bool:
        return False


class _OverlayScandir:
    """Replaces the iterator that ``os.scandir`` returns, for a folder with changes."""

    def __init__(self, entries: list[_OverlayDirEntry]) -> None:
        self._entries = iter(entries)

    def __iter__(self) -> _OverlayScandir:
        return self

    def __next__(self) -> _OverlayDirEntry:
        return next(self._entries)

    def __enter__(self) -> _OverlayScandir:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._entries = iter(())


class SimulatedFileLocks:
    """Tracks the ``flock`` locks that the checked code takes in one run.

    This makes ``fcntl.flock`` behave as it would between processes, of which the check has only one.
    """

    def __init__(self, recording: FaultInjectingRunRecorder) -> None:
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
