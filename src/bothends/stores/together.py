"""Runs the step functions of many consumers together, so that the round trips do not grow with the number of consumers.

The step functions advance in rounds: each round takes the next statement of every function that has not ended. So none of them
may depend on what another one writes. The first error ends them all, and a database's error is not thrown into them.
"""

import re
from collections.abc import Callable, Generator, Sequence
from typing import Protocol, runtime_checkable

from bothends.stores.dialect import SqlBuilder, returning_clause
from bothends.stores.steps import CombinedQuery, Sql, SqlExecutor, SqlResult, Steps, drive, prefixed, run

_COMBINED_MAX = 100
"""The most queries or writes in one statement."""
_RETURNING = re.compile(r"\breturning\b")


@runtime_checkable
class BatchExecutor(SqlExecutor, Protocol):
    """An executor that can send several statements in one round trip."""

    def execute_all(self, statements: Sequence[Sql], /) -> list[SqlResult]:
        """Executes the statements in order, and returns their results. Raises the first error; the later statements have not
        run then. Must be called in a transaction."""
        ...


def execute_all(statements: Sequence[Sql], executor: SqlExecutor) -> list[SqlResult]:
    """Executes statements in the caller's transaction, in one round trip if the executor can."""
    if isinstance(executor, BatchExecutor):
        return executor.execute_all(statements)
    return [executor.execute(statement) for statement in statements]


def run_together[T](functions: Sequence[Steps[T]], send: Callable[[Sequence[Sql]], list[SqlResult]]) -> list[T]:
    """Runs step functions that may write, and returns their values. ``send`` executes the statements of one round, as
    ``execute_all`` does. A SELECT that several functions have in the same round is sent once."""

    def send_distinct(statements: list[Sql]) -> list[SqlResult]:
        distinct, places = _without_repeated_queries(statements)
        results = send(distinct)
        return [results[place] for place in places]

    return drive(_in_rounds(functions), send_distinct)


def run_outside_transaction[T](texts: SqlBuilder, functions: Sequence[Steps[T]], executor: SqlExecutor) -> list[T]:
    """Runs step functions that expect each statement to be committed at once, and returns their values. Each statement must
    begin with SELECT, INSERT, UPDATE or DELETE. After an error, a function may not have learned of its last write.

    Statements that differ only in their parameters become one, which the server begins only when it has all of it. Several
    statements in one round trip would keep their locks if the client froze or was cut off between two of them.
    """

    def send(statements: list[Sql]) -> list[SqlResult]:
        return run(_combining(texts, statements), executor)

    return drive(_in_rounds(functions), send)


def read_together[T](texts: SqlBuilder, functions: Sequence[Steps[T]]) -> Steps[list[T]]:
    """Runs step functions that only read, and returns their values. Each round is one call of ``read_all``."""
    rounds = _in_rounds(functions)
    try:
        queries = next(rounds)
        while True:
            queries = rounds.send((yield from read_all(texts, queries)))
    except StopIteration as done:
        values: list[T] = done.value
        return values


def read_all(texts: SqlBuilder, queries: Sequence[Sql]) -> Steps[list[SqlResult]]:
    """Returns the results of queries that neither write nor lock. Equal queries are sent once. With a database server, queries
    that differ only in their parameters become one statement."""
    return _combining(texts, queries)


def _combining(texts: SqlBuilder, statements: Sequence[Sql]) -> Steps[list[SqlResult]]:
    distinct, places = _without_repeated_queries(statements)
    by_text: dict[str, list[int]] = {}
    for place, statement in enumerate(distinct):
        by_text.setdefault(statement.text, []).append(place)
    size = _COMBINED_MAX if texts.dialect.has_server and texts.dialect.inserts_in_with else 1
    results: dict[int, SqlResult] = {}
    for alike in by_text.values():
        for first in range(0, len(alike), size):
            chosen = alike[first : first + size]
            results.update(zip(chosen, (yield from _send_combined([distinct[place] for place in chosen])), strict=True))
    return [results[place] for place in places]


def _send_combined(statements: Sequence[Sql]) -> Steps[list[SqlResult]]:
    """Sends statements with the same text as one. Each keeps its own plan, its limit and the order of its rows. Writes lock
    their rows in the given order."""
    if len(statements) == 1:
        return [(yield statements[0])]
    parts = [prefixed(statement, f"q{number}_") for number, statement in enumerate(statements)]
    sources, writes, has_rows = [f"({part.text})" for part in parts], "", True
    if statements[0].text.startswith(("insert", "update", "delete")):
        has_rows = _RETURNING.search(statements[0].text) is not None
        returning = "" if has_rows else returning_clause("1")  # so that the rows can be counted
        sources = [f"w{number}" for number in range(len(parts))]
        writes = "with " + ", ".join(f"w{number} as ({part.text}{returning})" for number, part in enumerate(parts)) + " "
    selects = [f"select {number}, row_number() over (), q.* from {source} q" for number, source in enumerate(sources)]
    params = {name: value for part in parts for name, value in part.params.items()}
    result = yield CombinedQuery(writes + " union all ".join(selects), params)
    rows_of: list[list[tuple[object, ...]]] = [[] for _ in statements]
    for row in sorted(result.rows, key=lambda row: row[:2]):
        rows_of[row[0]].append(row[2:])
    return [SqlResult(rows if has_rows else [], len(rows)) for rows in rows_of]


def _without_repeated_queries(statements: Sequence[Sql]) -> tuple[list[Sql], list[int]]:
    """Returns the statements without the repetitions of a SELECT, and for each given statement its place in that list."""
    distinct: list[Sql] = []
    places = []
    for statement in statements:
        if statement.text.startswith("select") and statement in distinct:
            places.append(distinct.index(statement))
        else:
            places.append(len(distinct))
            distinct.append(statement)
    return distinct, places


def _in_rounds[T](functions: Sequence[Steps[T]]) -> Generator[list[Sql], list[SqlResult], list[T]]:
    """Yields the next statements of all unfinished step functions, and is sent their results. Returns the functions' values."""
    values: dict[int, T] = {}
    answers: dict[int, SqlResult | None] = dict.fromkeys(range(len(functions)))
    while True:
        statements: dict[int, Sql] = {}
        for number, answer in answers.items():
            try:
                statements[number] = next(functions[number]) if answer is None else functions[number].send(answer)
            except StopIteration as done:
                values[number] = done.value
        if not statements:
            return [values[number] for number in range(len(functions))]
        results = yield list(statements.values())
        # Each function gets a list of its own, because several may have asked for the same rows.
        answers = {number: result._replace(rows=list(result.rows)) for number, result in zip(statements, results, strict=True)}
