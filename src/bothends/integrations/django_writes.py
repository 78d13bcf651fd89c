"""Detects statements that a handler sends on one of Django's own connections. Those commit independently of the inbox row."""

import sys
import warnings
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from typing import Any

from bothends.base.contexts import RUNNING
from bothends.core.statement_kinds import is_write
from bothends.integrations.calling_line import find_calling_line


def warn(text: str) -> None:
    """Issues a RuntimeWarning for the line of application code that called Django, once per line."""
    registry = globals().setdefault("__warningregistry__", {})
    warnings.warn_explicit(text, RuntimeWarning, *find_calling_line(), registry=registry)


def _warn_of_outside_write(_alias: str, sql: object) -> None:
    if (run := RUNNING.get()) is not None and run.begun and is_write(sql):
        run.note_outside_commit(str(find_calling_line()))
        warn(
            "a handler writes through Django's own connection, outside the worker's transaction: these rows are written again "
            "at each retry; add bothends.django to INSTALLED_APPS, and declare the consumer on bothends.django.service"
        )


JUDGE: ContextVar[Callable[[str, object], None]] = ContextVar("bothends_django_judge", default=_warn_of_outside_write)
"""The function that checks each statement on Django's own connections before it is sent, given the alias and the SQL. The
default warns about writes, and ``bothends.django`` sets one that refuses them."""


def watch(connection: Any, wrapper: Callable[..., Any]) -> None:
    """Lets ``wrapper`` see the statements of a connection that Django has opened itself."""
    if wrapper not in connection.execute_wrappers and not hasattr(connection, "bothends_driver"):
        # Insert at the front, because an open ``execute_wrapper()`` block removes the last wrapper when it ends.
        connection.execute_wrappers.insert(0, wrapper)


def _check_and_execute(execute: Callable[..., Any], sql: object, params: object, many: bool, context: dict[str, Any]) -> Any:
    JUDGE.get()(context["connection"].alias, sql)
    return execute(sql, params, many, context)


def _watch_new_connection(connection: Any, **_: object) -> None:
    watch(connection, _check_and_execute)


def listen() -> None:
    """Watches Django's connections from now on, if the application uses them."""
    if "django.db" in sys.modules:
        from django.conf import settings
        from django.db import connections

        _connect_signal()
        for connection in connections.all(initialized_only=True) if settings.configured else ():
            _watch_new_connection(connection)


@cache
def _connect_signal() -> None:
    from django.db.backends.signals import connection_created

    connection_created.connect(_watch_new_connection)
