"""Takes the messages of a new batch or a retried key through one transaction after another.

select, gates ─▶ start marker ─▶ BEGIN ─▶ handlers ─▶ commit check ─▶ COMMIT
                 (StartMarker)            (HandlerCalls)   └─▶ ROLLBACK ─▶ (Blame)
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Any, ClassVar

from bothends.core.consuming import SwallowedError
from bothends.core.message_names import task_of
from bothends.core.states import Outcome
from bothends.errors import StoreUnavailable
from bothends.handling.transactions.blame import Blame
from bothends.handling.transactions.bookkeeping import execute_bookkeeping
from bothends.handling.transactions.commands import (
    Commands,
    Control,
    NotBegun,
    Released,
    Superseded,
    commit_with,
)
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.crash_suspects import CrashSuspect, Name
from bothends.handling.transactions.delivery import Delivery
from bothends.handling.transactions.discarded_runs import DEADLOCK, DiscardedRuns
from bothends.handling.transactions.gates import Passage, TooLate
from bothends.handling.transactions.handler_calls import HandlerCalls, may_call_user_code
from bothends.handling.transactions.on_dead import note_unanswered_commit, resume_on_dead
from bothends.handling.transactions.pending_writes import PendingWrites
from bothends.handling.transactions.replies import EXPIRED, has_missed_deadline
from bothends.handling.transactions.sequences import find_out_of_sequence
from bothends.handling.transactions.skipped_runs import count_step_runs, skip_needless_runs, skip_run
from bothends.handling.transactions.start_marker import StartMarker
from bothends.handling.transactions.verdict import (
    Contended,
    HandlerFailed,
    PipelineFailed,
    Unattributed,
    verdict_after_effects,
    verdict_at_commit,
)
from bothends.stores.common.begun import uncount_runs
from bothends.stores.connection import CommitRefused
from bothends.stores.faults import sqlstate_of, within
from bothends.stores.inbox_types import StartMarkerGone

__all__ = ["BATCH_LOCK_TIMEOUT_MS", "HandlerTransaction"]

BATCH_LOCK_TIMEOUT_MS = 20
"""Milliseconds for which a statement of a batch waits for a lock. Then the batch is rolled back, which frees its own
locks, and goes on in smaller parts."""
_PROCESSED = repeat(Outcome.PROCESSED)
_IGNORED = repeat(Outcome.IGNORED)


class HandlerTransaction(ABC):
    """Handles messages in transactions. Base of ``Batch`` and ``KeyRetry``. The thread that has the work owns it."""

    writes_class: ClassVar[type[PendingWrites]] = PendingWrites

    def __init__(self, config: ConsumerConfig, marker: StartMarker) -> None:
        self.config = config
        self.inbox = config.store.inbox
        self.marker = marker
        self.discarded_runs = DiscardedRuns()
        self.calls = HandlerCalls(config, marker, self.discarded_runs)
        self.blame = Blame(config, self.calls)
        self._suspect: CrashSuspect | None = None
        """Set while the current transaction runs a crash suspect."""
        self._passage: Passage | None = None
        """Set if the messages of the current transaction have to pass gates."""
        self._judged_suspects: set[Delivery] = set()
        """The crash suspects that were judged ahead of the gates."""
        self._counted_steps: set[Name] = set()
        """The saga steps for which the current transaction has counted a run. Those without an effect are uncounted."""

    def time_out(self, culprits: Sequence[Delivery], error: BaseException) -> None:
        """Notes that the run of ``culprits`` was abandoned. The thread that takes over calls this, and then ``commands``."""
        self.calls.open_call = None
        self.config.suspects.leave(culprits[0].name)
        self.blame.handle_timeout(culprits, error)
        self.discarded_runs.rolled_back("a handler of its transaction has run longer than timeout_s")

    def _select_for_transaction(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Returns the first of these messages that may share one transaction."""
        part = list(deliveries[: self.blame.messages_max])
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
        may_wait = gates and not self.config.consumer.at_most_once  # what is parked or given back might run again
        self._passage = Passage(self.config, gates) if may_wait else None
        if self._passage is None or not any(delivery.is_runnable for delivery in pending):
            return first_part(pending)
        head = pending[0]
        self.config.excuses.restore(head)
        try:
            if not (yield Control.FENCE):
                raise NotBegun
            yield from execute_bookkeeping(self.marker.delete())  # a wait is no run, and slots end with it
            yield from self._judge_suspects_ahead(pending)
            yield from execute_bookkeeping(skip_needless_runs(self.config, pending))
            part: Sequence[Delivery] = yield from execute_bookkeeping(self._passage.select(pending, first_part))
        except NotBegun:
            if head.is_runnable:
                raise
            return pending[:1]  # its failure may still be stored
        except Contended as contended:
            yield Control.ROLLBACK
            yield from self.blame.handle_lock_conflict(pending[:1], contended)
            return ()
        if head.waiting is not None:
            self.config.excuses.save(head)
        return part

    def _judge_suspects_ahead(self, pending: Sequence[Delivery]) -> Commands[None]:
        """A suspect whose handler will not run again must not wait for a gate. Parked, it would lose its saved cause."""
        suspects = self.config.suspects
        for delivery in pending if suspects else ():
            suspect = suspects.get(delivery.name)
            if suspect is not None and delivery.is_runnable and delivery not in self._judged_suspects:
                yield from self._judge_suspect(delivery, suspect)
                self._judged_suspects.add(delivery)

    def _judge_suspect(self, delivery: Delivery, suspect: CrashSuspect) -> Commands[None]:
        """Charges a suspect with the cause that was saved for its ``on_dead``, or else with its crashes. May be repeated."""
        yield from execute_bookkeeping(resume_on_dead(self.config, delivery, suspect))
        self.blame.count_crashes(delivery, suspect)

    def _try_transaction(self, part: Sequence[Delivery]) -> Commands[None]:
        """Carries out one transaction, a suspect's while nothing else runs. If it ends without a commit, decides what
        that means for its messages."""
        head = part[0]
        self.calls.open_call = None
        self.blame.fail_if_run_must_not_repeat(head)  # before the fence: a message that is given back begins anew
        if not (yield Control.FENCE):
            if (head.failure is None and head.waiting is None) or not head.begun:
                raise NotBegun
            part = part[:1]  # a failure counts as a success would, or a slow handler's attempts might never run out
        suspect = self._suspect = self.config.suspects.get(head.name) if head.waiting is None else None
        self.calls.reset(part)
        self._counted_steps = set()
        late_failure = None
        try:
            is_checked = yield from self._prepare_runs(part, suspect)
            yield from self._handle_if_confirmed(part, is_checked=is_checked)
            self.discarded_runs.committed()
            self.blame.note_commit(head)
            late_failure = self.calls.late_failure
        except TooLate:
            yield Control.ROLLBACK
        except HandlerFailed as failed:
            yield Control.ROLLBACK
            yield from self.blame.handle_failed_call(failed.deliveries, failed.error)
            self.discarded_runs.rolled_back("a handler of its transaction has failed")
        except PipelineFailed as failed:
            yield Control.ROLLBACK
            self.blame.disable_pipelining(part, failed.error)
            self.discarded_runs.rolled_back("its pipeline has failed")
        except Contended as contended:
            yield Control.ROLLBACK
            is_deadlock = any(sqlstate_of(one) == "40P01" for one in within(contended.error))
            self.discarded_runs.rolled_back(DEADLOCK if is_deadlock else "its transaction has lost against another one")
            yield from self.blame.handle_lock_conflict(part, contended)
        except Unattributed as unattributed:
            yield Control.ROLLBACK
            self.blame.handle_unattributed_failure(part, unattributed.error)
            self.discarded_runs.rolled_back("its transaction has failed at its end")
        except Released as released:
            if not (self.config.consumer.at_most_once and isinstance(released.__cause__, StartMarkerGone)):
                raise
            if head.stored is not None and head.failure is not None:
                raise  # an earlier COMMIT without an answer may have landed: its key must be read anew
            yield Control.ROLLBACK  # the message is not given back, since it would run again
            self.discarded_runs.rolled_back(str(released))
            yield from execute_bookkeeping(self.marker.delete())
        finally:
            if suspect is not None:
                self.config.suspects.leave(head.name)
        yield from self._finish_transaction(part, suspect)
        if late_failure is not None:
            yield from self.blame.handle_failed_call(late_failure.deliveries, late_failure.error)
            self.discarded_runs.runs.append(late_failure.deliveries)
            self.discarded_runs.rolled_back("a handler of its transaction has failed")

    def _finish_transaction(self, part: Sequence[Delivery], suspect: CrashSuspect | None) -> Commands[None]:
        """Updates what was noted for a transaction's runs, now that it has ended."""
        head = part[0]
        if suspect is not None:
            yield Control.SHARED
            if head.outcome is not None:
                yield from execute_bookkeeping(self.marker.delete())  # a duplicate's COMMIT leaves it
                yield from execute_bookkeeping(self.inbox.unmark_start(self.config.suspects.settled(head.name)))
        if unused := self._counted_steps and self._counted_steps - {one.name for one in part if one.doubtful_runs}:
            yield from execute_bookkeeping(uncount_runs(self.config.store, self.config.number, unused))
        if self.config.outages.is_active():
            runs = [delivery for delivery in part if delivery.handler is None or not delivery.handler.skips_run]
            yield from self.config.outages.note_successes(self.config, runs)

    def _prepare_runs(self, part: Sequence[Delivery], suspect: CrashSuspect | None) -> Commands[bool]:
        """Decides what the transaction will call, and commits what must be known if that kills the process. Returns True if
        that has also shown that an effects handler may run."""
        head = part[0]
        is_checked = False
        if suspect is not None:
            yield from self._judge_suspect(head, suspect)
            head.doubtful_runs += 1  # the start marker that shows the earlier run is deleted with this one's outcome
        self.blame.fail_if_begun_elsewhere(head, is_suspect=suspect is not None)
        yield from execute_bookkeeping(skip_needless_runs(self.config, part))
        on_dead = self.calls.on_dead = head.on_dead
        if any(map(may_call_user_code, part)):
            if suspect is not None:
                yield from execute_bookkeeping(self.marker.isolate_suspect(part, suspect, is_gated=self._passage is not None))
            elif self._passage is not None:
                yield from execute_bookkeeping(self.marker.write(part))
            else:
                is_checked = yield from execute_bookkeeping(self.marker.write_ahead(part))
        if on_dead is not None:
            yield from execute_bookkeeping(on_dead.save_cause(0 if suspect is None else suspect.crashes))
        return is_checked and head.resent is None  # an old copy must pass further checks

    def _handle_if_confirmed(self, part: Sequence[Delivery], *, is_checked: bool) -> Commands[None]:
        """Carries out the transaction, with those messages that the gates still let pass."""
        if self._passage is not None and self.marker.id is not None:
            part = yield from execute_bookkeeping(self._passage.confirm(part, self.marker.id))
        if self.config.consumer.commands:
            self._counted_steps = yield from execute_bookkeeping(count_step_runs(self.config, part))
        if part and part[0].effects and part[0].is_runnable:
            yield from self._call_effects_handler(part[0], is_checked=is_checked)
        elif part:
            yield from self._handle_and_commit(part)

    def _call_effects_handler(self, delivery: Delivery, *, is_checked: bool) -> Commands[None]:
        """Runs a handler that has no transaction until ``ctx.begin()``. ``is_checked`` replaces ``_must_not_run``."""
        yield Control.FENCE
        if self._suspect is None and task_of(delivery.message) is not None:  # a suspect's marker counts its crashes
            marker_id = self.marker.id
            yield from self.marker.wait_for_running_copies(delivery)
            if self._passage is not None and self.marker.id != marker_id:
                return  # what the gates have allowed has ended with that marker
            is_checked = False  # a copy may have ended since that check
        must_not_run = not is_checked and (yield from execute_bookkeeping(self._must_not_run(delivery)))
        if must_not_run or (yield from self._is_out_of_sequence(delivery)):
            yield from self._settle_without_handler(delivery)
            return
        if (yield from execute_bookkeeping(has_missed_deadline(self.config, delivery))):
            skip_run(delivery, EXPIRED)
            return  # it has another handler now, which runs next
        if self._passage is not None:
            self._passage.admit([delivery])
        entered: list[str | None] = []

        def enter(one: Delivery) -> Commands[None]:
            yield Control.FENCE
            entered.append((yield from execute_bookkeeping(self._begin_for_one_message(one))))
            if (yield from self._is_out_of_sequence(one)):
                raise Superseded

        try:
            called = yield from self.calls.call([delivery], enter)
            if not called.begun:
                try:
                    yield from enter(delivery)
                except StoreUnavailable as error:
                    if (found := verdict_after_effects(error, self.calls.find_silent_side())) is error:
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

    def _is_out_of_sequence(self, delivery: Delivery) -> Commands[bool]:
        return delivery.sequence is not None and bool(
            (yield from execute_bookkeeping(find_out_of_sequence(self.config, [delivery])))
        )

    def _check_and_commit(self, transaction: str | None, *, last: bool) -> Commands[None]:
        """Checks that this worker may still commit, then commits. An error here cannot be attributed to one message.

        ``transaction`` is None if it has only duplicates. Nothing is checked then: if the answer to a COMMIT was lost, that
        COMMIT has handled them and deleted the start marker."""
        check = self.inbox.check_commit(self.marker.id, transaction or "", last=last)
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
            found = verdict_at_commit(error, self.calls.find_silent_side())
            note_unanswered_commit(self.config, self.discarded_runs.runs, found)
            raise found from error
        if last and transaction is not None:
            self.marker.id = None

    def _choose_lock_timeout_ms(self, part: Sequence[Delivery]) -> int | None:
        return BATCH_LOCK_TIMEOUT_MS if len(part) > 1 else None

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

    # What a new batch and a retried key do differently

    def _needs_own_transaction(self, delivery: Delivery) -> bool:
        """Returns whether a parked message must have a transaction of its own."""
        return False

    def _check_may_commit(self) -> Commands[None]:
        """Raises Released if this worker must not commit."""
        yield Control.FENCE

    def _record_success(self, deliveries: Sequence[Delivery], writes: Any) -> None:
        handler = deliveries[0].handler
        is_ignored = handler is not None and handler.skips_run and not handler.event.command  # a command has got an answer
        writes.outcomes += zip(deliveries, _IGNORED if is_ignored else _PROCESSED)  # noqa: B905 - it is endless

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
