"""Sends one or several statements to PostgreSQL in one round trip, with libpq's pipeline mode.

A psycopg cursor needs three times as many Python calls for a statement, and psycopg releases the GIL for each result that it
reads. Every release can cost a context switch.
"""

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, NamedTuple

import psycopg
from psycopg import generators
from psycopg._preparing import Prepare
from psycopg.abc import AdaptContext
from psycopg.adapt import AdaptersMap, PyFormat, Transformer
from psycopg.pq import ConnStatus, ExecStatus, Format
from psycopg.waiting import Wait

from bothends.stores.guard import Guard
from bothends.stores.postgresql.encoding import codec_of, fitted, restored
from bothends.stores.postgresql.pooler import BoundSqlStatement
from bothends.stores.steps import Sql, SqlResult, numbered

_GOOD = (int(ExecStatus.TUPLES_OK), int(ExecStatus.COMMAND_OK), int(ExecStatus.EMPTY_QUERY))
_COPYING = (ExecStatus.COPY_IN, ExecStatus.COPY_OUT)
_READABLE, _SYNC = int(Wait.R), int(ExecStatus.PIPELINE_SYNC)
_AUTO = (PyFormat.AUTO,)


class _PsycopgAdaptContext(NamedTuple):
    """A psycopg adaptation context with the adapters that the connection had when it was opened, so that those a handler
    registers later do not affect bothends's own statements."""

    adapters: AdaptersMap
    connection: Any


class _PreparedStatementKey(NamedTuple):
    """Identifies a statement in psycopg's cache of prepared statements."""

    query: bytes
    types: Sequence[int] | None


class EarlyResult(NamedTuple):
    """Asks for the result at index ``place`` before the later statements have run. ``take`` gets it as soon as the statement
    after it, such as its COMMIT, has succeeded too."""

    place: int
    take: Callable[[SqlResult], None]


def result_of(context: AdaptContext, pgresult: Any) -> SqlResult:
    """Converts a libpq result to a ``SqlResult``. Raises the database's error if the statement failed."""
    if pgresult.status not in _GOOD:
        raise psycopg.errors.error_from_result(pgresult)
    tag = (pgresult.command_status or b"").decode()
    if pgresult.status == ExecStatus.COMMAND_OK:
        return SqlResult([], pgresult.command_tuples if pgresult.command_tuples is not None else -1, tag)
    transformer = Transformer.from_context(context)
    transformer.set_pgresult(pgresult)
    return SqlResult(transformer.load_rows(0, pgresult.ntuples, tuple), pgresult.ntuples, tag)


class SqlPipelineSender:
    """Sends one or several statements in a single round trip on a psycopg connection. The caller must hold the connection's
    lock."""

    def __init__(self, driver: Any) -> None:
        self._driver = driver
        self._guard = driver if isinstance(driver, Guard) else None
        context = _PsycopgAdaptContext(AdaptersMap(driver.adapters), driver)
        self._transformer = Transformer(context)  # caches dumpers and loaders
        self._result_format = getattr(driver, "results", Format.TEXT)
        self.codec = codec_of(driver.info.parameter_status("server_encoding") or "UTF8")

    def replaces_cursor(self, statement: Sql) -> bool:
        """Returns whether a single statement can go through ``send`` instead of a slower psycopg cursor, with the same result.
        That is only so on a worker's connection.

        A text without parameters may have several statements, or be one after which psycopg must clear its cache. A handler may
        have opened psycopg's own pipeline, or changed the encoding.
        """
        guard = self._guard
        return (
            guard is not None and bool(statement.params) and not (guard.changed_settings or self._driver.pgconn.pipeline_status)
        )

    def send(
        self,
        statements: Sequence[Sql | BoundSqlStatement],
        place: int = -1,
        *,
        prepare: bool = False,
        query: str | None = None,
        early: EarlyResult | None = None,
    ) -> Generator[Any, Any, SqlResult]:
        """Sends the statements in one round trip, and returns the result of the one at index ``place``. If a statement fails,
        its error is raised; the later ones have not run. This is a generator for the driver's ``wait``.

        With ``prepare``, recurring statements that have parameters are prepared. ``query`` is the text that the connection
        guard sees: it reads the local variable of this name from every generator.
        """
        pgconn = self._driver.pgconn
        names = self._driver._prepared._names
        requests: list[tuple[Any, Sequence[Any]]] = []
        for statement in statements:
            if isinstance(statement, BoundSqlStatement):
                requests.append((pgconn.send_query_params, statement))
                continue
            if not statement.params:
                requests.append((pgconn.send_query_params, (statement.text.encode(), None, None, None, self._result_format)))
                continue
            text, params = numbered(statement if self.codec is None else fitted(statement, self.codec))
            transformer = self._transformer
            values = transformer.dump_sequence(params, _AUTO * len(params))
            encoded, types, formats = text.encode(), transformer.types, transformer.formats
            if prepare and (
                name := names.get((encoded, types)) or (yield from self._prepare_if_due(_PreparedStatementKey(encoded, types)))
            ):
                requests.append((pgconn.send_query_prepared, (name, values, formats, self._result_format)))
            else:
                requests.append((pgconn.send_query_params, (encoded, values, types, formats, self._result_format)))
        if early is not None:  # the server keeps its answers in a buffer until it is told to send them
            requests.insert(early.place + 2, (pgconn.send_flush_request, ()))
        answers = yield from exchange(self._driver, requests, early and partial(self._take_early, early))
        result = result_of(self._transformer, answers[place])
        return result if self.codec is None else restored(result, self.codec)

    def _take_early(self, early: EarlyResult, answers: list[Any]) -> None:
        if len(answers) == early.place + 2:
            early.take(restored(result_of(self._transformer, answers[early.place]), self.codec))

    def _prepare_if_due(self, query: _PreparedStatementKey) -> Generator[Any, Any, bytes]:
        """Counts a statement that is not prepared, and prepares it once it has recurred. Returns its name, or an empty one.

        The names are in psycopg's own cache, because psycopg deallocates all prepared statements after a rollback, also after
        one to a handler's savepoint."""
        driver = self._driver
        cache = driver._prepared
        # psycopg may still have a DEALLOCATE ALL to send. Send it first, or it would later remove the statement that is
        # prepared here while its name stays in the cache.
        yield from cache.maintain_gen(driver)
        state, name = cache.get(query)
        if state is Prepare.SHOULD:
            yield from exchange(driver, [(driver.pgconn.send_prepare, (name, *query))])
        if cache.maybe_add_to_cache(query, state, name) is not None:
            cache._rotate()
        return name  # type: ignore[no-any-return]


def exchange(
    driver: Any, requests: Sequence[tuple[Any, Sequence[Any]]], early: Callable[[list[Any]], None] | None = None
) -> Generator[Any, Any, list[Any]]:
    """Calls each libpq send function in ``requests`` with its arguments, in one pipeline, and returns the result of each.
    Raises the first error. The statements that wait in a guarded connection's ``ahead`` are sent before them.

    ``early`` is called with the results so far, each time that one more has arrived and none has failed.
    """
    pgconn = driver.pgconn
    # The results of the handler's queued statements would arrive first, and be taken for ours.
    if pgconn.pipeline_status:
        raise psycopg.ProgrammingError("a handler's pipeline is open on this connection: leave its block first")
    meanwhile = getattr(driver, "work_while_waiting", None) if len(requests) > 1 else None
    if ahead := getattr(driver, "ahead", ()):
        driver.ahead = ()
    answers: list[Any] = []
    error: psycopg.Error | None = None
    is_copying = False
    pgconn.enter_pipeline_mode()
    try:
        unsent = _queue(pgconn, ahead, requests)
        yield from generators.send(pgconn)
        while True:
            while pgconn.is_busy():
                # While the server works, do the owner's other work and poll the socket. Block on it only once there is no such
                # work.
                if (meanwhile is not None and meanwhile()) or (yield _READABLE):
                    pgconn.consume_input()
            if (answer := pgconn.get_result()) is None:
                raise psycopg.OperationalError("the connection was lost before the server's answer")
            # Outside a transaction, the implicit commit follows the last statement. If it fails, there is one more answer than
            # there were requests, so read up to the sync instead of counting.
            if (status := answer.status) == _SYNC:
                break
            answers.append(answer)
            if status not in _GOOD:
                if is_copying := status in _COPYING:  # libpq would repeat this answer forever
                    raise psycopg.ProgrammingError("COPY cannot be used with execute(); use copy() instead")
                # Raise the error only after the sync. Unread answers would otherwise be taken for those of the next statements.
                error = error or psycopg.errors.error_from_result(answer)
            if early is not None and error is None:
                early(answers)
            pgconn.get_result()  # returns at once, with the None that ends each statement's results
        error = error or unsent
    except psycopg.OperationalError:
        # If the server sent an error before it closed the connection, raise that error below: it says why.
        if error is None:
            raise
    finally:
        if pgconn.status == ConnStatus.OK and not is_copying:
            pgconn.exit_pipeline_mode()
    if error is not None:
        raise error
    return answers[len(ahead) :]


def _queue(pgconn: Any, ahead: Sequence[bytes], requests: Sequence[tuple[Any, Sequence[Any]]]) -> psycopg.Error | None:
    """Puts the statements and a sync into libpq's pipeline. If the client refuses one, as for too many parameters, leaves out
    the rest and returns that error: the answers to the earlier ones must still be read."""
    unsent = None
    try:
        for text in ahead:
            pgconn.send_query_params(text, None)
        for send, arguments in requests:
            send(*arguments)
    except psycopg.Error as error:
        unsent = error
    pgconn.pipeline_sync()
    return unsent
