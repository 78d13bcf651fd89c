"""Decides whether a message waits for a worker of a newer release, and for how long.

An event with a newer version waits for ``schema_patience``. A message for which this worker has no handler is parked if another
worker of the consumer handles its type and has not stopped. It waits until all such workers are forgotten (``worker_types``).
If this worker's release has removed the handler, it waits only until they have stopped, and is then ignored.
"""

from collections.abc import Sequence

from bothends.core.consuming import KeyBlockReason
from bothends.core.content_hash import content_hash
from bothends.core.error_texts import describe_error
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, read
from bothends.errors import Undecodable
from bothends.stores import worker_types
from bothends.stores.steps import Steps

NO_HANDLER = "no_handler"
"""The reason of the parked message, and of its dead letter."""
WAITS_FOR_HANDLER = "the message waits for a worker that has a handler for its type"
"""The error text of such a parked message, by which later retries recognise it."""
_RETRY_S = 5.0
"""Seconds after which a message is tried again if its wait may end at any moment."""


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
    workers = (yield from worker_types.read(config.store.admin, config.number)).values()
    own_types = set(config.consumer.handlers)
    deployed_s = min((worker.deployed_s for worker in workers if set(worker.types) == own_types), default=0.0)
    for delivery in unknown:
        assert delivery.message is not None
        if not (able := [worker for worker in workers if delivery.message.type in worker.types]):
            continue
        # A worker that restarts in a rolling release is not newer: it inherits ``deployed_s`` from its predecessor.
        is_removed = all(worker.deployed_s < deployed_s for worker in able)
        have_stopped = all(worker.has_stopped for worker in able)
        if have_stopped and not has_waited_for_handler(delivery):
            continue
        if have_stopped and is_removed:
            _ignore_if_untried(config, delivery)
            continue
        wait_s = 0.0 if is_removed else worker_types.AWAITED_S - min(worker.unseen_s for worker in able)
        delivery.decoded = DecodeStatus.NEWER
        delivery.handler_wait_s = max(wait_s, _RETRY_S)
        delivery.problem = Undecodable(WAITS_FOR_HANDLER, reason=NO_HANDLER)
        delivery.hash = delivery.hash or content_hash(delivery.message.body)
        delivery.redactor = config.consumer.service.redactor.for_body(delivery.record.value)
        delivery.dropped = False


def _ignore_if_untried(config: ConsumerRuntime, delivery: Delivery) -> None:
    """Ignores a parked message whose handler was removed, if it would be ignored when fetched now, and no worker has tried it.
    Any other such message becomes a dead letter."""
    fetched = read(config.consumer, delivery.record)
    assert delivery.stored is not None
    is_untried = not (delivery.attempts or delivery.crashes) and delivery.stored.dead_letter is None
    if is_untried and fetched.decoded is DecodeStatus.IGNORE and fetched.resent is None:
        delivery.decoded = DecodeStatus.IGNORE
        delivery.problem = None
        delivery.dropped = True


def wait_for_newer_worker(config: ConsumerRuntime, delivery: Delivery) -> tuple[str, str, float]:
    """Returns the reason and error text with which a ``NEWER`` message is parked, and the seconds that it may still wait."""
    if delivery.handler_wait_s is not None:
        return NO_HANDLER, WAITS_FOR_HANDLER, delivery.handler_wait_s
    stored = delivery.stored
    # Time in a wait queue, for a limit or an outage, does not count towards ``schema_patience``.
    waited_s = 0.0 if stored is None or stored.reason == KeyBlockReason.WAITING.value else stored.parked_s
    error = describe_error(delivery.problem or Exception(), delivery.hide)
    return "schema", error, config.consumer.schema_patience.total_seconds() - waited_s
