"""Warns about ORM writes from threads that a handler may have started. Such a thread has none of the handler's context
variables."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.db.backends.signals import connection_created

from bothends.core.statement_kinds import is_write
from bothends.integrations.django_writes import JUDGE, warn, watch


def _from_a_thread(execute: Callable[..., Any], sql: object, *rest: Any) -> Any:
    if JUDGE.get(None) is None and threading.current_thread() is not threading.main_thread() and is_write(sql):
        warn(
            "a thread writes through Django's ORM, outside the worker's transaction: if a handler has started it, these rows "
            "are written again at each retry; write in the handler's own thread"
        )
    return execute(sql, *rest)


def watch_thread(connection: Any, **_: object) -> None:
    """Receives ``connection_created`` in a process that serves no requests, and makes the connection warn about writes from
    threads outside of handlers."""
    watch(connection, _from_a_thread)


@contextmanager
def other_threads_watched() -> Iterator[None]:
    """During the block, warns about writes on the connections that other threads open."""
    this_thread = threading.current_thread()

    def created(connection: Any, **_: object) -> None:
        if threading.current_thread() is not this_thread:
            watch_thread(connection)

    connection_created.connect(created)
    try:
        yield
    finally:
        connection_created.disconnect(created)
