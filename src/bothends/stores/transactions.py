"""Runs step functions in a transaction of their own."""

from __future__ import annotations

import random
import time
from collections.abc import Callable

from bothends.stores.connection import Connection
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.steps import Steps, run

_TRIES = 8


def in_transaction[T](connection: Connection, make: Callable[[], Steps[T]]) -> T:
    """Runs the step function that ``make()`` returns in a transaction of its own, and commits. After a deadlock or another
    conflict it tries again, at most 8 times in all."""
    for n in range(_TRIES):
        try:
            connection.begin()
            answer = run(make(), connection)
            connection.commit()
            return answer
        except Exception as error:
            connection.rollback()
            if fault_of(error) is not DatabaseErrorKind.CONTENTION or n == _TRIES - 1:
                raise
            time.sleep(random.uniform(0, 0.01 * 2**n))
        except BaseException:
            connection.rollback()
            raise
    raise AssertionError("unreachable")
