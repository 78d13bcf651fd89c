"""Turns due deadlines into messages of the saga's own topic. From there on they are retried and traced like any other."""

from __future__ import annotations

from typing import NamedTuple

from bothends.codecs.outbox_rows import outbox_row
from bothends.core.sagas import instance_of, message_id
from bothends.handling.transactions.delivery import read_stored
from bothends.service import Consumer
from bothends.service.sagas.handler import Deadline, request_of
from bothends.stores import Store
from bothends.stores.common import sagas
from bothends.stores.contract import OutboxSteps
from bothends.stores.rows import StoredMessage
from bothends.stores.steps import Steps

__all__ = ["BATCH_MAX", "DeadlineFiring", "Parked"]

BATCH_MAX = 100
_HELD_S = 5.0
"""Seconds after which an instance with a parked message is looked at again."""
_AGAIN_S = 600.0
"""Seconds after which a deadline that had no effect is sent again at first; the wait then doubles. It gets a new id, since the
last one may have been discarded, or been read before its step after a restore."""
_ROUNDING_S = 1e-4


class Parked(NamedTuple):
    """The instances that have parked messages: events name them by key, answers by id."""

    keys: set[str]
    ids: set[str]


class DeadlineFiring:
    """``number`` is that of the saga's consumer. Any number of processes may fire at once."""

    def __init__(self, consumer: Consumer, number: int, store: Store, outbox: OutboxSteps) -> None:
        assert consumer.saga is not None
        self.number = number
        self._consumer = consumer
        self._saga = consumer.saga
        self._texts = store.admin
        self._outbox = outbox

    def find_parked(self) -> Steps[Parked]:
        """Alone. Must follow the look at the broker, since a message is parked before it is acknowledged. ``parked_max``
        limits its work."""
        found = Parked(set(), set())
        after = None
        while page := (yield from sagas.read_parked(self._texts, self.number, after, BATCH_MAX)):
            for stored in page:
                self._note_instance(stored, found)
            after = page[-1]
        return found

    def _note_instance(self, stored: StoredMessage, found: Parked) -> None:
        delivery = read_stored(self._consumer, stored)
        if stored.queue.topic == self._saga.replies and delivery.message is not None:
            found.ids.add(instance_of(request_of(delivery.message)))
            return
        try:
            found.keys.add(self._saga.key_of(delivery.event))
        except Exception:  # its own run reports that; until then the record's key is the best guess
            found.keys.add(stored.queue.key.decode(errors="replace"))

    def fire_batch(self, until_s: float, parked: Parked) -> Steps[int]:
        """Inside. Fires deadlines up to ``until_s``, a time whose messages the consumer has all read. Returns the number of
        instances that it has looked at."""
        rows = yield from sagas.lock_due(self._texts, self.number, until_s, BATCH_MAX)
        made = []
        for row in rows:
            if row.key in parked.keys or row.id in parked.ids:
                yield from sagas.postpone(self._texts, row, row.age_s + _HELD_S)
                continue
            deadlines = row.record.instance.deadlines()
            next_s = row.age_s + max([_AGAIN_S, *(row.age_s - due_s for due_s, _ in deadlines)])
            for due_s, name in deadlines:
                if row.started_s + due_s > until_s + _ROUNDING_S:
                    next_s = min(next_s, due_s)
                    break
                made.append(
                    outbox_row(
                        Deadline(name),
                        self._consumer.service.source,
                        self._saga.replies,
                        key=row.key,
                        derived_id=f"{message_id(row.id, name, 'due')}.{row.age_s:.3f}",
                        correlation_id=row.record.correlation_id,
                    )
                )
            yield from sagas.postpone(self._texts, row, next_s)
        if made:
            yield from self._outbox.add(made, again=True)
        return len(rows)
