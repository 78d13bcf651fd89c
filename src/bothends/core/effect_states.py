"""Decides what ``ctx.once`` does next, by the stored state of the effect.

    stored state                     if_unknown=hold   repeat    a function
    ──────────────────────────────   ───────────────   ───────   ─────────────────────────────
    nothing, not_sent, refused       CALL              CALL      CALL
    completed                        RETURN            RETURN    RETURN
    in_progress, its worker alive    WAIT              WAIT      WAIT
    in_progress, stale; unknown      HOLD              CALL      FIND_OUT, then RETURN or CALL

``refused`` and ``not_sent`` are certain: the other system has done nothing. So another call, after a redrive for example,
is safe.
"""

import enum
from typing import Literal

IfUnknown = Literal["hold", "repeat", "find_out"]

_PAUSE_MIN_S = 0.1
_READS_PER_S = 100


class OutsideCallStatus(enum.Enum):
    """The state of an outside call made with ``ctx.once``, as stored in ``effects.state``."""

    IN_PROGRESS = "in_progress"
    COMPLETED = "completed"
    REFUSED = "refused"
    NOT_SENT = "not_sent"
    UNKNOWN = "unknown"


class OutsideCallNextAction(enum.Enum):
    """What ``ctx.once`` does next about an outside call."""

    CALL = "call"
    RETURN = "return"
    WAIT = "wait"
    HOLD = "hold"
    FIND_OUT = "find_out"


_OPEN = {"hold": OutsideCallNextAction.HOLD, "repeat": OutsideCallNextAction.CALL, "find_out": OutsideCallNextAction.FIND_OUT}


def next_move(state: OutsideCallStatus, *, leased: bool, if_unknown: IfUnknown) -> OutsideCallNextAction:
    """Returns what ``ctx.once`` does next for an outside call in this stored state. ``leased`` says that another live worker is
    in the middle of the call."""
    if state is OutsideCallStatus.COMPLETED:
        return OutsideCallNextAction.RETURN
    if state in (OutsideCallStatus.REFUSED, OutsideCallStatus.NOT_SENT):
        return OutsideCallNextAction.CALL
    if state is OutsideCallStatus.IN_PROGRESS and leased:
        return OutsideCallNextAction.WAIT
    return _OPEN[if_unknown]


def pause_s(waiting: int, left_s: float) -> float:
    """Returns how many seconds a waiting ``ctx.once`` call sleeps before it reads the call's state again.

    A consumer's ``waiting`` calls share a hundred reads a second. But each call reads again when the lease that it waits for
    can have ended, which is in ``left_s`` seconds.
    """
    return max(_PAUSE_MIN_S, min(waiting / _READS_PER_S, left_s))
