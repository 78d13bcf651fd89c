"""Gives each run its own context variables, and reports runs that ended as dead letters to Sentry."""

import decimal
from collections.abc import Sequence
from contextvars import Context, copy_context
from functools import partial

from bothends.core.consuming import DeliveryOutcome
from bothends.core.message_names import has_subtypes, message_name
from bothends.engine.handling.transactions.delivery import Delivery, PendingOnDeadCall, hide_all, log_fields
from bothends.service import name_of
from bothends.telemetry import sentry
from bothends.telemetry.sentry import SentryEventRedactor


def create_run_context(consumer: str, deliveries: Sequence[Delivery]) -> Context:
    """Returns a ``contextvars`` context for one run, so that the next message does not see what this one sets.

    A plain copy is not enough for libraries that store an object in their variable and change it in place, so the decimal
    context and Sentry's scopes are replaced too.
    """
    context = copy_context()
    context.run(decimal.setcontext, decimal.getcontext().copy())
    if (reporting := sentry.active()) is not None:
        with sentry.guarded():
            scopes = _create_scopes(reporting, consumer, deliveries)
            context.run(reporting.enter, scopes)
            if len(deliveries) == 1:  # after a failed batch call, each message runs again before it is dead
                deliveries[0].scopes = scopes
    return context


def report_dead(reporting: sentry.SentryReporter, consumer: str, deliveries: Sequence[Delivery]) -> None:
    """Reports the messages that have become dead letters to Sentry, each in the scopes of its last run. Their outcomes must
    have been committed."""
    for delivery in deliveries:
        scopes, delivery.scopes = delivery.scopes, None
        error, delivery.error = delivery.error, None
        if delivery.outcome in (DeliveryOutcome.DEAD, DeliveryOutcome.CONFLICT):
            reason, error_text, fingerprint = delivery.why
            with sentry.guarded():
                scopes = scopes or _create_scopes(reporting, consumer, [delivery])
                reporting.dead(scopes, reason, error_text if error is None else error, f"{consumer} {reason} {fingerprint}")
        if delivery.on_dead is not None and delivery.outcome is DeliveryOutcome.DEAD:
            _report_failed_on_dead(reporting, consumer, delivery.on_dead)


def _report_failed_on_dead(reporting: sentry.SentryReporter, consumer: str, call: PendingOnDeadCall) -> None:
    """Reports the failure of an ``on_dead`` function as an event of its own, beside that of the dead letter."""
    scopes, call.stand_in.scopes = call.stand_in.scopes, None
    error, call.error = call.error, None
    if call.report is not None and call.report["state"] == "failed":
        with sentry.guarded():
            scopes = scopes or _create_scopes(reporting, consumer, [call.stand_in])
            reporting.dead(scopes, "on_dead_failed", call.report["error"] if error is None else error, scopes.name)


def _create_scopes(reporting: sentry.SentryReporter, consumer: str, deliveries: Sequence[Delivery]) -> sentry.SentryScopes:
    first = deliveries[0]
    hiding = SentryEventRedactor(first.redactor, partial(hide_all, deliveries)) if first.redactor else None
    return reporting.scopes(_get_handler_name(first) or consumer, log_fields(consumer, deliveries), hiding)


def _get_handler_name(delivery: Delivery) -> str | None:
    """Returns the dotted name of the handler, or the message's subtype if its type has any."""
    if delivery.handler is None or delivery.message is None:
        return None
    if has_subtypes(delivery.message.type):
        return message_name(delivery.message)
    function = delivery.handler.function
    while isinstance(function, partial):
        function = function.func
    return f"{function.__module__}.{name_of(function)}"
