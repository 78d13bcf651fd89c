"""The process that allows or refuses the system calls that the seccomp filter suspends. It ends with its parent, the guarded
process.

A thread would not work, since the suspended call may hold the GIL. This file runs as a script without ``site``, so it imports
nothing from bothends. It only protects against accidents: a program that changes a call's arguments while they are read gets
past it.

The guarded process sends rules on standard input, always before the calls that they apply to. Each refusal is a line on
standard output. SIGURG then makes the refused thread write its stack into the same pipe.
"""

import contextlib
import ctypes
import errno
import fcntl
import marshal
import os
import select
import signal
import socket
import struct
import sys
from typing import Any, NamedTuple

_Paths = tuple[tuple[int | None, int], ...]

# <linux/seccomp.h>
_RECEIVE = 0xC0502100
_SEND = 0xC0182101
_IS_VALID = 0x80082102
_ADD_DESCRIPTOR = 0x40182103
_AT_THIS_NUMBER = 1
_SET_FLAGS = 0x40082104
_SYNC_WAKE_UP = 1
_CONTINUE = 1
_NOTIFICATION = struct.Struct("QIIiIQ6Q")
_DESCRIPTOR = struct.Struct("QIIII")
_RESPONSE = struct.Struct("QqiI")

_AT_FDCWD = -100
_PATH_MAX = 4096
_ADDRESS_MAX = 128
_SHOWN_MAX = 1000
"""The most bytes of a path that a refusal includes. This keeps the line below ``PIPE_BUF``, so it is written atomically."""
_MESSAGE_MAX = 1 << 16
_NO_FILES = (b"/dev/", b"/proc/")
_HARMLESS_SOCKETS = (b"/dev/log", b"/run/systemd/journal/", b"/run/systemd/userdb/", b"/var/lib/sss/pipes/nss")
"""Sockets that may be used: those of system logs and of daemons that look up user accounts."""
_NAME_CACHE = b"/var/run/nscd/socket"
"""The name service cache's socket. The C library tries it before each lookup and works without it, so it is refused but not
reported."""


class _SyscallDenial(NamedTuple):
    """The supervisor's decision to refuse a system call, with the details to report."""

    verb: str
    """``call``, ``change`` or ``run``."""
    place: bytes = b""
    """The address or path, if it can be read."""
    connection: int | None = None
    """The call's descriptor, if it is a connection that was opened before the check."""


class _SyscallSuspendedThread:
    """A thread that is suspended in a system call. Its methods read the call's arguments from the thread's memory, and raise
    OSError if that fails."""

    def __init__(self, tid: int, arguments: list[int]) -> None:
        self.tid = tid
        self.arguments = arguments

    def read(self, address: int, size: int) -> bytes:
        memory = os.open(f"/proc/{self.tid}/mem", os.O_RDONLY)
        try:
            return os.pread(memory, size, address & (1 << 56) - 1)  # aarch64 may keep a tag in the top byte
        finally:
            os.close(memory)

    def integer(self, position: int) -> int:
        return ctypes.c_int(self.arguments[position]).value

    def text(self, position: int) -> bytes:
        address = self.arguments[position]
        return self.read(address, _PATH_MAX).partition(b"\0")[0] if address else b""

    def absolute(self, path: bytes, folder_position: int | None = None) -> bytes:
        if path.startswith(b"/"):
            return path
        folder = _AT_FDCWD if folder_position is None else self.integer(folder_position)
        link = f"/proc/{self.tid}/cwd" if folder == _AT_FDCWD else f"/proc/{self.tid}/fd/{folder}"
        return os.path.join(os.readlink(link.encode()), path)

    def destination(self, kind: str) -> bytes:
        """Returns the call's ``struct sockaddr``. It is empty for a call on a connected socket."""
        if kind == "message":
            address, size = struct.unpack("PI", self.read(self.arguments[1], struct.calcsize("PI")))
        elif kind == "write":
            return b""
        else:
            address, size = self.arguments[1:3] if kind == "connect" else self.arguments[4:6]
        return self.read(address, min(size & 0xFFFFFFFF, _ADDRESS_MAX)) if address else b""


class _SyscallPolicy:
    """Decides which system calls to allow. Once the first check has started, network sends stay blocked even between checks,
    since a library may retry a send or flush at exit."""

    def __init__(self, descriptors: dict[int, tuple[int, str, bytes]], temporary_folders: set[bytes], main_thread: int) -> None:
        self._descriptors = descriptors
        """The descriptors that were open before the check, each with its inode and the verb and target to report for a
        write."""
        self.dead_inode = 0
        """The inode of the dead socket that replaces a refused connection."""
        self._temporary_folders = temporary_folders
        self._between_checks: int | None = main_thread
        """The id of the thread that runs the checks, or None during a check. Between checks, files such as reports may be
        written."""
        self._importing: int | None = main_thread
        """The id of the main thread until the first check starts. It is unrestricted, since it may still be importing
        modules."""
        self._exempt: set[int] = set()
        self._own: set[bytes] = set()
        """Files and directories that the check itself created or owns, and that may be written."""
        self._seen: dict[int, list[bytes]] = {}
        """For each thread, the paths that the Python guard allowed most recently, exactly as they were passed."""

    def take(self, verb: str, tid: int, values: list[bytes]) -> None:
        match verb:
            case "begin":
                self._between_checks = self._importing = None
            case "end":
                self._between_checks = tid
            case "exempt":
                self._exempt.add(tid)
            case "restrict":
                self._exempt.discard(tid)
            case "own":
                self._own.update(values)
            case "seen":
                self._seen[tid] = values

    def refusal(self, thread: _SyscallSuspendedThread, kind: str, paths: _Paths) -> _SyscallDenial | None:
        if thread.tid in self._exempt or thread.tid == self._importing or (paths and self._between_checks):
            return None
        verb = "run" if kind == "run" else "change" if paths else "call"
        try:
            if kind == "run":
                return _SyscallDenial(verb, thread.text(paths[0][1]))
            if paths:
                return next(filter(None, (self._of_path(thread, kind, *path) for path in paths)), None)
            if destination := thread.destination(kind):
                return _of_destination(thread, destination)
        except OSError:
            return _SyscallDenial(verb)
        return self._of_descriptor(thread)

    def _of_descriptor(self, thread: _SyscallSuspendedThread) -> _SyscallDenial | None:
        if (known := self._descriptors.get(descriptor := thread.integer(0))) is None:
            return None
        inode, verb, place = known
        if verb == "change" and thread.tid == self._between_checks:
            return None
        with contextlib.suppress(OSError):  # it is closed
            if os.stat(f"/proc/{thread.tid}/fd/{descriptor}").st_ino in (inode, self.dead_inode):
                return _SyscallDenial(verb, place, descriptor if verb == "call" else None)
        return None

    def _of_path(
        self, thread: _SyscallSuspendedThread, kind: str, folder_position: int | None, position: int
    ) -> _SyscallDenial | None:
        raw_path = thread.text(position)
        if not raw_path or raw_path in self._seen.get(thread.tid, ()):
            return None
        path = thread.absolute(raw_path, folder_position)
        if path in self._own or os.path.normpath(path).startswith(_NO_FILES):
            return None
        path = os.path.realpath(path)
        if self._is_own(path) or (kind in ("open", "mkdir") and os.path.isdir(path)):  # O_TMPFILE, or `mkdir -p`
            return None
        is_new = kind == "mkdir" or (kind == "open" and thread.arguments[position + 1] & os.O_EXCL)
        if is_new and os.path.dirname(path) in self._temporary_folders and not os.path.lexists(path):  # mkstemp, mkdtemp
            self._own.add(path)
            return None
        return _SyscallDenial("change", path)

    def _is_own(self, path: bytes) -> bool:
        while path and path not in self._own:
            path = path.rpartition(b"/")[0]
        return bool(path)


def _of_destination(thread: _SyscallSuspendedThread, destination: bytes) -> _SyscallDenial | None:
    family = int.from_bytes(destination[:2], sys.byteorder)
    port = int.from_bytes(destination[2:4], "big")
    if family in (socket.AF_UNSPEC, socket.AF_NETLINK):
        return None
    if family == socket.AF_INET and len(destination) >= 8:
        return _SyscallDenial("call", f"{socket.inet_ntop(family, destination[4:8])}:{port}".encode())
    if family == socket.AF_INET6 and len(destination) >= 24:
        return _SyscallDenial("call", f"[{socket.inet_ntop(family, destination[8:24])}]:{port}".encode())
    if family != socket.AF_UNIX:
        return _SyscallDenial("call")
    if not (path := destination[2:].partition(b"\0")[0]):
        return _SyscallDenial("call", b"@" + destination[2:].strip(b"\0"))
    return None if path.startswith(_HARMLESS_SOCKETS) else _SyscallDenial("call", thread.absolute(path))


class _SeccompSupervisor:
    """The supervisor's main loop: receives suspended system calls from the kernel, and allows or refuses each by the rules."""

    def __init__(self, control: socket.socket, listener: int, setup: dict[str, Any]) -> None:
        self._control = control
        self._listener = listener
        self._calls: dict[int, tuple[str, _Paths]] = setup["calls"]
        self._rules = _SyscallPolicy(setup["descriptors"], setup["temporary_folders"], setup["thread"])
        self._process: int = setup["process"]
        self._tgkill: int = setup["tgkill"]
        self._dead, peer = socket.socketpair()
        peer.close()
        self._rules.dead_inode = os.fstat(self._dead.fileno()).st_ino
        self._libc = ctypes.CDLL(None)
        self._interrupted: set[int] = set()
        """Threads whose refused call was interrupted by the SIGURG signal, as happens before Linux 5.19. They repeat the call,
        which must not be reported twice."""

    def serve(self) -> None:
        with contextlib.suppress(OSError):  # since Linux 6.6: both processes stay on one core
            fcntl.ioctl(self._listener, _SET_FLAGS, _SYNC_WAKE_UP)
        self._control.setblocking(False)
        waiting = select.poll()
        waiting.register(self._control, select.POLLIN)
        waiting.register(self._listener, select.POLLIN)
        while True:
            is_held = dict(waiting.poll()).get(self._listener, 0) & select.POLLIN
            notification = self._receive() if is_held else None
            if not self._take_rules():
                return
            if notification is not None:
                self._answer(notification)

    def _receive(self) -> bytearray | None:
        notification = bytearray(_NOTIFICATION.size)
        return notification if self._ask_kernel(_RECEIVE, notification) else None

    def _take_rules(self) -> bool:
        """Applies the rule messages that the guarded process has sent. Returns False if that process has ended."""
        try:
            while message := self._control.recv(_MESSAGE_MAX):
                self._rules.take(*marshal.loads(message))
        except BlockingIOError:
            return True
        return False

    def _answer(self, notification: bytearray) -> None:
        identity, tid, _, number, _, _, *arguments = _NOTIFICATION.unpack(notification)
        refusal = self._rules.refusal(_SyscallSuspendedThread(tid, arguments), *self._calls[number])
        if refusal is None:
            self._ask_kernel(_SEND, bytearray(_RESPONSE.pack(identity, 0, 0, _CONTINUE)))
            return
        # The thread is no longer suspended, so the memory that was read may have changed.
        if not self._ask_kernel(_IS_VALID, notification):
            return
        if refusal.connection is not None:
            self._cut(identity, refusal.connection)
        if tid not in self._interrupted and refusal.place != _NAME_CACHE:
            self._report(tid, refusal)
        self._interrupted.add(tid)
        if self._ask_kernel(_SEND, bytearray(_RESPONSE.pack(identity, 0, -errno.EACCES, 0))):
            self._interrupted.discard(tid)

    def _cut(self, identity: int, connection: int) -> None:
        """Replaces the descriptor ``connection`` in the guarded process with a closed socket, since a client such as libpq
        waits for a response even if its write failed. Other processes keep their copy of the connection."""
        request = _DESCRIPTOR.pack(identity, _AT_THIS_NUMBER, self._dead.fileno(), connection, os.O_CLOEXEC)
        with contextlib.suppress(OSError):  # the call is no longer held, or Linux is older than 5.9
            fcntl.ioctl(self._listener, _ADD_DESCRIPTOR, bytearray(request))

    def _report(self, tid: int, refusal: _SyscallDenial) -> None:
        with contextlib.suppress(BlockingIOError):  # the pipe is full of refusals
            os.write(1, f"\nrefused {refusal.verb} {tid} {refusal.place[:_SHOWN_MAX].hex()}\n".encode())
        self._libc.syscall(*map(ctypes.c_long, (self._tgkill, self._process, tid, signal.SIGURG)))

    def _ask_kernel(self, request: int, buffer: bytearray) -> bool:
        """Sends an ioctl to the seccomp listener. Returns False if the system call is no longer suspended, because a signal has
        arrived or its thread has ended."""
        try:
            fcntl.ioctl(self._listener, request, buffer)
        except FileNotFoundError, InterruptedError:
            return False
        return True


def main() -> None:
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # Keep running: the guarded process needs its system calls answered to drop its scratch database.
        signal.signal(ending, signal.SIG_IGN)
    with socket.socket(fileno=0) as control, contextlib.suppress(ConnectionError):  # the guarded process has ended
        if not (message := control.recv(_MESSAGE_MAX << 4)):
            return
        setup = marshal.loads(message)
        address, token = setup["token"]
        try:
            control.send(
                b"ready"
                if _SyscallSuspendedThread(setup["process"], []).read(address, len(token)) == token
                else b"/proc is foreign"
            )
        except OSError as error:
            control.send(str(error).encode())
        for listener in socket.recv_fds(control, 1, 1)[1]:
            _SeccompSupervisor(control, listener, setup).serve()


if __name__ == "__main__":
    main()
