"""Fails a test in which one thread of the product uses or closes a connection of ours that another has opened.

A thread of the product is named ``bothends-*`` or runs an event loop; those that tests and handlers start are not watched.
``cancel`` is meant for other threads, and SQLite's ``cut`` is the driver's own method. Child processes are not watched.
Nor are the dashboard's threads: a pool lends each connection to one request at a time. A host's connection belongs to
the thread that has taken it last, until the last borrower closes it; that of handlers, to the thread that has borrowed it.

The attributes through which a connection reaches its driver are checked, so tracebacks get no further frame.
"""

import asyncio
import sys
import threading
import traceback
from collections.abc import Generator
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

import pytest

_CLASSES = {
    "bothends.stores.sqlite.connection": ("SqliteConnection", "SqliteAsyncConnection"),
    "bothends.stores.postgresql.connection": ("PostgresqlConnection", "PostgresqlAsyncConnection"),
}
_HOST = "bothends.engine.worker.host_connections"
_LENDERS = ("BackgroundConnectionPool.leave", "GroupDatabaseConnection._use", "GroupDatabaseConnection.close")
"""These use a connection under a lock."""
_BORROWER = "bothends.engine.worker.connection_borrower"
_ATTRIBUTES = ("driver", "_executor", "_cursor", "_closed")
_TOLD_MAX = 3

violations: list[str] = []


def _of_the_product() -> threading.Thread | None:
    thread = threading.current_thread()
    if thread.name.startswith("bothends-web_"):
        return None
    return thread if thread.name.startswith("bothends-") or asyncio._get_running_loop() is not None else None


def _owned(name: str) -> property:
    def write(connection: Any, value: Any) -> None:
        vars(connection).setdefault("_opened_by", _of_the_product())
        vars(connection)[name] = value

    def read(connection: Any) -> Any:
        fields = connection.__dict__
        if name not in fields:
            raise AttributeError(name)
        owner = fields["_opened_by"]
        if owner is not None and owner is not threading.current_thread() and (user := _of_the_product()):
            caller = sys._getframe(1)
            lent = any(frame.f_code.co_qualname in _LENDERS for frame, _ in traceback.walk_stack(caller))
            is_allowed = lent or caller.f_code.co_name == "cancel"
            if not is_allowed and len(violations) < _TOLD_MAX:
                violations.append(
                    f"the thread {user.name!r} used a {type(connection).__name__} of the thread {owner.name!r}:\n"
                    + "".join(traceback.format_stack(caller, limit=8))
                )
        return fields[name]

    return property(read, write)


def _follow_turns(lender: Any) -> None:
    take = lender.take

    def taking(*arguments: Any) -> Any:
        link = take(*arguments)
        vars(link.connection)["_opened_by"] = _of_the_product()
        return link

    lender.take = taking


def _follow_loans(module: ModuleType) -> None:
    take, close = (
        module.ConnectionBorrower.take,
        sys.modules["bothends.engine.worker.connection_lender"].ConnectionLender._close_connection,
    )

    def taking(borrower: Any) -> Any:
        if (opened := take(borrower)) is not None:
            vars(opened.connection)["_opened_by"] = _of_the_product()
        return opened

    def closing(lender: Any, pooled: Any) -> None:
        vars(pooled.opened.connection)["_opened_by"] = None
        close(lender, pooled)

    (
        module.ConnectionBorrower.take,
        sys.modules["bothends.engine.worker.connection_lender"].ConnectionLender._close_connection,
    ) = (
        taking,
        closing,
    )


def _watch(module: ModuleType) -> None:
    if module.__name__ == _BORROWER:
        _follow_loans(module)
    if module.__name__ == _HOST:
        _follow_turns(module.BackgroundConnectionPool)
    for kind in _CLASSES.get(module.__name__, ()):
        for name in _ATTRIBUTES:
            setattr(getattr(module, kind), name, _owned(name))


class _WhenImported:
    """Watches each module once something imports it: PostgreSQL's imports psycopg, which many tests do not need."""

    @staticmethod
    def find_spec(name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        spec: Any = PathFinder.find_spec(name, path) if name in (*_CLASSES, _HOST, _BORROWER) else None
        if spec is not None:
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (execute(module), _watch(module))
        return spec


def pytest_configure() -> None:
    sys.meta_path.insert(0, _WhenImported)
    for name in {*_CLASSES, _HOST, _BORROWER} & sys.modules.keys():
        _watch(sys.modules[name])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None]:
    try:
        yield
    finally:
        found, violations[:] = violations[:], []
    if found:
        pytest.fail("\n".join(found), pytrace=False)
