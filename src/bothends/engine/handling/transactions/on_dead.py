"""Takes a message from its last failed run to its dead letter, if its consumer has an ``on_dead`` function (ADR 75).

The message gets a transaction of its own. If the function fails, that transaction is rolled back, and the next one stores the
dead letter without a call. The cause of the failure is saved first, because the function may kill the process. The next worker
then continues from there, and does not run the handler again.

    start marker ─▶ save the cause ─▶ BEGIN ─▶ inbox row ─▶ may it be called? ─▶ function ─▶ dead letter, emit ─▶ COMMIT
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import msgspec

from bothends.core.consuming import DeliveryOutcome, FailureDecision, HandlerStuck, HandlerTimeout
from bothends.core.error_texts import describe_error, traceback_of
from bothends.core.on_dead import RETRIED_REASONS, OnDeadReport, find_doubt, has_committed, history_with_report
from bothends.engine.handling.transactions.commands import Released
from bothends.engine.handling.transactions.crash_suspects import CrashSuspect
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.key_digests import digest_keys
from bothends.engine.handling.transactions.verdict import UnattributedFailure
from bothends.errors import HandlerEndedTransaction, StoreUnavailable
from bothends.service import Handler
from bothends.service.on_dead import HandlerFailure, count_arguments
from bothends.stores import on_dead
from bothends.stores.faults import within
from bothends.stores.on_dead import OnDeadCallbackState
from bothends.stores.requests.request_rows import ASK
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.steps import Steps
from bothends.telemetry import sentry

if TYPE_CHECKING:
    from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime


CRASHES_MAX = 5
"""The number of process crashes after which an ``on_dead`` function is given up, if the consumer has
``Retry(crashes=None)``."""
_STILL_RUNS = "the handler's last attempt has not ended, and may still succeed"
_ENDED = "the handler has ended its transaction, so some of its writes may be committed"
_UNANSWERED = "a COMMIT of its handler got no answer"
_BARRED = "an earlier dead letter of this message left it unknown whether the message was handled"


class _FailureSavedBeforeOnDead(msgspec.Struct):
    """The failure that makes a message a dead letter, saved before its ``on_dead`` function runs, so that it survives a crash
    in that function."""

    failure: FailureDecision
    stage: str
    """Distinguishes this failure from earlier and later times that the same message became a dead letter."""
    crashes: int
    """The number of crashes that were charged to the message before the first call of the function."""


class OnDeadCall:
    """The pending call of an ``on_dead`` function for a message that is about to become a dead letter. Only the thread that
    handles the message uses it."""

    def __init__(self, config: ConsumerRuntime, delivery: Delivery, function: Handler, doubt: str | None) -> None:
        assert delivery.failure is not None
        self._config = config
        self._delivery = delivery
        self._failure = delivery.failure
        self._doubt = doubt
        """Why the handler's transaction may have been committed after all, or None."""
        self._is_saved = False
        self._failed: OnDeadReport | None = None
        self.report: OnDeadReport | None = None
        """The report on the call that the latest transaction has stored with the dead letter. None if the message did not
        become a dead letter in that transaction."""
        self.error: BaseException | None = None
        """What the function has raised. Saved only for Sentry, since it refers to the function's frames."""
        self._function = function
        self.stand_in = _build_stand_in(delivery, function, self._failure.attempts)
        """A copy of the message that is passed to the runner, with the ``on_dead`` function as its handler."""
        self.stand_in.on_dead = self

    @property
    def is_due(self) -> bool:
        """Whether the next transaction may call the function."""
        return self._doubt is None and self._failed is None

    def bind_failure(self) -> Handler:
        """Returns the function as a handler of ``(event, ctx)``."""
        function = self._function.function
        failure = HandlerFailure(self._failure.reason, self._failure.error, self._failure.attempts)
        count = count_arguments(function)
        return replace(self._function, function=lambda event, ctx: function(*(event, ctx, failure)[:count]))

    def save_cause(self, crashes: int) -> Steps[None]:
        """Stores the cause of the failure, once, so that it survives a crash in the function. ``crashes`` is the number that
        the message's start markers count so far. Runs outside a transaction."""
        if self.is_due and not self._is_saved:
            cause = _FailureSavedBeforeOnDead(self._failure, _describe_stage(self._delivery), crashes)
            config = self._config
            row = config.store.admin, config.number, self._delivery.name
            yield from on_dead.write_due(*row, msgspec.json.encode(cause), digest_keys(self._delivery))
            self._is_saved = True

    def resume(self, crashes: int) -> None:
        """Resumes the call after ``crashes`` process crashes during which the function ran alone. Gives the function up if
        those are too many."""
        self._is_saved = True
        if crashes >= (self._config.retry.crashes or CRASHES_MAX):
            self._failed = {"state": "failed", "error": f"the process died {crashes} times while it ran this function alone"}

    def fail(self, error: BaseException) -> None:
        """Records that the ``on_dead`` function has failed, so that it is not called again. Its transaction is rolled back."""
        hide = self._delivery.hide
        self._failed = {"state": "failed", "error": describe_error(error, hide), "traceback": traceback_of(error, hide)}
        if sentry.active() is not None:
            self.error = error

    def claim(self, pending: list[tuple[Delivery, bool, ParkedOrDeadMessage]]) -> Steps[bool]:
        """Returns whether the function must be called now. Records that decision in the database, and in the history of the
        dead letter in ``pending``. Runs in the caller's transaction, so both take effect only if that commits."""
        self.report = None
        dying = [(dead, stored.fingerprint) for _, dead, stored in pending] == [(True, self._failure.fingerprint)]
        if not dying:  # it has turned out to be a duplicate, or its key waits
            yield from on_dead.withdraw(self._config.store.admin, self._config.number, self._delivery.name)
            return False
        report = self.report = yield from self._decide()
        [(delivery, _, stored)] = pending
        pending[0] = delivery, True, stored._replace(history=history_with_report(stored.history, report))
        return report["state"] == "done"

    def _decide(self) -> Steps[OnDeadReport]:
        row = self._config.store.admin, self._config.number, self._delivery.name
        state = yield from on_dead.lock(*row)
        if state is OnDeadCallbackState.DONE and self.stand_in.may_be_committed and self._delivery.stored is not None:
            raise Released("its unanswered COMMIT succeeded, so its key must be read again")
        if state is OnDeadCallbackState.DONE or has_committed(
            self._failure.history
        ):  # without an inbox the row may be purged first
            yield from on_dead.close(*row, OnDeadCallbackState.DONE)
            return {"state": "done_before"}
        precedents = yield from on_dead.read_precedents(*row)
        if self._doubt is not None or state is OnDeadCallbackState.BARRED or precedents.was_maybe_handled:
            yield from on_dead.close(*row, OnDeadCallbackState.BARRED)
            return {"state": "skipped", "error": self._doubt or _BARRED}
        calls = {**dict.fromkeys(self._delivery.asked, "unknown"), **precedents.calls}
        if self._failure.reason not in RETRIED_REASONS:  # the handler has read the answers, and has refused the message itself
            calls = {name: state for name, state in calls.items() if not (name.startswith(ASK) and state == "completed")}
        doubt = find_doubt(self._failure.reason, calls)
        if self._failed is None and doubt is None:
            yield from on_dead.close(*row, OnDeadCallbackState.DONE)
            return {"state": "done"}
        yield from on_dead.withdraw(*row)
        return self._failed or {"state": "skipped", "error": doubt or ""}


def plan_on_dead(config: ConsumerRuntime, delivery: Delivery, error: BaseException | None = None) -> None:
    """Attaches a pending ``on_dead`` call to a message whose last attempt has just failed, if its type has such a function.
    ``error`` is what the handler raised. No other kind of dead letter gets a call."""
    function = _find_function(config, delivery)
    if function is None or delivery.failure is None or delivery.failure.fate != "dead":
        return
    doubt = _UNANSWERED if delivery.may_be_committed else None
    if error is not None and any(isinstance(cause, HandlerEndedTransaction) for cause in within(error)):
        doubt = _ENDED
    if isinstance(error, HandlerStuck):
        doubt = _STILL_RUNS
    delivery.contentions = 0  # the function gets its own lock conflicts and excused timeout
    delivery.timeout_excused = False
    delivery.on_dead = OnDeadCall(config, delivery, function, doubt)


def resume_on_dead(config: ConsumerRuntime, delivery: Delivery, suspect: CrashSuspect) -> Steps[None]:
    """Restores a crash suspect's saved failure, if the process died after saving it and before storing the dead letter. The
    handler then does not run again. Runs outside a transaction."""
    if delivery.failure is not None or delivery.event is None or _find_function(config, delivery) is None:
        return
    if (saved := (yield from on_dead.read_due(config.store.admin, config.number, delivery.name))) is None:
        return
    cause = msgspec.json.decode(saved, type=_FailureSavedBeforeOnDead)
    if cause.stage == _describe_stage(delivery):
        delivery.charge(cause.failure)
        plan_on_dead(config, delivery)
        assert isinstance(delivery.on_dead, OnDeadCall)
        delivery.on_dead.resume(suspect.crashes - cause.crashes)


def note_unanswered_commit(config: ConsumerRuntime, runs: Iterable[Sequence[Delivery]], verdict: BaseException) -> None:
    """Marks the messages of these runs as possibly committed, if their COMMIT, which ended with ``verdict``, may have
    succeeded. An ordinary outage leaves no such doubt, because the handler runs again only if the inbox shows that the COMMIT
    failed."""
    consumer = config.consumer
    was_given_up = isinstance(verdict, UnattributedFailure) and isinstance(verdict.error, HandlerTimeout)
    if was_given_up or isinstance(verdict, StoreUnavailable):
        for delivery in (delivery for run in runs for delivery in run):
            if was_given_up or not config.policy.may_repeat_runs or not consumer.inbox or delivery.on_dead is not None:
                delivery.may_be_committed = True


def _find_function(config: ConsumerRuntime, delivery: Delivery) -> Handler | None:
    if delivery.message is None or (delivery.handler is not None and delivery.handler.skips_on_dead):
        return None
    return config.consumer.on_dead_handlers.get(delivery.message.type)


def _describe_stage(delivery: Delivery) -> str:
    stored = delivery.stored
    return delivery.hash.hex() + ("" if stored is None else f" {stored.position} {stored.redrives} {stored.attempts}")


def _build_stand_in(delivery: Delivery, function: Handler, attempts: int) -> Delivery:
    """Returns a copy of the message for the run of the ``on_dead`` function, which must not change what is stored and reported
    about the handler's run. The copy counts as begun, so that its event is decoded again, and as dead, so that it is never
    taken for an unsettled message."""
    stand_in = msgspec.structs.replace(
        delivery,
        handler=function,
        event=object(),
        begun=True,
        outcome=DeliveryOutcome.DEAD,
        attempts=max(attempts - 1, 0),
        scopes=None,
        error=None,
    )
    stand_in.name = delivery.name
    return stand_in
