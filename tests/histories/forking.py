"""Runs a function in a fork. That is how histories share their beginning, and why a world never has to be cleaned up."""

import os
import pickle
import random
import signal
import sys
import traceback
from contextlib import contextmanager

from tests.waiting import HANG_S


class Hang(BaseException):
    """Is no ``Exception``, so that the product does not take it for an outage."""


def in_fork(function, *arguments):
    """Returns the function's result, which is pickled. Raises RuntimeError with the traceback of its error."""
    reading, writing = os.pipe()
    dice = random.getstate()
    sys.stdout.flush()
    if (pid := os.fork()) == 0:
        try:
            random.setstate(dice)  # Python seeds a fork anew
            with open(writing, "wb") as pipe:
                pickle.dump(_attempt(function, arguments), pipe)
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as pipe:
        answer = pipe.read()
    _, status = os.waitpid(pid, 0)
    result, error = pickle.loads(answer) if answer else (None, f"it has ended with the status {status}")
    if error:
        raise RuntimeError(f"in a fork: {error}")
    return result


def _attempt(function, arguments):
    try:
        return function(*arguments), None
    except BaseException:
        return None, traceback.format_exc()


@contextmanager
def time_limit():
    """Raises ``Hang`` in a block that computes for ``HANG_S``, wherever it is."""

    def interrupt(*_):
        raise Hang(f"computed for {HANG_S:.0f} s")

    signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, HANG_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
