"""Decides which message caused a transaction to fail. Charges that message with a failed attempt, or makes the next
transactions smaller until the cause is isolated."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from bothends.core.backoff import Backoff
from bothends.core.consuming import FailureDecision, OutcomeUnknown, decide_crash, decide_failure
from bothends.core.error_texts import describe_error
from bothends.engine.handling.transactions.batch_sizer import SINGLY_S
from bothends.engine.handling.transactions.commands import Commands, SleepCommand
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.crash_suspects import CrashSuspect
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.gates import CustomRetryFailure
from bothends.engine.handling.transactions.handler_calls import HandlerCaller, may_call_user_code
from bothends.engine.handling.transactions.on_dead import plan_on_dead
from bothends.engine.handling.transactions.open_calls import describe_failure, give_up
from bothends.engine.handling.transactions.verdict import (
    Contended,
    EndsWithOpenCall,
    HandlerFailed,
    NotCommitted,
    PipelineFailed,
    may_be_excused,
    with_cause,
)
from bothends.errors import Permanent, StoreUnavailable
from bothends.stores.connection import PipelineGivenUp
from bothends.telemetry import logs, sentry

CONTENDED_SHARE = 2
"""A batch that has run into a lock is divided by this number, repeatedly, down to single messages."""
CONTENTIONS_MAX = 50
"""The number of deadlocks and serialization failures that one message may have before they count as a failed attempt."""
_EFFECTS_CONTENTIONS_MAX = 5
"""The same for a handler with ``effects=True`` that has run. It pauses between its runs, which delays the rest of its batch."""
_LOCK_CONFLICT_BACKOFF = Backoff(0.001, 0.05)
_NOT_REPEATED = "with at_most_once, a handler is never called twice"
_log = logs.get("worker")


class FailingMessageIsolator:
    """Attributes the failures of one work item's transactions to messages, after the rollback. A failed attempt is noted in the
    ``Delivery``, and the message's next transaction stores it."""

    def __init__(self, config: ConsumerRuntime, calls: HandlerCaller) -> None:
        self._config = config
        self._calls = calls
        self.messages_max: int | None = None if config.policy.may_repeat_runs else 1
        """The maximum number of messages per transaction for the rest of this work item. None for no limit."""
        self.contended = False
        """Whether a transaction met a lock. The next batches should then be smaller."""
        self.failed_batch_calls: list[tuple[Sequence[Delivery], BaseException]] = []
        """Failed calls with several messages, for the observer. If each message then succeeds alone, nothing else reports
        the failure."""

    def assign(self, part: Sequence[Delivery], failure: NotCommitted) -> Commands[None]:
        """Decides what the verdict that has ended a transaction means for its messages."""
        match failure:
            case HandlerFailed():
                yield from self._handle_failed_call(failure.deliveries, failure.error)
            case Contended():
                yield from self.handle_lock_conflict(part, failure)
            case PipelineFailed():
                self._disable_pipelining(part, failure.error)
            case EndsWithOpenCall():
                self._handle_open_calls(failure.failures)
            case _:
                self._handle_unattributed_failure(part, failure.error)

    def _handle_failed_call(self, deliveries: Sequence[Delivery], error: BaseException) -> Commands[None]:
        """Handles a failed handler call: counts it as an outage of another system, as a failed attempt, or as a reason to run
        its messages separately."""
        head = deliveries[0]
        # Report an outage to the circuit only if nothing else in the transaction can have caused the failure.
        is_alone = len(deliveries) == 1 and not self._calls.succeeded_count and self._calls.on_dead is None
        if is_alone and (outage := (yield from self._config.failure_gate.note_failure(self._config, head, error))) is not None:
            self._count_failed_attempt(head, error, outage)
        else:
            self._attribute_failure(deliveries, error)

    def handle_timeout(self, culprits: Sequence[Delivery], error: BaseException) -> None:
        """Handles a handler's timeout. A single culprit is charged, unless it may have been waiting for another message's
        pipelined write. From now on each message gets its own transaction, so that a further timeout cannot roll back the
        storing of this failure."""
        self.messages_max = 1
        if not self._calls.pipelined:
            self._attribute_failure(culprits, error)

    def note_commit(self, head: Delivery) -> None:
        """Adjusts the transaction size after a commit. If ``head`` failed after other messages but succeeded alone, later
        transactions get no more messages than had run before it."""
        if head.preceding_runs:
            self.messages_max = min(head.preceding_runs, self.messages_max or head.preceding_runs)

    def _disable_pipelining(self, part: Sequence[Delivery], error: BaseException) -> None:
        """Lets these messages run again without a pipeline, and logs why."""
        # Log only the class of any other error, because its text may quote any of the messages.
        reason = error.why if isinstance(error, PipelineGivenUp) else type(error).__name__
        _log.warning(
            "pipeline_failed",
            consumer=self._config.consumer.name,
            messages=len(part),
            reason=reason,
            effect="these messages run again without a pipeline; no attempt is counted",
        )
        for delivery in part:
            delivery.must_run_unbatched |= delivery.pipelined

    def handle_lock_conflict(self, part: Sequence[Delivery], contended: Contended) -> Commands[None]:
        """Prepares another try after a lock conflict, in smaller transactions or after a short pause. Counts a failed attempt
        only after ``CONTENTIONS_MAX`` tries, and never if the worker's own statements were blocked, because no message is at
        fault then."""
        error = contended.error
        self.contended = True
        _log.debug("lock_conflict", consumer=self._config.consumer.name, messages=len(part))
        head = part[0]
        if len(part) > 1:
            share = max(1, len(part) // CONTENDED_SHARE)
            if len(contended.deliveries) == 1:  # alone it may wait for the lock, so it is not repeated for each share
                contended.deliveries[0].preceding_runs = max(share, self._calls.succeeded_count)
            else:
                self.messages_max = share
            return
        head.contentions += 1
        if head.contentions > (_EFFECTS_CONTENTIONS_MAX if head.effects and head.begun else CONTENTIONS_MAX):
            head.contentions = 0
            if contended.early or not may_call_user_code(head):
                raise StoreUnavailable(
                    f"every attempt at the transaction hit a lock conflict: {describe_error(error)}"
                ) from error
            self._count_failed_attempt(head, error)
        # Pause for a random time, so that the two transactions do not collide again in the same way.
        yield SleepCommand(_LOCK_CONFLICT_BACKOFF.after(head.contentions + 1) * self._config.random())

    def _handle_unattributed_failure(self, part: Sequence[Delivery], error: BaseException) -> None:
        """Handles a transaction that failed at its end. Several messages run again one by one, and a single message is
        charged."""
        # No savepoint helps against such a failure, and more messages may cause it. A retry is no sign of that.
        if self._calls.succeeded_count and not part[0].attempts and self._config.batch_sizer.run_singly():
            _log.info(
                "one_message_per_transaction",
                consumer=self._config.consumer.name,
                reason=type(error).__name__,
                effect=f"for {SINGLY_S / 60:g} minutes, a message that fails at the commit makes no other message run again",
            )
        if len(part) > 1:
            self.messages_max = 1
        elif may_call_user_code(part[0]):
            self._count_attempt_unless_excused(part[0], error)
        else:
            # No user code ran, so the message is not at fault. Treat the failure as an outage, which uses no retry.
            raise StoreUnavailable(f"the outcome of a message cannot be stored: {describe_error(error)}") from error

    def _handle_open_calls(self, failures: Sequence[tuple[Delivery, FailureDecision]]) -> None:
        """Handles a transaction that would have let messages end with an open call. The next one stores their dead letters."""
        for delivery, failure in failures:
            give_up(delivery, failure)
            if delivery.on_dead is not None:  # it was planned for the failure that this one replaces
                plan_on_dead(self._config, delivery)

    def fail_if_run_must_not_repeat(self, delivery: Delivery) -> None:
        """If runs must not repeat, counts a run that has begun and was not committed as failed, whatever has undone it."""
        if not self._config.policy.may_repeat_runs and delivery.begun and delivery.failure is None:
            text = f"the handler's transaction was rolled back, or its COMMIT got no answer; {_NOT_REPEATED}"
            self._count_failed_attempt(delivery, StoreUnavailable(text))

    def fail_if_begun_elsewhere(self, delivery: Delivery, *, is_suspect: bool) -> None:
        """If runs must not repeat, counts a run that an earlier worker or work item left unfinished as failed. For a parked
        message, its row shows such a run. For a record from the broker, only the start marker does."""
        has_begun = is_suspect if delivery.stored is None else delivery.stored.crashes > 0
        if not self._config.policy.may_repeat_runs and has_begun and delivery.is_runnable:
            text = f"a worker started to handle this message, but did not finish; {_NOT_REPEATED}"
            self._count_failed_attempt(delivery, Permanent(text, reason="worker_lost"))

    def count_crashes(self, delivery: Delivery, suspect: CrashSuspect) -> None:
        """Charges a crash suspect with the process crashes that happened while it ran alone. After too many, the message
        becomes a dead letter without another run."""
        if delivery.failure is not None:
            return
        delivery.crashes = max(delivery.crashes, suspect.crashes)
        failure = decide_crash(
            self._config.retry_of(delivery.handler),
            attempts=delivery.attempts,
            crashes=delivery.crashes,
            history=delivery.history,
            at=self._config.now(),
            is_reported=self._config.reports_failure(delivery),
        )
        if failure is not None:
            delivery.charge(failure)
            plan_on_dead(self._config, delivery)

    def _attribute_failure(self, deliveries: Sequence[Delivery], error: BaseException) -> None:
        """Charges a failed run to its message, if only that message can be to blame. Several messages of one call get
        calls of their own. A message that ran after others in its transaction runs again alone, since their writes may
        have made it fail."""
        if len(deliveries) > 1:
            self.failed_batch_calls.append((deliveries, error))
            for delivery in deliveries:
                delivery.must_run_unbatched = True
        elif self._calls.succeeded_count:
            deliveries[0].preceding_runs = self._calls.succeeded_count
        else:
            self._count_attempt_unless_excused(deliveries[0], error)

    def _count_attempt_unless_excused(self, delivery: Delivery, error: BaseException) -> None:
        """Counts a failed attempt, unless it was a timeout that the database may have caused. Only one timeout per message is
        excused, so that the message is not repeated forever."""
        is_excusable = self._calls.disconnected_while_cancelling or may_be_excused(error, self._calls.find_silent_side())
        if is_excusable and not delivery.timeout_excused:
            delivery.timeout_excused = True
        else:
            self._count_failed_attempt(delivery, error)

    def _count_failed_attempt(self, delivery: Delivery, error: BaseException, outage: CustomRetryFailure | None = None) -> None:
        # The ``on_dead`` function failed, not the handler. The dead letter keeps its original cause.
        if delivery.on_dead is not None:
            delivery.on_dead.fail(error)
            return
        judged = partial(
            decide_failure,
            self._config.retry_of(delivery.handler) if outage is None else outage.retry,
            attempts=delivery.attempts,
            crashes=delivery.crashes,
            history=delivery.history,
            at=self._config.now(),
            jitter=self._config.random(),
            hide=delivery.hide,
            about=delivery.about_run,
            is_reported=self._config.reports_failure(delivery),
        )
        failure = judged(error) if outage is None else outage.applied_to(judged(error), error)
        # An open ``ctx.once`` call decides the reason of a dead letter. During an outage, a call that is held is reported at
        # once, because the next run may be far off.
        call = None if outage is None else delivery.unknown
        if failure.fate == "dead" and delivery.calls is not None and not isinstance(error, OutcomeUnknown):
            call = delivery.calls.find_preventing_failure(is_command=delivery.is_command)
        if call is not None:
            failure = judged(error := with_cause(call.as_error(describe_failure(failure.error)), error))
        if failure.fate == "dead" and sentry.active() is not None:
            delivery.error = error
        by_value = self._config.failure_gate.find_by_value(self._config, delivery) if failure.fate == "retry" else None
        delivery.charge(failure, by_value)
        plan_on_dead(self._config, delivery, error)
