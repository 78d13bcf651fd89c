"""Turns due saga deadlines into messages in the saga's own topic, which are then retried and traced like any other message.

One thread fires the deadlines of all sagas of a process. A deadline fires only after its consumer has read everything that the
broker had at the due time.

While no deadline is due, the thread runs one statement a second, and does not contact the broker. It never stops a worker:
``health`` reports deadlines that are overdue.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import NamedTuple

from bothends.base.codecs.outbox_rows import outbox_row
from bothends.brokers.contract import Broker, queues_for
from bothends.engine.handling.transactions.delivery import read_stored
from bothends.engine.worker.worker import Worker
from bothends.features.lost_events.consumer_progress import (
    ConsumerCatchUpProgress,
    LogConsumerProgress,
    QueueConsumerCatchUpProgress,
)
from bothends.service import Consumer
from bothends.service.sagas.handler import SagaDeadlineMessage, request_of
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.contract import OutboxSteps
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.sagas import instance_rows
from bothends.stores.sagas.instance import instance_of, message_id
from bothends.stores.sagas.instance_rows import find_due
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction
from bothends.stores.troubles import safe_error_text
from bothends.telemetry import logs, outages

BATCH_MAX = 100
_HELD_S = 5.0
"""Seconds after which the deadlines of an instance with a parked message are checked again."""
_AGAIN_S = 600.0
"""Seconds after which a deadline that had no effect is first sent again; the wait then doubles. The new message gets a new id,
since the previous one may have been discarded, or been read before its step after a restore."""
_ROUNDING_S = 1e-4
ROUND_S = 1.0
QUIET_S, BUSY_S = 75.0, 3_600.0
"""A queue has no end offset to read up to. There, a deadline waits for ``QUIET_S`` seconds in which the worker has kept up, or
for ``BUSY_S`` seconds in which it has been reading at all."""
_BATCHES_MAX = 20
_REST_FACTOR = 4
"""The thread pauses for at least this multiple of the last round's duration, up to ``_REST_MAX_S``."""
_REST_MAX_S = 10.0
_CLOSE_S = 2.0
_log = logs.get("worker")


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
        the consumer's progress, since a message is parked before it is acknowledged.

        A dead letter that was refused for its state counts as parked: it only waits for the code to be corrected."""
        parked = SagasWithParkedMessages(set(), set())
        for read in (instance_rows.read_parked, instance_rows.read_refused):
            after = None
            while page := (yield from read(self._texts, self.number, after, BATCH_MAX)):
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
                message = outbox_row(
                    SagaDeadlineMessage(name),
                    self._consumer.service.source,
                    self._saga.replies,
                    key=row.key,
                    derived_id=f"{message_id(row.id, name, 'due')}.{row.age_s:.3f}",
                    correlation_id=row.record.correlation_id,
                )
                messages.append(message)
            yield from instance_rows.postpone(self._texts, row, next_s)
        if messages:
            yield from self._outbox.add(messages, again=True)
        return len(rows)


class _SagaConsumerProgress:
    """Tracks how far the consumer of one saga has read."""

    def __init__(self, worker: Worker, group: str, broker: Broker) -> None:
        self._worker = worker
        self._group = group
        self._idle_count = worker.idle_loop_count
        topics = worker.consumer.topics
        self._measures: list[ConsumerCatchUpProgress]
        if (queues := queues_for(broker, topics[0])) is None:
            self._measures = [LogConsumerProgress(broker, group, topics, 0.0)]
        else:
            self._measures = [
                QueueConsumerCatchUpProgress(queues, group, topics, lambda _: self._was_idle() and self._is_reading(), QUIET_S),
                QueueConsumerCatchUpProgress(queues, group, topics, lambda _: self._is_reading(), BUSY_S),
            ]

    def read_until_s(self, now_s: float) -> float:
        """Returns the database time up to which the consumer has read all messages. Raises PublishError."""
        return max(measure.caught_up_to(int(now_s * 1000), time.monotonic()) for measure in self._measures) / 1000

    def _was_idle(self) -> bool:
        before, self._idle_count = self._idle_count, self._worker.idle_loop_count
        return before != self._idle_count

    def _is_reading(self) -> bool:
        with self._worker.in_flight_lock as in_flight:
            is_reading = in_flight.is_reading()
        return is_reading and outages.lasting([self._worker.group, self._group], 0.0) is None


class SagaDeadlineThread:
    """Runs the thread that fires saga deadlines for ``workers``, which must have the same host and broker, and be added before
    ``run``. ``open_broker`` returns a separate broker client, which the thread closes; without it the workers' client is
    used."""

    def __init__(self, open_broker: Callable[[], Broker] | None) -> None:
        self.workers: list[Worker] = []
        self._open_broker = open_broker
        self._own_broker: Broker | None = None
        self._watches: dict[int, _SagaConsumerProgress] = {}
        self._warn_at = 0.0

    def join_timeout_s(self) -> float:
        """Returns how long a shutdown should wait for ``run`` to return, since an unresponsive broker can block it."""
        return _CLOSE_S

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        rest_s = ROUND_S
        while not stop.wait(rest_s):
            began = time.monotonic()
            with self._log_failure(), closing(self.workers[0].host.connect(name="bothends deadlines")) as connection:
                self._do_round(connection)
            rest_s = min(max(ROUND_S, _REST_FACTOR * (time.monotonic() - began)), _REST_MAX_S)
        if self._own_broker is not None:
            self._own_broker.close()

    def _do_round(self, connection: Connection) -> None:
        joined = {
            registration.row.id: (worker, registration.row.group)
            for worker in self.workers
            if (registration := worker.active_registration)
        }
        due = run(find_due(self.workers[0].store.admin, list(joined)), connection) if joined else {}
        self._watches = {number: watch for number, watch in self._watches.items() if number in due}
        for number, now_s in due.items():
            worker, group = joined[number]
            with self._log_failure():
                if number not in self._watches:
                    self._watches[number] = _SagaConsumerProgress(worker, group, self._get_broker(worker))
                if until_s := self._watches[number].read_until_s(now_s):
                    _fire(worker, number, until_s, connection)

    def _get_broker(self, worker: Worker) -> Broker:
        if self._open_broker is None:
            return worker.broker
        self._own_broker = self._own_broker or self._open_broker()
        return self._own_broker.grouped(worker.store)

    @contextmanager
    def _log_failure(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if time.monotonic() >= self._warn_at:
                self._warn_at = time.monotonic() + outages.AGAIN_S
                _log.warning(
                    "saga_deadlines_wait", error=safe_error_text(error), effect="they are tried again in a few seconds"
                )


def _fire(worker: Worker, number: int, until_s: float, connection: Connection) -> None:
    store = worker.store
    firing = SagaDeadlineEmitter(worker.consumer, number, store, store.messages if worker.by_message else store.outbox)
    parked = run(firing.find_parked(), connection)
    for _ in range(_BATCHES_MAX):
        if in_transaction(connection, partial(firing.fire_batch, until_s, parked)) < BATCH_MAX:
            return
