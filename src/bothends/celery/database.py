"""Reads and writes the service's database for Celery: in the caller's transaction, or on a connection of this process."""

import os
import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import cached_property, partial
from typing import Any

from bothends.base.codecs.cloudevents import is_name
from bothends.base.codecs.outbox_rows import OutboxRow, outbox_row
from bothends.base.config.resolving import need_database, resolve
from bothends.base.contexts import RUNNING, handled_message
from bothends.base.system import wakeup
from bothends.celery.calls import StoredCeleryCall, encode_call
from bothends.core.message_names import CELERY_TASK_TYPE, task_from
from bothends.errors import BothendsError, StoreUnavailable
from bothends.outbox import Outbox, watch_session
from bothends.service import Service
from bothends.stores import Store, open_store
from bothends.stores.caller_transaction import handle_of, join
from bothends.stores.celery_calls.rows import CallInbox
from bothends.stores.connection import Connection
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.guard import guard_of
from bothends.stores.second_broker import mark_for_caller
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction

NAME = "celery"
"""The name of the built-in consumer, and of the second broker."""
KEEP_S = 7 * 86_400.0
"""For how long copies of a call, and redeliveries to a task with ``inbox=True``, are recognised."""
_ANSWER_S = 3.0
_RETRY_AFTER_S = 5.0
_BRIEF_WAIT_S = 0.1


def is_database_error(error: BaseException) -> bool:
    return isinstance(error, BothendsError) or fault_of(error) is not None


class CeleryDatabase:
    """The database of the service that a Celery application is connected to. Any thread may use it, also after a fork."""

    def __init__(self, service: Service) -> None:
        self.service = service
        # With a source of their own, calls are not kept by ``outbox_keep``. A manifest would list them in vain, since no
        # consumer of the service's broker ever receives them.
        self.source = f"{service.source}/{NAME}"
        self.inbox = CallInbox(f"{service.name}.{NAME}", self.source)
        self._outbox = Outbox(
            service=service.name, source=self.source, schema=service.schema, relay_source=service.relay_source
        )
        self._is_marked = False
        self._down_until = 0.0
        self._lock = threading.Lock()
        self._connections: dict[int, Connection] = {}
        """By process id. A forked child must neither use nor close the connection of its parent."""
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._renew_lock)

    def _renew_lock(self) -> None:
        self._lock = threading.Lock()  # another thread of the parent may have had it at the fork

    @cached_property
    def store(self) -> Store:
        return open_store(need_database(resolve(self.service)), self.service.schema)

    @cached_property
    def wake_up_relays(self) -> Callable[[], None]:
        return partial(wakeup.notify, wakeup.database_of(self.store.url, self.store.schema), resolve(self.service).runtime_dir)

    def row_of(self, call: StoredCeleryCall) -> OutboxRow:
        """Raises InvalidEvent if the call is too large for the outbox."""
        cause = handled_message()
        row = outbox_row(
            encode_call(call),
            self.source,
            call.topic,
            type=CELERY_TASK_TYPE,
            derived_id=call.id,
            subject=task_from(CELERY_TASK_TYPE, call.task),
            causation_id=cause.id if cause and is_name(cause.id) else None,
            correlation_id=process if cause and is_name(process := cause.correlation_id or cause.id) else None,
        )
        self._outbox.check(row)
        return row

    def add(self, tx: Any, row: OutboxRow) -> None:
        """Adds a call to the open transaction of the session or connection ``tx``."""
        watch_session(tx, handle_of(tx, asynchronous=False), self.service.schema, CELERY_TASK_TYPE)
        join(tx, lambda dialect: self._add(dialect, row))
        if (run := RUNNING.get()) is not None:  # the worker commits a handler's transaction, and then wakes the relays
            run.runner.has_added_events = True

    def add_and_commit(self, row: OutboxRow, *, may_wait: bool = True) -> None:
        self.transact(partial(self._add, self.store.dialect.name, row), is_one_statement=self._is_marked, may_wait=may_wait)
        self.wake_up_relays()

    def _add(self, dialect: Any, row: OutboxRow) -> Steps[None]:
        if not self._is_marked:
            self._is_marked = yield from mark_for_caller(open_store(f"{dialect}://", self.service.schema), NAME)
        yield from self._outbox._group(dialect).add([row])

    def transact[T](
        self, make: Callable[[], Steps[T]], *, is_one_statement: bool = False, is_read_only: bool = False, may_wait: bool = True
    ) -> T:
        """Runs a step function in a transaction on this process's connection. It may run twice if the connection is lost.

        Raises StoreUnavailable if the database cannot be reached. For the next five seconds it does so without trying, so that
        an outage does not slow down every call and every task. Without ``may_wait``, it waits only briefly for SQLite's write
        lock, which the caller itself may have.
        """
        if not self.store.dialect.has_server:  # an open SQLite connection must not be carried through Celery's forks
            with closing(self.store.connect()) as connection:
                if not may_wait:
                    run(self.store.admin.limit_write_wait(_BRIEF_WAIT_S), connection)
                return run(make(), connection) if is_read_only else in_transaction(connection, make)
        with self._lock:
            if time.monotonic() < self._down_until:
                raise StoreUnavailable("the database could not be reached a moment ago")
            while True:
                is_new = os.getpid() not in self._connections
                try:
                    connection = self._connect() if is_new else self._connections[os.getpid()]
                    return run(make(), connection) if is_one_statement or is_read_only else in_transaction(connection, make)
                except BaseException as error:
                    if (lost := self._connections.pop(os.getpid(), None)) is not None:
                        lost.close()
                    if not isinstance(error, StoreUnavailable) and fault_of(error) is not DatabaseErrorKind.UNAVAILABLE:
                        raise
                    if is_new:  # otherwise the server may only have closed an idle connection
                        self._down_until = time.monotonic() + _RETRY_AFTER_S
                        raise StoreUnavailable(f"the database cannot be reached: {error}") from error

    def close(self) -> None:
        """Closes this process's connection. The next transaction opens another."""
        with self._lock:
            if (connection := self._connections.pop(os.getpid(), None)) is not None:
                connection.close()

    def _connect(self) -> Connection:
        connection = self.store.connect(name="bothends celery", factory=self.store.guard_class(is_async=False))
        guard_of(connection.driver).may_wait = lambda silent_s: silent_s < _ANSWER_S
        self._connections[os.getpid()] = connection
        return connection
