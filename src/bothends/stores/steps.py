"""Separates SQL statements from the waiting for them, so that synchronous and asynchronous drivers share one source.

A *step function* is a generator. It yields ``Sql`` and is sent back a ``Result``; its return value is the answer. The same
generator runs over psycopg (sync and async), asyncpg, sqlite3, aiosqlite and SQLAlchemy connections: ``run`` and ``run_async``
drive it with an *executor*, which knows how one driver executes a statement.

Parameters are written ``:name`` in the text; an executor translates them to its driver's style.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping
from functools import lru_cache, partial
from typing import Any, NamedTuple, Protocol, TypeVar, runtime_checkable

__all__ = [
    "Asking",
    "AsyncExecutor",
    "Calls",
    "Executor",
    "Result",
    "Run",
    "Sql",
    "Steps",
    "begin",
    "drive",
    "drive_async",
    "numbered",
    "prefixed",
    "pyformat",
    "run",
    "run_async",
]

C = TypeVar("C")
T = TypeVar("T")


class Sql(NamedTuple):
    """One statement. ``rows=False`` says that its result is not needed, so a pipelining driver need not wait for it."""

    text: str
    params: Mapping[str, Any] = {}
    rows: bool = True


class Result(NamedTuple):
    rows: list[tuple[Any, ...]]
    count: int  # type: ignore[assignment]  # tuple's method of that name is not needed here
    """Rows affected (or returned); -1 if the driver does not tell."""
    tag: str = ""
    """The command tag (PostgreSQL), for instance ``COMMIT``."""


Steps = Generator[Sql, Result, T]
Calls = Generator[Callable[[], Any], Any, T]
"""Yields functions to call, and is sent their results. An asynchronous caller awaits these first."""


class Executor(Protocol):
    def execute(self, statement: Sql, /) -> Result: ...


@runtime_checkable
class Asking(Executor, Protocol):
    """An executor that can send a statement before its result is needed."""

    def ask(self, statement: Sql, /) -> Callable[[], Result]:
        """Sends the statement without waiting for its result. Returns a function that waits for the result and returns it.
        That function may be called at any later time, also after other statements."""
        ...


class AsyncExecutor(Protocol):
    async def execute(self, statement: Sql, /) -> Result: ...


class Run(Protocol):
    """Runs steps on an executor that was chosen before."""

    def __call__(self, steps: Steps[T], /) -> T: ...


def run(steps: Steps[T], executor: Executor) -> T:
    """Drives ``steps`` to its end. An error of the driver is thrown into the generator, which may handle it."""
    return drive(steps, executor.execute)


def begin(steps: Steps[T], executor: Executor) -> Callable[[], T]:
    """Splits ``run`` into two halves. The first statement is sent now, if the executor is an ``Asking``. The rest runs when
    the returned function is called, which must happen once. ``steps`` must have at least one statement."""
    if not isinstance(executor, Asking):
        return partial(run, steps, executor)
    return partial(_go_on, steps, executor.ask(next(steps)), executor)


def _go_on(steps: Steps[T], answer: Callable[[], Result], executor: Executor) -> T:
    try:
        while True:
            try:
                result = answer()
            except BaseException as error:
                statement = steps.throw(error)
            else:
                statement = steps.send(result)
            answer = partial(executor.execute, statement)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]


def run_async(steps: Steps[T], executor: AsyncExecutor) -> Coroutine[Any, Any, T]:
    """Does the same as ``run`` for an asynchronous driver."""
    return drive_async(steps, executor.execute)


def drive(asking: Generator[C, Any, T], perform: Callable[[C], Any]) -> T:
    """Runs a generator to its end: calls ``perform`` with everything that it yields, and sends back the result. An exception
    of ``perform`` is thrown into the generator, which may handle it and go on."""
    try:
        wanted = next(asking)
        while True:
            try:
                answer = perform(wanted)
            except BaseException as error:
                wanted = asking.throw(error)
            else:
                wanted = asking.send(answer)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]


async def drive_async(asking: Generator[C, Any, T], perform: Callable[[C], Awaitable[Any]]) -> T:
    """Does the same as ``drive`` on an event loop."""
    try:
        wanted = next(asking)
        while True:
            try:
                answer = await perform(wanted)
            except BaseException as error:
                wanted = asking.throw(error)
            else:
                wanted = asking.send(answer)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]


_NAME = re.compile(r"(?<![:\w]):([a-z_][a-z0-9_]*)")


def numbered(statement: Sql) -> tuple[str, list[Any]]:
    """Returns a statement's text with ``$1``, ``$2`` in place of the names, and their values in this order."""
    text, names = _numbered(statement.text)
    return text, list(map(statement.params.__getitem__, names))


@lru_cache(maxsize=1024)
def _numbered(text: str) -> tuple[str, tuple[str, ...]]:
    names: list[str] = []

    def number(match: re.Match[str]) -> str:
        if match[1] not in names:
            names.append(match[1])
        return f"${names.index(match[1]) + 1}"

    return _NAME.sub(number, text), tuple(names)


def prefixed(statement: Sql, prefix: str) -> Sql:
    """Returns a statement with other names for its parameters, so that it can be part of another."""
    params = {prefix + name: value for name, value in statement.params.items()}
    return Sql(_prefixed(statement.text, prefix), params, statement.rows)


@lru_cache(maxsize=1024)
def _prefixed(text: str, prefix: str) -> str:
    return _NAME.sub(rf":{prefix}\1", text)


@lru_cache(maxsize=1024)
def pyformat(text: str) -> str:
    """Returns ``text`` with ``%(name)s`` in place of ``:name``."""
    return _NAME.sub(r"%(\1)s", text.replace("%", "%%"))
