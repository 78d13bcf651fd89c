"""Plans the faults of a demo run, without I/O. Each fault is triggered by the run's progress, not by the time."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Literal, NamedTuple, get_args

Kind = Literal["none", "crash", "acks", "outage", "all", "loss"]
KINDS: tuple[Kind, ...] = get_args(Kind)
FaultAction = Literal["kill", "rewind", "forget", "broker outage", "database outage"]

KILLS_MIN = 5
INVOICES_PER_KILL = 400
REWIND_MAX = 500
LOST_SINGLES, LOST_RUN = 3, 10
_FIRST, _LAST = 0.03, 0.93


class PlannedFault(NamedTuple):
    """One planned fault. ``at`` is a progress from 0 to 1, ``target`` a process, consumer or server, and ``size`` the
    number of records by which a position is moved back."""

    at: float
    action: FaultAction
    target: str = ""
    size: int = 0


def plan_faults(kind: Kind, seed: int, invoices: int, processes: Sequence[str], consumers: Sequence[str]) -> list[PlannedFault]:
    """Returns the faults of a run, in order of progress. The same seed gives the same plan.

    ``processes`` are relays and workers, ``consumers`` are those whose stored positions can be moved.
    """
    rng = random.Random(seed)
    faults: list[PlannedFault] = []
    if kind in ("crash", "all"):
        kills = max(KILLS_MIN, invoices // INVOICES_PER_KILL)
        # Each process in turn, shuffled, so that even a short run kills both relays and workers.
        turns = [rng.sample(list(processes), len(processes)) for _ in range(kills // len(processes) + 1)]
        targets = [name for turn in turns for name in turn][:kills]
        faults += [PlannedFault(_moment(rng), "kill", name) for name in targets]
    if kind in ("acks", "all"):
        faults += [PlannedFault(_moment(rng), "rewind", name, rng.randint(1, REWIND_MAX)) for name in consumers]
        # Early for orders, since their outbox is only busy while orders are placed; that of payments is busy until the end.
        faults += [PlannedFault(0.0, "forget", "orders"), PlannedFault(_moment(rng) * 0.7, "forget", "payments")]
    if kind in ("outage", "all"):
        faults += [
            PlannedFault(rng.uniform(0.15, 0.45), "broker outage"),
            PlannedFault(rng.uniform(0.5, 0.8), "database outage"),
        ]
    return sorted(faults, key=lambda fault: fault.at)


def lost_positions(seed: int, invoices: int) -> list[int]:
    """Returns the positions of the orders whose events ``--faults loss`` drops: the first, a few isolated ones, a consecutive
    range, and the last."""
    rng = random.Random(seed)
    singles = [int(_moment(rng) * invoices) for _ in range(LOST_SINGLES)]
    begin = int(_moment(rng) * invoices)
    return sorted({0, *singles, *range(begin, min(invoices, begin + LOST_RUN)), invoices - 1})


def _moment(rng: random.Random) -> float:
    return rng.uniform(_FIRST, _LAST)
