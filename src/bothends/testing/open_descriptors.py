"""Lists the writable files and the connections that this process has open. The crash explorer cannot see changes made
through them."""

import contextlib
import gc
import logging
import os
import socket
import stat
import sys
from collections.abc import Iterator
from io import FileIO

try:
    import fcntl
except ImportError:
    _WINDOWS = True
else:
    _WINDOWS = False


_SQLITE = b"SQLite format 3\0"
_STANDARD = 3
"""Lower file descriptors are standard input, output and error."""


def open_now() -> list[str]:
    """Returns the paths of files that are open for writing, without log files, and the addresses of connected servers
    (``10.0.0.7:5432``). Empty on Windows."""
    if _WINDOWS or not _places():
        return []
    gc.collect()  # closes those that no code can reach any more
    return _places()


def _places() -> list[str]:
    files = {file.fileno() for file in gc.get_objects() if type(file) is FileIO and not file.closed}
    places = {place for fd in map(int, os.listdir("/dev/fd")) if fd >= _STANDARD for place in _place(fd, files)}
    return sorted(places - set(_log_files()))


def _place(fd: int, files: set[int]) -> Iterator[str]:
    """Yields the path or peer address behind a file descriptor, if it is a writable file or a network connection.

    ``files`` are the descriptors of Python's file objects. Any other file only counts if it is an SQLite database, since
    pytest, for example, keeps the terminal's output open while it captures.
    """
    with contextlib.suppress(OSError):  # already closed again, or not connected
        mode = os.fstat(fd).st_mode
        if stat.S_ISSOCK(mode):
            with socket.socket(fileno=os.dup(fd)) as copy:
                if copy.family in (socket.AF_INET, socket.AF_INET6):
                    yield "{}:{}".format(*copy.getpeername()[:2])
        elif stat.S_ISREG(mode) and fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY:
            path = path_of(fd)
            if os.path.exists(path) and (fd in files or os.pread(fd, len(_SQLITE), 0) == _SQLITE):  # not deleted
                yield path


def path_of(fd: int) -> str:
    """Returns the path of an open file or folder."""
    if sys.platform == "darwin":
        return os.fsdecode(fcntl.fcntl(fd, fcntl.F_GETPATH, bytes(1024)).rstrip(b"\0"))
    return os.readlink(f"/proc/self/fd/{fd}")


def _log_files() -> Iterator[str]:
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        for handler in getattr(logger, "handlers", ()):
            if isinstance(handler, logging.FileHandler):
                yield os.path.realpath(handler.baseFilename)
