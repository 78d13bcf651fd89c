"""Records the spans of a worker. These functions are called only if the application records traces."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from bothends.core.consuming import DeliveryOutcome
from bothends.engine.handling.transactions.commands import HandlerResult, Superseded
from bothends.engine.handling.transactions.delivery import Delivery, hide_all, problem_failure
from bothends.stores.steps import Calls

if TYPE_CHECKING:
    from bothends.telemetry.spans import SpanRecorder


_OPERATIONS = {DeliveryOutcome.PARKED: "park", DeliveryOutcome.DEAD: "dead_letter", DeliveryOutcome.CONFLICT: "dead_letter"}


def traced_call(
    spans: SpanRecorder, consumer: str, deliveries: Sequence[Delivery], calls: Calls[HandlerResult]
) -> Calls[HandlerResult]:
    """Runs a handler within a ``process`` span."""
    first = deliveries[0]
    hide = partial(hide_all, deliveries)
    messages = [delivery.message for delivery in deliveries if delivery.message is not None]
    redrives = 0 if first.stored is None else first.stored.redrives
    with spans.process(consumer, messages, first.attempts + 1, redrives) as span:
        try:
            result = yield from calls
        except Exception as error:
            spans.fail(span, error, hide)
            raise
        if result.error is not None and not isinstance(result.error, Superseded):
            spans.fail(span, result.error, hide)
        return result


def traced_once(
    spans: SpanRecorder, name: str, delivery: Delivery, steps: Generator[Any, Any, Any]
) -> Generator[Any, Any, Any]:
    """Runs ``ctx.once`` within a span."""
    with spans.once(delivery.hide(name)) as span:
        try:
            return (yield from steps)
        except Exception as error:
            spans.fail(span, error, delivery.hide)
            raise


def trace_outcomes(spans: SpanRecorder, consumer: str, deliveries: Sequence[Delivery]) -> None:
    """Adds a span to the trace of each message that was parked or became a dead letter. The outcomes must have been
    committed."""
    for delivery in deliveries:
        if delivery.outcome in _OPERATIONS and delivery.message is not None:
            failure = delivery.failure or (None if delivery.problem is None else problem_failure(delivery, hold=False))
            spans.set_aside(consumer, delivery.message, _OPERATIONS[delivery.outcome], failure)
