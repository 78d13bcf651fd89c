"""The part of the seccomp sandbox that runs in the guarded process: it starts the supervisor, tells it what the Python guard
allows, and reads the refused system calls."""

from __future__ import annotations

import _socket
import contextlib
import ctypes
import faulthandler
import gc
import marshal
import os
import re
import signal
import socket
import stat
import sys
import tempfile
import threading
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from io import FileIO
from pathlib import Path
from typing import Any

from bothends.testing.guard import (
    RefusedSideEffect,
    SideEffectGuardForTests,
    SideEffectKind,
    SourceLocation,
    is_user_file,
    sqlite_file,
)
from bothends.testing.kernel import seccomp
from bothends.testing.patches import replacing

_ADVICE = (
    "only the kernel sandbox detected this action, so no stand-in could be used; move this action into a separate function or "
    "object, and wrap a stand-in for that in recorded(...)"
)
_TEMPORARY_FOLDERS = ("/tmp", "/var/tmp", "/usr/tmp")
"""Where C libraries keep temporary files, besides the folder of ``tempfile``."""
_SQLITE_ENDINGS = (b"-wal", b"-shm", b"", b"-journal")
"""The suffixes of an SQLite database's files. Even a read-only connection writes the first two."""
_KNOWN_THREADS = ("rdk:", "ZMQbg/", "grpc", "event_engine")
"""Name prefixes of the threads of the Kafka, ZeroMQ and gRPC clients. These threads reconnect on their own, and the Python
guard already sees a handler's calls to the clients."""
_DESCRIPTORS_MAX = 1_000
"""The most open descriptors that can be watched, since a seccomp filter is limited to 4,096 instructions."""
_PIPE_BYTES = 1 << 16
_NAMES_MAX = 2
_KEPT_MAX = 100
_PATH_MAX = 4096
_REFUSAL = re.compile(r"^refused (call|change|run) (\d+) ([0-9a-f]*)\n((?:(?!refused ).*\n)*)", re.MULTILINE)
_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)
Opened = tuple[int, str, bytes]
"""The inode behind a descriptor, what a write on it is (``call`` or ``change``), and the address or path."""
_STANDARD = 3
_LOGS = ("/dev/log", "/run/systemd/journal/")


@dataclass(frozen=True, slots=True)
class RefusedSyscall:
    """A system call that the sandbox has refused. ``stack`` starts with the innermost frame, and is empty for a native
    thread."""

    action: SideEffectKind
    text: str
    thread: int
    stack: tuple[SourceLocation, ...]

    @property
    def where(self) -> SourceLocation | None:
        return next((frame for frame in self.stack if is_user_file(frame.file)), None)

    @property
    def has_users_work(self) -> bool:
        return any(is_user_file(frame.file) or "/concurrent/futures/" in frame.file for frame in self.stack)

    def as_attempt(self, consumer: str = "", handler: SourceLocation | None = None) -> RefusedSideEffect:
        return RefusedSideEffect(self.action, self.text, _ADVICE, consumer, self.where or handler)


class SeccompGuard:
    """A seccomp sandbox that blocks the side effects that the Python guard cannot see, such as those of C libraries.

    It does nothing until ``start``. Its descriptors stay open, because closing them ends the supervisor process.
    """

    def __init__(self) -> None:
        self.reason = "rehearse=True enables the kernel sandbox"
        """Why the sandbox is not active. Empty if it is active."""
        self._supervisor = 0
        self._control: int | None = None
        self._refusals = -1
        self._report: Callable[[list[RefusedSideEffect]], None] = lambda _: None
        self._background: set[int] = set()
        """Threads that existed before the sandbox and are assumed to be unrelated to handlers. An unknown native thread is not
        included, since it may work for a handler."""
        self._late: list[RefusedSideEffect] = []
        self._repeated: list[RefusedSyscall] = []
        self._kept: list[RefusedSyscall] | None = None
        self._exemptions = threading.local()

    def start(
        self, pipe: tuple[int, int] | None = None, report: Callable[[list[RefusedSideEffect]], None] | None = None
    ) -> None:
        """Sandboxes this process for the rest of its life, or sets ``reason`` if that is impossible. Call it after the user's
        code is imported.

        ``pipe`` is a non-blocking pipe for the refusals. ``report`` is called with the list of refusals, which may be empty,
        after each handler and run.
        """
        if self._control is not None:
            return
        self._report = report or self._report
        try:
            seccomp.check_platform()
            self._install(pipe or os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC))
        except seccomp.SeccompUnavailable as error:
            self.reason = str(error)
        except OSError as error:
            self.reason = f"the kernel sandbox cannot start: {error}"

    def stop(self) -> None:
        """Stops the supervisor and waits for it. The process must exit next, since every filtered system call now fails."""
        if self._control is not None:
            os.close(self._control)
            os.waitpid(self._supervisor, 0)

    @contextmanager
    def beneath(self, guard: SideEffectGuardForTests) -> Iterator[None]:
        """Within the block, refuses the side effects that ``guard`` does not see, and records them in ``guard.attempts``."""
        if self._control is None:
            yield
            return
        guard.on_allowed = partial(self._allow, guard)
        guard.collect = partial(self._collect, guard)
        with replacing() as put:
            # the Python guard checks it through the audit hook
            put(_socket, "getaddrinfo", self.exempting(_socket.getaddrinfo))
            for name in ("gethostbyname", "gethostbyname_ex", "gethostbyaddr"):
                put(socket, name, self._exempting_own_name(getattr(socket, name)))
            self._send("begin")
            try:
                yield
            finally:
                self._send("end")
                self._late = self._collect(guard)

    def _install(self, pipe: tuple[int, int]) -> None:
        descriptors = unseen_descriptors()
        if len(descriptors) > _DESCRIPTORS_MAX:
            reason = f"the kernel sandbox supports at most {_DESCRIPTORS_MAX} open connections and files"
            raise seccomp.SeccompUnavailable(reason)
        token = ctypes.create_string_buffer(os.urandom(16))
        setup = {
            "process": os.getpid(),
            "thread": threading.get_native_id(),
            "token": (ctypes.addressof(token), token.raw),
            "calls": seccomp.calls(),
            "tgkill": seccomp.tgkill_number(),
            "descriptors": descriptors,
            "temporary_folders": {
                os.fsencode(os.path.realpath(folder)) for folder in (tempfile.gettempdir(), *_TEMPORARY_FOLDERS)
            },
        }
        control, supervisor_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with control:
            with supervisor_end:
                self._supervisor = _start_supervisor(supervisor_end, pipe[1])
            control.setblocking(True)  # whatever the user's default timeout
            control.send(marshal.dumps(setup))
            if (answer := control.recv(_PIPE_BYTES).decode()) != "ready":
                raise seccomp.SeccompUnavailable(
                    f"the kernel sandbox cannot read this process: {answer or 'its supervisor has ended'}"
                )
            listener = seccomp.install(list(descriptors), control.fileno())
            try:
                socket.send_fds(control, [b"."], [listener])
            finally:
                # If the supervisor is killed, suspended calls then fail instead of waiting for ever.
                os.close(listener)
            self._control = control.detach()
        faulthandler.register(signal.SIGURG, pipe[1], all_threads=False)
        self._refusals = pipe[0]
        self._background = set(_background_threads()) - {threading.get_native_id()}
        self.reason = ""

    def _send(self, verb: str, values: list[bytes] | None = None) -> None:
        if self._control is None:
            return
        try:
            os.write(self._control, marshal.dumps((verb, threading.get_native_id(), values or [])))
        except ConnectionError as error:
            raise RuntimeError("the supervisor of the kernel sandbox was killed, so this check has no result") from error

    # What is allowed

    def _allow(self, guard: SideEffectGuardForTests, event: str, paths: tuple[object, ...]) -> None:
        """Tells the supervisor to allow the paths of an audit event that the Python guard has allowed."""
        encoded_paths = [
            os.fsencode(path)[:_PATH_MAX] for path in paths[:_NAMES_MAX] if isinstance(path, str | bytes | os.PathLike)
        ]
        if not encoded_paths:
            return
        if event.startswith("tempfile."):
            if guard.is_temporary(os.fsdecode(path := os.path.realpath(encoded_paths[0]))):
                self._send("own", [path])
        elif event != "sqlite3.connect":
            self._send("seen", encoded_paths)
        elif b"mode=memory" not in encoded_paths[0]:
            file = sqlite_file(os.fsdecode(encoded_paths[0]))
            if file in ("", ":memory:"):
                return
            path = os.fsencode(os.path.realpath(file))
            self._send("own", [path + ending for ending in _SQLITE_ENDINGS[: 2 if b"mode=ro" in encoded_paths[0] else None]])

    @contextmanager
    def exempt(self) -> Iterator[None]:
        """Exempts the current thread from the sandbox within the block, for example to connect to the scratch database."""
        if getattr(self._exemptions, "is_exempt", False):
            yield
            return
        self._exemptions.is_exempt = True
        self._send("exempt")
        try:
            yield
        finally:
            self._exemptions.is_exempt = False
            self._send("restrict")

    def exempting[T](self, function: Callable[..., T]) -> Callable[..., T]:
        def call(*arguments: object, **options: object) -> T:
            with self.exempt():
                return function(*arguments, **options)

        return call

    @types.coroutine
    def exempt_steps[T](self, steps: Coroutine[Any, Any, T] | Generator[Any, Any, T]) -> Generator[Any, Any, T]:
        """Exempts a coroutine or generator from the sandbox while it runs, but not what its thread does while it is
        suspended."""
        resume: Callable[[Any], Any] = steps.send
        value: object = None
        while True:
            try:
                with self.exempt():
                    asked = resume(value)
            except StopIteration as stop:
                result: T = stop.value
                return result
            try:
                resume, value = steps.send, (yield asked)
            except BaseException as error:
                resume, value = steps.throw, error

    def _exempting_own_name[T](self, look_up: Callable[[str], T]) -> Callable[[str], T]:
        """Wraps a DNS lookup function so that looking up this machine's own name is allowed. Every email needs that name for
        its ``Message-ID``."""
        return lambda name: (self.exempting(look_up) if name == socket.gethostname() else look_up)(name)

    # What is refused

    @contextmanager
    def passing_on(self) -> Iterator[None]:
        """Keeps the refusals from this block and reports them again to the next guard. A client that was refused in a trial run
        may not try again, so the next run would otherwise miss it."""
        self._kept = []
        try:
            yield
        finally:
            self._repeated, self._kept = self._kept, None

    def _collect(self, guard: SideEffectGuardForTests) -> list[RefusedSideEffect]:
        attempts = []
        refusals, self._repeated = [*self._repeated, *read_refusals(self._refusals)], []
        if self._kept is not None:
            self._kept += refusals[: _KEPT_MAX - len(self._kept)]
        for refusal in refusals:
            if self._is_unrelated(refusal):
                guard.note_unrelated(refusal.text)
            else:
                guard.note(refusal.action, refusal.text, _ADVICE, refusal.where)
                attempts.append(refusal.as_attempt(*guard.handling()))
        self._report(attempts)
        return attempts

    def take_late(self) -> list[RefusedSideEffect]:
        """Returns the refusals since the last run ended, for example from finalizers of objects that the runs left behind."""
        refusals = read_refusals(self._refusals) if self._control is not None else []
        late, self._late = self._late, []
        return late + [refusal.as_attempt() for refusal in refusals if not self._is_unrelated(refusal)]

    def _is_unrelated(self, refusal: RefusedSyscall) -> bool:
        return refusal.thread in self._background and not refusal.has_users_work


KERNEL = SeccompGuard()
"""The only instance, since a process can install only one seccomp filter with a supervisor."""


def _start_supervisor(rules: socket.socket, refusals: int) -> int:
    """Starts the supervisor process and returns its id. Uses ``posix_spawn``, which does not run the fork handlers of
    libraries."""
    rules.setblocking(True)
    command = [sys.executable, "-I", "-S", str(Path(__file__).with_name("supervisor.py"))]
    streams = [(os.POSIX_SPAWN_DUP2, rules.fileno(), 0), (os.POSIX_SPAWN_DUP2, refusals, 1)]
    supervisor = os.posix_spawn(sys.executable, command, os.environ, file_actions=streams, setpgroup=0)
    seccomp.let_read(supervisor)
    return supervisor


def _background_threads() -> Iterator[int]:
    yield from filter(None, (thread.native_id for thread in threading.enumerate()))
    for task in Path("/proc/self/task").iterdir():
        with suppress(OSError):  # it has ended
            if (task / "comm").read_text(errors="replace").startswith(_KNOWN_THREADS):
                yield int(task.name)


def read_refusals(pipe: int) -> list[RefusedSyscall]:
    """Reads and parses the refusals that the supervisor has written to ``pipe``, without blocking."""
    try:
        text = os.read(pipe, _PIPE_BYTES).decode("ascii", "replace")
    except BlockingIOError:
        return []
    return [_parse(*groups) for groups in _REFUSAL.findall(text)]


def _parse(verb: str, thread: str, hexadecimal: str, stack: str) -> RefusedSyscall:
    place = bytes.fromhex(hexadecimal).decode(errors="replace")
    if verb == "run":
        text = f"another process ({place})" if place else "another process"
    elif verb == "change":
        text = f"a change of the file {place}" if place else "a change of a file"
    elif place.endswith(":53"):
        text = f"a name lookup at {place}"
    else:
        text = f"a call to {place}" if place else "a call to another system"
    frames = (SourceLocation(_unescape(file), int(line), _unescape(function)) for file, line, function in _FRAME.findall(stack))
    return RefusedSyscall(SideEffectKind.CALL if verb == "call" else SideEffectKind.WRITE, text, int(thread), tuple(frames))


def _unescape(text: str) -> str:
    """Undoes the escapes of ``faulthandler``, which writes only ASCII."""
    return re.sub(
        r"\\(?:x([0-9a-f]{2})|u([0-9a-f]{4})|U(000[0-9a-f]{5}))", lambda match: chr(int("".join(match.groups("")), 16)), text
    ).strip()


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
