"""Decides whether an old copy of an event may run: a copy from a resend, a restored backup or a recovery (ADR 56).

It runs only if the event is within the consumer's coverage and missing from its inbox, and if no later event of its key has
arrived. Otherwise it becomes a dead letter, and a person decides.
"""

from collections.abc import Collection, Sequence

from bothends.base.codecs.resent import RECOVERY, RESTORE, ResentEventHeader
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery
from bothends.service.verifiable import cannot_verify
from bothends.stores import coverage
from bothends.stores.coverage import ConsumerCoveredPeriods
from bothends.stores.rows import queue_key
from bothends.stores.steps import Steps

LATE, UNPROVEN = "late", "maybe_handled"
"""Reasons of dead letters."""
_LATE_FIX = 'redrive it if it is safe to handle out of order; consumer(late="run") always allows that'
_UNPROVEN_FIX = "redrive it only if its effect is missing"
_CAUSES = {
    RESTORE: "the event was waiting in a restored backup",
    RECOVERY: "the event was read after the consumer's position was lost",
}
_NOT_ITS_TIME = (
    "when it was published, this consumer had not started or had no inbox or no handler for it, or the consumer's position "
    "was moved past it"
)
_SKEW_S = 3_600.0

Name = tuple[str, str]


def mark_recovered(config: ConsumerRuntime, deliveries: Sequence[Delivery]) -> None:
    """Marks the records that the consumer may have read before the broker lost its position."""
    for delivery in deliveries:
        origin = delivery.record.origin
        at_s = delivery.record.timestamp_ms / 1000
        recovery = config.recovered.get(origin.topic)
        is_again = recovery is not None and origin.partition in recovery.partitions and 0 < at_s <= recovery.until
        if is_again and (delivery.resent is None or delivery.resent.resend == RESTORE):
            first = at_s if delivery.resent is None else delivery.resent.first
            delivery.resent = ResentEventHeader(RECOVERY, first=first, sent=0.0)


def mark_former_types(config: ConsumerRuntime, deliveries: Sequence[Delivery]) -> None:
    """Marks the events that were published before their handler was removed, so that their ids are recorded although they do
    not run. The consumer's coverage includes that time, so they would otherwise count as missing."""
    for delivery in deliveries:
        if delivery.resent is None and delivery.message is not None and delivery.message.type in config.former_types:
            delivery.dropped = delivery.record.timestamp_ms / 1000 <= config.former_types[delivery.message.type] + _SKEW_S


def mark_skipped_copies(config: ConsumerRuntime, deliveries: Sequence[Delivery]) -> None:
    """Marks the copies that never run as ignored: probes, and copies that are meant for other consumers. A copy that was sent
    for this consumer, but whose handler was removed, becomes a dead letter instead, because the event may be missing."""
    for delivery in deliveries:
        if (resent := delivery.resent) is None:
            continue
        if resent.probe or not _is_for_this_consumer(config, resent):
            delivery.decoded = DecodeStatus.IGNORE
            delivery.problem = None
        elif resent.to is not None and delivery.message is not None and delivery.message.type in config.former_types:
            delivery.decoded = DecodeStatus.BROKEN


def _is_for_this_consumer(config: ConsumerRuntime, resent: ResentEventHeader) -> bool:
    consumer = config.consumer
    prefix = config.prefix
    names = {config.group, consumer.name, prefix + consumer.name, *consumer.former_names(prefix)}
    return resent.to is None or not names.isdisjoint(resent.to)


def record_probes(config: ConsumerRuntime, part: Sequence[Delivery], fresh: Collection[Name]) -> Steps[None]:
    """Stores, for each probe of a resend among these messages, which later events of its key this consumer has received.
    ``fresh`` are the messages whose inbox rows this transaction has just written."""
    for delivery in part:
        resent = delivery.resent
        key = delivery.record.key
        if resent is not None and resent.probe and key is not None and _is_for_this_consumer(config, resent):
            received = yield from _find_later_events_received(config, delivery, part, fresh)
            newest = max((place for id, place in zip(resent.later, resent.places, strict=False) if id in received), default=0)
            topic = delivery.record.origin.topic
            yield from coverage.record_probe(
                config.store.admin, config.number, resent.resend, topic, queue_key(key), resent.probe, newest
            )


def find_reason_to_refuse(
    config: ConsumerRuntime,
    delivery: Delivery,
    part: Sequence[Delivery],
    fresh: Collection[Name],
    record: ConsumerCoveredPeriods | None = None,
) -> Steps[tuple[str, str] | None]:
    """Returns the reason and error text of the dead letter that a resent event must become, or None if it may run. The event
    must not have been in the inbox before. ``part`` are the messages of its transaction, and ``record`` is the consumer's
    coverage, if that has been read already."""
    consumer = config.consumer
    resent = delivery.resent
    if resent is None or consumer.built_in:  # a request's row recognises copies of its reply
        return None
    record = record or (yield from coverage.answered(config.store.admin, config.number))
    if (why := (yield from _explain_why_maybe_handled(config, delivery, resent, record))) is not None:
        how = _CAUSES.get(resent.resend, "the event was resent")
        return UNPROVEN, f"{how}, and may have been handled before: {why}; {_UNPROVEN_FIX}"
    key = delivery.record.key
    if key is None or consumer.late == "run" or delivery.sequence is not None:  # versions have their own order
        return None
    if (yield from _find_later_events_received(config, delivery, part, fresh)):
        return LATE, f"the event was resent, and newer events with the same key arrived before it; {_LATE_FIX}"
    probes = newest = 0
    if resent.probes:
        topic = delivery.record.origin.topic
        probes, newest = yield from coverage.probed(config.store.admin, config.number, resent.resend, topic, queue_key(key))
    if newest > resent.place:
        return LATE, f"the event was resent, and newer events with the same key arrived before it; {_LATE_FIX}"
    if resent.overtaken or resent.after is not None or probes < resent.probes:
        return LATE, f"the event was resent, and newer events with the same key may have arrived before it; {_LATE_FIX}"
    return None


def _explain_why_maybe_handled(
    config: ConsumerRuntime, delivery: Delivery, resent: ResentEventHeader, record: ConsumerCoveredPeriods
) -> Steps[str | None]:
    """Returns why the lack of an inbox row does not prove that the event is new, or None."""
    topic = delivery.record.origin.topic
    type_ = "" if delivery.message is None else delivery.message.type
    if type_ in config.former_types:
        return "this consumer no longer has a handler for it, and another consumer may have handled it"
    if (why := _explain_why_inbox_cannot_tell(config, delivery, resent)) is not None:
        return why
    ahead_s = max(0.0, resent.sent - record.now_s)
    first = resent.first - ahead_s
    sent = resent.sent - ahead_s
    if resent.resend == RESTORE and sent <= max(record.purged_until, record.first_start):
        # The event was not published to this inbox. It is being read after a reset, or by a new consumer.
        return None if first > record.skipped_until(topic) else _NOT_ITS_TIME
    if record.purged_until and not first > record.purged_until:
        return "the inbox rows from that time have been purged"
    # An event that waited in a backup may just as well have waited through an upgrade, and what a recovery finds in a queue may
    # simply be its backlog. In these cases it is enough that no other consumer has handled the event.
    is_in_doubt = resent.resend == RECOVERY and (config.on_queues or cannot_verify(config.consumer))
    only_by_others = resent.resend == RESTORE or is_in_doubt
    if not first > (record.given_until if only_by_others else record.since)(topic, type_):
        return _NOT_ITS_TIME
    if (yield from coverage.is_dropped(config.store.admin, config.number, delivery.name)):
        return "it was ignored earlier: it had no handler, an upcaster dropped it, or an operator skipped or dismissed it"
    return None


def _explain_why_inbox_cannot_tell(config: ConsumerRuntime, delivery: Delivery, resent: ResentEventHeader) -> str | None:
    """Returns why the inbox would not recognise this copy even if the event had been handled, or None."""
    consumer = config.consumer
    if not resent.resend:
        return "its header cannot be read"
    # A consumer without an inbox has chosen to accept repeats, and an event that waited through an upgrade can be no worse than
    # a repeat.
    if not consumer.inbox:
        return None if resent.resend == RESTORE else "this consumer has inbox=False"
    if resent.resend in _CAUSES:  # the record is unchanged, so it gets the same id
        return None
    if not config.policy.may_repeat_runs:
        return "this consumer has at_most_once=True"
    headers = dict(delivery.record.headers)
    own_name = tuple(part.encode(errors="replace") for part in delivery.name)
    if consumer.format is not None or (headers.get("ce_source"), headers.get("ce_id")) != own_name:
        return "this consumer's format= may have given it another id"
    return None


def _find_later_events_received(
    config: ConsumerRuntime, delivery: Delivery, part: Sequence[Delivery], fresh: Collection[Name]
) -> Steps[set[str]]:
    """Returns the ids of the later events that have come before this delivery."""
    assert delivery.resent is not None
    if not delivery.resent.later:
        return set()
    known = yield from config.store.inbox.known(config.number, [(delivery.name[0], id) for id in delivery.resent.later])
    if not known:
        return set()
    before = {earlier.name for earlier in part[: part.index(delivery)] if earlier.decoded is not DecodeStatus.IGNORE}
    return {name[1] for name in known if name not in fresh or name in before}
