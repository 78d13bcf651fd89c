"""Lets a thread or process terminate a database connection that it does not own, through the database server."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, NewType

from bothends.core.liveness import FrozenSessionDetector, SessionHeartbeat
from bothends.stores.steps import Steps

Session = NewType("Session", str)
"""Names one connection on which handlers run. No other connection ever has the same name."""

HEARTBEATS_MAX = 10_000


class LockWait(NamedTuple):
    """The sessions that wait for database locks, and what the one that has waited longest is waiting for."""

    sessions: Sequence[Session]
    waited_s: float
    locked: str
    """What is locked, such as "the table ledger"."""
    holder: str
    """Who holds the lock. If that transaction waits for a lock too, this is the one at the end of the chain."""
    how_to_end: str
    """How an operator ends the holder's transaction."""


class SessionSteps:
    """Step functions that keep a heartbeat for each connection on which handlers run, and terminate the connections of frozen
    processes. They run outside a transaction.

    Terminating a session only frees its locks; no delivery guarantee depends on it. So these defaults, which do nothing, are
    correct for every database: a stuck transaction then stays until the time limit of ``InboxSteps.admit`` ends it.
    """

    def of(self, worker: str) -> SessionSteps:
        """Returns these step functions bound to a worker, named as in its start markers. ``open`` and ``renew`` store the name
        with each heartbeat, so that others can determine whether the worker is alive. By default the worker is this process."""
        return self

    def open(self, driver: object, lease_s: float) -> Steps[Session | None]:
        """Starts the heartbeat of a new connection and returns its session name, or None if no other connection could terminate
        it. Runs on the new connection itself, whose driver object is ``driver``."""
        yield from ()
        return None

    def server(self) -> Steps[str]:
        """Returns a text that identifies the running database server. It changes after a failover or a restart, either of which
        may lose the latest commits. Needs no privileges."""
        yield from ()
        return ""

    def end(self, session: Session) -> Steps[None]:
        """Terminates a database session if it still exists, which rolls its transaction back, and deletes its heartbeat. Runs
        on another connection, and does not wait until the session has ended. Safe to repeat."""
        yield from ()

    def renew(self, sessions: Sequence[Session], lease_s: float) -> Steps[None]:
        """Renews the heartbeats of these database sessions with one statement, and recreates those that were deleted."""
        yield from ()

    def renew_all(self, worker: str) -> Steps[None]:
        """Renews the heartbeats of all database sessions of this worker, from another process. Waits for no row lock."""
        yield from ()

    def heartbeats(self) -> Steps[list[SessionHeartbeat]]:
        """Returns up to HEARTBEATS_MAX heartbeats of database sessions, of all workers."""
        yield from ()
        return []

    def expire(self, heartbeats: Sequence[SessionHeartbeat]) -> Steps[int]:
        """Deletes those of ``heartbeats`` that have not been renewed since they were read, and terminates their sessions if
        they are in a transaction. Returns how many it terminated. A session that is committing, or that this role may not see
        or terminate, keeps its heartbeat for a later call or another role. Waits for no lock."""
        yield from ()
        return 0

    def find_lock_wait(self, sessions: Sequence[Session], least_s: float) -> Steps[LockWait | None]:
        """Returns which of these sessions have been waiting for a lock for at least ``least_s`` seconds, and why. Returns None
        if none has, or if the database does not tell. Waits for no lock."""
        yield from ()
        return None

    def end_frozen(self, watch: FrozenSessionDetector, clock: Callable[[], float]) -> Steps[int]:
        """Terminates the database sessions whose heartbeat ``watch`` has seen unchanged for a whole lease, and returns how
        many. ``clock`` is monotonic."""
        heartbeats = yield from self.heartbeats()
        expired = watch.expired(heartbeats, clock())
        return (yield from self.expire(expired)) if expired else 0
