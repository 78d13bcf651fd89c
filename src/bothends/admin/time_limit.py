"""Cancels an operator's SQL statements that take too long. Leaves no setting in the session, so it works behind a pooler."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from bothends.core.thread_context import empty_context
from bothends.engine.repairs.errors import TooSlow
from bothends.stores.connection import Connection
from bothends.stores.faults import fault_of
from bothends.stores.steps import Steps

T = TypeVar("T")
_AGAIN_S = 0.1
"""Seconds between repeated cancel requests. A request is lost if it arrives between two statements."""


def limited(steps: Steps[T], connection: Connection, limit_s: float) -> Steps[T]:
    """Runs ``steps`` with a time limit. If they take longer than ``limit_s`` on ``connection``, cancels them and raises
    TooSlow."""
    ends_at = time.monotonic() + limit_s
    failure: list[str] = []
    pooler = getattr(connection, "pooler", None)
    with _cancelling(connection, limit_s, failure) if pooler is None else _timing_out(pooler, ends_at):
        try:
            return (yield from steps)
        except Exception as error:
            if time.monotonic() >= ends_at and fault_of(error) is not None:
                raise TooSlow(
                    f"the database did not answer within {limit_s:g} s{''.join(failure)}; select less, or see whether it is "
                    f"overloaded or a table is locked"
                ) from error
            raise


@contextmanager
def _timing_out(pooler: Any, ends_at: float) -> Iterator[None]:
    """Lets the server enforce the deadline ``ends_at`` during the block, since a pooler may drop cancel requests, as RDS Proxy
    does."""
    outer = pooler.ends_at
    pooler.ends_at = ends_at if outer is None else min(outer, ends_at)
    try:
        yield
    finally:
        pooler.ends_at = outer


@contextmanager
def _cancelling(connection: Connection, limit_s: float, failure: list[str]) -> Iterator[None]:
    ended = threading.Event()

    def watch() -> None:
        wait_s = limit_s
        while not ended.wait(wait_s):
            wait_s = _AGAIN_S
            try:
                connection.cancel()
            except Exception as error:
                failure[:] = [f" ({error})"]

    watcher = threading.Thread(target=watch, name="bothends-time-limit", daemon=True, **empty_context())
    watcher.start()
    try:
        yield
    finally:
        ended.set()
        watcher.join()  # Otherwise the watcher could cancel the next statement.
