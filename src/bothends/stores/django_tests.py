"""Runs a handler's transaction on the connection of a Django test, inside the test's own transaction if it has one.

It imports nothing of Django. A ``wrapper`` is an element of ``django.db.connections``.
"""

from __future__ import annotations

import copy
import re
import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import PurePath
from typing import Any

from bothends.stores.django_connections import _lent_class, url_of

_SAVEPOINT = "savepoint bothends_handlers"


def is_test_database(wrapper: Any) -> bool:
    """Returns whether the database has the name that Django gives one for tests. Parallel runs add a suffix to it."""
    if wrapper.vendor == "sqlite" and wrapper.is_in_memory_db():
        return True
    name = wrapper.settings_dict["NAME"]
    chosen = wrapper.settings_dict["TEST"]["NAME"]
    name = PurePath(name or "").name
    if not chosen:
        return name.startswith("test_")
    stem, suffix = map(re.escape, (PurePath(chosen).stem, PurePath(chosen).suffix))
    return re.fullmatch(rf"{stem}(_\d+)?{suffix}(_.+)?", name) is not None


def urls_of(wrappers: Iterable[Any]) -> list[str]:
    """Returns the URLs of those Django connections whose database bothends supports."""
    return [url_of(wrapper) for wrapper in wrappers if wrapper.vendor in ("postgresql", "sqlite")]


def borrowed(wrapper: Any) -> Any:
    """Returns a second Django connection that shares the driver connection of ``wrapper``, but has its own atomic blocks and
    commit callbacks."""
    wrapper.ensure_connection()
    connection = copy.copy(wrapper)
    connection.__class__ = _lent_class(wrapper.__class__)
    connection.bothends_driver = wrapper.connection
    connection.execute_wrappers = []
    connection.queries_log = deque(maxlen=wrapper.queries_limit)
    connection.settings_dict = dict(wrapper.settings_dict)
    return connection


class NestedTestTransaction:
    """Stands in for a handler's transaction in a Django test: a savepoint in the test's transaction, or a real transaction if
    the test has none. It begins when it is created."""

    def __init__(self, wrapper: Any) -> None:
        wrapper.ensure_connection()
        self._driver = wrapper.connection
        # on SQLite a savepoint begins a transaction if none is open
        self._nested = wrapper.in_atomic_block or wrapper.vendor == "sqlite"
        self._send(_SAVEPOINT if self._nested else "begin")

    def end(self, *, committed: bool) -> None:
        if not self._nested:
            self._send("commit" if committed else "rollback")
            return
        if not committed:
            self._send(f"rollback to {_SAVEPOINT}")
        self._send(f"release {_SAVEPOINT}")

    def _send(self, text: str) -> None:
        with closing(self._driver.cursor()) as cursor:
            cursor.execute(text)


@contextmanager
def kept_open(driver: Any, refuse: Callable[[str], None]) -> Iterator[None]:
    """Keeps a handler from ending the test's transaction through the driver, by calling ``refuse`` instead. Has no effect on
    psycopg2, whose connections cannot be patched."""
    if isinstance(driver, sqlite3.Connection):
        driver.set_authorizer(partial(_authorize, refuse))
        try:
            yield
        finally:
            driver.set_authorizer(None)
        return
    attributes = getattr(driver, "__dict__", {})
    names = ("commit", "rollback", "close")
    attributes.update({name: partial(refuse, f"called {name}()") for name in names})
    try:
        yield
    finally:
        for name in names:
            del attributes[name]


def _authorize(refuse: Callable[[str], None], action: int, name: str | None, *_: object) -> int:
    if action != sqlite3.SQLITE_TRANSACTION:
        return sqlite3.SQLITE_OK
    refuse(f"sent {name}")  # SQLite denies a statement whose authorizer raises an error
    return sqlite3.SQLITE_DENY
