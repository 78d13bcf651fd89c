"""Reports the outcomes of a handler thread's messages to the observer, the traces, Sentry and the log."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial

from bothends.core.message_names import subtype_of
from bothends.core.states import DeliveryOutcome
from bothends.engine.handling.running.context_variables import report_dead
from bothends.engine.handling.running.spans import trace_outcomes
from bothends.engine.handling.transactions.delivery import Delivery, log_fields
from bothends.engine.handling.transactions.discarded_runs import DEADLOCK
from bothends.engine.handling.transactions.transaction import HandlerTransaction
from bothends.engine.worker.events import BatchHandled, failed_of, failed_together, failure_of
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.service import name_of
from bothends.telemetry import logs, sentry, traces

_FAILED = DeliveryOutcome.PARKED, DeliveryOutcome.DEAD
_HOLDS_S = 0.5
"""Seconds for which a handler may lock a SQLite file before a warning is logged: a tenth of the time that other writers
wait by default."""
_DISCARDED = "no attempt is counted; unless the message is settled by then, its handler runs again"
_log = logs.get("worker")


def report_outcomes(
    shared: WorkerSharedState,
    transaction: HandlerTransaction,
    deliveries: Sequence[Delivery],
    counts: Counter[str],
    seconds: float,
) -> None:
    """Reports the outcomes of a work item's messages to the observer, the traces, Sentry and the log. ``counts`` has the number
    of ``deliveries`` by outcome."""
    group = shared.group
    if counts:
        shared.observe(BatchHandled(group, dict(counts), seconds, deliveries))
    if (spans := traces.active()) is not None:
        trace_outcomes(spans, group, deliveries)
    if (reporting := sentry.active()) is not None:
        report_dead(reporting, group, deliveries)
    for call_deliveries, error in transaction.blame.failed_batch_calls:
        shared.observe(failed_together(group, call_deliveries, error))
    for delivery in deliveries:
        if delivery.outcome in _FAILED and (failed := failed_of(group, delivery)) is not None:
            with logs.LogFieldsContext(partial(log_fields, group, [delivery], failed.attempts)):
                shared.observe(failed)
            if delivery.outcome is DeliveryOutcome.DEAD:
                _call_after_dead(shared, delivery)
                _log_missed_on_dead(group, delivery)
    log_discarded_runs(shared, transaction)
    slowest = transaction.calls.slowest_run
    if slowest is not None and slowest[0] > _HOLDS_S and not shared.config.store.dialect.many_writers:
        _warn_of_slow_sqlite_handler(shared, *slowest)


def log_discarded_runs(shared: WorkerSharedState, transaction: HandlerTransaction) -> None:
    """Logs the runs that were thrown away since the last call, in one line for each transaction."""
    for deliveries, reason, is_routine in transaction.discarded_runs.take():
        fields = log_fields(shared.group, deliveries) | {"reason": reason, "effect": _DISCARDED}
        if reason == DEADLOCK:
            shared.deadlocks.note_deadlock(subtype_of(deliveries[0].message))
        if is_routine:
            _log.info("run_discarded", **fields)
        else:
            _log.warning("run_discarded", **fields)


def _log_missed_on_dead(group: str, delivery: Delivery) -> None:
    """Logs a dead letter whose ``on_dead`` function has failed or was skipped."""
    report = None if delivery.on_dead is None else delivery.on_dead.report
    if report is None or report["state"] not in ("failed", "skipped"):
        return
    fields = log_fields(group, [delivery], delivery.attempts) | {"effect": "the dead letter is stored without its work"}
    if report["state"] == "failed":
        _log.error("on_dead_failed", **fields, error=report["error"], do="correct the function, then redrive the dead letter")
    else:
        _log.warning("on_dead_skipped", **fields, reason=report["error"], do="bothends dead list")


def _call_after_dead(shared: WorkerSharedState, delivery: Delivery) -> None:
    handler = delivery.handler
    message = delivery.message
    failure = failure_of(delivery)
    if handler is not None and handler.after_dead is not None and message is not None and failure is not None:
        handler.after_dead(shared.config.store, message, failure)


def _warn_of_slow_sqlite_handler(shared: WorkerSharedState, seconds: float, delivery: Delivery) -> None:
    assert delivery.handler is not None
    name = name_of(delivery.handler.function)
    if shared.config.batch_sizer.should_warn(name):
        _log.warning(
            "handler_holds_sqlite",
            **log_fields(shared.group, [delivery]),
            handler=name,
            seconds=round(seconds, 3),
            effect="meanwhile nothing else can write to the file",
            do="use effects=True and do what is slow before ctx.begin(), or use PostgreSQL",
        )
