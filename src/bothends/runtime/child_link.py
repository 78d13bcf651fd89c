"""Starts fresh interpreters that become children, and talks with them over a socket pair.

The parent sends JSON lines. The last one is the task. An earlier line with ``stand_by`` makes the process import the
application in advance, so that it can start its task at once. It answers whether the application can do the work that ``check``
in that line describes. A child sends single bytes: that answer, heartbeats, and once that it is ready. If metrics are on,
a ``Report`` follows each heartbeat, as a JSON line. A worker's first one names its databases. The two processes also share
the memory of ``system/deadline.py``.

For a replacement (``replacement.py``) the parent sends one byte, which allows it. The child then sends ``RETIRES``, a report
with ``handover``, and ``DONE``.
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

from bothends.core.thread_context import empty_context
from bothends.system import deadline

__all__ = [
    "CANNOT",
    "DONE",
    "IDLE",
    "MAY_RETIRE",
    "RETIRES",
    "WORKS",
    "Link",
    "Report",
    "SpareProcess",
    "spawn",
    "split",
    "standing_by",
]

WORKS, IDLE, CANNOT = b"w", b"i", b"x"
"""Answers to ``check``: workers have consumers; only relays are needed; the application is misconfigured or fails."""
MAY_RETIRE, RETIRES, DONE = b"m", b"q", b"d"
_SEND_S = 1.0
_ANSWER_S = 30.0
_TASK_S = 10.0
_TASK_MAX = 256 * 1024
_PR_SET_PDEATHSIG = 1
ORPHANED = 75
"""Exit status of a child whose parent has ended."""


class Report(NamedTuple):
    """What a child has counted since its last report, and why ``/livez`` and ``/readyz`` must fail."""

    counted: Sequence[tuple[Sequence[str], Sequence[float]]] = ()
    dead: Sequence[str] = ()
    unready: Sequence[str] = ("starting",)
    leased: Sequence[tuple[str, str, str, float]] | None = None
    """The fields of ``stand_in.Leased`` for each database, in one report only."""
    handover: Mapping[str, object] | None = None
    """What its successor must know, in the one report which says that this may begin."""


def split(heard: bytes) -> tuple[bytes, list[Report], bytes]:
    """Splits what a child has sent into its single bytes, its reports, and the beginning of an unfinished report."""
    *lines, (last, bracket, rest) = (line.partition(b"[") for line in heard.split(b"\n"))
    signs = b"".join(before for before, _, _ in lines) + last
    return signs, [Report(*json.loads(b"[" + report)) for _, _, report in lines], bracket + rest


@dataclass(eq=False, slots=True)
class SpareProcess:
    """A started process without a task yet, and this process's end of its socket."""

    process: subprocess.Popen[bytes]
    link: socket.socket
    page: deadline.Page
    memory: int
    """The process's descriptor of that page."""

    def prepare(self, task: Mapping[str, object]) -> None:
        """Makes the process import all modules that ``task`` will need."""
        self._say({**task, "stand_by": True})

    def answer(self) -> bytes:
        """Waits for the result of ``prepare``. Returns CANNOT if there is none within 30 s."""
        self.link.settimeout(_ANSWER_S)
        with contextlib.suppress(OSError):  # it died, or its import hangs; the caller then loads the application itself
            return self.link.recv(1) or CANNOT
        return CANNOT

    def give(self, task: Mapping[str, object]) -> None:
        self._say(task)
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
        ours, theirs = socket.socketpair()
        kept.enter_context(ours)
        passed.enter_context(theirs)
        memory = deadline.new_memory()
        passed.callback(os.close, memory)
        page = deadline.Page(memory)
        process = subprocess.Popen(
            [sys.executable, "-m", module, str(theirs.fileno())],
            pass_fds=(theirs.fileno(), memory),
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        kept.pop_all()
    return SpareProcess(process, ours, page, memory)


@contextmanager
def standing_by(modules: Sequence[str]) -> Iterator[list[SpareProcess]]:
    """Starts one process for each module, and yields them as a list. Those that are left in it at the end are killed."""
    started: list[SpareProcess] = []
    try:
        for module in modules:
            with contextlib.suppress(OSError):  # out of memory or process ids: the supervisor tries again, and logs it
                started.append(spawn(module))
        yield started
    finally:
        while started:
            started.pop().drop()


class Link:
    """The child's end of the socket, opened from a file descriptor.

    Heartbeats come from a thread of their own, so that a handler that blocks the event loop does not look like a frozen
    process. They stop if a relay or worker thread has ended unexpectedly, if the whole process is frozen, and while a handler
    holds the interpreter's lock.
    """

    def __init__(self, descriptor: int) -> None:
        self._socket = socket.socket(fileno=descriptor)
        self._received = b""
        self._send_lock = threading.Lock()
        self._unsent = b""
        self._page: deadline.Page | None = None
        self.report: Callable[[], Report] | None = None
        self.may_retire = threading.Event()

    def task(self, *, wait: bool = False) -> dict[str, Any]:
        """Receives the parent's next message within ten seconds, or without limit if ``wait`` is true. From the first one on,
        this process ends when its parent does."""
        self._socket.settimeout(None if wait else _TASK_S)
        while b"\n" not in self._received and len(self._received) < _TASK_MAX:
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
        task: dict[str, Any] = json.loads(line)
        _die_with(int(task["parent"]))
        if self._page is None and "memory" in task:  # a parent that was started before an upgrade shares none
            self._page = deadline.Page(task["memory"])
            os.close(task["memory"])
        return task

    def beat(self, every_s: float, alive: Callable[[], bool]) -> None:
        """Starts a thread that sends heartbeats while ``alive()`` is true, and ends the process when the parent has ended."""
        self._socket.settimeout(every_s)
        if MAY_RETIRE in self._received:  # it came with the task
            self.may_retire.set()
        if self._page is not None:
            deadline.attach(self._page)
        threading.Thread(target=self._beats, args=(alive,), name="bothends-beats", daemon=True, **empty_context()).start()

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
        self._send(_line(Report(handover=handover)))

    def leases_in(self, databases: Sequence[tuple[str, str, str, float]]) -> None:
        """Tells the parent where it must renew leases while a handler computes."""
        if databases and self._page is not None:
            self._send(_line(Report(leased=databases)))

    def say(self, what: bytes) -> None:
        """Sends the parent one byte: a heartbeat, or the result of preparing for a task. A report follows, if there are any."""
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


def _line(report: Report) -> bytes:
    """A parent that was started before an upgrade knows only the first three or four fields."""
    return json.dumps(report if report.handover is not None else report[: 4 if report.leased else 3]).encode() + b"\n"


def _die_with(parent: int) -> None:
    """Makes the kernel kill this process when its parent dies (Linux). On other systems, the closed socket ends it."""
    import ctypes  # a restarted supervisor must not wait for it

    try:
        libc = ctypes.CDLL(None, use_errno=True)
        libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    except (OSError, AttributeError):
        pass  # not Linux
    if os.getppid() != parent:
        os._exit(ORPHANED)
