"""The guarded process's side of the kernel's guard: starts it, tells it what Python's guard allows, and reads its refusals."""

from __future__ import annotations

import _socket
import ctypes
import faulthandler
import marshal
import os
import re
import signal
import socket
import sys
import tempfile
import threading
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from bothends.testing.guard import Action, Attempt, OutsideGuard, Where, is_users, sqlite_file
from bothends.testing.kernel import seccomp
from bothends.testing.kernel.descriptors import unseen_descriptors
from bothends.testing.patches import replacing

__all__ = ["KERNEL", "KernelGuard", "Refusal", "read_refusals"]

T = TypeVar("T")

_ADVICE = (
    "only the kernel saw this, so nothing could stand in; put it into a function or an object of its own, and recorded(...) "
    "around a stand-in for that"
)
_TEMPORARY_FOLDERS = ("/tmp", "/var/tmp", "/usr/tmp")
"""Where C libraries keep temporary files, besides the folder of ``tempfile``."""
_SQLITE_ENDINGS = (b"-wal", b"-shm", b"", b"-journal")
"""The files of an SQLite database. A reader writes the first two."""
_KNOWN_THREADS = ("rdk:", "ZMQbg/", "grpc", "event_engine")
"""Threads of Kafka's, ZeroMQ's and gRPC's clients. They reconnect by themselves, and Python's guard sees a handler's calls."""
_DESCRIPTORS_MAX = 1_000
"""A filter has 4,096 instructions at most."""
_PIPE_BYTES = 1 << 16
_NAMES_MAX = 2
_KEPT_MAX = 100
_PATH_MAX = 4096
_REFUSAL = re.compile(r"^refused (call|change|run) (\d+) ([0-9a-f]*)\n((?:(?!refused ).*\n)*)", re.MULTILINE)
_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Refusal:
    """A system call that the kernel has refused. ``stack`` begins with the innermost line, and is empty for a thread of C."""

    action: Action
    text: str
    thread: int
    stack: tuple[Where, ...]

    @property
    def where(self) -> Where | None:
        return next((frame for frame in self.stack if is_users(frame.file)), None)

    @property
    def has_users_work(self) -> bool:
        return any(is_users(frame.file) or "/concurrent/futures/" in frame.file for frame in self.stack)

    def as_attempt(self, consumer: str = "", handler: Where | None = None) -> Attempt:
        return Attempt(self.action, self.text, _ADVICE, consumer, self.where or handler)


class KernelGuard:
    """Does nothing until ``start``. Its descriptors are never closed: the supervisor ends when they are."""

    def __init__(self) -> None:
        self.reason = "rehearse=True adds the kernel's guard"
        """Why it is not in force. Empty if it is."""
        self._supervisor = 0
        self._control: int | None = None
        self._refusals = -1
        self._report: Callable[[list[Attempt]], None] = lambda _: None
        self._background: set[int] = set()
        """Older threads that are taken to work for themselves. An unknown thread of C may work for a handler."""
        self._late: list[Attempt] = []
        self._repeated: list[Refusal] = []
        self._kept: list[Refusal] | None = None
        self._exemptions = threading.local()

    def start(self, pipe: tuple[int, int] | None = None, report: Callable[[list[Attempt]], None] | None = None) -> None:
        """Guards this process for the rest of its life, or sets ``reason``. Call it after the user's code is imported.

        ``pipe`` is a non-blocking pipe for the refusals. ``report`` gets them, or none, after each handler and run.
        """
        if self._control is not None:
            return
        self._report = report or self._report
        try:
            seccomp.check_platform()
            self._install(pipe or os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC))
        except seccomp.Unavailable as error:
            self.reason = str(error)
        except OSError as error:
            self.reason = f"the kernel's guard cannot start: {error}"

    def stop(self) -> None:
        """Ends the supervisor and waits for it. The process must exit next, since all calls that the filter holds now fail."""
        if self._control is not None:
            os.close(self._control)
            os.waitpid(self._supervisor, 0)

    @contextmanager
    def beneath(self, guard: OutsideGuard) -> Iterator[None]:
        """Refuses within the block what ``guard`` does not see, and notes that as its attempts."""
        if self._control is None:
            yield
            return
        guard.on_allowed = partial(self._allow, guard)
        guard.collect = partial(self._collect, guard)
        with replacing() as put:
            put(_socket, "getaddrinfo", self.exempting(_socket.getaddrinfo))  # Python's guard hears it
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
            raise seccomp.Unavailable(f"the kernel's guard watches at most {_DESCRIPTORS_MAX} open connections and files")
        token = ctypes.create_string_buffer(os.urandom(16))
        setup = {
            "process": os.getpid(),
            "thread": threading.get_native_id(),
            "token": (ctypes.addressof(token), token.raw),
            "calls": seccomp.calls(),
            "tgkill": seccomp.tgkill_number(),
            "descriptors": descriptors,
            "temporary_folders": {os.fsencode(os.path.realpath(one)) for one in (tempfile.gettempdir(), *_TEMPORARY_FOLDERS)},
        }
        control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with control:
            with theirs:
                self._supervisor = _start_supervisor(theirs, pipe[1])
            control.setblocking(True)  # whatever the user's default timeout
            control.send(marshal.dumps(setup))
            if (answer := control.recv(_PIPE_BYTES).decode()) != "ready":
                raise seccomp.Unavailable(
                    f"the kernel's guard cannot read this process: {answer or 'its supervisor has ended'}"
                )
            listener = seccomp.install(list(descriptors), control.fileno())
            try:
                socket.send_fds(control, [b"."], [listener])
            finally:
                os.close(listener)  # so that held calls fail if the supervisor is killed, and do not wait for ever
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
            raise RuntimeError("the supervisor of the kernel's guard was killed, so this check has no result") from error

    # What is allowed

    def _allow(self, guard: OutsideGuard, event: str, paths: tuple[object, ...]) -> None:
        """Passes on the paths of an audit event that Python's guard has allowed."""
        given = [os.fsencode(path)[:_PATH_MAX] for path in paths[:_NAMES_MAX] if isinstance(path, str | bytes | os.PathLike)]
        if not given:
            return
        if event.startswith("tempfile."):
            if guard.is_temporary(os.fsdecode(path := os.path.realpath(given[0]))):
                self._send("own", [path])
        elif event != "sqlite3.connect":
            self._send("seen", given)
        elif b"mode=memory" not in given[0] and (file := sqlite_file(os.fsdecode(given[0]))) not in ("", ":memory:"):
            path = os.fsencode(os.path.realpath(file))
            self._send("own", [path + ending for ending in _SQLITE_ENDINGS[: 2 if b"mode=ro" in given[0] else None]])

    @contextmanager
    def exempt(self) -> Iterator[None]:
        """Allows this thread everything within the block, such as a connection to the scratch database."""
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

    def exempting(self, function: Callable[..., T]) -> Callable[..., T]:
        def call(*arguments: object, **options: object) -> T:
            with self.exempt():
                return function(*arguments, **options)

        return call

    @types.coroutine
    def exempt_steps(self, steps: Coroutine[Any, Any, T] | Generator[Any, Any, T]) -> Generator[Any, Any, T]:
        """Exempts a coroutine or a generator while it runs, and not what its thread does in between."""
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

    def _exempting_own_name(self, look_up: Callable[[str], T]) -> Callable[[str], T]:
        """Every mail has the machine's full name in its ``Message-ID``."""
        return lambda name: (self.exempting(look_up) if name == socket.gethostname() else look_up)(name)

    # What is refused

    @contextmanager
    def passing_on(self) -> Iterator[None]:
        """Gives the block's refusals to the next guard too. A client that was refused in a trial run may not try again."""
        self._kept = []
        try:
            yield
        finally:
            self._repeated, self._kept = self._kept, None

    def _collect(self, guard: OutsideGuard) -> list[Attempt]:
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

    def take_late(self) -> list[Attempt]:
        """Returns what was refused since the last run, as in finalizers of what the runs have left."""
        refusals = read_refusals(self._refusals) if self._control is not None else []
        late, self._late = self._late, []
        return late + [refusal.as_attempt() for refusal in refusals if not self._is_unrelated(refusal)]

    def _is_unrelated(self, refusal: Refusal) -> bool:
        return refusal.thread in self._background and not refusal.has_users_work


KERNEL = KernelGuard()
"""There is one, since a process can have only one such filter."""


def _start_supervisor(rules: socket.socket, refusals: int) -> int:
    """Returns its process id. ``posix_spawn`` runs no fork handlers of libraries."""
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


def read_refusals(pipe: int) -> list[Refusal]:
    """Takes the refusals that wait in the pipe."""
    try:
        text = os.read(pipe, _PIPE_BYTES).decode("ascii", "replace")
    except BlockingIOError:
        return []
    return [_parse(*found) for found in _REFUSAL.findall(text)]


def _parse(verb: str, thread: str, hexadecimal: str, stack: str) -> Refusal:
    place = bytes.fromhex(hexadecimal).decode(errors="replace")
    if verb == "run":
        text = f"another process ({place})" if place else "another process"
    elif verb == "change":
        text = f"a change of the file {place}" if place else "a change of a file"
    elif place.endswith(":53"):
        text = f"a name lookup at {place}"
    else:
        text = f"a call to {place}" if place else "a call to another system"
    frames = (Where(_unescape(file), int(line), _unescape(function)) for file, line, function in _FRAME.findall(stack))
    return Refusal(Action.CALL if verb == "call" else Action.WRITE, text, int(thread), tuple(frames))


def _unescape(text: str) -> str:
    """Undoes the escapes of ``faulthandler``, which writes only ASCII."""
    return re.sub(
        r"\\(?:x([0-9a-f]{2})|u([0-9a-f]{4})|U(000[0-9a-f]{5}))", lambda found: chr(int("".join(found.groups("")), 16)), text
    ).strip()
