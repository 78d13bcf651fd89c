"""Carries out the commands of a handler transaction on the calling thread, and calls synchronous handlers there."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from operator import call as make
from typing import Any

from bothends.base.contexts import BatchContext, Context
from bothends.engine.handling.running.context_variables import create_run_context
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.engine.handling.running.runner_core import HandlerRunnerBase, end_if_forked
from bothends.engine.handling.transactions.commands import (
    CallHandlerCommand,
    Command,
    Commands,
    ControlCommand,
    ExtraConnectionFailed,
    Released,
    ThreadAbandoned,
)
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.stores.connection import Connection
from bothends.stores.guard import Guard
from bothends.stores.steps import Calls, Sql, SqlExecutor, Steps, drive, run


class SyncHandlerRunner(HandlerRunnerBase[Connection]):
    """Runs synchronous handlers. One thread must make all calls, ``close`` included."""

    is_async = False
    contexts = (Context, BatchContext)

    def drive(self, commands: Commands[None]) -> None:
        """Executes ``commands``. Raises StoreUnavailable, Released or ThreadAbandoned.

        With a database server, any error except Released and ExtraConnectionFailed closes the connection. A transaction may be
        open on it, or a handler may have left it in a state (``SET ROLE``, a pipeline) in which the worker's statements fail.
        """
        try:
            self.connect()
            drive(commands, self.perform)
        except Released, ExtraConnectionFailed:
            raise
        except BaseException:
            if self.config.store.dialect.has_server:
                self.close()
            raise
        finally:
            drive(self._end_loan(), make)

    def perform(self, command: Command) -> Any:
        if command is ControlCommand.FENCE:
            return self._check_fence()
        attached = self.attached
        if attached is not None and not self._must_borrow:
            attached.guard.note_thread()
            if isinstance(command, Sql):
                return attached.connection.execute(command)
            if isinstance(command, CallHandlerCommand):
                with self._add_log_fields(command.deliveries):
                    return drive(self._call_handler_traced(command, attached), make)
        return drive(self._execute_command(command), make)

    def _bind_guard(self, guard: Guard) -> None:
        guard.note_thread()

    def _run_user_code(self, call: Callable[[], Any], orm: OrmAdapter, culprits: Sequence[Delivery]) -> BaseException | None:
        """Calls a handler, and returns its error or None. Python cannot kill a thread, so the clock thread watches the timeout.
        Raises ThreadAbandoned if that has expired before the handler returned."""
        run_in_context = create_run_context(self.group, culprits).run
        if not self.permit.enter(culprits):
            raise Released("the process is stopping, or too many handlers are stuck")
        error: BaseException | None = None
        try:
            try:
                run_in_context(call)
            finally:
                end_if_forked(self.process)
            run_in_context(orm.finish)
        except BaseException as raised:
            error = raised
        if not self.permit.leave():
            raise ThreadAbandoned
        return error

    def wait_for(self, calls: Calls[Any]) -> Any:
        return drive(calls, make)

    def ask(self, steps: Steps[Any], executor: SqlExecutor) -> Any:
        return run(steps, executor)

    def pause(self, seconds: float) -> None:
        time.sleep(seconds)

    def _execute_commands(self, commands: Commands[None]) -> None:
        drive(commands, self.perform)
