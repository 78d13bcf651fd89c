"""Gives each run context variables of its own, and tells Sentry which runs have ended as dead letters."""

from __future__ import annotations

import decimal
from collections.abc import Sequence
from contextvars import Context, copy_context
from functools import partial

from bothends.core.message_names import TASK_TYPE, message_name
from bothends.core.states import Outcome
from bothends.handling.transactions.delivery import Delivery, OwedCall, hide_all, log_fields
from bothends.service import name_of
from bothends.telemetry import sentry
from bothends.telemetry.sentry_redaction import Hiding

__all__ = ["create_run_context", "report_dead"]


def create_run_context(consumer: str, deliveries: Sequence[Delivery]) -> Context:
    """Returns the context for one run. The next message must not see what this one sets.

    A copy is not enough for libraries that store an object in their variable and change it in place."""
    context = copy_context()
    context.run(decimal.setcontext, decimal.getcontext().copy())
    if (reporting := sentry.active()) is not None:
        with sentry.guarded():
            scopes = _create_sentry_scopes(reporting, consumer, deliveries)
            context.run(reporting.enter, scopes)
            if len(deliveries) == 1:  # a message of a call with several runs again before it is dead
                deliveries[0].scopes = scopes
    return context


def report_dead(reporting: sentry.Sentry, consumer: str, deliveries: Sequence[Delivery]) -> None:
    """Reports those that are dead letters now, each in the scopes of its last run. Their outcomes must be committed."""
    for one in deliveries:
        scopes, one.scopes = one.scopes, None
        error, one.error = one.error, None
        if one.outcome in (Outcome.DEAD, Outcome.CONFLICT):
            reason, said, fingerprint = one.why
            with sentry.guarded():
                scopes = scopes or _create_sentry_scopes(reporting, consumer, [one])
                reporting.dead(scopes, reason, said if error is None else error, f"{consumer} {reason} {fingerprint}")
        if one.on_dead is not None and one.outcome is Outcome.DEAD:
            _report_failed_on_dead(reporting, consumer, one.on_dead)


def _report_failed_on_dead(reporting: sentry.Sentry, consumer: str, call: OwedCall) -> None:
    """Reports the failure of an ``on_dead`` function as an event of its own, beside that of the dead letter."""
    scopes, call.stand_in.scopes = call.stand_in.scopes, None
    error, call.error = call.error, None
    if call.report is not None and call.report["state"] == "failed":
        with sentry.guarded():
            scopes = scopes or _create_sentry_scopes(reporting, consumer, [call.stand_in])
            reporting.dead(scopes, "on_dead_failed", call.report["error"] if error is None else error, scopes.name)


def _create_sentry_scopes(reporting: sentry.Sentry, consumer: str, deliveries: Sequence[Delivery]) -> sentry.Scopes:
    first = deliveries[0]
    hiding = Hiding(first.redactor, partial(hide_all, deliveries)) if first.redactor else None
    return reporting.scopes(_get_handler_name(first) or consumer, log_fields(consumer, deliveries), hiding)


def _get_handler_name(delivery: Delivery) -> str | None:
    """Returns the dotted name of the handler, or of the task of Django that it runs."""
    if delivery.handler is None or delivery.message is None:
        return None
    if delivery.message.type == TASK_TYPE:
        return message_name(delivery.message)
    function = delivery.handler.function
    while isinstance(function, partial):
        function = function.func
    return f"{function.__module__}.{name_of(function)}"
