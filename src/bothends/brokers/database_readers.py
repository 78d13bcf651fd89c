"""Pools the connections on which a process reads the PostgreSQL broker: one, and a second while the first is busy."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from bothends.base.config.urls import mask
from bothends.brokers.time_limit import is_polling, may_begin, time_left
from bothends.errors import Blame, PublishError
from bothends.stores.log_tables import BrokerTables
from bothends.telemetry import logs

_log = logs.get("brokers")

_MOST = 2
_WAIT_S = 5.0
_SECOND_AFTER_S = 0.02
"""Seconds that a poll waits for the first connection before it opens a second. Opening takes longer than most statements."""
_PATIENCE = 50
"""Borrowers that are not polling wait this many times longer. Their wait delays no record, and they also collide in an idle
process."""
_SURPLUS_S = 5.0
"""Seconds after which the second connection is closed if nobody has needed it."""
ASK_AGAIN_S = 10.0
"""Seconds before an optional connection is tried again, after the server has refused it."""


@dataclass(eq=False, slots=True)
class _ConnectionWaiter:
    served: threading.Event = field(default_factory=threading.Event)
    tables: BrokerTables | None = None


class ReadConnectionPool:
    """A pool of at most two connections for reading the broker's database. Borrowers are served in order of arrival, and must
    not wait for anything but the server while they hold a connection. The connections are closed when their last user is
    gone."""

    def __init__(self, open_tables: Callable[[], BrokerTables], url: str) -> None:
        self._open_tables, self._url = open_tables, url
        self._lock = threading.Lock()
        self._users: set[object] = set()
        self._all: set[BrokerTables] = set()
        """Connections that are idle, lent or being opened."""
        self._to_close: set[BrokerTables] = set()
        self._idle: list[tuple[BrokerTables, float]] = []
        """Idle connections, each with the time when it was returned. The latest is lent first, so that the other can time
        out."""
        self._waiting: deque[_ConnectionWaiter] = deque()
        self._grow_at = -math.inf
        self._refused = False

    @contextmanager
    def lent(self, user: object, timeout_s: float | None = None) -> Iterator[BrokerTables]:
        """Lends a connection for the duration of the block. Raises PublishError if none is free within ``timeout_s``, or sooner
        if the caller is polling."""
        tables = self._borrow(user, _WAIT_S if timeout_s is None else timeout_s)
        try:
            yield tables
        finally:
            self._take_back(tables)

    def _borrow(self, user: object, timeout_s: float) -> BrokerTables:
        with self._lock:
            self._users.add(user)
            if self._idle:
                return self._idle.pop()[0]
            if not self._all:
                self._all.add(tables := self._open_tables())
                return tables
            self._waiting.append(waiter := _ConnectionWaiter())
        try:
            self._wait(waiter, time.monotonic() + time_left(timeout_s))
        except BaseException:
            # Another thread may have handed this waiter a connection just before the interruption. Return it, or the pool would
            # lose it for good.
            if (granted := self._stop_waiting(waiter)) is not None:
                self._take_back(granted)
            raise
        if (granted := self._stop_waiting(waiter)) is not None:
            # A closed connection must connect first. If the poll is already out of time, give the connection back.
            if granted.is_open or may_begin():
                return granted
            self._take_back(granted)
        raise PublishError(
            f"the broker {mask(self._url)}: earlier requests of this process got no answer in time",
            blame=Blame.BROKER,
            reason="unavailable",
        )

    def _wait(self, waiter: _ConnectionWaiter, deadline: float) -> None:
        patience_s = _SECOND_AFTER_S * (1 if is_polling() else _PATIENCE)
        while (left_s := deadline - time.monotonic()) > 0 and not waiter.served.wait(min(left_s, patience_s)):
            if left_s >= patience_s and may_begin():
                self._grow()

    def _stop_waiting(self, waiter: _ConnectionWaiter) -> BrokerTables | None:
        with self._lock:
            if waiter.tables is None:
                self._waiting.remove(waiter)
            return waiter.tables

    def _grow(self) -> None:
        """Opens a second connection for the borrower that has waited longest. If the server refuses it, all borrowers go on
        sharing the first."""
        with self._lock:
            if len(self._all) >= _MOST or time.monotonic() < self._grow_at:
                return
            # Count the connection before it is opened outside the lock, so that other waiters do not open one too.
            self._all.add(tables := self._open_tables())
        try:
            tables.open()
            self._refused = False
        except PublishError as error:
            self._grow_at = time.monotonic() + ASK_AGAIN_S
            if not self._refused:
                _log.info("broker_reader_refused", error=error, effect="this process reads the broker on one connection")
            self._refused = True
        finally:
            self._take_back(tables)

    def _take_back(self, tables: BrokerTables) -> None:
        with self._lock:
            if tables in self._to_close:
                self._to_close.remove(tables)
                tables.close()
            if not self._users or (len(self._all) > 1 and not tables.is_open):
                self._drop(tables)
            elif self._waiting:
                # Hand the connection directly to the oldest waiter. In the idle list, a newer borrower could take it first.
                waiter = self._waiting.popleft()
                waiter.tables = tables
                waiter.served.set()
            else:
                self._idle.append((tables, time.monotonic()))
        self.close_surplus()

    def close_surplus(self) -> None:
        with self._lock:
            if len(self._all) > 1 and self._idle and time.monotonic() >= self._idle[0][1] + _SURPLUS_S:
                self._drop(self._idle.pop(0)[0])

    def _drop(self, tables: BrokerTables) -> None:
        self._all.remove(tables)
        tables.close()

    def release(self, user: object) -> None:
        """Records that ``user`` will borrow no more connections. Closes the idle ones if no user is left."""
        with self._lock:
            self._users.discard(user)
            while self._idle and not self._users:
                self._drop(self._idle.pop()[0])

    def close(self) -> None:
        """Closes each connection as soon as it is free. The next borrower opens another."""
        with self._lock:
            while self._idle:
                self._drop(self._idle.pop()[0])
            self._to_close |= self._all
