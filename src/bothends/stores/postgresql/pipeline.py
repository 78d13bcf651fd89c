"""Collects the writes of handlers with ``pipeline=True``, and sends them to PostgreSQL together.

The database must get the same statements in the same order as without a pipeline. So parameters are converted at once, and
the writes are sent before any other statement. Only statements that psycopg has prepared may wait: they are known to be valid,
and need no planning. Behind a pooler nothing is prepared, and all may wait. The connection is in libpq's pipeline mode only
while they are sent.

If a handler reads the result of a collected write, the transaction is rolled back and runs again without a pipeline.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from types import SimpleNamespace
from typing import Any, NoReturn

import psycopg
from psycopg import generators
from psycopg._preparing import Prepare
from psycopg._queries import PostgresQuery
from psycopg.adapt import AdaptersMap, Transformer
from psycopg.pq import ConnStatus, ExecStatus, TransactionStatus

from bothends.stores.connection import PipelineGivenUp
from bothends.stores.postgresql.pooler import pooler_of
from bothends.telemetry import logs

WRITES_MAX, BYTES_MAX = 1_000, 1024 * 1024
"""The most writes that may be queued, and the most bytes of their parameters. The queue is sent when the next write would
exceed a limit."""
_PIECE_BYTES, _WRITE_BYTES, _VALUE_BYTES = 8_000, 48, 6
"""Bytes between two syncs, and the most that the protocol adds to a write and to a value. libpq sends by itself from 8 kB
on, but the server's idle timeout only starts at a sync. Without one, a process that freezes there would keep its locks."""
_PARSE_BYTES, _TYPE_BYTES = 9, 4
"""The bytes that the protocol adds to a write and to a value if the statement is not prepared."""
_TEXTS_MAX = 1_000
"""Most SQL texts in each of a pipeline's two caches."""
_PREPARED, _FAILED, _OPEN = Prepare.YES, ExecStatus.FATAL_ERROR, TransactionStatus.INTRANS
_log = logs.get("pipeline")


class HandlerWritePipeline:
    """A queue of a handler's write statements on one guarded connection, which are sent to PostgreSQL together."""

    def __init__(self, connection: Any, adapters: AdaptersMap) -> None:
        self.writes: deque[tuple[tuple[Any, ...], int]] = deque()
        """For each queued write: the arguments with which libpq sends it, and its size in bytes."""
        self._pooled = pooler_of(connection) is not None
        self._connection, self._transformer = connection, Transformer(SimpleNamespace(adapters=adapters, connection=connection))
        self._bytes = 0
        self._queries: dict[str, PostgresQuery] = {}
        self._needed: set[str] = set()
        """Statements whose result a handler has asked for."""

    def add(self, text: str, params: Any) -> QueuedWriteDummyCursor | None:
        """Queues a write statement, and returns a placeholder for its cursor. Returns None if it must be sent now instead.
        Raises psycopg's errors for wrong parameters. Only one thread at a time may call this."""
        pgconn = self._connection.pgconn
        is_ready = pgconn.transaction_status == _OPEN and not pgconn.pipeline_status
        if not is_ready or text in self._needed or len(self.writes) >= WRITES_MAX:
            return None
        if params is not None and (query := self._queries.get(text)) is not None:
            query.dump(params)
        else:
            query = PostgresQuery(self._transformer)
            query.convert(text, params)
            if params is not None and len(self._queries) < _TEXTS_MAX:
                self._queries[text] = query
        prepared, name = self._connection._prepared.get(query)
        size = self._bytes
        values = []
        for value in query.params or ():
            copied = None if value is None else bytes(value)  # a handler may change its bytearray
            values.append(copied)
            size += len(copied or b"")
        arguments: tuple[Any, ...] = (name, values, query.formats)
        if self._pooled:
            arguments = (query.query, values, query.types, query.formats)
            size += len(query.query) + _PARSE_BYTES + _TYPE_BYTES * len(values)
        elif prepared is not _PREPARED:
            return None
        if size > BYTES_MAX:
            return None
        self.writes.append((arguments, size - self._bytes + _WRITE_BYTES + _VALUE_BYTES * len(values)))
        self._bytes = size
        return QueuedWriteDummyCursor(self, text)

    def clear(self) -> None:
        self.writes.clear()
        self._bytes = 0

    def result_needed(self, text: str) -> NoReturn:
        """Fails the handler's run because it has read the result of the queued statement ``text``, and remembers never to queue
        that statement again."""
        if len(self._needed) >= _TEXTS_MAX:
            self._needed.clear()
        self._needed.add(text)
        self._connection.write_error = error = PipelineGivenUp("the handler reads a pipelined write's result, such as rowcount")
        raise error

    def sending(self) -> Generator[Any, Any]:
        """Sends the queued writes, and raises the error of the first that fails. This is a generator for psycopg's ``wait``."""
        pgconn = self._connection.pgconn
        failed = None
        syncs = 1
        piece = 0
        writes = [self.writes.popleft() for _ in range(len(self.writes))]
        self._bytes = 0
        _log.debug("pipeline_sent", writes=len(writes))
        send = pgconn.send_query_params if self._pooled else pgconn.send_query_prepared
        pgconn.enter_pipeline_mode()
        try:
            for arguments, size in writes:
                if (piece := piece + size) > _PIECE_BYTES:
                    pgconn.pipeline_sync()
                    syncs = syncs + 1
                    piece = size
                send(*arguments)
            pgconn.pipeline_sync()
            yield from generators.send(pgconn)
            for _ in range(len(writes) + syncs):
                for result in (yield from generators.fetch_many(pgconn)):
                    if failed is None and result.status == _FAILED:
                        failed = result
        except psycopg.OperationalError:
            if failed is None:  # else the server has said why it ends the connection
                raise
        if pgconn.status == ConnStatus.OK:
            pgconn.exit_pipeline_mode()
        if failed is not None:
            raise psycopg.errors.error_from_result(failed)


class QueuedWriteDummyCursor:
    """A placeholder for the cursor of a write that is queued and not yet sent. Any use of it makes the message run again
    without pipelining, so no handler sees a wrong result."""

    __slots__ = ("_pipeline", "_text")

    def __init__(self, pipeline: HandlerWritePipeline, text: str) -> None:
        self._pipeline = pipeline
        self._text = text

    def _needed(self, *_: object) -> NoReturn:
        self._pipeline.result_needed(self._text)

    def __getattr__(self, name: str) -> NoReturn:
        if not hasattr(psycopg.Cursor, name):  # ``inspect`` probes other attributes of what a handler returns
            raise AttributeError(name)
        self._needed()

    __enter__ = __exit__ = __aenter__ = __aexit__ = __iter__ = __aiter__ = _needed
