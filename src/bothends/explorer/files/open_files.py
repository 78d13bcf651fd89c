"""Redirects file objects that were open for writing before the check to copies, since their writes bypass the overlay."""

from __future__ import annotations

import gc
import io
import logging
import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from bothends.explorer.files.overlay import BYTES_MAX
from bothends.testing.open_descriptors import path_of

_BUFFERED = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)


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
    files = [
        file for file in objects if type(file) is io.FileIO and not file.closed and file.writable() and file not in raw_logs
    ]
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
