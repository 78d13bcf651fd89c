"""Finds the connections and files that were open before the check, and whose writes the Python guard would not see."""

from __future__ import annotations

import contextlib
import gc
import os
import socket
import stat
from io import FileIO

Opened = tuple[int, str, bytes]
"""The inode behind a descriptor, what a write on it is (``call`` or ``change``), and the address or path."""
_STANDARD = 3
_LOGS = ("/dev/log", "/run/systemd/journal/")


def unseen_descriptors() -> dict[int, Opened]:
    """Returns the open connections and writable files whose writes the Python guard cannot see, by descriptor.

    Python's own file objects and network sockets are left out, since logging and debuggers use them. So are duplicates of the
    standard streams.
    """
    descriptors = {}
    streams = set()
    for descriptor in sorted(map(int, os.listdir("/proc/self/fd"))):
        with contextlib.suppress(OSError):  # it is closed again, or not connected
            if descriptor < _STANDARD:
                streams.add(os.fstat(descriptor).st_ino)
            elif (opened := _describe(descriptor)) is not None and opened[0] not in streams:
                descriptors[descriptor] = opened
    for candidate in gc.get_objects() if descriptors else ():
        is_file = type(candidate) is FileIO and not candidate.closed
        if is_file or (
            issubclass(type(candidate), socket.socket) and candidate.fileno() >= 0 and candidate.family != socket.AF_UNIX
        ):
            descriptors.pop(candidate.fileno(), None)
    return descriptors


def _describe(descriptor: int) -> Opened | None:
    status = os.fstat(descriptor)
    if stat.S_ISSOCK(status.st_mode):
        peer = _peer(descriptor)
        return (status.st_ino, "call", os.fsencode(peer)) if peer and not peer.startswith(_LOGS) else None
    link = f"/proc/self/fd/{descriptor}"
    if stat.S_ISREG(status.st_mode) and status.st_nlink and os.lstat(link).st_mode & stat.S_IWUSR:
        return status.st_ino, "change", os.fsencode(os.readlink(link))
    return None


def _peer(descriptor: int) -> str:
    """Returns the peer address of a socket. It is empty for one end of a socket pair."""
    default_s = socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)  # else the copy would make the original non-blocking
    try:
        with socket.socket(fileno=os.dup(descriptor)) as copy:
            peer = copy.getpeername()
            if copy.family == socket.AF_UNIX:
                return os.fsdecode(peer).replace("\0", "@")
            return {socket.AF_INET: "{}:{}", socket.AF_INET6: "[{}]:{}"}.get(copy.family, "").format(*peer)
    finally:
        socket.setdefaulttimeout(default_s)
