"""Cancels an operator's statements that take too long. It changes no setting of the session, so it works behind a pooler."""

from __future__ import annotations

import threading
from typing import TypeVar

from bothends.core.thread_context import empty_context
from bothends.repairs.errors import TooSlow
from bothends.stores.connection import Connection
from bothends.stores.faults import fault_of
from bothends.stores.steps import Steps

__all__ = ["limited"]

T = TypeVar("T")
_AGAIN_S = 0.1
"""A request to cancel is lost if it arrives between two statements, so it is repeated."""


def limited(steps: Steps[T], connection: Connection, limit_s: float) -> Steps[T]:
    """Runs ``steps``. Raises TooSlow if they are cancelled because they take longer than ``limit_s`` on ``connection``."""
    ended = threading.Event()
    late = threading.Event()
    failure = ""

    def watch() -> None:
        nonlocal failure
        while not ended.wait(_AGAIN_S if late.is_set() else limit_s):
            late.set()
            try:
                connection.cancel()
            except Exception as error:
                failure = f" ({error})"

    watcher = threading.Thread(target=watch, name="bothends-time-limit", daemon=True, **empty_context())
    watcher.start()
    try:
        return (yield from steps)
    except Exception as error:
        if late.is_set() and fault_of(error) is not None:
            raise TooSlow(
                f"the database did not answer within {limit_s:g} s{failure}; select less, or see whether it is "
                f"overloaded or a table is locked"
            ) from error
        raise
    finally:
        ended.set()
        watcher.join()  # else it could cancel the next statement
