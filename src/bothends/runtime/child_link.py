"""Starts fresh interpreters as child processes, and communicates with them over a socket pair.

The parent sends JSON lines. The last one is the child's assignment. An earlier line with ``stand_by`` makes the process import
the application in advance, so that it can start its assignment at once. The child answers whether the application can do the
work that ``check`` in that line describes. A child sends single bytes: that answer, heartbeats, and once that it is ready. If
metrics are on, a ``ChildStatusReport`` follows each heartbeat, as a JSON line. A worker's first report names its databases. The
two processes also share the memory of ``base/system/deadline.py``.

To allow a replacement (``replacement.py``), the parent sends one byte. The child then sends ``RETIRES``, a report with
``handover``, and ``DONE``.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

from bothends.base.system import deadline
from bothends.core.thread_context import empty_context

WORKS, IDLE, CANNOT = b"w", b"i", b"x"
"""Answers to ``check``: workers have consumers; only relays are needed; the application is misconfigured or fails."""
MAY_RETIRE, RETIRES, DONE = b"m", b"q", b"d"
UNFINISHED = b"u"
"""Sent by a stopping child that leaves handlers unfinished, so that the parent kills the programs that they have started."""
MISCONFIGURED = b"c"
"""Sent by a child that ends because its configuration is wrong, so that the parent does not restart it. An exit status could
not say that, since any library can exit with any status."""
_SEND_S = 1.0
_ANSWER_S = 30.0
_TASK_S = 10.0
_ASSIGNMENT_MAX = 256 * 1024
_PR_SET_PDEATHSIG = 1
ORPHANED = 75
"""Exit status of a child whose parent has ended."""


class ChildStatusReport(NamedTuple):
    """A child process's report to its supervisor: the metrics counted since the last report, and why ``/livez`` and ``/readyz``
    must fail."""

    counted: Sequence[tuple[Sequence[str], Sequence[float]]] = ()
    dead: Sequence[str] = ()
    unready: Sequence[str] = ("starting",)
    leased: Sequence[tuple[str, str, str, float]] | None = None
    """The fields of ``WorkerLeaseLocation`` for each database. Sent in one report only."""
    handover: Mapping[str, object] | None = None
    """The state that the child's successor takes over. Sent in one report only, which also signals that the successor may
    start."""


def split(heard: bytes) -> tuple[bytes, list[ChildStatusReport], bytes]:
    """Splits the data received from a child process into its single-byte signals, its reports, and the beginning of an
    unfinished report."""
    *lines, (last, bracket, rest) = (line.partition(b"[") for line in heard.split(b"\n"))
    signs = b"".join(before for before, _, _ in lines) + last
    return signs, [ChildStatusReport(*json.loads(b"[" + report)) for _, _, report in lines], bracket + rest


@dataclass(eq=False, slots=True)
class SpareProcess:
    """A started child process that has no assignment yet, with the supervisor's end of its socket."""

    process: subprocess.Popen[bytes]
    link: socket.socket
    page: deadline.SharedDeadlineMemory
    memory: int
    """The file descriptor under which the child process has the shared memory ``page``."""

    def prepare(self, assignment: Mapping[str, object]) -> None:
        """Makes the spare process import all modules that ``assignment`` will need."""
        self._say({**assignment, "stand_by": True})

    def answer(self) -> bytes:
        """Waits for the result of ``prepare``. Returns CANNOT if there is none within 30 s."""
        self.link.settimeout(_ANSWER_S)
        with contextlib.suppress(OSError):  # it died, or its import hangs; the caller then loads the application itself
            return self.link.recv(1) or CANNOT
        return CANNOT

    def give(self, assignment: Mapping[str, object]) -> None:
        self._say(assignment)
        self.link.setblocking(False)

    def _say(self, what: Mapping[str, object]) -> None:
        self.link.settimeout(_SEND_S)
        with contextlib.suppress(OSError):  # it has died; the supervisor sees its exit status
            self.link.sendall(json.dumps({**what, "parent": os.getpid(), "memory": self.memory}).encode() + b"\n")

    def is_alive(self) -> bool:
        return self.process.poll() is None

    def drop(self) -> None:
        if self.is_alive():
            self.process.kill()
        self.link.close()
        self.process.wait()


def spawn(module: str) -> SpareProcess:
    """Starts ``python -m module FD``. Raises OSError if memory or process ids run out. The process has a session of its own: a
    terminal's signals reach only the parent, and Linux, which divides processor time by session, gives it a full share."""
    with contextlib.ExitStack() as passed, contextlib.ExitStack() as kept:
        parent_end, child_end = socket.socketpair()
        kept.enter_context(parent_end)
        passed.enter_context(child_end)
        memory = deadline.new_memory()
        passed.callback(os.close, memory)
        page = deadline.SharedDeadlineMemory(memory)
        process = subprocess.Popen(
            [sys.executable, "-m", module, str(child_end.fileno())],
            pass_fds=(child_end.fileno(), memory),
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        kept.pop_all()
    return SpareProcess(process, parent_end, page, memory)


@contextmanager
def standing_by(modules: Sequence[str]) -> Iterator[list[SpareProcess]]:
    """Starts a spare process for each module, and yields them as a list. Processes that are still in the list at the end are
    killed."""
    started: list[SpareProcess] = []
    try:
        for module in modules:
            with contextlib.suppress(OSError):  # out of memory or process ids: the supervisor tries again, and logs it
                started.append(spawn(module))
        yield started
    finally:
        while started:
            started.pop().drop()


class SupervisorConnection:
    """A child process's end of the socket to its supervisor, opened from a file descriptor.

    Heartbeats come from a thread of their own, so that a handler that blocks the event loop does not look like a frozen
    process. They stop if a relay or worker thread has ended unexpectedly, if the whole process is frozen, and while a handler
    holds the GIL.
    """

    def __init__(self, descriptor: int) -> None:
        self._socket = socket.socket(fileno=descriptor)
        self._received = b""
        self._send_lock = threading.Lock()
        self._unsent = b""
        self._page: deadline.SharedDeadlineMemory | None = None
        self.report: Callable[[], ChildStatusReport] | None = None
        self.may_retire = threading.Event()

    def task(self, *, wait: bool = False) -> dict[str, Any]:
        """Receives the next assignment from the supervisor within ten seconds, or without a limit if ``wait`` is true. Exits if
        none comes. After the first message, this process ends when its parent does."""
        self._socket.settimeout(None if wait else _TASK_S)
        while b"\n" not in self._received and len(self._received) < _ASSIGNMENT_MAX:
            try:
                part = self._socket.recv(65536)
            except TimeoutError:  # the parent still imports the application, and will start another process
                break
            if not part:
                break
            self._received += part
        line, newline, self._received = self._received.partition(b"\n")
        if not newline:
            raise SystemExit(0)  # the parent has ended, or does not need this spare process any more
        assignment: dict[str, Any] = json.loads(line)
        _die_with(int(assignment["parent"]))
        if self._page is None and "memory" in assignment:  # a parent that was started before an upgrade shares none
            self._page = deadline.SharedDeadlineMemory(assignment["memory"])
            os.close(assignment["memory"])
        return assignment

    def beat(self, every_s: float, alive: Callable[[], bool]) -> None:
        """Starts a thread that sends heartbeats while ``alive()`` is true, and ends the process when the parent has ended."""
        self._socket.settimeout(every_s)
        if MAY_RETIRE in self._received:  # it arrived together with the assignment
            self.may_retire.set()
        if self._page is not None:
            deadline.attach(self._page)
        threading.Thread(
            target=self._beats, args=(alive,), name="bothends-supervisor-link", daemon=True, **empty_context()
        ).start()

    def _beats(self, alive: Callable[[], bool]) -> None:
        while True:
            if alive():
                deadline.beat()
                self.say(b"b")
            else:
                deadline.detach()
            try:
                heard = self._socket.recv(1)
            except TimeoutError:  # the parent normally sends nothing; this timeout is the interval between heartbeats
                continue
            except OSError:
                heard = b""
            if not heard:
                os._exit(ORPHANED)
            if heard == MAY_RETIRE:
                self.may_retire.set()

    def ready(self) -> None:
        self.say(b"r")

    def retires(self) -> None:
        self.say(RETIRES)

    def hand_over(self, handover: Mapping[str, object]) -> None:
        self._send(_line(ChildStatusReport(handover=handover)))

    def leases_in(self, databases: Sequence[tuple[str, str, str, float]]) -> None:
        """Tells the supervisor in which databases it must renew this worker's leases while a handler holds the GIL."""
        if databases and self._page is not None:
            self._send(_line(ChildStatusReport(leased=databases)))

    def say(self, what: bytes) -> None:
        """Sends the supervisor one byte, such as a heartbeat or the result of preparing for an assignment. A report follows if
        metrics are on."""
        self._send(what, reports=True)

    def _send(self, what: bytes, *, reports: bool = False) -> None:
        with self._send_lock:
            if not self._unsent and reports and self.report is not None:
                self._unsent = what + _line(self.report())
            elif what != b"b" or not self._unsent:
                self._unsent += what
            try:
                while self._unsent:
                    self._unsent = self._unsent[self._socket.send(self._unsent) :]
            except TimeoutError:
                return  # the parent is frozen and its buffer is full; if it dies, the socket is closed
            except OSError:
                os._exit(ORPHANED)


def _line(report: ChildStatusReport) -> bytes:
    """Encodes a report as a JSON line. Unused fields at the end are left out, since a parent that was started before an upgrade
    knows only the first three or four."""
    return json.dumps(report if report.handover is not None else report[: 4 if report.leased else 3]).encode() + b"\n"


def _die_with(parent: int) -> None:
    """Makes the kernel kill this process when its parent dies (Linux). On other systems, the closed socket ends it."""
    import ctypes  # imported late, so that a restarted supervisor starts faster

    try:
        libc = ctypes.CDLL(None, use_errno=True)
        libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    except OSError, AttributeError:
        pass  # not Linux
    if os.getppid() != parent:
        os._exit(ORPHANED)
