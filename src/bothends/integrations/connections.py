"""Refuses the commit of an SQLAlchemy connection on which an ``add_async`` was not awaited.

The listeners are set on each connection that has events, since a listener on the class would slow down every statement.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, event

from bothends.errors import EventNotAwaited

_expected: WeakKeyDictionary[Connection, dict[object, str]] = WeakKeyDictionary()


def expect(connection: Connection, name: str) -> Callable[[], object]:
    """Makes the connection's commit raise EventNotAwaited for ``name``, until the returned function is called."""
    if connection not in _expected:
        _expected[connection] = {}
        event.listen(connection, "commit", _refuse_forgotten)
        event.listen(connection, "rollback", _forget)
    token = object()
    _expected[connection][token] = name
    return partial(_expected[connection].pop, token, None)


def not_awaited(names: Iterable[str]) -> EventNotAwaited:
    """Returns the error for calls that were not awaited. ``names`` are event types, ``timers.set`` or ``timers.cancel``."""
    names = set(names)
    if calls := sorted(f"{name}_async" for name in names & {"timers.set", "timers.cancel"}):
        return EventNotAwaited(
            f"{' and '.join(calls)} was called and not awaited; nothing was committed. "
            f"Write `await {calls[0]}(...)` before the commit"
        )
    return EventNotAwaited(
        f"add_async was called and not awaited for: {', '.join(sorted(names))}; nothing was committed. "
        "Write `await outbox.add_async(...)` before the commit"
    )


def _refuse_forgotten(connection: Connection) -> None:
    if names := list(_expected[connection].values()):
        _forget(connection)
        connection.dialect.do_rollback(connection.connection)  # SQLAlchemy sends none after a failed commit
        raise not_awaited(names)


def _forget(connection: Connection) -> None:
    _expected[connection].clear()
