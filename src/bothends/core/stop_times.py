"""Divides the time of a stop. Runs that have begun get all of ``stop_timeout_s``, and the rest comes after it."""

from __future__ import annotations

__all__ = ["rollback_s", "whole_stop_s"]

_LEAVE_S = 1.0
"""Seconds in which a worker leaves its group and writes its last report."""


def rollback_s(stop_timeout_s: float) -> float:
    """Returns the seconds in which a worker rolls back the runs that have not finished in time."""
    return min(2.0, stop_timeout_s / 4)


def whole_stop_s(stop_timeout_s: float) -> float:
    """Returns the seconds after which nobody waits for a stopping worker any more."""
    return stop_timeout_s + rollback_s(stop_timeout_s) + _LEAVE_S
