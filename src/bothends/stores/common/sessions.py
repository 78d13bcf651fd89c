"""Lets a thread or a process end a connection that it does not own, through the database."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NewType

from bothends.core.liveness import Heartbeat, SessionWatch
from bothends.stores.steps import Steps

__all__ = ["HEARTBEATS_MAX", "Session", "SessionSteps"]

Session = NewType("Session", str)
"""Names one connection on which handlers run. No other connection ever has the same name."""

HEARTBEATS_MAX = 10_000


class SessionSteps:
    """Keeps a heartbeat for each connection on which handlers run, and ends those of frozen processes. Alone.

    Ending a session only frees its locks; no promise depends on it. So these defaults, which do nothing, are correct for every
    database: a stuck transaction then stays until the limit of ``InboxSteps.admit`` ends it."""

    def of(self, worker: str) -> SessionSteps:
        """Returns these steps for the worker of that name, as in its start markers. ``open`` and ``renew`` record it with each
        heartbeat, so that others can tell whether it lives. Without this call the worker is this process."""
        return self

    def open(self, driver: object, lease_s: float) -> Steps[Session | None]:
        """Runs on the new connection itself, whose driver's object is ``driver``. Starts its heartbeat and returns its name, or
        None if nobody else can end it."""
        yield from ()
        return None

    def server(self) -> Steps[str]:
        """Returns a text that changes when another server answers, or the same after a restart. Either may lack the latest
        commits. Needs no rights."""
        yield from ()
        return ""

    def end(self, session: Session) -> Steps[None]:
        """Runs on another connection. Ends the session if it still exists, which rolls its transaction back, and deletes its
        heartbeat. Does not wait until it has ended. May be repeated."""
        yield from ()

    def renew(self, sessions: Sequence[Session], lease_s: float) -> Steps[None]:
        """Changes the heartbeats of these sessions with one statement, and starts again those that were deleted."""
        yield from ()

    def renew_all(self, worker: str) -> Steps[None]:
        """Changes the heartbeats of all sessions of this worker, from another process. Waits for no row."""
        yield from ()

    def heartbeats(self) -> Steps[list[Heartbeat]]:
        """Returns up to HEARTBEATS_MAX heartbeats, of all workers."""
        yield from ()
        return []

    def expire(self, heartbeats: Sequence[Heartbeat]) -> Steps[int]:
        """Deletes those heartbeats that are still the same, and ends their sessions if they are in a transaction. Returns how
        many it ended. A session that is committing, or that this role may not see or end, keeps its heartbeat for a later call
        or another role. Waits for no lock."""
        yield from ()
        return 0

    def end_frozen(self, watch: SessionWatch, clock: Callable[[], float]) -> Steps[int]:
        """Ends the sessions whose heartbeats ``watch`` has seen stand still for their lease, and returns how many. ``clock`` is
        monotonic."""
        heartbeats = yield from self.heartbeats()
        expired = watch.expired(heartbeats, clock())
        return (yield from self.expire(expired)) if expired else 0
