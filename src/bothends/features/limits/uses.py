"""Finds the limits and the circuit of a message, and the messages that need no slot since their handlers will not be called."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.base.codecs.casts import event_of
from bothends.core.error_texts import describe_error, quote_error
from bothends.core.limits import AppliedLimit, By, text_of_value
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, ParkInWaitQueueDecision
from bothends.engine.handling.transactions.gates import cut_before
from bothends.errors import Undecodable
from bothends.service import Consumer
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_NO_VALUE = AppliedLimit.of_value("", text_of_value(None), is_secret=False)
_log = logs.get("worker")


def find_applicable_limits(consumer: Consumer, delivery: Delivery) -> Sequence[AppliedLimit]:
    """Returns the limits that apply to a message, those with a ``by`` value first. If a value cannot be read, the message is
    marked as undecodable and has no limits. The values are read only once, because a handler may modify its event."""
    if delivery.uses is None:
        assert delivery.handler is not None
        limits = {limit.name: limit for limit in (*consumer.limits, *delivery.handler.limits)}.values()
        try:
            uses = (_use_of(limit.name, limit.by, delivery, delivery.event) for limit in limits)
            delivery.uses = sorted(uses, key=lambda use: not use.digest)
        except Undecodable as error:
            delivery.decoded = DecodeStatus.BROKEN
            delivery.problem = error
            delivery.uses = ()
    return delivery.uses


def find_circuit_use(consumer: Consumer, delivery: Delivery) -> AppliedLimit | None:
    """Returns the value that selects the message's circuit: that of ``Retry(by=...)``, or else that of its first limit with a
    ``by``, the handler's before the consumer's. Returns None if there is no value, in which case the message uses its handler's
    circuit."""
    handler = delivery.handler
    assert handler is not None
    assert delivery.message is not None
    declared = ((handler.retry or consumer.retry).by, *(limit.by for limit in (*handler.limits, *consumer.limits)))
    if (by := next((candidate for candidate in declared if candidate is not None), None)) is None:
        return None
    try:
        event = event_of(delivery.message, handler.event) if delivery.begun else delivery.event  # a run may have changed it
        use = _use_of("Retry", by, delivery, event)
    # A circuit only saves calls, so this error must not make the message a dead letter.
    except Undecodable as error:
        _log.warning(
            "circuit_value_unreadable",
            consumer=consumer.name,
            error=describe_error(error.__cause__ or error, delivery.hide),
            effect="the message shares its handler's circuit breaker",
            do="correct the function in by=",
        )
        return None
    return None if use.digest == _NO_VALUE.digest else use


def _use_of(limit: str, by: By | None, delivery: Delivery, event: object) -> AppliedLimit:
    if by is None:
        return AppliedLimit(limit)
    assert delivery.handler is not None
    assert delivery.message is not None
    try:
        text = text_of_value(delivery.handler.read_value(event, delivery.message, by))
    except Exception as error:  # it may be a function of the application
        raise Undecodable(f"by= of the limit {limit} has failed: {quote_error(error)}", reason="schema") from error
    redactor = delivery.redactor
    is_secret = bool(redactor) and (not isinstance(by, str) or redactor.text(text, [by]) != text)
    return AppliedLimit.of_value(limit, text, is_secret=is_secret)


def separate_known_outcomes(config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Steps[Sequence[Delivery]]:
    """Shortens ``part`` so that duplicates, and messages behind one that has just failed, use no slot of a limit. They get a
    transaction of their own, in which they are marked as waiting. If one must run after all, it is parked and passes the gates
    again."""
    new = [delivery for delivery in part if delivery.is_runnable and delivery.stored is None]
    has_inbox = config.consumer.inbox
    names = set(
        (yield from config.store.inbox.known(config.number, [delivery.name for delivery in new])) if new and has_inbox else ()
    )
    failed = set()
    idle = []
    for delivery in part:
        if delivery.failure is not None and delivery.failure.fate == "retry":
            failed.add(delivery.queue)
        elif delivery.is_runnable and delivery.stored is None:
            if delivery.uses and (delivery.queue in failed or (has_inbox and delivery.name in names)):
                idle.append(delivery)
            names.add(delivery.name)
    if not idle or idle[0] is not new[0]:
        return cut_before(part, idle)
    part = cut_before(part, [delivery for delivery in new if delivery not in idle])
    for delivery in part:
        if delivery.is_runnable:
            delivery.waiting = ParkInWaitQueueDecision(find_applicable_limits(config.consumer, delivery)[0].line)
    return part
