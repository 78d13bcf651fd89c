"""Separates SQL statements from their execution, so that synchronous and asynchronous drivers share one source.

A *step function* is a generator. It yields a statement (``Sql``) and is sent back its result; its return value is the answer.
The same generator runs over psycopg (sync and async), asyncpg, sqlite3, aiosqlite and SQLAlchemy connections: ``run`` and
``run_async`` drive it with an *executor*, which knows how one driver executes a statement.

Parameters are written ``:name`` in the text; an executor translates them to its driver's style.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping
from functools import lru_cache, partial
from typing import Any, NamedTuple, Protocol, runtime_checkable


class Sql(NamedTuple):
    """An SQL statement with its named parameters. ``rows=False`` says that its result is not needed, so a pipelining driver
    need not wait for it."""

    text: str
    params: Mapping[str, Any] = {}
    rows: bool = True


class CombinedQuery(Sql):
    """A statement that consists of many cheap queries. PostgreSQL adds up their costs, so it must be kept from compiling the
    statement (JIT), which can take seconds."""

    __slots__ = ()


class SqlResult(NamedTuple):
    rows: list[tuple[Any, ...]]
    count: int  # type: ignore[assignment]  # tuple's method of that name is not needed here
    """The number of rows affected (or returned); -1 if the driver does not report it."""
    tag: str = ""
    """The command tag (PostgreSQL), for instance ``COMMIT``."""


type Steps[T] = Generator[Sql, SqlResult, T]
type Calls[T] = Generator[Callable[[], Any], Any, T]
"""A generator that yields functions to call, and is sent their results. An asynchronous caller awaits each result first."""


class SqlExecutor(Protocol):
    def execute(self, statement: Sql, /) -> SqlResult: ...


@runtime_checkable
class PrefetchingExecutor(SqlExecutor, Protocol):
    """An executor that can send a statement ahead and fetch its result later, so that the database works meanwhile."""

    def ask(self, statement: Sql, /) -> Callable[[], SqlResult]:
        """Sends the statement without waiting for its result. Returns a function that waits for the result and returns it.
        That function may be called at any later time, also after other statements."""
        ...


class AsyncSqlExecutor(Protocol):
    async def execute(self, statement: Sql, /) -> SqlResult: ...


class StepFunctionRunner(Protocol):
    """A function that runs a step function on a connection that was chosen earlier, and returns its value."""

    def __call__[T](self, steps: Steps[T], /) -> T: ...


def run[T](steps: Steps[T], executor: SqlExecutor) -> T:
    """Runs a step function: executes each SQL statement that it yields on ``executor``, and returns its value. A driver's error
    is thrown into the generator, which may handle it."""
    return drive(steps, executor.execute)


def begin[T](steps: Steps[T], executor: SqlExecutor) -> Callable[[], T]:
    """Starts a step function, and returns a function that finishes it and returns its value. The first statement is sent now if
    the executor is a ``PrefetchingExecutor``; everything else runs when the returned function is called, which must happen
    once. ``steps`` must have at least one statement."""
    if not isinstance(executor, PrefetchingExecutor):
        return partial(run, steps, executor)
    return partial(_go_on, steps, executor.ask(next(steps)), executor)


def _go_on[T](steps: Steps[T], answer: Callable[[], SqlResult], executor: SqlExecutor) -> T:
    """Finishes a step function whose first statement was sent ahead. ``answer`` waits for that statement's result."""
    try:
        while True:
            try:
                result = answer()
            except BaseException as error:
                statement = steps.throw(error)
            else:
                statement = steps.send(result)
            # Only the first statement was sent ahead. The later ones are executed in the usual way.
            answer = partial(executor.execute, statement)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]


def run_async[T](steps: Steps[T], executor: AsyncSqlExecutor) -> Coroutine[Any, Any, T]:
    """Runs a step function on an asynchronous executor, and returns its value. A driver's error is thrown into the generator,
    as in ``run``."""
    return drive_async(steps, executor.execute)


def drive[C, T](asking: Generator[C, Any, T], perform: Callable[[C], Any]) -> T:
    """Runs a generator to its end: calls ``perform`` with everything that it yields, and sends back the result. An exception
    of ``perform`` is thrown into the generator, which may handle it and go on."""
    try:
        request = next(asking)
        while True:
            try:
                answer = perform(request)
            # Throw every exception into the generator, even KeyboardInterrupt, so that its own ``except`` and ``finally``
            # blocks can still yield statements, such as a ROLLBACK. Closing the generator would not allow that.
            except BaseException as error:
                request = asking.throw(error)
            else:
                request = asking.send(answer)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]


async def drive_async[C, T](asking: Generator[C, Any, T], perform: Callable[[C], Awaitable[Any]]) -> T:
    """Runs a generator to its end: awaits ``perform`` with everything that it yields, and sends back the result. An exception
    of ``perform``, even a cancellation, is thrown into the generator."""
    try:
        request = next(asking)
        while True:
            try:
                answer = await perform(request)
            except BaseException as error:
                request = asking.throw(error)
            else:
                request = asking.send(answer)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]


# Matches ``:name``. The look-behind skips PostgreSQL's casts, such as ``value::text``.
_NAME = re.compile(r"(?<![:\w]):([a-z_][a-z0-9_]*)")


def numbered(statement: Sql) -> tuple[str, list[Any]]:
    """Returns a statement's text with ``$1``, ``$2`` in place of the names, and their values in this order."""
    text, names = _numbered(statement.text)
    return text, list(map(statement.params.__getitem__, names))


@lru_cache(maxsize=1024)
def _numbered(text: str) -> tuple[str, tuple[str, ...]]:
    names: list[str] = []

    def number(match: re.Match[str]) -> str:
        # A name that occurs twice keeps its number, so that its value is sent once.
        if match[1] not in names:
            names.append(match[1])
        return f"${names.index(match[1]) + 1}"

    return _NAME.sub(number, text), tuple(names)


def prefixed(statement: Sql, prefix: str) -> Sql:
    """Returns ``statement`` with ``prefix`` added to the names of its parameters, so that it can be embedded in another without
    a clash."""
    params = {prefix + name: value for name, value in statement.params.items()}
    return Sql(_prefixed(statement.text, prefix), params, statement.rows)


@lru_cache(maxsize=1024)
def _prefixed(text: str, prefix: str) -> str:
    return _NAME.sub(rf":{prefix}\1", text)


@lru_cache(maxsize=1024)
def pyformat(text: str) -> str:
    """Returns ``text`` with ``%(name)s`` in place of ``:name``."""
    # Double any literal ``%`` first, or the driver would take it for a placeholder.
    return _NAME.sub(r"%(\1)s", text.replace("%", "%%"))


def fetched(cursor: Any, statement: Sql) -> SqlResult:
    """Returns the result of a DB-API cursor, with bytes in place of psycopg2's memoryviews."""
    rows = cursor.fetchall() if statement.rows and cursor.description else []
    converted = [tuple(bytes(value) if type(value) is memoryview else value for value in row) for row in rows]
    return SqlResult(converted, cursor.rowcount)
