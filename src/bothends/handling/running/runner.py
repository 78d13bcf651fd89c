"""Carries out the commands of a handler transaction on its own thread, and calls synchronous handlers there."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable, Sequence
from operator import call as make
from typing import TYPE_CHECKING, Any

from bothends.contexts import BatchContext, Context
from bothends.errors import EffectNotAllowed, HandlerEndedTransaction, StoreUnavailable
from bothends.handling.running.runner_core import RunnerCore, end_if_forked
from bothends.handling.running.scope import HandlerScope
from bothends.handling.running.sessions import Sessions, finish
from bothends.handling.transactions.commands import Command, Commands, HandlerCall, Released
from bothends.stores.connection import KEEP_ALIVE, Connection
from bothends.stores.guard import GuardedSqlite
from bothends.stores.steps import Calls, Sql, drive, run

if TYPE_CHECKING:
    from bothends.handling.transactions.consumer_config import ConsumerConfig
    from bothends.handling.transactions.delivery import Delivery

__all__ = ["Runner"]

_SAID_S = 1.0
"""Seconds that the end of a transaction waits for a sign of life: one round trip."""


class Runner(RunnerCore):
    """Runs synchronous handlers, on the thread that calls ``drive``."""

    is_async, sessions_on, contexts, ask = False, Sessions, (Context, BatchContext), staticmethod(run)

    def __init__(self, config: ConsumerConfig, **options: Any) -> None:
        super().__init__(config, **options)
        self._abandoned = threading.Event()
        self._returning = threading.Lock()
        """Decides whether a handler has returned before it was given up."""
        self._cutting = threading.RLock()
        """Keeps the runner's thread from closing the connection while another thread cuts it."""
        self._said = threading.Event()
        """Not set while ``keep_alive`` runs."""
        self._said.set()

    def drive(self, commands: Commands[None]) -> None:
        """Carries out ``commands``. Raises StoreUnavailable, Released.

        After any error but Released, the next run begins on a new connection to PostgreSQL. A transaction may be open on
        the old one, or a handler may have left it in a state (``SET ROLE``, a pipeline) in which the worker's statements
        fail.
        """
        with self.sharing():
            self.connect()
            try:
                drive(commands, self.perform)
            except Released:
                raise
            except BaseException:
                if self._has_server:
                    self.close()
                raise

    def perform(self, command: Command) -> Any:
        connection = self.connection
        if connection is not None:
            if isinstance(command, Sql):
                if self._abandoned.is_set():  # its start marker and its lease are another thread's now
                    raise StoreUnavailable("the connection was given up")
                return connection.execute(command)
            if isinstance(command, HandlerCall):
                with self._about(command.deliveries):
                    return drive(self._calling(command, connection), make)
        return drive(self._performing(command), make)

    def _run_handler(
        self, call: Callable[[Any, Any], Any], handed: Any, context: Any, scope: HandlerScope,
    ) -> BaseException | None:
        error: BaseException | None = None
        try:
            try:
                call(handed, context)
            finally:
                end_if_forked(self.process)
            if scope.opened is not None:
                finish(scope.opened)
        except BaseException as raised:
            error = raised
        with self._returning:
            self.running = None
        if self._abandoned.is_set():
            raise Released("the run took too long and was given up")
        return error

    def wait_for(self, calls: Calls[Any]) -> Any:
        return drive(calls, make)

    def _drive(self, commands: Commands[None]) -> None:
        drive(commands, self.perform)

    def _aside(self, function: Callable[[], None]) -> None:
        function()

    def pause(self, seconds: float) -> None:
        time.sleep(seconds)

    def keep_alive(self, older_than_s: float) -> None:
        """Sends a statement if a transaction has been open for longer than ``older_than_s``, so that the database sees
        that this process is not frozen. Called by another thread. A busy connection needs no such statement."""
        self._said.clear()
        try:
            connection = self.connection
            if connection is not None and (driver := self._silent(older_than_s)) is not None:
                # The runner's thread will notice a failed transaction or a lost connection. Or an effects=True handler runs.
                with contextlib.suppress(driver.Error, EffectNotAllowed, HandlerEndedTransaction):
                    connection.send_if_free(KEEP_ALIVE)
        finally:
            self._said.set()

    def _ending(self, connection: Any, end: Callable[[], Any]) -> Calls[None]:
        """Waits for a sign of life first. COMMIT and ROLLBACK would take it for a statement that a handler has left running."""
        self.begun_at = None  # so that no further one begins
        self._said.wait(_SAID_S)
        yield from super()._ending(connection, end)

    def give_up_on(self, culprits: Sequence[Delivery]) -> bool:
        """Makes sure that nothing follows the handler that runs ``culprits``. Returns False if it has returned already.
        Called by another thread, before ``abandon``; never waits for the database."""
        with self._returning:
            running = self.running
            if running is None or running[0] is not culprits:
                return False
            self._abandoned.set()
            return True

    def abandon(self) -> None:
        """Prevents the running handler from ever committing: its statements fail, and the database rolls its transaction
        back. Called by another thread."""
        self._abandoned.set()
        self._unshare()
        with self._cutting:
            connection = self.connection
            if connection is not None:
                _cut(connection)

    def _closing(self) -> Calls[None]:
        with self._cutting:
            yield from super()._closing()


def _cut(connection: Connection) -> None:
    """Ends a connection that another thread is using. The server rolls back once it sees the end of the stream. A
    statement that still runs is cancelled through a second connection, by a thread that is not waited for."""
    fileno = getattr(connection.driver, "fileno", None)
    if fileno is not None:
        with contextlib.suppress(Exception):
            twin = socket.socket(fileno=os.dup(fileno()))
            if not connection.usable():  # it has ended meanwhile, and its number may have gone to another socket
                twin.close()
                return
            with contextlib.suppress(OSError):  # it is lost already
                twin.shutdown(socket.SHUT_WR)
            threading.Thread(target=_hang_up, args=(connection, twin), name="bothends-cancel", daemon=True).start()
        return
    driver: GuardedSqlite = connection.driver
    if not driver.cut():
        return  # a rollback would hang and closing would crash; its own thread closes it when the statement has failed
    with contextlib.suppress(Exception):
        driver.guard(False)
        driver.rollback()
    with contextlib.suppress(Exception):
        connection.close()


def _hang_up(connection: Connection, twin: socket.socket) -> None:
    """Cancels first, and wakes the waiting thread then: psycopg cancels nothing once it has found the connection closed."""
    _cancel(connection)
    with twin, contextlib.suppress(OSError):  # the server has hung up first
        twin.shutdown(socket.SHUT_RDWR)


def _cancel(connection: Connection) -> None:
    with contextlib.suppress(Exception):  # not needed for safety: the connection's next statement fails in any case
        connection.cancel()
