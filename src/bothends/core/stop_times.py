"""Divides up the time of a graceful shutdown. Runs in progress get all of ``stop_timeout_s``, and the clean-up comes after
it."""

STOP_TIMEOUT_S = 35.0
"""The default ``stop_timeout_s``. It outlasts a run with a consumer's default ``timeout_s`` of 30 seconds, even one that begins
in the first tenth of the stop, as a message that was already taken from a queue may."""
_LEAVE_S = 1.0
"""Seconds in which a worker leaves its group and writes its last report."""


def rollback_s(stop_timeout_s: float) -> float:
    """Returns the seconds that a stopping worker gets to roll back the runs that did not finish within ``stop_timeout_s``."""
    return min(2.0, stop_timeout_s / 4)


def whole_stop_s(stop_timeout_s: float) -> float:
    """Returns the total seconds to wait for a worker's shutdown: finishing runs, rolling back the rest, and leaving the
    group."""
    return stop_timeout_s + rollback_s(stop_timeout_s) + _LEAVE_S
