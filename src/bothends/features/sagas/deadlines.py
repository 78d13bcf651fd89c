"""Turns due saga deadlines into messages in the saga's own topic, which are then retried and traced like any other message."""

from __future__ import annotations

from typing import NamedTuple

from bothends.base.codecs.outbox_rows import outbox_row
from bothends.engine.handling.transactions.delivery import read_stored
from bothends.service import Consumer
from bothends.service.sagas.handler import SagaDeadlineMessage, request_of
from bothends.stores import Store
from bothends.stores.contract import OutboxSteps
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.sagas import instance_rows
from bothends.stores.sagas.instance import instance_of, message_id
from bothends.stores.steps import Steps

BATCH_MAX = 100
_HELD_S = 5.0
"""Seconds after which the deadlines of an instance with a parked message are checked again."""
_AGAIN_S = 600.0
"""Seconds after which a deadline that had no effect is first sent again; the wait then doubles. The new message gets a new id,
since the previous one may have been discarded, or been read before its step after a restore."""
_ROUNDING_S = 1e-4


class SagasWithParkedMessages(NamedTuple):
    """The saga instances that have parked messages: by key for parked events, and by instance id for parked replies."""

    keys: set[str]
    ids: set[str]


class SagaDeadlineEmitter:
    """Adds a message to the outbox for each due deadline of one saga. ``number`` is the id of the saga's consumer. Any number
    of processes may do this at once."""

    def __init__(self, consumer: Consumer, number: int, store: Store, outbox: OutboxSteps) -> None:
        assert consumer.saga is not None
        self.number = number
        self._consumer = consumer
        self._saga = consumer.saga
        self._texts = store.admin
        self._outbox = outbox

    def find_parked(self) -> Steps[SagasWithParkedMessages]:
        """Returns the saga instances that have parked messages. Runs outside a transaction. Call it after asking the broker for
        the consumer's progress, since a message is parked before it is acknowledged. ``parked_max`` bounds the work."""
        parked = SagasWithParkedMessages(set(), set())
        after = None
        while page := (yield from instance_rows.read_parked(self._texts, self.number, after, BATCH_MAX)):
            for stored in page:
                self._note_instance(stored, parked)
            after = page[-1]
        return parked

    def _note_instance(self, stored: ParkedOrDeadMessage, parked: SagasWithParkedMessages) -> None:
        delivery = read_stored(self._consumer, stored)
        if stored.queue.topic == self._saga.replies and delivery.message is not None:
            parked.ids.add(instance_of(request_of(delivery.message)))
            return
        try:
            parked.keys.add(self._saga.key_of(delivery.event))
        # The message's own run reports this error. Until then, the record's key is the best guess.
        except Exception:
            parked.keys.add(stored.queue.key.decode(errors="replace"))

    def fire_batch(self, until_s: float, parked: SagasWithParkedMessages) -> Steps[int]:
        """Fires a batch of deadlines that are due by ``until_s``, the time up to which the consumer has read all messages.
        Postpones those of ``parked`` instances. Runs in the caller's transaction. Returns the number of instances that it has
        examined."""
        rows = yield from instance_rows.lock_due(self._texts, self.number, until_s, BATCH_MAX)
        messages = []
        for row in rows:
            if row.key in parked.keys or row.id in parked.ids:
                yield from instance_rows.postpone(self._texts, row, row.age_s + _HELD_S)
                continue
            deadlines = row.record.instance.deadlines()
            next_s = row.age_s + max([_AGAIN_S, *(row.age_s - due_s for due_s, _ in deadlines)])
            for due_s, name in deadlines:
                if row.started_s + due_s > until_s + _ROUNDING_S:
                    next_s = min(next_s, due_s)
                    break
                messages.append(
                    outbox_row(
                        SagaDeadlineMessage(name),
                        self._consumer.service.source,
                        self._saga.replies,
                        key=row.key,
                        derived_id=f"{message_id(row.id, name, 'due')}.{row.age_s:.3f}",
                        correlation_id=row.record.correlation_id,
                    )
                )
            yield from instance_rows.postpone(self._texts, row, next_s)
        if messages:
            yield from self._outbox.add(messages, again=True)
        return len(rows)
