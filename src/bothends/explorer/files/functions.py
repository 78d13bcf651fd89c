"""Replaces Python's file functions, in every module that holds one, by functions that use the overlay during a run.

``pathlib``, ``shutil``, ``tempfile`` and libraries are built on these few. Whatever gets past them still meets the guard.

File objects that were open for writing before the check are redirected to copies, since their writes bypass the overlay.
"""

from __future__ import annotations

import builtins
import functools
import gc
import glob
import io
import logging
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from types import FunctionType
from typing import Any

from bothends.base.system.garbage import pausing_collector
from bothends.explorer.files.changes import FileChangeRecorder
from bothends.explorer.files.operations import OverlayFileOps, Plain
from bothends.explorer.files.overlay import BYTES_MAX, FileSystemOverlay
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.testing.guard import SideEffectGuardForTests
from bothends.testing.open_descriptors import path_of
from bothends.testing.patches import Put, replacing

_READING: dict[Plain, str] = {
    OverlayFileOps.inspect: "stat lstat access statvfs getxattr listxattr",
    OverlayFileOps.readlink: "readlink",
    OverlayFileOps.listdir: "listdir",
    OverlayFileOps.scandir: "scandir",
}
_CHANGING: dict[Plain, str] = {
    OverlayFileOps.open: "open",
    OverlayFileOps.truncate: "truncate",
    OverlayFileOps.mark: "chmod chown lchown utime setxattr removexattr",
    OverlayFileOps.remove: "remove unlink",
    OverlayFileOps.rename: "rename replace",
    OverlayFileOps.link: "link",
    OverlayFileOps.symlink: "symlink",
    OverlayFileOps.mkdir: "mkdir",
    OverlayFileOps.rmdir: "rmdir",
}
"""The functions of ``os`` that each operation carries out."""
_BUILT_IN = ("posix", "_io")
"""The modules that are never patched. Python imports through them, and so always from the real files."""
_BUFFERED = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)


class _ActiveFileOverlay:
    """Holds the file operations of the current run. The patched functions look them up here, because a module that is imported
    during a check keeps those functions for good."""

    operations: OverlayFileOps | None = None


class _FileOpThreadState(threading.local):
    is_operating = False
    """Whether this thread is inside an overlay operation, which needs the original file functions."""


_CURRENT = _ActiveFileOverlay()
_THREAD = _FileOpThreadState()


def _operations(*, reads: bool) -> OverlayFileOps | None:
    """Returns the overlay operations that a file function must use now, or None if the original function will do."""
    operations = _CURRENT.operations
    if operations is None or _THREAD.is_operating or (reads and operations.overlay.is_empty):
        return None
    return operations if operations.guard.works_for_handlers() else None


class _PatchedFileFunction:
    """Replaces one of Python's file functions, and sends its calls to the overlay during a run. Like a built-in function it is
    not bound as a method, and it is found in sets such as ``os.supports_dir_fd``."""

    def __init__(self, plain: Plain, operation: Plain, *, reads: bool = False) -> None:
        functools.update_wrapper(self, plain)
        self.plain = plain
        self._operation = operation
        self._reads = reads

    def __eq__(self, other: object) -> bool:
        return other is self or other is self.plain

    def __hash__(self) -> int:
        return hash(self.plain)

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        if (operations := _operations(reads=self._reads)) is None:
            return self.plain(*arguments, **options)
        with pausing_collector():
            _THREAD.is_operating = True
            try:
                return self._operation(operations, self.plain, *arguments, **options)
            finally:
                _THREAD.is_operating = False


def _open_file(
    operations: OverlayFileOps,
    plain: Plain,
    file: Any,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: Callable[[Any, int], int] | None = None,
) -> object:
    """Implements the built-in ``open`` through ``os.open``, which uses the overlay. The guard sees the name that the original
    ``open`` gets, so that is given ``os.devnull``."""
    if isinstance(file, int) or (operations.overlay.is_empty and set(mode) <= set("rbt")):
        return plain(file, mode, buffering, encoding, errors, newline, closefd, opener)
    name = os.fspath(file)

    def open_descriptor(_: str, flags: int) -> int:
        _THREAD.is_operating = False
        return os.open(name, flags, 0o666) if opener is None else opener(name, flags)

    try:
        opened = plain(os.devnull, mode, buffering, encoding, errors, newline, closefd, open_descriptor)
    except IsADirectoryError as error:
        error.filename = name
        raise
    buffer = opened.buffer if hasattr(opened, "buffer") else opened
    (buffer.raw if hasattr(buffer, "raw") else buffer).name = name
    return opened


def _replacements() -> Iterator[_PatchedFileFunction]:
    yield _PatchedFileFunction(builtins.open, _open_file)
    yield _PatchedFileFunction(shutil.rmtree, OverlayFileOps.rmtree)
    with suppress(ImportError):  # Windows has none
        import fcntl

        yield _PatchedFileFunction(fcntl.flock, OverlayFileOps.flock)
    for table in (_READING, _CHANGING):
        for operation, names in table.items():
            for original in filter(None, (getattr(os, name, None) for name in names.split())):
                yield _PatchedFileFunction(original, operation, reads=table is _READING)


_REPLACEMENTS = {id(replacement.plain): replacement for replacement in _replacements()}


def _replace_in_modules(put: Put) -> None:
    for name, module in list(sys.modules.items()):
        names = dict(getattr(module, "__dict__", {}))
        if name not in _BUILT_IN and not _REPLACEMENTS.keys().isdisjoint(map(id, names.values())):
            for key, value in names.items():
                if id(value) in _REPLACEMENTS:
                    put(module, key, _REPLACEMENTS[id(value)])


def _replace_in_classes(put: Put, undo: ExitStack) -> None:
    """Replaces the functions that classes of the standard library keep as static methods or as defaults."""
    for cls in [member for module in (glob, tempfile) for member in vars(module).values() if isinstance(member, type)]:
        for name, value in list(vars(cls).items()):
            if isinstance(value, staticmethod) and id(value.__func__) in _REPLACEMENTS:
                put(cls, name, _REPLACEMENTS[id(value.__func__)])
            elif isinstance(value, FunctionType) and value.__defaults__:
                undo.callback(setattr, value, "__defaults__", value.__defaults__)
                value.__defaults__ = tuple(_REPLACEMENTS.get(id(default), default) for default in value.__defaults__)


class FileOverlayPatcher:
    """Installs the file overlay for a whole check, and resets it between runs."""

    def __init__(self) -> None:
        self._overlay = FileSystemOverlay()
        self._folders: dict[str, None] = {}
        """Folders that are there when a run begins, since the code that made them will not do so again."""
        self._guard: SideEffectGuardForTests | None = None
        """Set once a run has changed files."""
        self._home = ""
        """The working directory with which the run has begun."""
        self._between_runs = ExitStack()

    @contextmanager
    def installed(self, open_before: Sequence[str] = ()) -> Iterator[None]:
        """Patches Python's file functions within the block. On Windows it patches nothing, and the guard refuses changes."""
        with diverted(open_before), replacing() as put, ExitStack() as undo, self._between_runs:
            if os.name == "posix":
                _replace_in_modules(put)
                _replace_in_classes(put, undo)
            try:
                yield
            finally:
                self.stop()
                self._overlay.clear()
                self._finalize_objects(generation=2)

    def start(
        self, recording: FaultInjectingRunRecorder, guard: SideEffectGuardForTests, ignore: Sequence[str], ignored: set[str]
    ) -> FileChangeRecorder:
        """Starts a run with an empty overlay over the user's files, and returns the tracker of its changes."""
        self.stop()
        self._overlay.clear()
        self._home = os.getcwd()
        self._guard = guard
        guard.made.clear()
        for folder in self._folders:
            self._overlay.make_folder(folder)
        changes = FileChangeRecorder(self._overlay, recording, guard, ignore, ignored)
        _CURRENT.operations = OverlayFileOps(self._overlay, changes, guard, self._folders)
        self._between_runs.close()
        return changes

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Surrounds an import, and keeps a change of the working directory that it makes, since no later run imports that
        module again."""
        before = os.getcwd()
        yield
        if os.getcwd() != before:
            self._home = os.getcwd()

    def end_process(self) -> None:
        """Releases file locks and resets the working directory, as the end of the user's process would."""
        if _CURRENT.operations is not None:
            _CURRENT.operations.locks.release()
            os.chdir(self._home)

    def stop(self) -> None:
        """Ends a run, so that the patched file functions use the real files again."""
        self.end_process()
        self._between_runs.enter_context(pausing_collector())
        operations, _CURRENT.operations = _CURRENT.operations, None
        if operations is not None and not self._overlay.is_empty:
            self._finalize_objects(generation=1)

    def _finalize_objects(self, generation: int) -> None:
        """Garbage-collects what a dead process has left open, such as a ``shelve``, and discards what those objects write as
        they close."""
        if (guard := self._guard) is not None:
            overlay = FileSystemOverlay()
            changes = FileChangeRecorder(overlay, FaultInjectingRunRecorder({}), guard, (), set())
            _CURRENT.operations = OverlayFileOps(overlay, changes, guard, {})
            try:
                gc.collect(generation)
            finally:
                _CURRENT.operations = None
                overlay.clear()


def flush_open_files() -> None:
    """Flushes the buffers of all open, seekable file objects that were opened by name."""
    for file in [instance for instance in gc.get_objects() if type(instance) in _BUFFERED]:
        with suppress(ValueError, OSError, AttributeError):  # it is closed, detached or full, or no file
            if not isinstance(file.name, int) and file.seekable():
                file.flush()


@contextmanager
def diverted(paths: Sequence[str]) -> Iterator[None]:
    """Within the block, the open files among ``paths`` write to copies."""
    with ExitStack() as undo:
        if files := _find_open_files(paths):
            flush_open_files()
            for file in files:
                undo.enter_context(_writing_to_copy(file))
            undo.callback(flush_open_files)
        yield


def _find_open_files(paths: Sequence[str]) -> list[io.FileIO]:
    """Returns the raw file objects that are open for writing at one of ``paths``. Leaves out logs, and files that were made
    from a descriptor, such as pytest's copies of the standard streams."""
    objects = gc.get_objects() if any(map(os.path.isabs, paths)) else []
    logs = [getattr(handler, "stream", None) for handler in objects if issubclass(type(handler), logging.StreamHandler)]
    raw_logs = [log.buffer.raw for log in logs if type(log) is io.TextIOWrapper and type(log.buffer) is io.BufferedWriter]
    writable = [file for file in objects if type(file) is io.FileIO and not file.closed and file.writable()]
    files = [file for file in writable if file not in raw_logs]
    return [file for file in files if not isinstance(file.name, int) and path_of(file.fileno()) in paths]


@contextmanager
def _writing_to_copy(file: io.FileIO) -> Iterator[None]:
    descriptor = file.fileno()
    is_inheritable = os.get_inheritable(descriptor)
    real = os.dup(descriptor)
    try:
        with _open_copy(file) as copy:
            copy.seek(file.tell())
            os.dup2(copy.fileno(), descriptor, is_inheritable)
        yield
    finally:
        if not file.closed:  # else its number may be another file's by now
            os.dup2(real, descriptor, is_inheritable)
        os.close(real)


def _open_copy(file: io.FileIO) -> io.FileIO:
    """Opens a temporary copy of ``file`` for writing. If the file is too large to copy, opens the real one read-only, so that
    writes fail."""
    path = path_of(file.fileno())
    size = os.fstat(file.fileno()).st_size
    if file.readable() and size > BYTES_MAX:
        return io.FileIO(path)
    with tempfile.NamedTemporaryFile(prefix="bothends-files-") as copy:
        if file.readable():
            shutil.copyfile(path, copy.name)
        else:
            copy.truncate(size)
        return io.FileIO(copy.name, "a+" if "a" in file.mode else "r+")
