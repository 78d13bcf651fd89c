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
from bothends.handling.transactions.delivery import DecodeResult, Delivery
from bothends.handling.transactions.discarded_runs import DEADLOCK, Discards
from bothends.handling.transactions.marker_calls import OpenCall, call_of
from bothends.handling.transactions.pending_writes import PendingWrites
from bothends.handling.transactions.replies import expire, expire_unless_begun
from bothends.handling.transactions.sequences import out_of_turn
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
_PATIENCE = 2
"""A transaction ends early if it takes this many times as long as it should. Smaller delays are accepted, since one more
COMMIT would cost more."""
CONTENTIONS_MAX = 50
"""Deadlocks and serialization failures that one message may meet before they count as a failed run."""
_PROCESSED = repeat(Outcome.PROCESSED)
_CONTENDED_AGAIN = Backoff(0.001, 0.05)
_log = logs.get("worker")
_LAPSES_TRIES = 100
"""Tries to store a suspect's lapses while another writer has SQLite's file. After them its next crash counts from zero."""
_TURN_AGAIN = Backoff(0.001, 0.02)
_CROWD_AGAIN = Backoff(0.02, 0.5)
_COPY_AGAIN = Backoff(0.05, 2.0)


class HandlerTransaction(ABC):
    """Base class of ``Batch`` and ``KeyRetry``."""

    writes: ClassVar[type[PendingWrites]] = PendingWrites

    def __init__(self, config: ConsumerConfig) -> None:
        self.config = config
        self.inbox = config.store.inbox
        self.run: int | None = None
        """The start marker that is open."""
        self.open_call: OpenCall | None = None
        """The call that runs now, unless the start marker names it. The pulse thread reads this."""
        self._marked_s: float | None = None
        """When the start marker was written, if it has several messages."""
        self.contended = False
        """Whether a transaction met a lock. The next batches should then be smaller."""
        self.parted: list[tuple[Sequence[Delivery], BaseException]] = []
        """Failed calls with several messages, for the observer. If each message then succeeds alone, nothing else reports
        the failure."""
        self.discards = Discards()
        self._most: int | None = 1 if config.consumer.at_most_once else None
        """Most messages per transaction for the rest of this work; None for no limit."""
        self.slowest: tuple[float, Delivery] | None = None
        """The message whose run has held its transaction open for longest, with the seconds."""
        self._suspect: CrashSuspect | None = None
        """Set while the current transaction runs a crash suspect."""
        self._ran = 0
        """Number of messages that have run without an error in the open transaction."""
        self._together = False
        """Whether the current transaction has several messages."""
        self._pipelined: list[Delivery] = []
        """The messages of the open transaction whose writes may not have been sent yet."""
        self._watched: Callable[[], Silence] = lambda: Silence.NONE
        self._overran = False
        """Whether a handler of the open transaction has returned after ``timeout_s``, as a coroutine that blocks can."""
        self._cut_off = False
        """Whether a run of the open transaction has lost its connection in a cancelled statement."""

    def time_out(self, culprits: Sequence[Delivery], error: BaseException) -> None:
        """Notes that the run of ``culprits`` was abandoned. The thread that has taken over calls this, and then ``commands``.
        A single culprit is charged, unless it may have waited for another message's pipelined write. From now on each
        message has a transaction of its own, so that the next timeout cannot undo the storing of this one."""
        self._most = 1
        self.open_call = None
        self.config.suspects.leave(culprits[0].name)
        if not self._pipelined:
            self._blame(culprits, error)
        self.discards.rolled_back("a handler of its transaction has run longer than timeout_s")

    def _silence(self) -> Silence:
        found = self._watched()
        return Silence.PROCESS if found is Silence.NONE and self._overran else found

    def _next_part(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Returns the first of these messages that may share one transaction."""
        part = list(deliveries[: self._most])
        suspects = self.config.suspects
        for number, delivery in enumerate(part):
            if (
                delivery.effects
                or delivery.company
                or suspects.get(delivery.name) is not None
                or (delivery.stored is not None and self._retried_alone(delivery))
            ):
                return part[: number or 1]
        return part

    def _retried_alone(self, delivery: Delivery) -> bool:
        """Returns whether a parked message must have a transaction of its own."""
        return False

    def _mark_start(self, deliveries: Sequence[Delivery], *, alone: bool = False) -> Commands[None]:
        """Commits the start marker, once per run of these messages. A suspect's marker also stores its number of crashes."""
        if self.run is not None:
            return
        suspect = self._suspect
        self.run = yield from self.inbox.mark_start(
            self.config.number,
            self.config.worker,
            msgspec.json.encode([d.name for d in deliveries]).decode(),
            alone=alone,
            crashes=suspect.crashes if suspect else 0,
            replaces=suspect.alone if suspect else (),
            call=call_of(deliveries).encoded() if len(deliveries) == 1 else "",
        )
        self._marked_s = None if len(deliveries) == 1 else self.config.pace.clock()
        if suspect is not None:
            suspect.alone.clear()

    def _isolate(self, part: Sequence[Delivery], suspect: CrashSuspect) -> Commands[None]:
        """Waits for a suspect's turn, and commits a start marker that says whether it is exclusive."""
        yield from self._unmark_start()  # only before a run: the marker also shows whether a COMMIT without an answer landed
        whole = suspect.lapses >= LAPSES_MAX
        alone = (yield from self._turn(part[0], suspect, whole=whole)) is Turn.EXCLUSIVE
        yield from self._mark_start(part, alone=alone)
        assert self.run is not None
        if lapses := suspect.lapses + (not alone):
            for tries in range(1, _LAPSES_TRIES + 1):
                if (yield from self.inbox.mark_lapses(self.run, lapses, alone=alone)):
                    break
                yield from _pause_unbegun(_TURN_AGAIN.after(tries))
        if alone and not whole:
            yield Lapse(self.run, lapses + 1)

    def _turn(self, delivery: Delivery, suspect: CrashSuspect, *, whole: bool) -> Commands[Turn]:
        """Waits until a suspect may run."""
        tries = 0
        if suspect.is_in_crowd:
            while not self.config.suspects.enter(delivery.name, suspect):
                yield from _pause_unbegun(_CROWD_AGAIN.after(tries := tries + 1, self.config.random()))
            return Turn.SHARED
        while True:
            turn: Turn = yield Exclusive(whole)
            if turn is not Turn.WAIT:
                return turn
            yield from _pause_unbegun(_TURN_AGAIN.after(tries := tries + 1))

    def _unmark_start(self) -> Commands[None]:
        if self.run is not None:
            yield from self.inbox.unmark_start([self.run])
            self.run = None

    def _lock_timeout(self, part: Sequence[Delivery]) -> int | None:
        return BATCH_LOCK_TIMEOUT_MS if len(part) > 1 else None

    def _commit(self, transaction: str | None, *, last: bool) -> Commands[None]:
        """Checks that this worker may still commit, then commits. An error here cannot be attributed to one message.

        ``transaction`` is None if it has only duplicates. Nothing is checked then: if the answer to a COMMIT was lost, that
        COMMIT has handled them and deleted the start marker."""
        check = self.inbox.check_commit(self.run, transaction or "", last=last)
        try:
            if transaction is None:
                yield Control.COMMIT
            elif not self.config.store.dialect.check_with_commit:
                yield from check
                yield from self._fence()
                yield Control.COMMIT
            else:
                yield from self._fence()
                yield from commit_with(check)
        except Released:
            raise
        except StartMarkerGone as error:
            raise Released(str(error)) from error
        except CommitRefused as error:
            raise Unattributed(SwallowedError(str(error))) from error
        except Exception as error:
            raise verdict_at_commit(error, self._silence()) from error
        if last and transaction is not None:
            self.run = None

    def _fence(self) -> Commands[None]:
        """Raises Released if this worker must not commit."""
        yield Control.FENCE

    def _groups(self, deliveries: Sequence[Delivery]) -> list[Sequence[Delivery]]:
        """Returns the handler calls for these messages, as groups."""
        if not self.config.consumer.has_batch_handlers:
            return [(delivery,) for delivery in deliveries]
        if len(handlers := {delivery.batch for delivery in deliveries}) == 1 and None not in handlers:
            return [deliveries]
        return list(grouped((d, d.in_order_with, d.batch) for d in deliveries))

    def _call(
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
        pace = self.config.pace
        head = deliveries[0]
        assert head.handler is not None
        began_s = pace.clock()
        self.discards.runs.append(deliveries)
        if self._marked_s is not None and self.run is not None:
            self.open_call = OpenCall(self.run, deliveries, self._marked_s, began_s)
        try:
            called: HandlerResult = yield HandlerCall(deliveries, enter, bool(self._pipelined))
        except NotBegun:
            self.discards.runs.pop()
            self.open_call = None
            raise
        self.open_call = None  # not in a ``finally``: an abandoned thread must not touch what its successor has set
        seconds = pace.clock() - began_s - called.waited_s
        pace.ran(head.handler.event.type, seconds, len(deliveries), called.error is not None, task_of(head.message))
        if enter is None and (self.slowest is None or seconds > self.slowest[0]):
            self.slowest = seconds, head
        self._overran = self._overran or seconds > self.config.timeout_of(head.handler)
        if not called.is_good():
            self._obey(called, deliveries)
        self._ran += len(deliveries)
        return called

    def _obey(self, run: HandlerResult, deliveries: Sequence[Delivery]) -> None:
        """Raises the verdict on a run that was not simply good, if there is one."""
        if not run.usable:
            for delivery in self._pipelined:  # only a run without a pipeline is sure to read why the connection is lost
                delivery.by_itself = True
            self._cut_off = is_cut_off(run, self._silence())
        found = verdict(run, deliveries, together=self._together, pipelined=bool(self._pipelined), silence=self._silence())
        if found is not None:
            raise found

    def _patient_until_s(self) -> float:
        """Returns when messages that begin now have taken too long, and the rest must be given back."""
        return self.config.pace.clock() + _PATIENCE * self.config.pace.transaction_s

    def _run(self, runs: Sequence[Delivery], writes: PendingWrites) -> Commands[list[Delivery]]:
        """Calls the handlers of these messages. Returns those for which the transaction had no time left, or that may no
        longer begin."""
        pace = self.config.pace
        groups = self._groups(runs)
        until_s = self._patient_until_s()
        may_pipeline = self.config.pipeline and len(groups) > 1
        ran = 0
        for group in groups:
            if ran and pace.clock() > until_s:
                break
            if may_pipeline and group[0].pipelined:
                self._pipelined += group
            elif self._pipelined:
                yield from self._send_pipeline()
            try:
                called = yield from self._call(group)
            except NotBegun:
                if not ran:
                    raise
                del self._pipelined[-len(group) :]
                break
            writes.rows_added = called.rows_added
            self._succeed(group, writes)
            ran += 1
        yield from self._send_pipeline()
        return [delivery for left in groups[ran:] for delivery in left]

    def _send_pipeline(self) -> Commands[None]:
        """Sends the writes that pipelined handlers have left, and waits for their results."""
        if not self._pipelined:
            return
        pace = self.config.pace
        began_s = pace.clock()
        sent: HandlerResult = yield SendPipeline(self._pipelined)
        if not sent.is_good():
            self._obey(sent, self._pipelined)
        pace.sent(self._pipelined, pace.clock() - began_s)
        self._pipelined = []

    def _succeed(self, deliveries: Sequence[Delivery], writes: Any) -> None:
        writes.outcomes += zip(deliveries, _PROCESSED)  # noqa: B905 - it is endless

    def _store(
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
    def _transaction(self, part: Sequence[Delivery]) -> Commands[None]:
        """Runs these messages in one transaction and commits it."""

    @abstractmethod
    def _close(self, part: Sequence[Delivery], writes: Any, transaction: str | None) -> Commands[None]:
        """Writes what is pending, commits, and sets the outcomes."""

    @abstractmethod
    def _must_not_run(self, delivery: Delivery) -> Commands[bool]:
        """Returns whether the message is settled already, or has to wait. No transaction is open."""

    @abstractmethod
    def _enter_alone(self, delivery: Delivery) -> Commands[str | None]:
        """Begins the transaction of one message and returns its id. Raises Superseded if the message must not run."""

    @abstractmethod
    def _settle_only(self, delivery: Delivery) -> Commands[None]:
        """Settles a message that must not run now, in a transaction of its own."""

    def _wait_for_copies(self, delivery: Delivery) -> Commands[None]:
        """Waits while another run has a copy of this call of a task, which has no key, no inbox row yet and no ``ctx.once``.

        Each run looks after its own start marker is committed, so at least one of two sees the other. It waits without a
        marker, or both might wait."""
        config = self.config
        tries = 0
        until_s = config.pace.clock() + config.claim_s
        while config.pace.clock() < until_s:
            others = [run for run in (yield from self._own_sql(self.inbox.markers(config.number, ""))) if run.id != self.run]
            if not any(run.is_working and run.age_s < config.claim_s and delivery.name in names_of(run) for run in others):
                return
            yield from self._own_sql(self._unmark_start())
            yield from _pause_unbegun(_COPY_AGAIN.after(tries := tries + 1, config.random()))
            yield from self._own_sql(self._mark_start([delivery]))

    def _effects(self, delivery: Delivery) -> Commands[None]:
        """Runs a handler that has no transaction until ``ctx.begin()``."""
        yield Control.FENCE
        if self._suspect is None and task_of(delivery.message) is not None:  # a suspect's marker counts its crashes
            yield from self._wait_for_copies(delivery)
        not_its_turn = partial(out_of_turn, self.config, [delivery])
        if (yield from self._own_sql(self._must_not_run(delivery))) or (yield from self._own_sql(not_its_turn())):
            yield from self._settle_only(delivery)
            return
        if (yield from self._own_sql(expire_unless_begun(self.config, delivery))):
            return  # it has another handler now, which runs next
        entered: list[str | None] = []

        def enter(one: Delivery) -> Commands[None]:
            yield Control.FENCE
            entered.append((yield from self._own_sql(self._enter_alone(one))))
            if (yield from self._own_sql(not_its_turn())):
                raise Superseded

        try:
            called = yield from self._call([delivery], enter)
            if not called.begun:
                try:
                    yield from enter(delivery)
                except StoreUnavailable as error:
                    if (found := verdict_after_effects(error, self._silence())) is error:
                        raise
                    raise found from error
        except Superseded:
            self.discards.rolled_back("meanwhile its message was settled, or has to wait", is_routine=False)
            yield Control.ROLLBACK
            yield from self._settle_only(delivery)
            return
        writes = self.writes(rows_added=called.rows_added)
        self._succeed([delivery], writes)
        yield from self._close([delivery], writes, entered[-1])

    def _part(self, part: Sequence[Delivery]) -> Commands[None]:
        """Carries out one transaction, a suspect's while nothing else runs. If it ends without a commit, decides what
        that means for its messages."""
        head = part[0]
        self.open_call = None
        if not (yield Control.FENCE):
            if head.failure is None or not head.begun:
                raise NotBegun
            part = part[:1]  # a failure counts as a success would, or a slow handler's attempts might never run out
        suspect = self._suspect = self.config.suspects.get(head.name)
        if suspect is not None:
            self._charge_crashes(head, suspect)
        if self.config.consumer.at_most_once and head.begun and head.failure is None:
            self._charge(head, StoreUnavailable("the database ended the run; with at_most_once nothing is run twice"))
        self._ran = 0
        self._together = len(part) > 1
        self._pipelined = []
        self._watched = self.config.watch()
        self._overran = False
        self._cut_off = False
        try:
            if self.config.consumer.commands:
                expire(self.config, part)
            if any(d.decoded is DecodeResult.RUN and d.failure is None for d in part):
                yield from self._own_sql(self._mark_start(part) if suspect is None else self._isolate(part, suspect))
            yield from self._effects(head) if head.effects and head.failure is None else self._transaction(part)
            self.discards.committed()
            if head.company:  # it failed after others and succeeds alone: transactions get no more messages than those
                self._most = min(head.company, self._most or head.company)
        except HandlerFailed as failed:
            yield Control.ROLLBACK
            self._blame(failed.deliveries, failed.error)
            self.discards.rolled_back("a handler of its transaction has failed")
        except PipelineFailed as failed:
            yield Control.ROLLBACK
            # The text of any other error may quote any of the messages.
            reason = failed.error.why if isinstance(failed.error, PipelineGivenUp) else type(failed.error).__name__
            _log.warning(
                "pipeline_failed",
                consumer=self.config.consumer.name,
                messages=len(part),
                reason=reason,
                effect="these messages run again without a pipeline; no attempt is counted",
            )
            for delivery in part:
                delivery.by_itself |= delivery.pipelined
            self.discards.rolled_back("its pipeline has failed")
        except Contended as contended:
            yield Control.ROLLBACK
            is_deadlock = any(sqlstate_of(one) == "40P01" for one in within(contended.error))
            self.discards.rolled_back(DEADLOCK if is_deadlock else "its transaction has lost against another one")
            yield from self._contention(part, contended)
        except Unattributed as unattributed:
            yield Control.ROLLBACK
            self._unattributed(part, unattributed.error)
            self.discards.rolled_back("its transaction has failed at its end")
        finally:
            if suspect is not None:
                self.config.suspects.leave(head.name)
        if suspect is not None:
            yield Control.SHARED
            if head.outcome is not None:
                yield from self._own_sql(self._unmark_start())  # a duplicate's COMMIT leaves it
                yield from self._own_sql(self.inbox.unmark_start(self.config.suspects.settled(head.name)))

    def _blame(self, deliveries: Sequence[Delivery], error: BaseException) -> None:
        """Charges a failed run to its message, if only that message can be to blame. Several messages of one call get
        calls of their own. A message that ran after others in its transaction runs again alone, since their writes may
        have made it fail."""
        if len(deliveries) > 1:
            self.parted.append((deliveries, error))
            for delivery in deliveries:
                delivery.by_itself = True
        elif self._ran:
            deliveries[0].company = self._ran
        else:
            self._charge_or_excuse(deliveries[0], error)

    def _charge_or_excuse(self, delivery: Delivery, error: BaseException) -> None:
        """Excuses only one timeout, so that no message runs for ever."""
        if (self._cut_off or may_be_excused(error, self._silence())) and not delivery.excused:
            delivery.excused = True
        else:
            self._charge(delivery, error)

    def _charge(self, delivery: Delivery, error: BaseException) -> None:
        judged = partial(
            judge,
            self.config.retry_of(delivery.handler),
            attempts=delivery.attempts,
            crashes=delivery.crashes,
            history=delivery.history,
            at=self.config.now(),
            jitter=self.config.random(),
            hide=delivery.hide,
            about=delivery.about_run,
        )
        failure = judged(error)
        if failure.fate == "dead" and (unknown := list((delivery.unknown or {}).values())):  # no later run will notice it
            failure = judged(error := caused(unknown[0], error))
        if failure.fate == "dead" and sentry.active() is not None:
            delivery.error = error
        delivery.charge(failure)

    def _charge_crashes(self, delivery: Delivery, suspect: CrashSuspect) -> None:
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

    def _contention(self, part: Sequence[Delivery], contended: Contended) -> Commands[None]:
        """Prepares another try in smaller transactions. Counts a failed run only after ``CONTENTIONS_MAX`` tries, and
        never if the worker's own statements were blocked, since no message is to blame for that."""
        error = contended.error
        self.contended = True
        _log.debug("lock_conflict", consumer=self.config.consumer.name, messages=len(part))
        head = part[0]
        if len(part) > 1:
            self._most = max(1, len(part) // CONTENDED_SHARE)
            return
        head.contentions += 1
        if head.contentions > CONTENTIONS_MAX:
            if contended.early or head.failure is not None or head.decoded is not DecodeResult.RUN:
                head.contentions = 0
                raise StoreUnavailable(f"every try of the transaction met a lock: {describe_error(error)}") from error
            head.contentions = 0
            self._charge(head, error)
        yield Pause(_CONTENDED_AGAIN.after(head.contentions + 1) * self.config.random())

    def _unattributed(self, part: Sequence[Delivery], error: BaseException) -> None:
        if len(part) > 1:
            self._most = 1
        elif part[0].failure is None and part[0].decoded is DecodeResult.RUN:
            self._charge_or_excuse(part[0], error)
        else:
            raise StoreUnavailable(f"the outcome of a message cannot be stored: {describe_error(error)}") from error

    def _at_end(self, steps: Commands[T]) -> Commands[T]:
        """Runs the worker's own SQL after the handlers have run. Any message of the transaction may have caused an error
        in it."""
        try:
            return (yield from steps)
        except Released:
            raise
        except Exception as error:
            raise verdict_at_end(error, self._silence()) from error

    def _own_sql(self, steps: Commands[Any]) -> Commands[Any]:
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


def _pause_unbegun(seconds: float) -> Commands[None]:
    """Waits before a run, which must still be allowed to begin afterwards."""
    yield Pause(seconds)
    if not (yield Control.FENCE):
        raise NotBegun
