"""Reads a message's open ``ctx.once`` calls before its handler runs, and before any transaction lets the message end.

``core/open_calls.py`` has the rule. It is checked here on the outcomes that a transaction is about to commit, so it also covers
the endings in which no handler with ``effects=True`` takes part: a removed handler, too many crashes, or an outdated version.
"""

from collections.abc import Sequence

from bothends.base.codecs.call_outputs import decode_outputs
from bothends.core.consuming import DeliveryOutcome, FailureDecision, fingerprint_of_reason
from bothends.core.content_hash import content_hash
from bothends.core.error_texts import describe_error
from bothends.core.open_calls import MessageCalls, OpenCall
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery
from bothends.stores.common.begun import WaitingMessageRunHistory
from bothends.stores.rows import ExternalCallPrimaryKey, RecordedCall
from bothends.stores.steps import Steps

_PROCESSED, _IGNORED, _DEAD = DeliveryOutcome.PROCESSED, DeliveryOutcome.IGNORED, DeliveryOutcome.DEAD
_REASON = "outcome_unknown"
NOT_REACHED = (
    "The handler went on without resolving the call, and may do so again after a redrive, so if the call took effect, check "
    "whether you must undo it by hand"
)

Outcomes = Sequence[tuple[Delivery, DeliveryOutcome]]


def read_calls(config: ConsumerRuntime, delivery: Delivery) -> Steps[MessageCalls]:
    """Returns what earlier runs of a message have left. Runs outside a transaction."""
    return _summarize((yield from config.store.effects.of_messages(config.number, [delivery.name])))


def _summarize(rows: Sequence[RecordedCall]) -> MessageCalls:
    outputs = [decode_outputs(row.outputs) for row in rows]
    calls = MessageCalls(
        {row.name: OpenCall(row.name, row.key, row.error) for row in rows if row.is_open},
        {ordinal for stored in outputs for ordinal, _ in stored.events},
    )
    # A completed call's function never runs again, so what it has decided about its own calls stands.
    for name in calls.open.keys() & {name for stored in outputs for name in stored.caught_calls}:
        calls.open[name].policy, calls.open[name].was_raised = "find_out", True
    return calls


def select_ending_with_calls(config: ConsumerRuntime, outcomes: Outcomes) -> Outcomes:
    """Returns the outcomes that end a message which may have an open call. A first delivery that succeeds is not among them, so
    it costs no statement."""
    suspects = config.suspects
    has_suspects = len(suspects) > 0
    return [
        (delivery, outcome)
        for delivery, outcome in outcomes
        if (outcome is _PROCESSED or outcome is _IGNORED or (outcome is _DEAD and delivery.why[0] != _REASON))
        and (
            delivery.calls.open
            if delivery.calls is not None
            else outcome is _DEAD
            or delivery.name in suspects.interrupted
            or (has_suspects and suspects.get(delivery.name) is not None)
            or (delivery.stored is not None and _has_run_before(delivery))
        )
    ]


def _has_run_before(delivery: Delivery) -> bool:
    stored = delivery.stored
    assert stored is not None
    return WaitingMessageRunHistory(delivery.name, stored.history, stored.crashes, stored.redrives).has_run


def find_forbidden_endings(config: ConsumerRuntime, outcomes: Outcomes) -> Steps[list[tuple[Delivery, FailureDecision]]]:
    """Returns the messages whose outcome an open call forbids, each with the failure that it must have instead. Records the
    decisions of the handlers that have succeeded. Runs in the transaction that would store these outcomes."""
    unread = [delivery.name for delivery, _ in outcomes if delivery.calls is None and delivery.name[1]]
    rows_by_message: dict[tuple[str, str], list[RecordedCall]] = {}
    for row in (yield from config.store.effects.of_messages(config.number, unread)) if unread else ():
        rows_by_message.setdefault((row.source, row.message_id), []).append(row)
    forbidden = []
    for delivery, outcome in outcomes:
        calls = delivery.calls or _summarize(rows_by_message.get(delivery.name, ()))
        if outcome is _DEAD:
            call = calls.find_preventing_failure(is_command=delivery.is_command)
            ending = describe_failure(delivery.why[1])
        else:
            call = calls.find_preventing_success()
            ending = NOT_REACHED if outcome is _PROCESSED else "The message would now be ignored"
        if call is not None:
            forbidden.append((delivery, _build_failure(delivery, describe_error(call.as_error(ending), delivery.hide))))
        elif outcome is not _DEAD:
            for name in list(calls.open):
                yield from config.store.effects.mark_decided(ExternalCallPrimaryKey(config.number, *delivery.name, name))
    return forbidden


def describe_failure(error: str) -> str:
    return f"The message failed with {error}"


def _build_failure(delivery: Delivery, error: str) -> FailureDecision:
    return FailureDecision(
        fate="dead",
        reason=_REASON,
        error=error,
        fingerprint=fingerprint_of_reason(_REASON),
        attempts=delivery.attempts,
        crashes=delivery.crashes,
        delay_s=0.0,
        history=delivery.history,
        hold=True,
    )


def give_up(delivery: Delivery, failure: FailureDecision) -> None:
    """Makes the message's next transaction store this failure, whatever else was found about the message."""
    assert delivery.message is not None
    delivery.decoded = DecodeStatus.RUN
    delivery.hash = delivery.hash or content_hash(delivery.message.body)
    delivery.problem = delivery.resent = None
    delivery.dropped = False
    delivery.charge(failure)
