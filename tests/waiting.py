"""The one way in which a test waits for what another thread or process brings about."""

import inspect
import os
import signal
import time
from collections.abc import Callable

HANG_S = 90.0
"""Whatever takes longer hangs. No test chooses a limit of its own: give this one to ``join``, ``wait`` and ``result`` too."""
_LOOK_AGAIN_S = 0.005
_PAUSE_MAX_S = 0.2
_SLEEP = time.sleep


def _pause(asking_s: float) -> None:
    """A costly question is asked less often, so that a test that waits leaves the processors to others. Not on simulated time,
    where the pause is an input."""
    time.sleep(min(max(_LOOK_AGAIN_S, 4 * asking_s), _PAUSE_MAX_S) if time.sleep is _SLEEP else _LOOK_AGAIN_S)


def until[T](
    what: Callable[[], T], *, said: Callable[[], object] | None = None, meanwhile: Callable[[], object] | None = None
) -> T:
    """Returns the first true answer of ``what``.

    ``meanwhile`` runs between two questions, in place of a short pause: it may move a simulation on, or poll a client. After
    ``HANG_S`` the test fails with the source of ``what``, its last answer and what ``said`` returns, a process's output say.
    """
    deadline = time.monotonic() + HANG_S
    while True:
        before_s = time.thread_time()
        if found := what():
            return found
        if time.monotonic() > deadline:
            more = f"\n{said()}" if said else ""
            raise AssertionError(f"waited {HANG_S:.0f} s for {_named(what)}; its last answer was {found!r}{more}")
        if meanwhile:
            meanwhile()
        else:
            _pause(time.thread_time() - before_s)


def until_none_left(left: Callable[[], int], *, wait: Callable[[Callable[[], bool]], object] = until) -> None:
    """Waits for the end of much work, which on a busy machine takes longer than ``HANG_S``. It hangs if it gets no less."""

    def is_less() -> bool:
        return left() < before

    while before := left():
        wait(is_less)


def freeze(pid: int) -> None:
    """Sends SIGSTOP, and returns when the process has stopped or is gone. On a busy machine its threads run on until then.

    Fails at once if it has died and waits for its parent: it will never stop.
    """
    from bothends.base.system.processes import _started, is_stopped  # this file also runs beside releases that lack it

    def stands_still() -> bool:
        has_died = _started(pid) == "0"
        try:
            os.kill(pid, 0)
        except ProcessLookupError:
            return True
        assert not has_died, f"process {pid} has died, and cannot be frozen"
        return is_stopped(pid)

    os.kill(pid, signal.SIGSTOP)
    until(stands_still)


def _named(what: Callable[[], object]) -> str:
    try:
        return f"`{' '.join(inspect.getsource(what).split())}`" if what.__name__ == "<lambda>" else what.__qualname__
    except AttributeError, OSError:
        return repr(what)
