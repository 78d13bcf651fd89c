"""Parks the messages that their queue may soon drop, because it has delivered them too often.

A queue counts a delivery whenever a worker ends with the message in hand, even if no handler has seen it. Such a message is
therefore stored on arrival, by the poll thread: a handler thread may not become free before the worker ends again. It is then
acknowledged, and runs like a retry that is due, without having used an attempt.
"""

from collections.abc import Sequence
from contextlib import closing

from bothends.core.consuming import KeyBlockReason
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, read_envelope
from bothends.engine.handling.transactions.writer_schemas import without_schema
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.errors import StoreUnavailable
from bothends.message import Record, RecordPosition
from bothends.stores.faults import fault_of
from bothends.stores.inbox_types import NewInboxEntry
from bothends.stores.rows import BlockedKey
from bothends.stores.steps import Steps, run
from bothends.stores.troubles import safe_error_text
from bothends.telemetry import logs

_LOCK_TIMEOUT_MS = 1_000
_WHY = "the queue has delivered the message so often that it might drop it"
_log = logs.get("worker")


def park_endangered(shared: WorkerSharedState, records: Sequence[Record]) -> set[RecordPosition]:
    """Parks these records in a transaction of their own, and returns the positions of those that may be acknowledged.

    The others must be handled as usual: duplicates, records that can only become dead letters, and all of them if the
    database fails.
    """
    config = shared.config
    envelopes = [
        read_envelope(config.consumer, record if config.registry is None else without_schema(record)) for record in records
    ]
    first = {d.name: d for d in reversed(envelopes) if d.decoded is DecodeStatus.RUN and d.resent is None}
    if not first:
        return set()
    try:
        with closing(shared.host.connect_briefly()) as connection:
            connection.begin()
            parked = run(_park(config, list(first.values())), connection)
            connection.commit()
    except Exception as error:
        if not isinstance(error, StoreUnavailable) and fault_of(error) is None:
            raise
        _log.info("not_parked_early", consumer=shared.group, error=safe_error_text(error), effect="they are handled as usual")
        return set()
    if parked:
        _log.info("parked_early", consumer=shared.group, id=[delivery.name[1] for delivery in parked], reason=_WHY)
        shared.wake_maintenance()
    return {delivery.record.origin for delivery in parked}


def _park(config: ConsumerRuntime, deliveries: Sequence[Delivery]) -> Steps[Sequence[Delivery]]:
    """Parks those of the messages that the inbox does not know, and returns them. Runs in the caller's transaction."""
    inbox = config.store.inbox
    entries = [NewInboxEntry(*delivery.name, delivery.hash) for delivery in deliveries] if config.consumer.inbox else []
    admitted = yield from inbox.admit(config.number, entries, lock_timeout_ms=_LOCK_TIMEOUT_MS, lease_s=config.silent_s)
    if fresh := [delivery for delivery in deliveries if delivery.name in admitted.fresh or not config.consumer.inbox]:
        keys = sorted({delivery.queue for delivery in fresh})
        # This locks the keys that are blocked already, so that a retry cannot free one without seeing its new message.
        blocked = yield from inbox.blocked(config.number, keys)
        blocks = [BlockedKey(key, KeyBlockReason.RETRYING.value, 0.0) for key in keys if key not in blocked]
        messages = [delivery.to_stored(reason="redelivered", error=_WHY, fingerprint="") for delivery in fresh]
        yield from inbox.park(config.number, messages, blocks)
    yield from inbox.check_commit(None, admitted.transaction, last=True)
    return fresh
