"""Carries out the commands of a handler transaction on an event loop, and awaits coroutine handlers there."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from bothends.contexts import AsyncBatchContext, AsyncContext
from bothends.core.consuming import HandlerTimeout
from bothends.errors import EffectNotAllowed, HandlerEndedTransaction
from bothends.handling.running.runner_core import RunnerCore, end_if_forked
from bothends.handling.running.scope import HandlerScope
from bothends.handling.running.sessions import AsyncSessions, finish
from bothends.handling.transactions.commands import Command, Commands, HandlerCall, Released
from bothends.stores.connection import KEEP_ALIVE
from bothends.stores.steps import Calls, Sql, drive_async, run_async

if TYPE_CHECKING:
    from bothends.handling.transactions.consumer_config import ConsumerConfig

__all__ = ["AsyncRunner"]


async def _make(call: Callable[[], Any]) -> Any:
    result = call()
    return await result if inspect.isawaitable(result) else result


class AsyncRunner(RunnerCore):
    """Runs coroutine handlers, on the event loop that ``drive`` runs on."""

    is_async, sessions_on, contexts, ask = True, AsyncSessions, (AsyncContext, AsyncBatchContext), staticmethod(run_async)

    def __init__(self, config: ConsumerConfig, **options: Any) -> None:
        super().__init__(config, **options)
        self._loop: asyncio.AbstractEventLoop | None = None
        self.cancelled = False
        """Must be set before the run is cancelled from outside, so that the handler is not taken for the cause."""
        self._speaking = False

    async def drive(self, commands: Commands[None]) -> None:
        """Does the same as ``Runner.drive``, but the caller must hold ``sharing``, which may block."""
        self._loop = asyncio.get_running_loop()
        await self.connect()
        try:
            await drive_async(commands, self.perform)
        except Released:
            raise
        except BaseException:
            if self._has_server:
                await self.close()
            raise

    async def perform(self, command: Command) -> Any:
        connection = self.connection
        try:
            if connection is not None:
                if isinstance(command, Sql):
                    return await connection.execute(command)
                if isinstance(command, HandlerCall):
                    with self._about(command.deliveries):
                        return await drive_async(self._calling(command, connection), _make)
            return await drive_async(self._performing(command), _make)
        except asyncio.CancelledError as error:
            if not self.cancelled:
                raise
            raise self._released() from error

    def _released(self) -> Released:
        """Returns the error for a run that was cancelled from outside. The task itself goes on, so that it can roll back."""
        task = asyncio.current_task()
        if task is not None:
            task.uncancel()
        return Released("the process is stopping, or the partition was given up")

    async def _run_handler(
        self, call: Callable[[Any, Any], Any], handed: Any, context: Any, scope: HandlerScope,
    ) -> BaseException | None:
        """Awaits the handler, for at most ``timeout_s``."""
        timeout_s = self.config.consumer.timeout_s
        limit = asyncio.timeout(timeout_s)
        try:
            async with limit:
                try:
                    await call(handed, context)
                finally:
                    end_if_forked(self.process)
                if scope.opened is not None:
                    await scope.opened.run_sync(finish)
        except TimeoutError as error:
            return HandlerTimeout(f"the handler ran longer than timeout_s={timeout_s:g}") if limit.expired() else error
        except asyncio.CancelledError as error:
            if self.cancelled:
                raise self._released() from error
            return error
        except BaseException as error:
            return error
        return None

    async def wait_for(self, calls: Calls[Any]) -> Any:
        return await drive_async(calls, _make)

    async def _drive(self, commands: Commands[None]) -> None:
        await drive_async(commands, self.perform)

    async def _aside(self, function: Callable[[], None]) -> None:
        await asyncio.to_thread(function)

    async def pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def keep_alive(self, older_than_s: float) -> None:
        """Does the same as ``Runner.keep_alive``. The event loop sends the statement, so a blocked loop counts as frozen."""
        if self._loop is not None and self._silent(older_than_s) is not None:
            asyncio.run_coroutine_threadsafe(self._speak(older_than_s), self._loop)

    async def _speak(self, older_than_s: float) -> None:
        driver = self._silent(older_than_s)
        if driver is not None:
            self._speaking = True
            try:
                with contextlib.suppress(driver.Error, EffectNotAllowed, HandlerEndedTransaction):
                    await driver.execute(KEEP_ALIVE)
            finally:
                self._speaking = False

    def _ending(self, connection: Any, end: Callable[[], Any]) -> Calls[None]:
        """Waits for a sign of life first. ROLLBACK would take it for a statement that a handler has left running."""
        self.begun_at = None  # so that no further one begins
        if self._speaking:
            yield connection.come_to_rest
        yield from super()._ending(connection, end)
