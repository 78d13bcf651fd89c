"""Work: the steps that all contenders run, and how they take their turns."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable

STEPS = ("money", "stock", "courier")
REFUSED_EVERY = 10
BOOK = "insert into ledger values (%s, %s, %s)"


def is_refused(number: int, step: str) -> bool:
    return step == STEPS[-1] and number % REFUSED_EVERY == 0


def take_turns(run_orders: Callable[[range], object]) -> None:
    """Each line of the input has a range of orders, and is answered with the seconds until they have ended."""
    for line in sys.stdin:
        began_s = time.monotonic()
        run_orders(range(*map(int, line.split())))
        print(time.monotonic() - began_s, flush=True)
