"""Does an exploration's work in a forked process under the kernel's guard, before the caller's process does the same.

That guard cannot be removed, so it must not be put on a process that goes on, such as pytest's. And tests look at their mocks
and coverage afterwards, so their code must run in their process too. Runs repeat exactly: if the kernel refused nothing in the
rehearsal, it would refuse nothing the second time.
"""

from __future__ import annotations

import bdb
import ctypes
import gc
import os
import queue
import signal
import stat
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection, Pipe
from typing import NoReturn

from bothends.explorer.databases import abandon_scratch
from bothends.explorer.files.functions import flush_open_files
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.collector import FINDINGS_MAX
from bothends.explorer.findings.reports import Finding, Report
from bothends.explorer.findings.stories import FindingStoryLine
from bothends.explorer.world.interrupts import ending_at_once
from bothends.testing.guard import RefusedSideEffect, SideEffectKind
from bothends.testing.kernel import seccomp
from bothends.testing.kernel.guard import KERNEL, read_refusals

STALL_S = 20.0
"""Seconds without a handler's end after which a rehearsal is taken to wait for a thread that the fork has left behind."""
_END_S = 10.0
"""Seconds in which a rehearsal that is told to end may drop its scratch database."""
_ATTEMPTS_MAX = 100
_PR_SET_PDEATHSIG = 1


class SandboxViolation(Exception):
    """Raised if the kernel sandbox refused an action in a rehearsal, so that the code must not run without the sandbox."""


@dataclass(frozen=True, slots=True)
class _SandboxedChildResult:
    """The result that the forked rehearsal process sends to its parent at the end."""

    course: tuple[int, ...] = ()
    failure: str = ""
    """Why the rehearsal does not show what the code would do. Empty if it does."""


class SandboxedPreRun:
    """Runs an exploration's work in a sandboxed child process first, before it runs in this process. Nothing is rehearsed
    unless ``is_wanted``, or if the kernel already guards this process."""

    def __init__(self, *, is_wanted: bool) -> None:
        self._is_wanted = is_wanted and bool(KERNEL.reason)
        self._failure = "" if self._is_wanted else KERNEL.reason
        self._attempts: dict[RefusedSideEffect, None] = {}

    def before[T](self, work: Callable[[], T]) -> T:
        """Runs ``work`` in a sandboxed child process, then in this process, and returns the second result. Raises
        SandboxViolation instead of the second run if the sandbox refused something."""
        if not self._is_wanted:
            return work()
        rehearsed = _rehearse(work, self._attempts)
        if self._attempts:
            raise SandboxViolation
        result = work()
        if rehearsed.failure or rehearsed.course != _course_of(result):
            self._failure = rehearsed.failure or "the rehearsal in the kernel sandbox behaved differently from the real runs"
        return result

    def with_guard(self, report: Report) -> Report:
        """Returns the report with the guard that was in force, and with what the kernel has refused since it was made."""
        reported = {reason.story[-1].text for reason in report.unchecked if reason.story}
        if late := {attempt.text: as_reason(attempt) for attempt in KERNEL.take_late() if attempt.text not in reported}:
            report = replace(report, unchecked=(*report.unchecked, *late.values())[:FINDINGS_MAX], stale=())
        return replace(report, guard="python" if self._failure else "kernel", guard_reason=self._failure)

    def report_of_refusals(self, name: str, depth: int, seed: int) -> Report:
        unchecked = tuple(map(as_reason, self._attempts))
        note = "the kernel sandbox refused this action in a rehearsal, so nothing was explored"
        return Report(name, 0, 0, 0, (), depth, seed, True, (note,), unchecked=unchecked, guard="kernel")


def as_reason(attempt: RefusedSideEffect) -> Finding:
    cause = FindingCause.REAL_CALL if attempt.action is SideEffectKind.CALL else FindingCause.REAL_WRITE
    story = (FindingStoryLine(attempt.consumer, attempt.text, attempt.where),)
    return Finding(cause, attempt.consumer, (), attempt.where, story, (), advice=attempt.advice)


def _course_of(result: object) -> tuple[int, ...]:
    return (result.boundaries, result.runs, result.failed) if isinstance(result, Report) else ()


# The caller's process


def _rehearse(work: Callable[[], object], attempts: dict[RefusedSideEffect, None]) -> _SandboxedChildResult:
    """Runs ``work`` in a forked process under the kernel sandbox, and returns the outcome. Actions that the kernel refuses are
    added to ``attempts``."""
    try:
        seccomp.check_platform()
    except seccomp.SeccompUnavailable as error:
        return _SandboxedChildResult(failure=str(error))
    gc.collect()  # else the finalizers of what earlier tests have left would run in both processes, and be refused in one
    with ExitStack() as stack:
        pipe = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        for end in pipe:
            stack.callback(os.close, end)
        receiver, sender = map(stack.enter_context, Pipe(duplex=False))
        limit_s = STALL_S if len(os.listdir("/proc/self/task")) > 1 else None
        stack.enter_context(_keeping_offsets())
        flush_open_files()  # else both processes would write what their buffers hold
        parent = os.getpid()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about a fork with threads
            child = os.fork()
        if child == 0:
            _run_child(work, parent, pipe, sender)
        try:
            sender.close()
            result = _listen(receiver, limit_s, attempts)
        finally:
            _end(child, receiver)
        # The refusals of a hung child, or of finalizers.
        attempts |= dict.fromkeys(refusal.as_attempt() for refusal in read_refusals(pipe[0]))
    return result


def _listen(receiver: Connection, limit_s: float | None, attempts: dict[RefusedSideEffect, None]) -> _SandboxedChildResult:
    try:
        while receiver.poll(limit_s):
            message: _SandboxedChildResult | list[RefusedSideEffect] = receiver.recv()
            if isinstance(message, _SandboxedChildResult):
                receiver.poll(_END_S)  # until it has exited
                return message
            attempts |= dict.fromkeys(message[: _ATTEMPTS_MAX - len(attempts)])
    except EOFError:
        failure = "the rehearsal in the kernel sandbox crashed; some libraries do not survive a fork"
    else:
        failure = (
            "the rehearsal in the kernel sandbox waited for a thread that does not exist in a forked process; rehearse=False "
            "skips the rehearsal"
        )
    return _SandboxedChildResult(failure=failure)


def _end(child: int, receiver: Connection) -> None:
    os.kill(child, signal.SIGTERM)
    try:
        with suppress(EOFError):
            while receiver.poll(_END_S):
                receiver.recv_bytes()
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


@contextmanager
def _keeping_offsets() -> Iterator[None]:
    """Restores the positions of files that are open for reading after the block. A forked child shares them, and moves them by
    reading."""
    offsets = {}
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # it is closed again
            is_written = os.lstat(f"/proc/self/fd/{descriptor}").st_mode & stat.S_IWUSR
            if stat.S_ISREG((status := os.fstat(descriptor)).st_mode) and not is_written:
                offsets[descriptor] = status.st_ino, os.lseek(descriptor, 0, os.SEEK_CUR)
    yield
    for descriptor, (inode, offset) in offsets.items():
        with suppress(OSError):
            if os.fstat(descriptor).st_ino == inode:
                os.lseek(descriptor, offset, os.SEEK_SET)


# The child


def _run_child(work: Callable[[], object], parent: int, pipe: tuple[int, int], sender: Connection) -> NoReturn:
    """Runs ``work`` in the forked child under the kernel sandbox, and sends the result to the parent. It exits without any
    clean-up, which would end the parent's connections and fixtures."""
    try:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        if os.getppid() == parent:
            _leave_terminal()
            _reset_pools()
            KERNEL.start(pipe, sender.send)
            sender.send(_SandboxedChildResult(failure=KERNEL.reason) if KERNEL.reason else _perform(work))
            KERNEL.stop()
    finally:
        os._exit(0)


def _perform(work: Callable[[], object]) -> _SandboxedChildResult:
    try:
        with ending_at_once(abandon_scratch), _removing_new_folders():
            return _SandboxedChildResult(_course_of(work()))
    except BaseException as error:  # the caller's process usually meets it too, and raises it
        return _SandboxedChildResult(failure=f"the rehearsal in the kernel sandbox ended with {type(error).__name__}")


def _leave_terminal() -> None:
    """Turns off output, debuggers and coverage tracing in the forked child, since they belong to the parent process."""
    nowhere = open(os.devnull, "r+")  # noqa: SIM115  (until the process exits)
    for descriptor in range(3):
        os.dup2(nowhere.fileno(), descriptor)
    sys.stdout = sys.stderr = nowhere
    sys.settrace(None)
    threading.settrace(None)
    sys.breakpointhook = lambda *_, **__: None
    for owner in (bdb.Bdb, *filter(None, [sys.modules.get("pdb")])):
        setattr(owner, "set_trace", sys.breakpointhook)  # noqa: B010


def _reset_pools() -> None:
    """Makes the thread pools in the forked child start new threads. They would otherwise rely on their idle threads, which do
    not survive a fork."""
    for pool in gc.get_objects():
        if issubclass(type(pool), ThreadPoolExecutor):
            pool._threads = set()
            pool._idle_semaphore = threading.Semaphore(0)
            pool._work_queue = queue.SimpleQueue()


@contextmanager
def _removing_new_folders() -> Iterator[None]:
    """Removes the empty folders that were created within the block. A case may create folders, and must be able to create them
    again in the parent process."""
    created: list[str] = []

    def hear(event: str, arguments: tuple[str, ...]) -> None:
        if event == "os.mkdir" and not os.path.lexists(arguments[0]):
            created.append(os.path.abspath(arguments[0]))

    sys.addaudithook(hear)
    try:
        yield
    finally:
        for folder in reversed(created):
            with suppress(OSError):  # it was refused, is gone, or has bytecode in it
                os.rmdir(folder)
