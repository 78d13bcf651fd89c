"""Prevents state that one handler run sets on Django's connection objects, such as a tenant or an execute wrapper, from leaking
into the next run."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from django.db import connections
from django.utils.functional import cached_property

_BOOKKEEPING = frozenset(
    {
        "_named_cursor_idx",
        "atomic_blocks",
        "autocommit",
        "bothends_driver",
        "close_at",
        "closed_in_transaction",
        "commit_on_exit",
        "connect",
        "connection",
        "errors_occurred",
        "health_check_done",
        "health_check_enabled",
        "in_atomic_block",
        "needs_rollback",
        "queries_log",
        "rollback_exc",
        "run_commit_hooks_on_set_autocommit_on",
        "run_on_commit",
        "savepoint_ids",
        "savepoint_state",
    }
)
"""Attributes that change whenever Django uses a connection."""
_COPIED_DEPTH = 3
"""Levels of nested dicts that a snapshot copies: enough to reach the entries of ``settings_dict["OPTIONS"]``."""


class ConnectionAttributesSnapshot:
    """A copy of the attributes of a Django connection object, used to detect and undo later changes."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._attributes = _copied(_attributes(connection))
        self._names = _ignored(connection.__class__).union(self._attributes)

    def differs(self) -> bool:
        current = vars(self._connection)  # not copied, since this is called for every run
        return not (self._names.issuperset(current) and self._attributes.items() <= current.items())

    def choices(self) -> dict[str, object]:
        """Returns the connection attributes that were set since the snapshot, such as a tenant, except those that would not
        mean the same on another connection."""
        if not self.differs():
            return {}
        return {
            name: value
            for name, value in _attributes(self._connection).items()
            if name not in ("settings_dict", "execute_wrappers")
            and not callable(value)
            and (name not in self._attributes or self._attributes[name] != value)
        }

    def restore(self) -> None:
        if not self.differs():
            return
        connection = self._connection
        for name in vars(connection).keys() - _BOOKKEEPING:
            del vars(connection)[name]
        vars(connection).update(_copied(self._attributes))
        # A backend may keep state elsewhere, which it resets for each new object: django-tenants, the cached content types.
        connections.create_connection(connection.alias)


@contextmanager
def changed_ones_replaced() -> Iterator[None]:
    """After the block, closes and replaces each of the thread's Django connections that the block has changed or was the first
    to use.

    Restoring their attributes would not be enough: unlike with the worker's connection, nothing resets their session at the
    server.
    """
    watched = {connection: _ConnectionChangeWatcher(connection) for connection in _own()}
    try:
        yield
    finally:
        unchanged = [connection for connection, watch in watched.items() if not watch.end()]
        for connection in _own():
            if connection not in unchanged:
                connections[connection.alias] = connections.create_connection(connection.alias)
                connection.close()


class _ConnectionChangeWatcher:
    """Detects changes to a Django connection object, ignoring those made by connecting and by the receivers of
    ``connection_created``."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._snapshot = ConnectionAttributesSnapshot(connection)
        self._in_atomic_block = connection.in_atomic_block
        self._changed = False
        self._plain_connect = connection.connect
        connection.connect = self._connect

    def _connect(self) -> None:
        self._changed = self._changed or self._snapshot.differs()
        self._plain_connect()
        self._snapshot = ConnectionAttributesSnapshot(self._connection)

    def end(self) -> bool:
        """Stops watching, and returns whether the connection object was changed."""
        del self._connection.connect
        return self._changed or self._snapshot.differs() or self._connection.in_atomic_block != self._in_atomic_block


def _own() -> list[Any]:
    """Returns the connections that Django has opened for this thread, without those that wrap a worker's connection."""
    return [connection for connection in connections.all(initialized_only=True) if not hasattr(connection, "bothends_driver")]


def _attributes(connection: Any) -> dict[str, Any]:
    attributes = vars(connection)
    return {name: attributes[name] for name in attributes.keys() - _ignored(connection.__class__)}


@cache
def _ignored(backend: type) -> frozenset[str]:
    cached = {name for base in backend.__mro__ for name, value in vars(base).items() if isinstance(value, cached_property)}
    return _BOOKKEEPING | cached


def _copied(value: Any, depth: int = _COPIED_DEPTH) -> Any:
    """Copies plain containers, and shares all other objects."""
    if type(value) is dict and depth:
        return {key: _copied(item, depth - 1) for key, item in value.copy().items()}
    return value.copy() if type(value) in (list, set) else value
