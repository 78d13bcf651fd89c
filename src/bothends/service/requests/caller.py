"""Sends the requests of one service and waits for their replies. It uses one thread and one connection, however many callers
wait."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, Protocol

from bothends.base.config.resolving import need_database, resolve
from bothends.base.config.urls import mask_and_locate
from bothends.base.system.wakeup import database_of, notify
from bothends.core.thread_context import empty_context
from bothends.errors import ConfigError, PayloadConflict, ReplyTimeout, StoreUnavailable, hint
from bothends.service.requests.request import RequestReplyCall
from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.requests.request_rows import ended_requests
from bothends.stores.steps import run

if TYPE_CHECKING:
    from bothends.base.config.resolving import DeclaredServiceSettings
    from bothends.base.config.settings import Settings


IN_FLIGHT_MAX = 10_000
_SEND_MAX = 50
"""The most requests that are written before replies are polled again."""
_POLL_MIN_S, _POLL_MAX_S = 0.003, 0.05
_RECONNECT_S = 0.2
_IDLE_S = 2.0
"""Seconds without a request after which the thread ends, and closes its connection."""
_GRACE_S = 0.5
"""Seconds that a caller waits beyond its timeout for a database that does not answer."""


class RequestReplyClient(Protocol):
    """Sends a request and waits for its reply, for ``Service.ask``. The test kit substitutes its own implementation."""

    def ask(self, request: RequestReplyCall) -> Any: ...

    async def ask_async(self, request: RequestReplyCall) -> Any: ...


class DbRequestReplyClient:
    """Sends the requests of ``Service.ask`` through the outbox, and polls the database for their replies. Any thread and any
    event loop may use it."""

    def __init__(self, service: DeclaredServiceSettings, schema: str, settings: Settings | None = None) -> None:
        self._service = service
        self._schema = schema
        self._settings = settings
        self._pollers: dict[int, _ReplyPoller] = {}
        """The poller of each process id. A forked child does not have its parent's thread, and must not use its connection."""

    def ask(self, request: RequestReplyCall) -> Any:
        poller = self._poller()
        with poller.waiting(request):
            wait([request.ended], request.timeout_s + _GRACE_S)
        return poller.answer(request)

    async def ask_async(self, request: RequestReplyCall) -> Any:
        import asyncio

        poller = self._poller()
        ended = asyncio.wrap_future(request.ended)
        try:
            with poller.waiting(request):
                await asyncio.wait([ended], timeout=request.timeout_s + _GRACE_S)
        finally:
            ended.cancel()  # the outcome is read from the request
        return poller.answer(request)

    def _poller(self) -> _ReplyPoller:
        if os.getpid() not in self._pollers:
            settings = self._settings or resolve(self._service)
            store = open_store(need_database(settings), self._schema)
            poller = _ReplyPoller(store, database_of(store.url, self._schema), settings.runtime_dir)
            self._pollers.setdefault(os.getpid(), poller)
        return self._pollers[os.getpid()]


class _ReplyPoller:
    """Writes requests to the database and polls for their replies, on a thread that runs while callers wait."""

    def __init__(self, store: Store, database: str, runtime_dir: str | None) -> None:
        self._store = store
        self._relays = (database, runtime_dir)
        self._lock = threading.Lock()
        self._wake_up = threading.Event()
        self._requests: dict[RequestReplyCall, None] = {}
        self._running = False
        self._database_problem = ""
        """Why the database cannot be used now, as a part of a timeout's message."""

    @contextmanager
    def waiting(self, request: RequestReplyCall) -> Iterator[None]:
        with self._lock:
            if len(self._requests) >= IN_FLIGHT_MAX:
                raise ConfigError(
                    f"{IN_FLIGHT_MAX} requests are already waiting in this process, so this request was not sent; make fewer "
                    "concurrent requests"
                )
            if not self._running:
                threading.Thread(target=self._run, name="bothends-ask", daemon=True, **empty_context()).start()
            self._requests[request], self._running = None, True
        self._wake_up.set()
        try:
            yield
        finally:
            with self._lock:
                del self._requests[request]

    def answer(self, request: RequestReplyCall) -> Any:
        if request.ended.done():
            return request.answer(request.ended.result())
        locked = "" if self._store.dialect.many_writers else (": on SQLite, commit your own transaction before you call ask")
        try:
            return request.answer(None, f" ({self._database_problem or 'the database is not responding'}{locked})")
        except ReplyTimeout as timeout:
            request.note_outage(self._store, timeout)
            raise

    def _open(self) -> list[RequestReplyCall]:
        with self._lock:
            return [request for request in self._requests if not request.ended.done()]

    def _run(self) -> None:
        while True:
            try:
                with closing(self._store.connect(name="bothends ask")) as connection:
                    self._serve(connection)
            except Exception as error:
                if _passes(error):
                    self._database_problem = str(error)
                else:
                    for request in self._open():
                        request.ended.set_exception(error)
                time.sleep(_RECONNECT_S)
            with self._lock:
                if not self._requests:
                    self._running = False
                    return

    def _serve(self, connection: Connection) -> None:
        """Sends pending requests and polls for their replies, until no caller has waited for ``_IDLE_S``. On a new connection
        each request is written again, since the answer to a COMMIT may have been lost. Its id keeps it from being sent
        twice."""
        sent = set[RequestReplyCall]()
        pause_s = _POLL_MIN_S
        while self._open() or self._wake_up.wait(_IDLE_S):
            self._wake_up.clear()
            requests = self._open()
            new = [request for request in requests if request not in sent][:_SEND_MAX]
            for request in new:
                self._send(connection, request)
            sent = {request for request in sent.intersection(requests).union(new) if not request.ended.done()}
            if sent:
                ended = run(ended_requests(self._store.admin, requests[0].source, [request.id for request in sent]), connection)
                for request in sent:
                    if request.id in ended:
                        if (reply := ended[request.id]) is not None:
                            run(request.record(self._store, reply), connection)
                        request.ended.set_result(reply)
            self._database_problem = ""
            pause_s = _POLL_MIN_S if new else min(_POLL_MAX_S, pause_s * 1.2)
            self._wake_up.wait(pause_s)

    def _send(self, connection: Connection, request: RequestReplyCall) -> None:
        try:
            connection.begin()
            stored = run(request.send(self._store), connection)
            connection.commit()
        except Exception as error:
            connection.rollback()
            if _passes(error):
                raise
            if not isinstance(error, PayloadConflict):
                advice = f"if a table is missing in {mask_and_locate(self._store.url)}, run `bothends schema apply`"
                error.add_note(hint(f"the request was not sent; {advice}"))
            request.ended.set_exception(error)
            return
        if stored is None:
            notify(*self._relays)
        else:
            request.ended.set_result(stored)


def _passes(error: Exception) -> bool:
    """Returns whether a database error is temporary, so that a later try may succeed."""
    return isinstance(error, StoreUnavailable) or fault_of(error) not in (None, DatabaseErrorKind.OTHER)
