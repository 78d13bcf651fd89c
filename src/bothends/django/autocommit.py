"""Lets code within a handler use Django's connections as a management command does: any alias, and autocommit."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from django.db import connections, transaction

from bothends.errors import StoreUnavailable
from bothends.integrations.django_writes import JUDGE
from bothends.stores.django_connections import is_left_open


@contextmanager
def new_connections(is_current: Callable[[], bool], watch: Callable[[str, object], None]) -> Iterator[None]:
    """Gives this thread new Django connections, which open at their first statement and are closed after the block, so that no
    state reaches the next run. ``watch`` is called with the alias and the text of each statement.

    Once ``is_current`` returns False, statements and commits are refused, since another run may have begun. Raises
    TransactionManagementError if the block leaves a transaction open.
    """
    thread = threading.get_ident()
    is_over = False

    def admit() -> None:
        if not is_over and not is_current():
            raise StoreUnavailable("this run was given up, as after its timeout or at a stop, and may no longer use a database")

    def commit(plain: Callable[[], None]) -> None:
        admit()
        plain()

    def judge(alias: str, sql: object) -> None:
        admit()
        # a copy of a connection may have any alias
        if is_over or threading.get_ident() != thread or alias not in connections.settings:
            return
        watch(alias, sql)
        if "commit" not in vars(connection := connections[alias]):
            vars(connection)["commit"] = partial(commit, connection.commit)

    previous_connections = _detach_connections()
    token = JUDGE.set(judge)
    try:
        yield
        for connection in connections.all(initialized_only=True):
            if is_left_open(connection):
                raise transaction.TransactionManagementError(
                    f"the task has left a transaction open on {connection.alias!r}, whose writes are rolled back; "
                    "use `with atomic():`"
                )
    finally:
        is_over = True
        JUDGE.reset(token)
        with ExitStack() as closing:
            for connection in _detach_connections():
                closing.callback(connection.close)
            for connection in previous_connections:
                connections[connection.alias] = connection


def _detach_connections() -> list[Any]:
    taken = connections.all(initialized_only=True)
    for connection in taken:
        del connections[connection.alias]
    return list(taken)
