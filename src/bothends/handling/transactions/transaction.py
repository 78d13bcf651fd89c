"""Contains the steps that transactions of new batches and of retried keys share: start markers, handler calls, failures,
and the check before COMMIT.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Any, ClassVar, TypeVar

import msgspec

from bothends.core.backoff import Backoff
from bothends.core.batch_calls import grouped
from bothends.core.consuming import SwallowedError, describe_error, judge, judge_crash
from bothends.core.message_names import task_of
from bothends.core.states import Outcome
from bothends.errors import StoreUnavailable, Undecodable
from bothends.handling.transactions.commands import (
    Commands,
    Control,
    Exclusive,
    HandlerCall,
    HandlerResult,
    Lapse,
    NotBegun,
    Pause,
    Released,
    SendPipeline,
    Superseded,
    Turn,
    commit_with,
)
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.crash_suspects import CrashSuspect, names_of
from bothends.handling.transactions.delivery import Delivery, OwedCall
from bothends.handling.transactions.discarded_runs import DEADLOCK, DiscardedRuns
from bothends.handling.transactions.gates import Passage
from bothends.handling.transactions.marker_calls import OpenCall, call_of
from bothends.handling.transactions.on_dead import note_unanswered_commit, plan_on_dead, resume_on_dead
from bothends.handling.transactions.outage_gate import OutageFailure
from bothends.handling.transactions.pending_writes import PendingWrites
from bothends.handling.transactions.replies import expire, expire_unless_begun
from bothends.handling.transactions.sequences import find_out_of_sequence
from bothends.handling.transactions.verdict import (
    Contended,
    HandlerFailed,
    PipelineFailed,
    Silence,
    Unattributed,
    caused,
    is_cut_off,
    may_be_excused,
    verdict,
    verdict_after_effects,
    verdict_at_commit,
    verdict_at_end,
)
from bothends.stores.connection import CommitRefused, PipelineGivenUp
from bothends.stores.faults import StoreFault, fault_of, sqlstate_of, within
from bothends.stores.inbox_types import LAPSES_MAX, StartMarkerGone
from bothends.telemetry import logs, sentry

__all__ = ["BATCH_LOCK_TIMEOUT_MS", "HandlerTransaction"]

T = TypeVar("T")

BATCH_LOCK_TIMEOUT_MS = 20
"""Milliseconds for which a statement of a batch waits for a lock. Then the batch is rolled back, which frees its own
locks, and goes on in smaller parts."""
CONTENDED_SHARE = 2
"""A batch that met a lock is divided by this number: into halves, then into halves of these, down to single messages."""
_OVERTIME_FACTOR = 2
"""A transaction ends early if it takes this many times as long as it should. Smaller delays are accepted, since one more
COMMIT would cost more."""
CONTENTIONS_MAX = 50
"""Deadlocks and serialization failures that one message may meet before they count as a failed run."""
_PROCESSED = repeat(Outcome.PROCESSED)
_LOCK_CONFLICT_BACKOFF = Backoff(0.001, 0.05)
_log = logs.get("worker")
_LAPSES_TRIES = 100
"""Tries to store a suspect's lapses while another writer has SQLite's file. After them its next crash counts from zero."""
_TURN_BACKOFF = Backoff(0.001, 0.02)
_CROWD_BACKOFF = Backoff(0.02, 0.5)
_COPY_BACKOFF = Backoff(0.05, 2.0)


class HandlerTransaction(ABC):
    """Handles messages in transactions, and decides what a failed one means for them. Base of ``Batch`` and ``KeyRetry``."""

    writes_class: ClassVar[type[PendingWrites]] = PendingWrites

    def __init__(self, config: ConsumerConfig) -> None:
        self.config = config
        self.inbox = config.store.inbox
        self.marker_id: int | None = None
        """The start marker that is open."""
        self.open_call: OpenCall | None = None
        """The call that runs now, unless the start marker names it. The heartbeat thread reads this."""
        self._marker_written_s: float | None = None
        """When the start marker was written, if it has several messages."""
        self.contended = False
        """Whether a transaction met a lock. The next batches should then be smaller."""
        self.failed_batch_calls: list[tuple[Sequence[Delivery], BaseException]] = []
        """Failed calls with several messages, for the observer. If each message then succeeds alone, nothing else reports
        the failure."""
        self.discarded_runs = DiscardedRuns()
        self._messages_max: int | None = 1 if config.consumer.at_most_once else None
        """Most messages per transaction for the rest of this work; None for no limit."""
        self.slowest_run: tuple[float, Delivery] | None = None
        """The message whose run has left its transaction open for longest, with the seconds."""
        self._suspect: CrashSuspect | None = None
        """Set while the current transaction runs a crash suspect."""
        self._succeeded_count = 0
        """Number of messages that have run without an error in the open transaction."""
        self._has_several_messages = False
        """Whether the current transaction has several messages."""
        self._pipelined: list[Delivery] = []
        """The messages of the open transaction whose writes may not have been sent yet."""
        self._read_silence: Callable[[], Silence] = lambda: Silence.NONE
        self._handler_overran = False
        """Whether a handler of the open transaction has returned after ``timeout_s``, as a coroutine that blocks can."""
        self._disconnected_while_cancelling = False
        """Whether a run of the open transaction has lost its connection in a cancelled statement."""
        self._passage: Passage | None = None
        """Set if the messages of the current transaction have to pass gates."""
        self._on_dead: OwedCall | None = None
        """Set while the current transaction stores a dead letter whose type has an ``on_dead`` function."""

    def time_out(self, culprits: Sequence[Delivery], error: BaseException) -> None:
        """Notes that the run of ``culprits`` was abandoned. The thread that has taken over calls this, and then ``commands``.
        A single culprit is charged, unless it may have waited for another message's pipelined write. From now on each
        message has a transaction of its own, so that the next timeout cannot undo the storing of this one."""
        self._messages_max = 1
        self.open_call = None
        self.config.suspects.leave(culprits[0].name)
        if not self._pipelined:
            self._attribute_failure(culprits, error)
        self.discarded_runs.rolled_back("a handler of its transaction has run longer than timeout_s")

    def _find_silent_side(self) -> Silence:
        found = self._read_silence()
        return Silence.PROCESS if found is Silence.NONE and self._handler_overran else found

    def _select_for_transaction(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Returns the first of these messages that may share one transaction."""
        part = list(deliveries[: self._messages_max])
        suspects = self.config.suspects
        for number, delivery in enumerate(part):
            if delivery.waiting is None and (
                delivery.effects
                or delivery.preceding_runs
                or delivery.on_dead is not None
                or suspects.get(delivery.name) is not None
                or (delivery.stored is not None and self._needs_own_transaction(delivery))
            ):
                return part[: number or 1]
        return part

    def _select_through_gates(
        self, pending: Sequence[Delivery], first_part: Callable[[Sequence[Delivery]], Sequence[Delivery]]
    ) -> Commands[Sequence[Delivery]]:
        """Returns the messages of the next transaction, of which the gates may have set some aside. Returns none if a lock
        was in the way."""
        gates = [gate for gate in self.config.gates if gate.is_active()]
        self._passage = Passage(self.config, gates) if gates else None
        if self._passage is None or not any(delivery.is_runnable for delivery in pending):
            return first_part(pending)
        if not (yield Control.FENCE):
            if pending[0].is_runnable:
                raise NotBegun
            return pending[:1]  # its failure may still be stored
        try:
            yield from self._execute_bookkeeping(self._delete_start_marker())  # a wait is no run, and slots end with it
            part: Sequence[Delivery] = yield from self._execute_bookkeeping(self._passage.select(pending, first_part))
        except Contended as contended:
            yield Control.ROLLBACK
            yield from self._handle_lock_conflict(pending[:1], contended)
            return ()
        return part

    def _needs_own_transaction(self, delivery: Delivery) -> bool:
        """Returns whether a parked message must have a transaction of its own."""
        return False

    def _write_start_marker(self, deliveries: Sequence[Delivery], *, alone: bool = False) -> Commands[None]:
        """Commits the start marker, once per run of these messages. A suspect's marker also stores its number of crashes."""
        if self.marker_id is not None:
            return
        suspect = self._suspect
        self.marker_id = yield from self.inbox.mark_start(
            self.config.number,
            self.config.worker,
            msgspec.json.encode([d.name for d in deliveries]).decode(),
            alone=alone,
            crashes=suspect.crashes if suspect else 0,
            replaces=suspect.alone if suspect else (),
            call=call_of(deliveries).encoded() if len(deliveries) == 1 else "",
        )
        self._marker_written_s = None if len(deliveries) == 1 else self.config.batch_sizer.clock()
        if suspect is not None:
            suspect.alone.clear()

    def _isolate_crash_suspect(self, part: Sequence[Delivery], suspect: CrashSuspect) -> Commands[None]:
        """Waits for a suspect's turn, and commits a start marker that says whether it is exclusive."""
        yield from self._delete_start_marker()  # only before a run: it also shows whether a COMMIT without an answer landed
        whole = suspect.lapses >= LAPSES_MAX
        alone = (yield from self._wait_for_suspect_turn(part[0], suspect, whole=whole)) is Turn.EXCLUSIVE
        yield from self._write_start_marker(part, alone=alone)
        assert self.marker_id is not None
        if lapses := suspect.lapses + (not alone):
            for tries in range(1, _LAPSES_TRIES + 1):
                if (yield from self.inbox.mark_lapses(self.marker_id, lapses, alone=alone)):
                    break
                yield from _pause_before_run(_TURN_BACKOFF.after(tries))
        if alone and not whole:
            yield Lapse(self.marker_id, lapses + 1)

    def _wait_for_suspect_turn(self, delivery: Delivery, suspect: CrashSuspect, *, whole: bool) -> Commands[Turn]:
        """Waits until a suspect may run."""
        tries = 0
        if suspect.is_in_crowd:
            while not self.config.suspects.enter(delivery.name, suspect):
                yield from _pause_before_run(_CROWD_BACKOFF.after(tries := tries + 1, self.config.random()))
            return Turn.SHARED
        while True:
            turn: Turn = yield Exclusive(whole)
            if turn is not Turn.WAIT:
                return turn
            yield from _pause_before_run(_TURN_BACKOFF.after(tries := tries + 1))

    def _delete_start_marker(self) -> Commands[None]:
        if self.marker_id is not None:
            yield from self.inbox.unmark_start([self.marker_id])
            self.marker_id = None

    def _choose_lock_timeout_ms(self, part: Sequence[Delivery]) -> int | None:
        return BATCH_LOCK_TIMEOUT_MS if len(part) > 1 else None

    def _check_and_commit(self, transaction: str | None, *, last: bool) -> Commands[None]:
        """Checks that this worker may still commit, then commits. An error here cannot be attributed to one message.

        ``transaction`` is None if it has only duplicates. Nothing is checked then: if the answer to a COMMIT was lost, that
        COMMIT has handled them and deleted the start marker."""
        check = self.inbox.check_commit(self.marker_id, transaction or "", last=last)
        try:
            if transaction is None:
                yield Control.COMMIT
            elif not self.config.store.dialect.check_with_commit:
                yield from check
                yield from self._check_may_commit()
                yield Control.COMMIT
            else:
                yield from self._check_may_commit()
                yield from commit_with(check)
        except Released:
            raise
        except StartMarkerGone as error:
            raise Released(str(error)) from error
        except CommitRefused as error:
            raise Unattributed(SwallowedError(str(error))) from error
        except Exception as error:
            found = verdict_at_commit(error, self._find_silent_side())
            note_unanswered_commit(self.config, self.discarded_runs.runs, found)
            raise found from error
        if last and transaction is not None:
            self.marker_id = None

    def _check_may_commit(self) -> Commands[None]:
        """Raises Released if this worker must not commit."""
        yield Control.FENCE

    def _group_into_handler_calls(self, deliveries: Sequence[Delivery]) -> list[Sequence[Delivery]]:
        """Returns the handler calls for these messages, as groups."""
        if not self.config.consumer.has_batch_handlers:
            return [(delivery,) for delivery in deliveries]
        if len(handlers := {delivery.batch for delivery in deliveries}) == 1 and None not in handlers:
            return [deliveries]
        return list(grouped((d, d.ordering_key, d.batch) for d in deliveries))

    def _call_handler(
        self,
        deliveries: Sequence[Delivery],
        enter: Callable[[Delivery], Commands[None]] | None = None,
    ) -> Commands[HandlerResult]:
        """Runs the handler. Raises the error that a failure means for the transaction."""
        try:
            for delivery in deliveries:
                delivery.begin()
        except Undecodable as error:
            raise HandlerFailed(error, deliveries) from error
        batch_sizer = self.config.batch_sizer
        head = deliveries[0]
        assert head.handler is not None
        began_s = batch_sizer.clock()
        self.discarded_runs.runs.append(deliveries)
        if self._marker_written_s is not None and self.marker_id is not None:
            self.open_call = OpenCall(self.marker_id, deliveries, self._marker_written_s, began_s)
        try:
            called: HandlerResult = yield HandlerCall(deliveries, enter, bool(self._pipelined))
        except NotBegun:
            self.discarded_runs.runs.pop()
            self.open_call = None
            raise
        self.open_call = None  # not in a ``finally``: an abandoned thread must not touch what its successor has set
        seconds = batch_sizer.clock() - began_s - called.waited_s
        batch_sizer.record_call(
            head.handler.event.type, seconds, len(deliveries), called.error is not None, task_of(head.message)
        )
        if enter is None and (self.slowest_run is None or seconds > self.slowest_run[0]):
            self.slowest_run = seconds, head
        self._handler_overran = self._handler_overran or seconds > self.config.timeout_of(head.handler)
        if not called.is_good():
            self._raise_verdict(called, deliveries)
        self._succeeded_count += len(deliveries)
        return called

    def _raise_verdict(self, run: HandlerResult, deliveries: Sequence[Delivery]) -> None:
        """Raises the verdict on a run that was not simply good, if there is one."""
        if not run.usable:
            for delivery in self._pipelined:  # only a run without a pipeline is sure to read why the connection is lost
                delivery.must_run_unbatched = True
            self._disconnected_while_cancelling = is_cut_off(run, self._find_silent_side())
        found = verdict(
            run,
            deliveries,
            together=self._has_several_messages,
            pipelined=bool(self._pipelined),
            silence=self._find_silent_side(),
        )
        if found is not None:
            raise found

    def _compute_deadline_s(self) -> float:
        """Returns when messages that begin now have taken too long, and the rest must be given back."""
        return self.config.batch_sizer.clock() + _OVERTIME_FACTOR * self.config.batch_sizer.transaction_s

    def _call_handlers(self, runs: Sequence[Delivery], writes: PendingWrites) -> Commands[list[Delivery]]:
        """Calls the handlers of these messages. Returns those for which the transaction had no time left, or that may no
        longer begin."""
        if self._on_dead is not None:
            yield from self._call_on_dead(self._on_dead, writes)
        batch_sizer = self.config.batch_sizer
        groups = self._group_into_handler_calls(runs)
        until_s = self._compute_deadline_s()
        if self._passage is not None:
            until_s = min(until_s, self._passage.find_deadline_s(runs))
        may_pipeline = self.config.pipeline and len(groups) > 1
        ran = 0
        for group in groups:
            if ran and batch_sizer.clock() > until_s:
                break
            if may_pipeline and group[0].pipelined:
                self._pipelined += group
            elif self._pipelined:
                yield from self._send_pipeline()
            try:
                called = yield from self._call_handler(group)
            except NotBegun:
                if not ran:
                    raise
                del self._pipelined[-len(group) :]
                break
            writes.rows_added = called.rows_added
            self._record_success(group, writes)
            ran += 1
        yield from self._send_pipeline()
        return [delivery for left in groups[ran:] for delivery in left]

    def _call_on_dead(self, call: OwedCall, writes: PendingWrites) -> Commands[None]:
        """Calls the function of the dead letter in ``writes``, if it may be called."""
        if not (yield from self._execute_bookkeeping(call.claim(writes.stored))):
            return
        try:
            writes.rows_added = (yield from self._call_handler([call.stand_in])).rows_added
        except Released as error:
            if not self.config.consumer.at_most_once:
                raise
            raise HandlerFailed(error, [call.stand_in]) from error  # the message would not come again

    def _send_pipeline(self) -> Commands[None]:
        """Sends the writes that pipelined handlers have left, and waits for their results."""
        if not self._pipelined:
            return
        batch_sizer = self.config.batch_sizer
        began_s = batch_sizer.clock()
        sent: HandlerResult = yield SendPipeline(self._pipelined)
        if not sent.is_good():
            self._raise_verdict(sent, self._pipelined)
        batch_sizer.record_pipeline(self._pipelined, batch_sizer.clock() - began_s)
        self._pipelined = []

    def _record_success(self, deliveries: Sequence[Delivery], writes: Any) -> None:
        writes.outcomes += zip(deliveries, _PROCESSED)  # noqa: B905 - it is endless

    def _park_or_dead_letter(
        self,
        delivery: Delivery,
        outcome: Outcome,
        writes: PendingWrites,
        *,
        reason: str,
        error: str,
        fingerprint: str = "",
    ) -> None:
        """Parks or dead-letters a message."""
        stored = delivery.to_stored(reason=reason, error=error, fingerprint=fingerprint)
        writes.outcomes.append((delivery, outcome))
        writes.stored.append((delivery, outcome is not Outcome.PARKED, stored))

    @abstractmethod
    def _handle_and_commit(self, part: Sequence[Delivery]) -> Commands[None]:
        """Runs these messages in one transaction and commits it."""

    @abstractmethod
    def _write_and_commit(self, part: Sequence[Delivery], writes: Any, transaction: str | None) -> Commands[None]:
        """Writes what is pending, commits, and sets the outcomes."""

    @abstractmethod
    def _must_not_run(self, delivery: Delivery) -> Commands[bool]:
        """Returns whether the message is settled already, or has to wait. No transaction is open."""

    @abstractmethod
    def _begin_for_one_message(self, delivery: Delivery) -> Commands[str | None]:
        """Begins the transaction of one message and returns its id. Raises Superseded if the message must not run."""

    @abstractmethod
    def _settle_without_handler(self, delivery: Delivery) -> Commands[None]:
        """Settles a message that must not run now, in a transaction of its own."""

    def _wait_for_running_copies(self, delivery: Delivery) -> Commands[None]:
        """Waits while another run has a copy of this call of a task, which has no key, no inbox row yet and no ``ctx.once``.

        Each run looks after its own start marker is committed, so at least one of two sees the other. It waits without a
        marker, or both might wait."""
        config = self.config
        tries = 0
        until_s = config.batch_sizer.clock() + config.claim_s
        while config.batch_sizer.clock() < until_s:
            markers = yield from self._execute_bookkeeping(self.inbox.markers(config.number, ""))
            others = [run for run in markers if run.id != self.marker_id]
            if not any(run.is_working and run.age_s < config.claim_s and delivery.name in names_of(run) for run in others):
                return
            yield from self._execute_bookkeeping(self._delete_start_marker())
            yield from _pause_before_run(_COPY_BACKOFF.after(tries := tries + 1, config.random()))
            yield from self._execute_bookkeeping(self._write_start_marker([delivery]))

    def _call_effects_handler(self, delivery: Delivery) -> Commands[None]:
        """Runs a handler that has no transaction until ``ctx.begin()``."""
        yield Control.FENCE
        if self._suspect is None and task_of(delivery.message) is not None:  # a suspect's marker counts its crashes
            marker_id = self.marker_id
            yield from self._wait_for_running_copies(delivery)
            if self._passage is not None and self.marker_id != marker_id:
                return  # what the gates have allowed has ended with that marker
        check_sequence = partial(find_out_of_sequence, self.config, [delivery])
        must_not_run = yield from self._execute_bookkeeping(self._must_not_run(delivery))
        if must_not_run or (yield from self._execute_bookkeeping(check_sequence())):
            yield from self._settle_without_handler(delivery)
            return
        if (yield from self._execute_bookkeeping(expire_unless_begun(self.config, delivery))):
            return  # it has another handler now, which runs next
        entered: list[str | None] = []

        def enter(one: Delivery) -> Commands[None]:
            yield Control.FENCE
            entered.append((yield from self._execute_bookkeeping(self._begin_for_one_message(one))))
            if (yield from self._execute_bookkeeping(check_sequence())):
                raise Superseded

        try:
            called = yield from self._call_handler([delivery], enter)
            if not called.begun:
                try:
                    yield from enter(delivery)
                except StoreUnavailable as error:
                    if (found := verdict_after_effects(error, self._find_silent_side())) is error:
                        raise
                    raise found from error
        except Superseded:
            self.discarded_runs.rolled_back("meanwhile its message was settled, or has to wait", is_routine=False)
            yield Control.ROLLBACK
            yield from self._settle_without_handler(delivery)
            return
        writes = self.writes_class(rows_added=called.rows_added)
        self._record_success([delivery], writes)
        yield from self._write_and_commit([delivery], writes, entered[-1])

    def _try_transaction(self, part: Sequence[Delivery]) -> Commands[None]:
        """Carries out one transaction, a suspect's while nothing else runs. If it ends without a commit, decides what
        that means for its messages."""
        head = part[0]
        self.open_call = None
        self._fail_if_run_must_not_repeat(head)  # before the fence: a message that is given back begins anew
        if not (yield Control.FENCE):
            if (head.failure is None and head.waiting is None) or not head.begun:
                raise NotBegun
            part = part[:1]  # a failure counts as a success would, or a slow handler's attempts might never run out
        suspect = self._suspect = self.config.suspects.get(head.name) if head.waiting is None else None
        self._reset_transaction_state(part)
        try:
            yield from self._prepare_runs(part, suspect)
            yield from self._handle_if_confirmed(part)
            self.discarded_runs.committed()
            if head.preceding_runs:  # it failed after others and succeeds alone: transactions get no more messages than those
                self._messages_max = min(head.preceding_runs, self._messages_max or head.preceding_runs)
        except HandlerFailed as failed:
            yield Control.ROLLBACK
            yield from self._handle_failed_call(failed.deliveries, failed.error)
            self.discarded_runs.rolled_back("a handler of its transaction has failed")
        except PipelineFailed as failed:
            yield Control.ROLLBACK
            self._disable_pipelining(part, failed.error)
            self.discarded_runs.rolled_back("its pipeline has failed")
        except Contended as contended:
            yield Control.ROLLBACK
            is_deadlock = any(sqlstate_of(one) == "40P01" for one in within(contended.error))
            self.discarded_runs.rolled_back(DEADLOCK if is_deadlock else "its transaction has lost against another one")
            yield from self._handle_lock_conflict(part, contended)
        except Unattributed as unattributed:
            yield Control.ROLLBACK
            self._handle_unattributed_failure(part, unattributed.error)
            self.discarded_runs.rolled_back("its transaction has failed at its end")
        except Released as released:
            if not (self.config.consumer.at_most_once and isinstance(released.__cause__, StartMarkerGone)):
                raise
            if head.stored is not None and head.failure is not None:
                raise  # an earlier COMMIT without an answer may have landed: its key must be read anew
            yield Control.ROLLBACK  # the message is not given back, since it would run again
            self.discarded_runs.rolled_back(str(released))
            yield from self._execute_bookkeeping(self._delete_start_marker())
        finally:
            if suspect is not None:
                self.config.suspects.leave(head.name)
        if suspect is not None:
            yield Control.SHARED
            if head.outcome is not None:
                yield from self._execute_bookkeeping(self._delete_start_marker())  # a duplicate's COMMIT leaves it
                yield from self._execute_bookkeeping(self.inbox.unmark_start(self.config.suspects.settled(head.name)))
        if self.config.outages.is_active():
            yield from self.config.outages.note_successes(self.config, part)

    def _prepare_runs(self, part: Sequence[Delivery], suspect: CrashSuspect | None) -> Commands[None]:
        """Decides what the transaction will call, and commits what must be known if that kills the process."""
        head = part[0]
        if suspect is not None:
            yield from self._execute_bookkeeping(resume_on_dead(self.config, head, suspect))
            self._count_crashes(head, suspect)
        if self.config.consumer.commands:
            expire(self.config, part)
        on_dead = self._on_dead = head.on_dead
        if any(_may_call_user_code(delivery) for delivery in part):
            yield from self._execute_bookkeeping(
                self._write_start_marker(part) if suspect is None else self._isolate_crash_suspect(part, suspect)
            )
        if on_dead is not None:
            yield from self._execute_bookkeeping(on_dead.save_cause(0 if suspect is None else suspect.crashes))

    def _handle_if_confirmed(self, part: Sequence[Delivery]) -> Commands[None]:
        """Carries out the transaction, with those messages that the gates still let pass."""
        if self._passage is not None and self.marker_id is not None:
            part = yield from self._execute_bookkeeping(self._passage.confirm(part, self.marker_id))
        if part and part[0].effects and part[0].is_runnable:
            yield from self._call_effects_handler(part[0])
        elif part:
            yield from self._handle_and_commit(part)

    def _fail_if_run_must_not_repeat(self, delivery: Delivery) -> None:
        """With ``at_most_once``, a run that has begun and was not committed counts as failed, whatever has undone it."""
        if self.config.consumer.at_most_once and delivery.begun and delivery.failure is None:
            self._count_failed_attempt(
                delivery,
                StoreUnavailable("the run was undone, or its COMMIT got no answer; with at_most_once nothing is run twice"),
            )

    def _reset_transaction_state(self, part: Sequence[Delivery]) -> None:
        self._succeeded_count = 0
        self._has_several_messages = len(part) > 1
        self._pipelined = []
        self._read_silence = self.config.watch()
        self._handler_overran = False
        self._disconnected_while_cancelling = False

    def _disable_pipelining(self, part: Sequence[Delivery], error: BaseException) -> None:
        """Lets these messages run again without a pipeline, and logs why."""
        # The text of any other error may quote any of the messages.
        reason = error.why if isinstance(error, PipelineGivenUp) else type(error).__name__
        _log.warning(
            "pipeline_failed",
            consumer=self.config.consumer.name,
            messages=len(part),
            reason=reason,
            effect="these messages run again without a pipeline; no attempt is counted",
        )
        for delivery in part:
            delivery.must_run_unbatched |= delivery.pipelined

    def _handle_failed_call(self, deliveries: Sequence[Delivery], error: BaseException) -> Commands[None]:
        head = deliveries[0]
        is_alone = len(deliveries) == 1 and not self._succeeded_count and self._on_dead is None
        if is_alone and (outage := (yield from self.config.outages.note_failure(self.config, head, error))) is not None:
            self._count_failed_attempt(head, error, outage)
        else:
            self._attribute_failure(deliveries, error)

    def _attribute_failure(self, deliveries: Sequence[Delivery], error: BaseException) -> None:
        """Charges a failed run to its message, if only that message can be to blame. Several messages of one call get
        calls of their own. A message that ran after others in its transaction runs again alone, since their writes may
        have made it fail."""
        if len(deliveries) > 1:
            self.failed_batch_calls.append((deliveries, error))
            for delivery in deliveries:
                delivery.must_run_unbatched = True
        elif self._succeeded_count:
            deliveries[0].preceding_runs = self._succeeded_count
        else:
            self._count_attempt_unless_excused(deliveries[0], error)

    def _count_attempt_unless_excused(self, delivery: Delivery, error: BaseException) -> None:
        """Counts a failed attempt, unless the database may have caused it. Only one timeout of a message is excused, so that
        it does not run for ever."""
        if (
            self._disconnected_while_cancelling or may_be_excused(error, self._find_silent_side())
        ) and not delivery.timeout_excused:
            delivery.timeout_excused = True
        else:
            self._count_failed_attempt(delivery, error)

    def _count_failed_attempt(self, delivery: Delivery, error: BaseException, outage: OutageFailure | None = None) -> None:
        if delivery.on_dead is not None:  # the dead letter stays as it is
            delivery.on_dead.fail(error)
            return
        judged = partial(
            judge,
            self.config.retry_of(delivery.handler) if outage is None else outage.retry,
            attempts=delivery.attempts,
            crashes=delivery.crashes,
            history=delivery.history,
            at=self.config.now(),
            jitter=self.config.random(),
            hide=delivery.hide,
            about=delivery.about_run,
        )
        failure = judged(error) if outage is None else outage.applied_to(judged(error), error)
        # No later run will notice an unknown outcome, or only after the outage.
        if (failure.fate == "dead" or outage is not None) and (unknown := list((delivery.unknown or {}).values())):
            failure = judged(error := caused(unknown[0], error))
        if failure.fate == "dead" and sentry.active() is not None:
            delivery.error = error
        delivery.charge(failure)
        plan_on_dead(self.config, delivery, error)

    def _count_crashes(self, delivery: Delivery, suspect: CrashSuspect) -> None:
        """Charges a message with the deaths of this process while it ran alone. After too many it is dead without another
        run."""
        if delivery.failure is not None:
            return
        delivery.crashes = max(delivery.crashes, suspect.crashes)
        failure = judge_crash(
            self.config.retry_of(delivery.handler),
            attempts=delivery.attempts,
            crashes=delivery.crashes,
            history=delivery.history,
            at=self.config.now(),
        )
        if failure is not None:
            delivery.charge(failure)
            plan_on_dead(self.config, delivery)

    def _handle_lock_conflict(self, part: Sequence[Delivery], contended: Contended) -> Commands[None]:
        """Prepares another try in smaller transactions. Counts a failed run only after ``CONTENTIONS_MAX`` tries, and
        never if the worker's own statements were blocked, since no message is to blame for that."""
        error = contended.error
        self.contended = True
        _log.debug("lock_conflict", consumer=self.config.consumer.name, messages=len(part))
        head = part[0]
        if len(part) > 1:
            self._messages_max = max(1, len(part) // CONTENDED_SHARE)
            return
        head.contentions += 1
        if head.contentions > CONTENTIONS_MAX:
            if contended.early or not _may_call_user_code(head):
                head.contentions = 0
                raise StoreUnavailable(f"every try of the transaction met a lock: {describe_error(error)}") from error
            head.contentions = 0
            self._count_failed_attempt(head, error)
        yield Pause(_LOCK_CONFLICT_BACKOFF.after(head.contentions + 1) * self.config.random())

    def _handle_unattributed_failure(self, part: Sequence[Delivery], error: BaseException) -> None:
        if len(part) > 1:
            self._messages_max = 1
        elif _may_call_user_code(part[0]):
            self._count_attempt_unless_excused(part[0], error)
        else:
            raise StoreUnavailable(f"the outcome of a message cannot be stored: {describe_error(error)}") from error

    def _execute_after_handlers(self, steps: Commands[T]) -> Commands[T]:
        """Runs the worker's own SQL after the handlers have run. Any message of the transaction may have caused an error
        in it."""
        try:
            return (yield from steps)
        except Released:
            raise
        except Exception as error:
            raise verdict_at_end(error, self._find_silent_side()) from error

    def _execute_bookkeeping(self, steps: Commands[Any]) -> Commands[Any]:
        """Runs the worker's own SQL while no handler has run in the transaction. An error is then an outage, never a
        failed run."""
        try:
            return (yield from steps)
        except Released:
            raise
        except Exception as error:
            if fault_of(error) is StoreFault.CONTENTION:
                raise Contended(error, early=True) from error
            raise StoreUnavailable(f"the inbox cannot be used: {describe_error(error)}") from error


def _may_call_user_code(delivery: Delivery) -> bool:
    """Returns whether the message's next transaction may call its handler, or its ``on_dead`` function."""
    if delivery.failure is None:
        return delivery.is_runnable
    return delivery.on_dead is not None and delivery.on_dead.is_due


def _pause_before_run(seconds: float) -> Commands[None]:
    """Waits before a run, which must still be allowed to begin afterwards."""
    yield Pause(seconds)
    if not (yield Control.FENCE):
        raise NotBegun
