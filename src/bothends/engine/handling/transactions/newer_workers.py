"""Decides whether a message waits for a worker of a newer release, and for how long.

An event with a newer version waits for ``schema_patience``. A message for which this worker has no handler is parked if another
live worker of the consumer handles its type, and waits until no such worker has been seen for ``AWAITED_S``.
"""

from collections.abc import Sequence

from bothends.core.consuming import KeyBlockReason
from bothends.core.content_hash import content_hash
from bothends.core.error_texts import describe_error
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery
from bothends.errors import Undecodable
from bothends.stores import worker_types
from bothends.stores.steps import Steps

NO_HANDLER = "no_handler"
"""The reason of the parked message, and of its dead letter."""
WAITS_FOR_HANDLER = "the message waits for a worker that has a handler for its type"
"""The error text of such a parked message, by which later retries recognise it."""


def lacks_handler(delivery: Delivery) -> bool:
    """Returns whether a message's type could be read, and this worker has no handler for it."""
    problem = delivery.problem
    return delivery.handler is None and delivery.message is not None and (problem is None or problem.reason == NO_HANDLER)


def has_waited_for_handler(delivery: Delivery) -> bool:
    """Returns whether a message was parked for another worker, and this worker cannot handle it either."""
    return delivery.stored is not None and delivery.stored.error == WAITS_FOR_HANDLER and lacks_handler(delivery)


def mark_handled_elsewhere(config: ConsumerRuntime, deliveries: Sequence[Delivery]) -> Steps[None]:
    """Marks the messages that must wait for another worker. Sends one statement if any message lacks a handler, and otherwise
    none."""
    if not (unknown := [d for d in deliveries if d.handler is None and d.outcome is None and lacks_handler(d)]):
        return
    live: set[str] = set()
    unseen_s: dict[str, float] = {}
    for worker in (yield from worker_types.read(config.store.admin, config.number)).values():
        live.update(worker.types if worker.is_live else ())
        unseen_s |= {type_: min(worker.unseen_s, unseen_s.get(type_, worker.unseen_s)) for type_ in worker.types}
    for delivery in unknown:
        assert delivery.message is not None
        type_ = delivery.message.type
        wait_s = worker_types.AWAITED_S - unseen_s.get(type_, worker_types.AWAITED_S)
        if wait_s > 0 and (type_ in live or has_waited_for_handler(delivery)):
            delivery.decoded = DecodeStatus.NEWER
            delivery.handler_wait_s = wait_s
            delivery.problem = Undecodable(WAITS_FOR_HANDLER, reason=NO_HANDLER)
            delivery.hash = delivery.hash or content_hash(delivery.message.body)
            delivery.redactor = config.consumer.service.redactor
            delivery.dropped = False


def wait_for_newer_worker(config: ConsumerRuntime, delivery: Delivery) -> tuple[str, str, float]:
    """Returns the reason and error text with which a ``NEWER`` message is parked, and the seconds that it may still wait."""
    if delivery.handler_wait_s is not None:
        return NO_HANDLER, WAITS_FOR_HANDLER, delivery.handler_wait_s
    stored = delivery.stored
    # Time in a wait queue, for a limit or an outage, does not count towards ``schema_patience``.
    waited_s = 0.0 if stored is None or stored.reason == KeyBlockReason.WAITING.value else stored.parked_s
    error = describe_error(delivery.problem or Exception(), delivery.hide)
    return "schema", error, config.consumer.schema_patience.total_seconds() - waited_s
