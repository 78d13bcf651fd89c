"""Lets code within a handler use Django's connections as a management command does: any alias, and autocommit."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from django.db import connections, transaction

from bothends.errors import StoreUnavailable
from bothends.handling.running.django_writes import JUDGE
from bothends.stores.django_connections import is_left_open

__all__ = ["new_connections"]


@contextmanager
def new_connections(is_current: Callable[[], bool], watch: Callable[[str, object], None]) -> Iterator[None]:
    """Gives this thread new connections, which open at their first statement and are closed after the block. So the block
    leaves nothing for the next run. ``watch`` gets the alias and the text of each statement.

    Once ``is_current`` returns False, statements and commits are refused, since another run may have begun. Raises
    TransactionManagementError if the block leaves a transaction open."""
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
        if is_over or threading.get_ident() != thread or alias not in connections.settings:  # a copy may have any alias
            return
        watch(alias, sql)
        if "commit" not in vars(own := connections[alias]):
            vars(own)["commit"] = partial(commit, own.commit)

    aside = _take_all()
    judging = JUDGE.set(judge)
    try:
        yield
        for one in connections.all(initialized_only=True):
            if is_left_open(one):
                raise transaction.TransactionManagementError(
                    f"the task has left a transaction open on {one.alias!r}, whose writes are rolled back; use `with atomic():`"
                )
    finally:
        is_over = True
        JUDGE.reset(judging)
        with ExitStack() as closing:
            for one in _take_all():
                closing.callback(one.close)
            for one in aside:
                connections[one.alias] = one


def _take_all() -> list[Any]:
    taken = connections.all(initialized_only=True)
    for one in taken:
        del connections[one.alias]
    return list(taken)
