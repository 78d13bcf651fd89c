"""Calls the handlers of a transaction, and turns a run that went wrong into the exception that ends the transaction.
Remembers the runs that a rollback has thrown away."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from bothends.core.consuming import is_not_sent
from bothends.core.message_names import subtype_of
from bothends.engine.handling.transactions.batch_sizer import OVERTIME_FACTOR, count_fitting
from bothends.engine.handling.transactions.commands import (
    CallHandlerCommand,
    Commands,
    ControlCommand,
    ExtraConnectionFailed,
    HandlerResult,
    NotBegun,
    Released,
    SendPipelinedWrites,
)
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import Delivery, PendingOnDeadCall
from bothends.engine.handling.transactions.gates import AdmissionGateChain
from bothends.engine.handling.transactions.pending_writes import PendingOutcomeWrites
from bothends.engine.handling.transactions.start_marker import RunningHandlerCall, StartMarker
from bothends.engine.handling.transactions.verdict import (
    HandlerFailed,
    NotCommitted,
    StalledConnectionSide,
    execute_bookkeeping,
    is_cut_off,
    verdict,
    verdict_at_end,
)
from bothends.errors import StoreUnavailable, Undecodable


class RolledBackHandlerRuns(NamedTuple):
    """The runs of one transaction that were thrown away. ``reason`` never quotes a message."""

    deliveries: Sequence[Delivery]
    reason: str
    is_routine: bool
    """Whether this is a normal cost of sharing a transaction or a row, and does not indicate a problem."""


class RolledBackRunCollector:
    """Collects the runs of one work item that were rolled back without using a retry, so that they can be logged. Only the
    thread that owns the work item uses it."""

    def __init__(self) -> None:
        self.runs: list[Sequence[Delivery]] = []
        """The handler calls of the open transaction."""
        self._failed: list[Delivery] = []
        """The messages whose run counts as a failed attempt. That takes effect only once the failure is stored."""
        self._unreported: list[RolledBackHandlerRuns] = []

    def committed(self) -> None:
        self.runs.clear()

    def rolled_back(self, reason: str, *, is_routine: bool = True) -> None:
        """Notes that the open transaction has ended without a commit, and the work goes on."""
        ran = [delivery for call in self.runs for delivery in call if delivery.outcome is None]
        self.runs.clear()
        self._failed += [delivery for delivery in ran if delivery.failure is not None]
        if unspent := [delivery for delivery in ran if delivery.failure is None]:
            self._unreported.append(RolledBackHandlerRuns(unspent, reason, is_routine))

    def lost(self, error: Exception) -> bool:
        """Records that an error that uses no retry has ended the open transaction, whose COMMIT may have succeeded all the
        same. Returns whether any run was discarded."""
        is_outage = isinstance(error, StoreUnavailable)
        reason = "its connection was lost, or the database is unavailable" if is_outage else type(error).__name__
        before = len(self._unreported)
        self.rolled_back(reason, is_routine=False)
        return len(self._unreported) > before

    def given_back(self, reason: Callable[[], str]) -> None:
        """Records that the work item has ended, and discards the runs whose outcome was not stored. ``reason`` is called only
        if there are any."""
        ran = [*self._failed, *(delivery for call in self.runs for delivery in call)]
        self.runs = []
        self._failed = []
        if unstored := [delivery for delivery in ran if delivery.outcome is None]:
            self._unreported.append(RolledBackHandlerRuns(unstored, reason(), False))

    def has_any(self) -> bool:
        return bool(self._unreported)

    def take(self) -> list[RolledBackHandlerRuns]:
        """Returns what was discarded since the last call."""
        discarded, self._unreported = self._unreported, []
        return discarded


class HandlerCaller:
    """Calls the handlers of one work item, and tracks what has happened in its current transaction. It does not count failed
    attempts; ``FailingMessageIsolator`` does."""

    def __init__(self, config: ConsumerRuntime, marker: StartMarker, discarded_runs: RolledBackRunCollector) -> None:
        self._config = config
        self._marker = marker
        self._discarded_runs = discarded_runs
        self.open_call: RunningHandlerCall | None = None
        """The handler call that is running now, unless the start marker already names it. The heartbeat thread reads this."""
        self.slowest_run: tuple[float, Delivery] | None = None
        """The message whose run has left its transaction open for longest, with the seconds."""
        self.on_dead: PendingOnDeadCall | None = None
        """Set while the current transaction stores a dead letter whose type has an ``on_dead`` function."""
        self.succeeded_count = 0
        """Number of messages that have run without an error in the open transaction."""
        self.late_failure: NotCommitted | None = None
        """The verdict on a call that was undone, and has ended the open transaction early. It is handled after the runs before
        it have been committed."""
        self.has_enough_savepoints = False
        """Whether the open transaction has ended early because the next call would have made too many savepoints."""
        self.pipelined: list[Delivery] = []
        """The messages of the open transaction whose writes may not have been sent yet."""
        self.disconnected_while_cancelling = False
        """Whether a run of the open transaction has lost its connection in a cancelled statement."""
        self._has_several_messages = False
        """Whether the current transaction has several messages."""
        self._read_silence: Callable[[], StalledConnectionSide] = lambda: StalledConnectionSide.NONE
        self._handler_overran = False
        """Whether a handler of the open transaction has returned after ``timeout_s``, as a coroutine that blocks can."""

    def reset(self, part: Sequence[Delivery]) -> None:
        """Resets the state of the previous transaction, before a new one begins with these messages."""
        self.succeeded_count = 0
        self.late_failure = None
        self.has_enough_savepoints = False
        self._has_several_messages = len(part) > 1
        self.pipelined = []
        self._read_silence = self._config.watch()
        self._handler_overran = False
        self.disconnected_while_cancelling = False

    def call_all[W: PendingOutcomeWrites](
        self,
        runs: Sequence[Delivery],
        writes: W,
        record_success: Callable[[Sequence[Delivery], W], None],
        gate_check: AdmissionGateChain | None,
    ) -> Commands[list[Delivery]]:
        """Calls the handlers of these messages. Returns the messages that are left for another transaction, because time is up,
        the transaction has enough savepoints, no more handlers may begin, or the first of them is a ``late_failure``. Raises
        GatePermissionExpired if the gates let none begin."""
        if self.on_dead is not None:
            yield from self._call_on_dead(self.on_dead, writes)
        batch_sizer = self._config.batch_sizer
        groups = self._group_into_handler_calls(runs)
        until_s = compute_deadline_s(self._config)
        if gate_check is not None:
            until_s = min(until_s, gate_check.admit(runs))
        may_pipeline = self._config.pipeline and len(groups) > 1
        ran = subtransactions = 0
        for group in groups:
            # The first call always runs, so that every transaction makes progress.
            if ran and batch_sizer.clock() > until_s:
                break
            if subtransactions and ran >= count_fitting(subtransactions, ran):
                self.has_enough_savepoints = True
                break
            if may_pipeline and group[0].pipelined:
                self.pipelined += group
            # This handler is not pipelined and may read what the earlier ones wrote, so send their writes first.
            elif self.pipelined:
                yield from self._send_pipeline()
            try:
                called = yield from self.call(group, follows_others=bool(ran))
            except (NotBegun, NotCommitted) as ending:
                # If earlier calls have succeeded and this one has left nothing in the transaction, stop here and commit them.
                # In any other case, the transaction is rolled back.
                if not ran or (isinstance(ending, NotCommitted) and not ending.is_undone):
                    raise
                if isinstance(ending, NotCommitted):
                    self.late_failure = ending
                del self.pipelined[-len(group) :]
                break
            # This list contains the unwritten events of all handlers of the transaction so far, so it replaces the previous
            # one.
            writes.rows_added = called.rows_added
            record_success(group, writes)
            ran += 1
            subtransactions = called.subtransactions
        if self.pipelined:
            yield from self._send_pipeline()
        if ran:
            batch_sizer.record_subtransactions(subtransactions, self.succeeded_count)
            if self._has_several_messages:  # giving up on a lock from here on would repeat all runs
                yield ControlCommand.WAIT_FOR_LOCKS
        return list(chain.from_iterable(groups[ran:]))

    def call(
        self,
        deliveries: Sequence[Delivery],
        enter: Callable[[Delivery], Commands[None]] | None = None,
        *,
        follows_others: bool = False,
    ) -> Commands[HandlerResult]:
        """Calls the handler with these messages, and records how long it took. If the run went wrong, raises the exception that
        ends the transaction."""
        try:
            for delivery in deliveries:
                delivery.begin()
        except Undecodable as error:
            raise HandlerFailed(error, deliveries) from error
        batch_sizer = self._config.batch_sizer
        head = deliveries[0]
        assert head.handler is not None
        began_s = batch_sizer.clock()
        self._discarded_runs.runs.append(deliveries)
        if self._marker.written_s is not None and self._marker.id is not None:
            self.open_call = RunningHandlerCall(self._marker.id, deliveries, self._marker.written_s, began_s)
        try:
            called: HandlerResult = yield CallHandlerCommand(deliveries, enter, bool(self.pipelined), follows_others)
        except NotBegun:
            # The handler was never called, so undo what was noted for its run.
            self._discarded_runs.runs.pop()
            self.open_call = None
            for delivery in deliveries:
                delivery.doubtful_runs -= 1
            raise
        # This is not in a ``finally`` block, because an abandoned thread must not overwrite what the thread that took over has
        # set.
        self.open_call = None
        seconds = batch_sizer.clock() - began_s - called.waited_s
        if not head.handler.skips_run:
            batch_sizer.record_call(
                head.handler.event.type, seconds, len(deliveries), called.error is not None, subtype_of(head.message)
            )
            if head.handler.batch and called.error is None:
                batch_sizer.record_batch_call(head.handler.event.type, seconds, len(deliveries))
        if enter is None and (self.slowest_run is None or seconds > self.slowest_run[0]):
            self.slowest_run = seconds, head
        self._handler_overran = self._handler_overran or seconds > self._config.timeout_of(head.handler)
        if not called.is_good():
            # The handler says that it sent nothing, and it made no request with ``ask``, so this run had no effect.
            if len(deliveries) == 1 and called.error is not None and is_not_sent(called.error) and not head.asked:
                head.doubtful_runs -= 1
            self._raise_verdict(called, deliveries)
        self.succeeded_count += len(deliveries)
        return called

    def execute_afterwards[T](self, steps: Commands[T]) -> Commands[T]:
        """Executes the worker's own SQL after the handlers have run. An error there may have been caused by any message of the
        transaction, and is raised as the verdict for that case."""
        try:
            return (yield from steps)
        except Released:
            raise
        except Exception as error:
            raise verdict_at_end(error, self.find_silent_side()) from error

    def find_silent_side(self) -> StalledConnectionSide:
        """Returns which side, this process or the database, has been unresponsive during the current transaction. A handler
        that returned after its timeout counts as a pause of this process."""
        silence = self._read_silence()
        return StalledConnectionSide.PROCESS if silence is StalledConnectionSide.NONE and self._handler_overran else silence

    def _group_into_handler_calls(self, deliveries: Sequence[Delivery]) -> list[Sequence[Delivery]]:
        """Returns the handler calls for these messages, as groups."""
        if not self._config.consumer.has_batch_handlers:
            return [(delivery,) for delivery in deliveries]
        if len(handlers := {delivery.batch for delivery in deliveries}) == 1 and None not in handlers:
            return [deliveries]
        is_one_key = not self._config.policy.keys_are_independent
        return list(grouped((d, None if is_one_key else d.ordering_key, d.batch) for d in deliveries))

    def _call_on_dead(self, call: PendingOnDeadCall, writes: PendingOutcomeWrites) -> Commands[None]:
        """Calls the ``on_dead`` function for the dead letter in ``writes``, if it may be called."""
        if not (yield from execute_bookkeeping(call.claim(writes.stored))):
            return
        try:
            writes.rows_added = (yield from self.call([call.stand_in])).rows_added
        except Released as error:
            if self._config.policy.may_repeat_runs:
                raise
            # The message is never delivered again, so it cannot be given back.
            raise HandlerFailed(error, [call.stand_in]) from error

    def _send_pipeline(self) -> Commands[None]:
        """Sends the writes that pipelined handlers have left, and waits for their results."""
        batch_sizer = self._config.batch_sizer
        began_s = batch_sizer.clock()
        sent: HandlerResult = yield SendPipelinedWrites(self.pipelined)
        if not sent.is_good():
            self._raise_verdict(sent, self.pipelined)
        batch_sizer.record_pipeline(self.pipelined, batch_sizer.clock() - began_s)
        self.pipelined = []

    def _raise_verdict(self, run: HandlerResult, deliveries: Sequence[Delivery]) -> None:
        """Raises the exception that ends the transaction after a run that was not entirely successful, unless the transaction
        can continue."""
        if not run.usable:
            # Only a run without a pipeline is certain to see why the connection was lost, so repeat these without one.
            for delivery in self.pipelined:
                delivery.must_run_unbatched = True
            self.disconnected_while_cancelling = is_cut_off(run, self.find_silent_side())
        silence = self.find_silent_side()
        ending = verdict(run, deliveries, together=self._has_several_messages, pipelined=bool(self.pipelined), silence=silence)
        lost = ending.__cause__ if isinstance(ending, ExtraConnectionFailed) else None
        # A lost extra connection normally counts as an outage. If the same message keeps losing one, charge it, or it would be
        # repeated forever.
        if lost is not None and not self._config.uncharged_failures.excuse_lost_connection(deliveries[0].name):
            ending = HandlerFailed(lost, deliveries)
        if isinstance(ending, NotCommitted):
            ending.is_undone = run.is_undone
        if ending is not None:
            raise ending
        assert not run.is_undone, "a run that was undone must not count as done"


def compute_deadline_s(config: ConsumerRuntime) -> float:
    """Returns the time, by ``BatchSizer.clock``, at which a batch that begins now has taken too long, so that its remaining
    messages must be given back."""
    return config.batch_sizer.clock() + OVERTIME_FACTOR * config.batch_sizer.transaction_s


def may_call_user_code(delivery: Delivery) -> bool:
    """Returns whether the message's next transaction may call its handler, or its ``on_dead`` function."""
    if delivery.failure is None:
        return delivery.is_runnable
    return delivery.on_dead is not None and delivery.on_dead.is_due


def grouped[T](items: Iterable[tuple[T, Hashable, Hashable | None]]) -> list[list[T]]:
    """Groups items into handler calls, and returns the groups in the order in which they must be handled.

    Each item is given as (item, key, handler). Items of the same handler share a group, and an item whose handler is None gets
    its own group. Items with the same key keep their order, even across handlers: an item starts a new group if its handler's
    current group would run before an older item with that key.
    """
    groups: list[list[T]] = []
    joinable: dict[Hashable, int] = {}
    latest: dict[Hashable, int] = {}
    for item, key, handler in items:
        group = joinable.get(handler, -1) if handler is not None else -1
        if group < 0 or group < latest.get(key, -1):
            group = len(groups)
            groups.append([])
            if handler is not None:
                joinable[handler] = group
        groups[group].append(item)
        latest[key] = group
    return groups
