"""Watches SQLAlchemy sessions that have events. A commit wakes the relays, or is refused if an ``add_async`` was not awaited.
A session that ends with neither commit nor rollback is logged.

The listeners are set on the class Session, once, and look into ``session.info``; a session without events costs one
look-up per commit.
"""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Callable

from sqlalchemy import URL, Connection, event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransaction

from bothends.base.config.urls import addresses
from bothends.base.system.wakeup import database_of, notify, postgresql_of
from bothends.integrations.connections import not_awaited
from bothends.telemetry import logs

_KEY = "bothends.outbox"
_TIMER_EFFECTS = {"timers.set": "the timer is not set or moved", "timers.cancel": "the timer still fires"}
_log = logs.get("outbox")


class _SessionOutboxState:
    """Tracks which outboxes a SQLAlchemy session's transaction has written to, and which ``add_async`` calls it has not
    awaited."""

    def __init__(self, first_type: str) -> None:
        self.schemas: set[str] = set()
        self.expected: dict[object, str] = {}
        self.uncommitted = weakref.finalize(self, _warn_uncommitted, first_type)
        """A finalizer that logs the loss of the events unless it was detached first. It also fires for a session that is never
        closed."""


def _warn_uncommitted(type: str) -> None:
    if type in _TIMER_EFFECTS:
        call, lost, effect = type, "call", _TIMER_EFFECTS[type]
    else:
        call, lost, effect = "outbox.add", "event", "the event is not published"
    _log.warning(
        "event_not_committed",
        type=type,
        effect=f"its session ended without a commit, so {effect}",
        do=f"call {call} before session.commit(); to drop the {lost} on purpose, call session.rollback()",
    )


def watch(session: Session, schema: str, type: str) -> None:
    """Notes that the session's transaction adds an event of ``type`` to the outbox in ``schema``."""
    watched: _SessionOutboxState | None = session.info.get(_KEY)
    if watched is None:
        watched = session.info[_KEY] = _SessionOutboxState(type)
        if isinstance(session.bind, Connection):  # the connection's owner may commit, as the worker does for a handler
            watched.uncommitted.detach()
    watched.schemas.add(schema)


def expect(session: Session, name: str) -> Callable[[], None]:
    """Makes a watched session's commit raise EventNotAwaited for ``name``, until the returned function is called."""
    token = object()
    expected = session.info[_KEY].expected
    expected[token] = name

    def started() -> None:
        expected.pop(token, None)

    return started


@event.listens_for(Session, "before_commit")
@event.listens_for(Session, "after_rollback")
def _decided(session: Session) -> None:
    watched: _SessionOutboxState | None = session.info.get(_KEY)
    if watched is not None and not session.in_nested_transaction():
        watched.uncommitted.detach()


@event.listens_for(Session, "before_commit")
def _refuse_forgotten(session: Session) -> None:
    watched: _SessionOutboxState | None = session.info.get(_KEY)
    if watched is None or not watched.expected:
        return
    error = not_awaited(watched.expected.values())
    watched.expected.clear()
    raise error


@event.listens_for(Session, "after_commit")
def _notify(session: Session) -> None:
    watched: _SessionOutboxState | None = session.info.get(_KEY)
    if watched is None or session.in_nested_transaction():
        return
    try:
        url = session.get_bind().engine.url
    except UnboundExecutionError:
        return  # several databases and no default one: polling finds the events
    for schema in watched.schemas:
        notify(_name(url, schema), os.environ.get("BOTHENDS_RUNTIME_DIR"))


def _name(url: URL, schema: str) -> str:
    if url.get_backend_name() == "sqlite":
        return database_of(f"sqlite:///{url.database or ''}", schema)
    host, port = (_listed(url.query.get(name)) for name in ("host", "port"))
    named = addresses(host or url.host or "")  # a host of the query may have its port with it
    hosts = ",".join(host for host, _ in named)
    ports = port or ",".join(host_port or str(url.port or "") for _, host_port in named)
    return postgresql_of(hosts, ports, url.database or url.username or "", schema)


def _listed(value: str | tuple[str, ...] | None) -> str:
    """Returns a URL query parameter as text, joining its values with commas if it was given several times."""
    return ",".join(value) if isinstance(value, tuple) else value or ""


@event.listens_for(Session, "after_transaction_end")
def _forget(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None or (watched := session.info.pop(_KEY, None)) is None:
        return
    if sys.exception() is None:
        watched.uncommitted()
    else:  # an exception is closing the session, so no warning is needed
        watched.uncommitted.detach()
