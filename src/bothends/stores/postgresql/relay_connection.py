"""Connects relays to PostgreSQL, with binary results, and with statements whose results can be fetched later."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Self

import psycopg
from psycopg import generators
from psycopg.pq import ExecStatus, Format
from psycopg.types.string import ByteaBinaryLoader

from bothends.stores.connection import Connection
from bothends.stores.postgresql.connection import as_text
from bothends.stores.postgresql.encoding import codec_of, fitted
from bothends.stores.postgresql.pooler import pooler_of
from bothends.stores.postgresql.round_trips import result_of
from bothends.stores.steps import Sql, SqlResult, numbered


class RelayDatabaseConnection(psycopg.Connection[Any]):
    """A relay's psycopg connection, which returns binary results, and varchar as bytes. No statement is prepared: a pooler may
    change servers between statements, and a plan made for an empty table would be kept for a full one."""

    results = Format.BINARY
    """The format of results on a ``PostgresqlConnection``: bytes arrive unchanged, not as hexadecimal text."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.adapters.register_loader("varchar", ByteaBinaryLoader)

    @classmethod
    def connect(cls, conninfo: str = "", **options: Any) -> Self:
        return super().connect(conninfo, **{"prepare_threshold": None} | options)


class _PendingQueryResult:
    """A statement that was sent ahead, and its result once that is received. The server works on it, and fills the socket's
    buffers, while the relay publishes."""

    result: Any = None


class RelaySqlExecutor:
    """Executes a relay's statements on PostgreSQL, and can send one ahead and fetch its result later. Statements run in the
    order in which they are given, each in a transaction of its own."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._driver = connection.driver
        self._codec = codec_of(self._driver.info.parameter_status("server_encoding") or "UTF8")
        self._asked: deque[_PendingQueryResult] = deque()
        self.pooler = pooler_of(self._driver)

    def execute(self, statement: Sql, /) -> SqlResult:
        self._receive_all()
        return self._connection.execute(statement)

    def ask(self, statement: Sql, /) -> Callable[[], SqlResult]:
        if self.pooler is not None:
            # A pooler may give the server to another client after the first answer, in the middle of our next statement. So
            # never have two statements outstanding.
            self._receive_all()
            if self.pooler.corrections:
                return self._run_now(statement)
        text, values = numbered(fitted(statement, self._codec))
        params = [value if isinstance(value, bytes) else as_text(value) for value in values]
        formats = [Format.BINARY if isinstance(value, bytes) else Format.TEXT for value in values]
        pgconn = self._driver.pgconn
        if not self._asked:
            pgconn.enter_pipeline_mode()
        pgconn.send_query_params(text.encode(), params, param_formats=formats, result_format=Format.BINARY)
        pgconn.pipeline_sync()
        self._asked.append(question := _PendingQueryResult())
        self._driver.wait(generators.send(pgconn))
        return partial(self._answer, question)

    def _run_now(self, statement: Sql) -> Callable[[], SqlResult]:
        """Runs a statement that cannot be sent ahead, and returns a function that returns its result or raises its error."""
        answer: Future[SqlResult] = Future()
        try:
            answer.set_result(self._connection.execute(statement))
        except psycopg.Error as error:
            answer.set_exception(error)
        return answer.result

    def _receive_all(self) -> None:
        while self._asked:
            self._receive()

    def _answer(self, question: _PendingQueryResult) -> SqlResult:
        while question.result is None:
            self._receive()
        return result_of(self._driver, question.result)

    def _receive(self) -> None:
        """Waits for the result of the oldest statement that was sent ahead. If its commit fails, that error follows its result
        and replaces it."""
        driver = self._driver
        results: list[Any] = []
        try:
            while not results or results[-1].status != ExecStatus.PIPELINE_SYNC:
                if driver.closed:
                    raise psycopg.OperationalError("the connection is lost")
                results += driver.wait(generators.fetch_many(driver.pgconn))
        except psycopg.OperationalError:
            if results:
                result_of(driver, results[0])  # raises the reason that a server gives before it ends the connection
            raise
        self._asked.popleft().result = results[-2]
        if not self._asked:
            driver.pgconn.exit_pipeline_mode()
