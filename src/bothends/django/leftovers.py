"""Keeps what one run leaves on Django's connection objects, such as a tenant or an execute wrapper, from the next run."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from django.db import connections
from django.utils.functional import cached_property

__all__ = ["Snapshot", "changed_ones_replaced"]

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
"""Reaches the entries of ``settings_dict["OPTIONS"]``."""


class Snapshot:
    """The attributes of a connection object at one moment."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._attributes = _copied(_attributes(connection))
        self._names = _ignored(connection.__class__).union(self._attributes)

    def differs(self) -> bool:
        given = vars(self._connection)  # is not copied, since each run asks
        return not (self._names.issuperset(given) and self._attributes.items() <= given.items())

    def choices(self) -> dict[str, object]:
        """Returns the attributes that were set since, as far as they would mean the same on another connection."""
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
    """Closes and replaces the thread's own connections that the block changes, or is the first to use.

    Restoring their attributes would not do: unlike the worker's connection, nothing resets their session at the server.
    """
    watched = {one: _Watched(one) for one in _own()}
    try:
        yield
    finally:
        unchanged = [one for one, watch in watched.items() if not watch.end()]
        for one in _own():
            if one not in unchanged:
                connections[one.alias] = connections.create_connection(one.alias)
                one.close()


class _Watched:
    """Notices changes of a connection object, except those that connecting makes, with the receivers of its signal."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._snapshot = Snapshot(connection)
        self._in_atomic_block = connection.in_atomic_block
        self._changed = False
        self._plain_connect = connection.connect
        connection.connect = self._connect

    def _connect(self) -> None:
        self._changed = self._changed or self._snapshot.differs()
        self._plain_connect()
        self._snapshot = Snapshot(self._connection)

    def end(self) -> bool:
        """Returns whether it was changed."""
        del self._connection.connect
        return self._changed or self._snapshot.differs() or self._connection.in_atomic_block != self._in_atomic_block


def _own() -> list[Any]:
    return [one for one in connections.all(initialized_only=True) if not hasattr(one, "bothends_driver")]


def _attributes(connection: Any) -> dict[str, Any]:
    given = vars(connection)
    return {name: given[name] for name in given.keys() - _ignored(connection.__class__)}


@cache
def _ignored(backend: type) -> frozenset[str]:
    cached = {name for base in backend.__mro__ for name, value in vars(base).items() if isinstance(value, cached_property)}
    return _BOOKKEEPING | cached


def _copied(value: Any, depth: int = _COPIED_DEPTH) -> Any:
    """Copies plain containers, and shares all other objects."""
    if type(value) is dict and depth:
        return {key: _copied(one, depth - 1) for key, one in value.copy().items()}
    return value.copy() if type(value) in (list, set) else value
