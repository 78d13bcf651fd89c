"""Takes the messages of a new batch, or of a retried key, through one transaction after another.

select, gates ─▶ start marker ─▶ BEGIN ─▶ handlers ─▶ commit check ─▶ COMMIT
                 (StartMarker)         (HandlerCaller)    └─▶ ROLLBACK ─▶ (FailingMessageIsolator)
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Any, ClassVar

from bothends.core.consuming import DeliveryOutcome, SwallowedError
from bothends.core.open_calls import MessageCalls
from bothends.engine.handling.transactions.blame import FailingMessageIsolator
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, NotBegun, Released, Superseded, commit_with
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.crash_suspects import CrashSuspect
from bothends.engine.handling.transactions.delivery import Delivery, ParkInWaitQueueDecision
from bothends.engine.handling.transactions.gates import AdmissionGateChain, GatePermissionExpired
from bothends.engine.handling.transactions.handler_calls import (
    HandlerCaller,
    RolledBackRunCollector,
    may_call_user_code,
)
from bothends.engine.handling.transactions.hooks import AfterTransaction
from bothends.engine.handling.transactions.on_dead import note_unanswered_commit, resume_on_dead
from bothends.engine.handling.transactions.open_calls import find_forbidden_endings, read_calls, select_ending_with_calls
from bothends.engine.handling.transactions.pending_writes import PendingOutcomeWrites
from bothends.engine.handling.transactions.sequences import find_out_of_sequence
from bothends.engine.handling.transactions.start_marker import StartMarker
from bothends.engine.handling.transactions.verdict import (
    Contended,
    EndsWithOpenCall,
    NotCommitted,
    UnattributedFailure,
    execute_bookkeeping,
    verdict_after_effects,
    verdict_at_commit,
)
from bothends.errors import StoreUnavailable
from bothends.stores.connection import CommitRefused
from bothends.stores.inbox_types import StartMarkerGone

BATCH_LOCK_TIMEOUT_MS = 20
"""Milliseconds for which a handler waits for a lock while its transaction has other messages. The transaction then ends, which
frees its own locks, and the message runs alone."""
_UNTIL_RESUMED = ParkInWaitQueueDecision("paused", "the consumer was paused")
"""No gate has this wait queue, so its keys are woken as soon as handlers may begin again."""
_PROCESSED = repeat(DeliveryOutcome.PROCESSED)
_IGNORED = repeat(DeliveryOutcome.IGNORED)


class MessageProcessorBase(ABC):
    """The base class of ``FetchedBatchProcessor`` and ``ParkedKeyRetrier``, which handle messages in one or more
    database transactions. Only the thread that owns the work item uses it."""

    writes_class: ClassVar[type[PendingOutcomeWrites]] = PendingOutcomeWrites

    def __init__(self, config: ConsumerRuntime, marker: StartMarker) -> None:
        self.config = config
        self.inbox = config.store.inbox
        self.marker = marker
        self.discarded_runs = RolledBackRunCollector()
        self.calls = HandlerCaller(config, marker, self.discarded_runs)
        self.blame = FailingMessageIsolator(config, self.calls)
        self._suspect: CrashSuspect | None = None
        """Set while the current transaction runs a crash suspect."""
        self._gate_check: AdmissionGateChain | None = None
        """Set if the messages of the current transaction have to pass gates."""
        self._judged_suspects: set[Delivery] = set()
        """The crash suspects whose crashes were already counted before they reached the gates."""
        self._after_transaction: list[AfterTransaction] = []
        """What the hooks want done when the current transaction has ended."""

    def time_out(self, culprits: Sequence[Delivery], error: BaseException) -> None:
        """Records that the run of ``culprits`` has timed out and its thread was abandoned. The thread that takes over calls
        this, and then ``commands``."""
        self.calls.open_call = None
        self.config.suspects.leave(culprits[0].name)
        self.blame.handle_timeout(culprits, error)
        self.discarded_runs.rolled_back("a handler in the same transaction has run longer than timeout_s")

    def _select_for_transaction(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Returns the first of these messages that may share one transaction."""
        part = list(deliveries[: self.blame.messages_max])
        most = self.config.batch_sizer.messages_max
        if len(part) > most and any(d.batch is None and not d.pipelined for d in part):
            del part[most:]
        suspects = self.config.suspects
        for number, delivery in enumerate(part):
            if delivery.waiting is None and (
                delivery.effects
                or delivery.preceding_runs
                or delivery.on_dead is not None
                or suspects.get(delivery.name) is not None
                or (delivery.stored is not None and self._needs_own_transaction(delivery))
            ):
                # This message needs a transaction of its own. End the part before it, or return it alone if it is the first.
                return part[: number or 1]
        return part

    def _select_through_gates(
        self, pending: Sequence[Delivery], first_part: Callable[[Sequence[Delivery]], Sequence[Delivery]]
    ) -> Commands[Sequence[Delivery]]:
        """Returns the messages of the next transaction, some of which the gates may have marked as waiting. Returns no messages
        after a lock conflict."""
        gates = [gate for gate in self.config.gates if gate.is_active()]
        # If runs must not repeat, the gates are skipped, because a message that is parked or given back might run again.
        may_wait = gates and self.config.policy.may_repeat_runs
        self._gate_check = AdmissionGateChain(self.config, gates) if may_wait else None
        if self.config.repeats.must_pause(pending[0]):
            if may_wait:  # free the slots of concurrency limits for the pause
                yield from self.marker.delete()
            yield from self.config.repeats.pause(pending[0], self.config.batch_sizer.clock)
        if self._gate_check is None or not any(delivery.is_runnable for delivery in pending):
            return first_part(pending)
        head = pending[0]
        self.config.uncharged_failures.restore(head)
        try:
            if not (yield ControlCommand.FENCE):
                raise NotBegun
            # Delete the start marker before the gates, which may wait. If the process died during the wait, the marker would
            # make these messages crash suspects although they were not running. Deleting it also frees the slots of concurrency
            # limits that are tied to it.
            yield from execute_bookkeeping(self.marker.delete())
            yield from self._judge_suspects_ahead(pending)
            for hook in self.config.hooks:
                yield from execute_bookkeeping(hook.skip_needless_runs(self.config, pending))
            part: Sequence[Delivery] = yield from execute_bookkeeping(self._gate_check.select(pending, first_part))
        except NotBegun:
            if head.is_runnable:
                raise
            # No handler may begin, but the first message needs none. Its outcome, such as a failure, may still be stored.
            return pending[:1]
        except Contended as contended:
            yield ControlCommand.ROLLBACK
            yield from self.blame.handle_lock_conflict(pending[:1], contended)
            return ()
        # The message is about to be parked and later read anew. Save its uncharged failures, or their count would start over.
        if head.waiting is not None:
            self.config.uncharged_failures.save(head)
        return part

    def _judge_suspects_ahead(self, pending: Sequence[Delivery]) -> Commands[None]:
        """Counts the crashes of each crash suspect before the gates are asked. A suspect whose handler will not run again must
        not wait at a gate, because parking would lose the failure that was saved for its ``on_dead`` function."""
        suspects = self.config.suspects
        for delivery in pending if suspects else ():
            suspect = suspects.get(delivery.name)
            if suspect is not None and delivery.is_runnable and delivery not in self._judged_suspects:
                yield from self._judge_suspect(delivery, suspect)
                self._judged_suspects.add(delivery)

    def _judge_suspect(self, delivery: Delivery, suspect: CrashSuspect) -> Commands[None]:
        """Charges a crash suspect with the failure that was saved for its ``on_dead`` function, or else with its crashes. May
        be repeated."""
        yield from execute_bookkeeping(resume_on_dead(self.config, delivery, suspect))
        self.blame.count_crashes(delivery, suspect)

    def _try_transaction(self, part: Sequence[Delivery]) -> Commands[None]:
        """Executes one transaction with these messages; a crash suspect's runs while nothing else does. If the transaction ends
        without a commit, decides what that means for its messages."""
        head = part[0]
        self.calls.open_call = None
        # If runs must not repeat, count an interrupted run as failed before the fence. The fence may give the message back, and
        # it would then start afresh and run a second time.
        self.blame.fail_if_run_must_not_repeat(head)
        if (pause := self.config.pause_reader) is not None and time.monotonic() > pause.trusted_until_s:
            yield from execute_bookkeeping(pause.read())
        if not (yield ControlCommand.FENCE):
            part = self._select_without_runs(part)
        suspect = self._suspect = self.config.suspects.get(head.name) if head.waiting is None else None
        self.calls.reset(part)
        self._after_transaction = []
        late_failure = None
        try:
            is_checked = yield from self._prepare_runs(part, suspect)
            yield from self._handle_if_confirmed(part, is_checked=is_checked)
            self.discarded_runs.committed()
            self.blame.note_commit(head)
            late_failure = self.calls.late_failure
        except GatePermissionExpired:
            # No handler was called. The caller's loop takes the messages through the gates again.
            yield ControlCommand.ROLLBACK
        except NotCommitted as failure:
            yield ControlCommand.ROLLBACK
            yield from self._assign_blame(part, failure)
        except Released as released:
            # Another process has taken this worker for dead and removed its start marker. Normally the messages are given back,
            # but a run that must not repeat must be stored as failed instead.
            if self.config.policy.may_repeat_runs or not isinstance(released.__cause__, StartMarkerGone):
                raise
            if head.stored is not None and head.failure is not None:
                # An earlier COMMIT that got no answer may have succeeded, so the key's messages must be read again.
                raise
            yield ControlCommand.ROLLBACK  # keep the message: if it were given back, it would run again
            self.discarded_runs.rolled_back(str(released))
            yield from execute_bookkeeping(self.marker.delete())
        finally:
            if suspect is not None:
                self.config.suspects.leave(head.name)
        yield from self._finish_transaction(part, suspect)
        # The runs before the failed call are committed. Only now is that failure handled.
        if late_failure is not None:
            self.discarded_runs.runs.append(late_failure.deliveries)
            yield from self._assign_blame(part, late_failure)

    def _assign_blame(self, part: Sequence[Delivery], failure: NotCommitted) -> Commands[None]:
        yield from self.blame.assign(part, failure)
        self.discarded_runs.rolled_back(failure.reason)

    def _select_without_runs(self, part: Sequence[Delivery]) -> Sequence[Delivery]:
        """Returns the messages that must be stored although no more handlers may begin. Raises NotBegun if all can be given
        back."""
        head = part[0]
        if self.config.policy.acknowledges_first and head.stored is None:
            # The broker will not deliver this record again, so it would be lost if the worker stopped during a pause. A crash
            # suspect is not parked, but stored as failed.
            if head.is_runnable and self.config.suspects.get(head.name) is None:
                head.waiting = _UNTIL_RESUMED
        # A message that has already run has its outcome stored. If a slow handler always lost its partition and its failure
        # were dropped, its attempts would never run out.
        elif (head.failure is None and head.waiting is None) or not head.begun:
            raise NotBegun
        return part[:1]

    def _finish_transaction(self, part: Sequence[Delivery], suspect: CrashSuspect | None) -> Commands[None]:
        """Cleans up after a transaction: ends a crash suspect's isolation, finishes the work of the hooks, and reports
        successes to the failure gate."""
        head = part[0]
        if head.outcome is not None and (head.outcome is not DeliveryOutcome.PARKED or head.failure is not None):
            self.config.repeats.note_stored(head)
        if suspect is not None:
            yield ControlCommand.SHARED
            if head.outcome is not None:
                # A transaction with only duplicates has not deleted the marker.
                yield from execute_bookkeeping(self.marker.delete())
                yield from execute_bookkeeping(self.inbox.unmark_start(self.config.suspects.settled(head.name)))
        for finish in self._after_transaction:
            yield from execute_bookkeeping(finish(part))
        if self.config.failure_gate.is_active():
            runs = [delivery for delivery in part if delivery.handler is None or not delivery.handler.skips_run]
            yield from self.config.failure_gate.note_successes(self.config, runs)

    def _prepare_runs(self, part: Sequence[Delivery], suspect: CrashSuspect | None) -> Commands[bool]:
        """Decides which handlers the transaction will call, and commits what must be known if they kill the process: the start
        marker, and the failure for an ``on_dead`` function. Returns True if that has also shown that a handler with
        ``effects=True`` may run."""
        head = part[0]
        is_checked = False
        if suspect is not None:
            yield from self._judge_suspect(head, suspect)
            # The run before the crash may have had an effect. Count it, because the start marker that shows it is deleted
            # together with this run's outcome.
            head.doubtful_runs += 1
        self.blame.fail_if_begun_elsewhere(head, is_suspect=suspect is not None)
        for hook in self.config.hooks:
            yield from execute_bookkeeping(hook.skip_needless_runs(self.config, part))
        if self.config.unstored_results.entries:  # before anything reads the message's calls
            yield from execute_bookkeeping(self.config.unstored_results.store_for(head.name))
        on_dead = self.calls.on_dead = head.on_dead
        # The start marker is needed only if user code will run. With gates it covers only this transaction, because it is
        # deleted before the next wait. Without gates one marker may serve the rest of the batch.
        if any(map(may_call_user_code, part)):
            if suspect is not None:
                is_gated = self._gate_check is not None
                yield from execute_bookkeeping(self.marker.isolate_suspect(part, suspect, is_gated=is_gated))
            elif self._gate_check is not None or on_dead is not None:
                yield from execute_bookkeeping(self.marker.write(part))
            else:
                is_checked = yield from execute_bookkeeping(self.marker.write_ahead(part))
        if on_dead is not None:
            yield from execute_bookkeeping(on_dead.save_cause(0 if suspect is None else suspect.crashes))
        return is_checked and head.resent is None  # an old copy must pass further checks

    def _handle_if_confirmed(self, part: Sequence[Delivery], *, is_checked: bool) -> Commands[None]:
        """Executes the transaction with those messages that the gates still let pass, now that the start marker is written."""
        if self._gate_check is not None and self.marker.id is not None:
            part = yield from execute_bookkeeping(self._gate_check.confirm(part, self.marker.id))
        for hook in self.config.hooks:
            if (finish := (yield from execute_bookkeeping(hook.before_runs(self.config, part)))) is not None:
                self._after_transaction.append(finish)
        if part and part[0].effects and part[0].is_runnable:
            try:
                yield from self._call_effects_handler(part[0], is_checked=is_checked)
            finally:
                self.config.repeats.note_ended(part[0], self.config.batch_sizer.clock)
        elif part:
            yield from self._handle_and_commit(part)

    def _call_effects_handler(self, delivery: Delivery, *, is_checked: bool) -> Commands[None]:
        """Runs a handler with ``effects=True``, which has no transaction until ``ctx.begin()``, and commits its message. With
        ``is_checked``, ``_is_first_run`` is already known to be true."""
        yield ControlCommand.FENCE
        # A crash suspect does not wait for other copies, because waiting would delete the start marker with its crash count.
        if self._suspect is None and delivery.handler is not None and not delivery.handler.copies_may_overlap:
            marker_id = self.marker.id
            yield from self.marker.wait_for_running_copies(delivery)
            if self._gate_check is not None and self.marker.id != marker_id:
                # The gates' permission ended with the old marker, so the message must pass them again.
                return
            is_checked = False  # another copy may have finished since that check
        # Check for a duplicate or a blocked key before the handler runs. Its external calls come before its transaction, and no
        # rollback undoes them.
        is_first_run = is_checked or (yield from execute_bookkeeping(self._is_first_run(delivery)))
        must_not_run = not is_first_run and (yield from execute_bookkeeping(self._must_not_run(delivery)))
        if is_first_run:
            delivery.calls = MessageCalls()
        elif not must_not_run:
            delivery.calls = yield from execute_bookkeeping(read_calls(self.config, delivery))
        if must_not_run or (yield from self._is_out_of_sequence(delivery)):
            yield from self._settle_without_handler(delivery)
            return
        for hook in self.config.hooks:
            if (yield from execute_bookkeeping(hook.skips_effects(self.config, delivery))):
                return  # the caller's loop runs the substitute handler next
        if self._gate_check is not None:
            self._gate_check.admit([delivery])
        entered: list[str | None] = []

        def enter(message: Delivery) -> Commands[None]:
            yield ControlCommand.FENCE
            entered.append((yield from execute_bookkeeping(self._begin_for_one_message(message))))
            if (yield from self._is_out_of_sequence(message)):
                raise Superseded

        self.config.repeats.note_run(delivery)
        try:
            called = yield from self.calls.call([delivery], enter)
            # The handler returned without ``ctx.begin()``. Begin the transaction now, because the inbox row and the emitted
            # events must still be committed.
            if not called.begun:
                try:
                    yield from enter(delivery)
                except StoreUnavailable as error:
                    if (ending := verdict_after_effects(error, self.calls.find_silent_side())) is error:
                        raise
                    raise ending from error
        except Superseded:
            self.discarded_runs.rolled_back("meanwhile its message was settled, or has to wait", is_routine=False)
            yield ControlCommand.ROLLBACK
            yield from self._settle_without_handler(delivery)
            return
        writes = self.writes_class(rows_added=called.rows_added)
        self._record_success([delivery], writes)
        yield from self._write_and_commit([delivery], writes, entered[-1])

    def _is_out_of_sequence(self, delivery: Delivery) -> Commands[bool]:
        return delivery.sequence is not None and bool(
            (yield from execute_bookkeeping(find_out_of_sequence(self.config, [delivery])))
        )

    def _write_outcomes(self, part: Sequence[Delivery], writes: PendingOutcomeWrites) -> Commands[None]:
        """Checks the outcomes of a transaction's messages, and writes what is pending. Raises EndsWithOpenCall."""
        writes.check_outcomes(part)
        if (ending := select_ending_with_calls(self.config, writes.outcomes)) and (
            failures := (yield from self.calls.execute_afterwards(find_forbidden_endings(self.config, ending)))
        ):
            raise EndsWithOpenCall(failures)
        yield from self.calls.execute_afterwards(writes.write(self.config))

    def _check_and_commit(self, transaction: str | None, *, last: bool) -> Commands[None]:
        """Checks that this worker may still commit, then commits. An error here cannot be attributed to one message.

        ``transaction`` is None if all messages are duplicates. Nothing is checked then: they may be duplicates because the
        answer to this worker's own earlier COMMIT was lost, and that COMMIT has already deleted the start marker.
        """
        check = self.inbox.check_commit(self.marker.id, transaction or "", last=last)
        try:
            if transaction is None:
                yield ControlCommand.COMMIT
            elif not self.config.store.dialect.check_with_commit:
                yield from check
                yield from self._check_may_commit()
                yield ControlCommand.COMMIT
            else:
                yield from self._check_may_commit()
                yield from commit_with(check)
        except Released:
            raise
        except StartMarkerGone as error:
            raise Released(str(error)) from error
        except CommitRefused as error:
            raise UnattributedFailure(SwallowedError(str(error))) from error
        except Exception as error:
            ending = verdict_at_commit(error, self.calls.find_silent_side())
            note_unanswered_commit(self.config, self.discarded_runs.runs, ending)
            raise ending from error
        # The commit check has deleted the start marker in the same transaction.
        if last and transaction is not None:
            self.marker.id = None

    def _choose_lock_timeout_ms(self, part: Sequence[Delivery]) -> int | None:
        return BATCH_LOCK_TIMEOUT_MS if len(part) > 1 else None

    def _park_or_dead_letter(
        self,
        delivery: Delivery,
        outcome: DeliveryOutcome,
        writes: PendingOutcomeWrites,
        *,
        reason: str,
        error: str,
        fingerprint: str = "",
    ) -> None:
        """Parks or dead-letters a message."""
        stored = delivery.to_stored(reason=reason, error=error, fingerprint=fingerprint)
        writes.outcomes.append((delivery, outcome))
        writes.stored.append((delivery, outcome is not DeliveryOutcome.PARKED, stored))

    # What a new batch and a retried key do differently

    def _needs_own_transaction(self, delivery: Delivery) -> bool:
        """Returns whether a parked message must have a transaction of its own."""
        return False

    def _is_first_run(self, delivery: Delivery) -> Commands[bool]:
        """Returns True only if the message may run, and no earlier run has left a ``ctx.once`` call. No transaction is open."""
        yield from ()
        return False

    def _check_may_commit(self) -> Commands[None]:
        """Raises Released if this worker must not commit."""
        yield ControlCommand.FENCE

    def _record_success(self, deliveries: Sequence[Delivery], writes: Any) -> None:
        handler = deliveries[0].handler
        # A skipped command counts as processed, because it has been answered.
        is_ignored = handler is not None and handler.skips_run and not handler.event.command
        writes.outcomes += zip(deliveries, _IGNORED if is_ignored else _PROCESSED)  # noqa: B905 - it is endless

    @abstractmethod
    def _handle_and_commit(self, part: Sequence[Delivery]) -> Commands[None]:
        """Runs these messages in one transaction and commits it."""

    @abstractmethod
    def _write_and_commit(self, part: Sequence[Delivery], writes: Any, transaction: str | None) -> Commands[None]:
        """Writes what is pending, commits, and sets the outcomes."""

    @abstractmethod
    def _must_not_run(self, delivery: Delivery) -> Commands[bool]:
        """Returns whether the message is already settled or has to wait, so that its handler must not run. No transaction is
        open."""

    @abstractmethod
    def _begin_for_one_message(self, delivery: Delivery) -> Commands[str | None]:
        """Begins the transaction of one message and returns its id. Raises Superseded if the message must not run."""

    @abstractmethod
    def _settle_without_handler(self, delivery: Delivery) -> Commands[None]:
        """Settles a message that must not run now, in a transaction of its own."""
