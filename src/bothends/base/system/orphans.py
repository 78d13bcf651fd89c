"""Reaps the processes that the kernel hands to process 1, or to a subreaper, when their parent ends."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from collections.abc import Collection, Iterable
from functools import cache
from pathlib import Path
from subprocess import Popen

_PR_GET_CHILD_SUBREAPER = 37
_AT_ONCE_MAX = 1_000


def reap_orphans(started: Iterable[Popen[bytes]], earlier: Collection[int]) -> None:
    """Reaps the orphaned processes that have ended. Never blocks.

    It never takes an exit status that other code waits for. The processes in ``started`` are polled through their ``Popen``.
    The application's children are left alone: those in ``earlier``, which existed before any worker, those of other threads,
    and those in this process's own session. Orphans come from workers, which have other sessions.
    """
    if sys.platform != "linux":
        return
    known = {process.pid: process for process in started}
    for _ in range(_AT_ONCE_MAX):
        if (pid := _first_ended()) is None:
            return
        if pid in known:
            known.pop(pid).poll()
        elif not _adopts():
            return
        elif not _reap(pid, earlier):
            # This process belongs to the application, and waitid() returns it until its owner reaps it. So try the other
            # children one by one.
            for other in children() - known.keys():
                _reap(other, earlier)
            return


def _first_ended() -> int | None:
    """Returns the pid of a child process that has ended, without reaping it. None if there is none."""
    try:
        status = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return None
    return None if status is None else status.si_pid


def _reap(pid: int, earlier: Collection[int]) -> bool:
    """Reaps a child if it is an orphan and has ended. Returns False if it is the application's."""
    with contextlib.suppress(ChildProcessError, ProcessLookupError):  # its owner has reaped it already
        if pid in earlier or os.getsid(pid) == os.getsid(0) or _is_of_a_thread(pid):
            return False
        os.waitpid(pid, os.WNOHANG)
    return True


def _is_of_a_thread(pid: int) -> bool:
    others = (thread for thread in threading.enumerate() if thread is not threading.main_thread())
    return any(pid in children(thread.native_id) for thread in others if thread.native_id)


def children(thread: int | None = None) -> set[int]:
    """Returns the pids of a thread's child processes, by default those of the main thread, which inherits orphans. Empty if the
    kernel does not list them."""
    try:
        return set(map(int, Path(f"/proc/self/task/{thread or os.getpid()}/children").read_text().split()))
    except OSError:
        return set()


@cache
def _adopts() -> bool:
    if os.getpid() == 1:
        return True
    import ctypes  # imported late, so that a restarted supervisor starts faster

    is_subreaper = ctypes.c_int()
    ctypes.CDLL(None).prctl(_PR_GET_CHILD_SUBREAPER, ctypes.byref(is_subreaper), 0, 0, 0)
    return bool(is_subreaper.value)
