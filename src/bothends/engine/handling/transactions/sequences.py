"""Compares events that declare ``sequence=`` with the version of their entity that the consumer has applied (ADR 37).

The entity's row stays locked from ``find_out_of_sequence`` to COMMIT. So a message cannot begin to wait for a version while
another worker applies that version and finds no message to wake.
"""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.core import consequences
from bothends.core.consuming import DeliveryOutcome, fingerprint_of_reason
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.errors import Undecodable
from bothends.stores.common.sequences import VersionedEntityKey, may_be_parked
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.steps import Steps

_GAP = "sequence_gap"


class OutOfSequenceDecision(NamedTuple):
    """The decision for a message whose version is out of sequence: it is ignored, parked for at most ``wait_s`` seconds, or
    becomes a dead letter."""

    outcome: DeliveryOutcome
    stored: ParkedOrDeadMessage | None = None
    wait_s: float = 0.0


def find_out_of_sequence(config: ConsumerRuntimeView, runs: Sequence[Delivery]) -> Steps[dict[Delivery, OutOfSequenceDecision]]:
    """Locks the rows of the messages' entities, and returns the messages whose version is too old or too new, assuming that the
    others run in the given order."""
    versions = {delivery: delivery.sequence for delivery in runs if delivery.sequence is not None}
    if not versions:
        return {}
    applied = yield from config.store.sequences.lock(config.number, [entity for entity, _ in versions.values()])
    misplaced = {}
    for delivery, (entity, version) in versions.items():
        delivery.problem = None  # it may be left from a transaction that was rolled back
        if version <= applied[entity]:
            misplaced[delivery] = OutOfSequenceDecision(DeliveryOutcome.IGNORED)
        elif version == applied[entity] + 1 or config.consumer.gap == "pass":
            applied[entity] = version
        else:
            misplaced[delivery] = yield from _decide_on_version_gap(config, delivery, entity, version, applied[entity])
    return misplaced


def _decide_on_version_gap(
    config: ConsumerRuntimeView, delivery: Delivery, entity: VersionedEntityKey, version: int, applied: int
) -> Steps[OutOfSequenceDecision]:
    consumer = config.consumer
    parked = delivery.stored
    error = (
        f"{entity.key!r:.200} has version {version}, but version {applied + 1} has not been handled: redrive or resend it, or "
        f"skip it with `bothends keys advance` ({consequences.ADVANCE})"
    )
    stored = delivery.to_stored(reason=_GAP, error=error, fingerprint="")
    stored = stored._replace(queue=entity.gap_key(version, delivery.name), fingerprint=fingerprint_of_reason(_GAP, stored.type))
    waited_s = parked.parked_s if parked is not None and parked.queue == stored.queue else 0.0
    wait_s = consumer.gap_patience.total_seconds() - waited_s
    if wait_s <= 0 and (yield from may_be_parked(config.store.admin, config.number, entity, applied + 1)):
        wait_s = consumer.gap_patience.total_seconds()  # the next version is not missing, it only has not run yet
    # A redriven message waits under either policy, since the dead letters of one entity come back in any order.
    if wait_s > 0 and (consumer.gap == "wait" or stored.dead_letter is not None):
        return OutOfSequenceDecision(DeliveryOutcome.PARKED, stored, wait_s)
    delivery.problem = Undecodable(error, reason=_GAP)  # for the log
    return OutOfSequenceDecision(DeliveryOutcome.DEAD, stored)


def record_versions(config: ConsumerRuntimeView, outcomes: Sequence[tuple[Delivery, DeliveryOutcome]]) -> Steps[None]:
    """Stores the entity versions that this transaction has applied. Must be called after the transaction has parked its
    messages, because it may wake them."""
    sequences = [delivery.sequence for delivery, outcome in outcomes if outcome is DeliveryOutcome.PROCESSED]
    return config.store.sequences.advance(config.number, dict(filter(None, sequences)))
