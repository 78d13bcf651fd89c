"""Protects the finished runs of a transaction from a failure of the next one."""

from functools import partial
from typing import Any

from bothends.engine.handling.running.runner_connections import ConnectionWithOrmAdapter
from bothends.engine.handling.transactions.commands import HandlerResult
from bothends.stores.steps import Calls
from bothends.telemetry import logs

_log = logs.get("worker")


class EarlierRuns:
    """The state of a transaction just before a handler call, to which a failed call returns. Creating it requests a savepoint.

    A ``pipelined`` call gets no savepoint, because earlier writes may be unanswered. It can be undone only if it has neither
    sent nor queued a statement.
    """

    __slots__ = ("_attached", "_emitted", "_pipelined", "_statement_count")

    def __init__(self, attached: ConnectionWithOrmAdapter[Any], *, pipelined: bool) -> None:
        guard = attached.guard
        self._attached = attached
        self._pipelined = pipelined
        self._statement_count = guard.statement_count
        # The earlier runs' events may be written inside the savepoint, and are then rolled back with it.
        self._emitted = guard.emitted.copy()
        guard.watch_for_bypass()
        if not pipelined:
            guard.request_savepoint()

    def keep_or_undo(self, result: HandlerResult) -> Calls[HandlerResult]:
        """Undoes the call unless its ``result`` is good, and completes that result."""
        guard = self._attached.guard
        if not result.is_good() and result.usable and not guard.is_dropped_by_wrapper():
            try:
                result.is_undone = yield from self._undo()
            except Exception as error:
                # For example, the savepoint was never made. The verdict on the call then rolls back the whole transaction.
                _log.debug("savepoint_lost", error=type(error).__name__)
        guard.withdraw_savepoint()
        result.subtransactions = guard.subtransactions
        return result

    def _undo(self) -> Calls[bool]:
        attached = self._attached
        guard = attached.guard
        if guard.end_watch():
            return False
        if guard.statement_count != self._statement_count:
            if self._pipelined or (rollback := guard.build_rollback_to_savepoint()) is None:
                return False
            yield partial(attached.connection.execute, rollback)
        attached.orm.undo_run()
        guard.emitted[:] = self._emitted
        return True
