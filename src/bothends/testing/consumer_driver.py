"""Runs a consumer step by step in a test harness, with the real inbox and retry logic on a single connection.

``Harness.settle`` finishes even if an external system stays unavailable.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any

from bothends.brokers.contract import Broker, StartAt, Subscription
from bothends.core.consuming import DeliveryOutcome
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.running.middleware import check_middleware
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.running.sqlalchemy_orm import check_factory
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Commands
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery, read
from bothends.engine.handling.transactions.gates import ParkedKeyReleaseQuota
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.handling.transactions.wait_queue_waker import ParkedKeyScheduler, WokenKeys
from bothends.features import wiring
from bothends.features.jobs.planning import plan
from bothends.features.outages.gate import OutageFailure, OutageGate
from bothends.features.sagas.deadlines import SagaDeadlineEmitter
from bothends.message import Record
from bothends.service import Consumer
from bothends.service.assumed_topic import warn_of_assumed_topic
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.sagas.instance_rows import find_due
from bothends.stores.steps import Steps
from bothends.testing.clock import VirtualClock
from bothends.testing.databases import HarnessDatabase

_TRIES_MAX = 30
_FOLLOWED_MAX_S = 3_600.0
"""The harness gives up on a message that has waited this many seconds for an outage. Under a slow rate limit, ``_TRIES_MAX``
tries would take so long that the message exceeded its maximum wait."""
TAKE_MAX = 500
"""Largest number of records taken from the broker at once."""
LEASES_MAX = 100
LEASE_S = 60.0
"""The lease duration for keys and external calls. It is long because a test may be paused in a debugger, and no other worker
needs to take over."""
_MARGIN_S = 0.001
"""The resolution of SQLite's clock, in seconds."""


class HarnessRetryCapOutageGate(OutageGate):
    """The outage gate of a test harness. It counts consecutive runs that failed without using a retry, and gives up after
    ``_TRIES_MAX`` of them. All time that the test skips counts as time during which messages were tried."""

    def __init__(self, *, sets_aside: bool) -> None:
        super().__init__(untried_max_s=math.inf, sets_aside=sets_aside)
        self.futile_runs = 0

    @property
    def has_given_up(self) -> bool:
        """Whether messages that wait for an unavailable system are left parked until the next ``settle``."""
        return self.futile_runs >= _TRIES_MAX

    def note_failure(
        self, config: ConsumerRuntimeView, delivery: Delivery, error: BaseException
    ) -> Steps[OutageFailure | None]:
        failure = yield from super().note_failure(config, delivery, error)
        if failure is not None:
            runs = _TRIES_MAX if failure.wait.waited_s > _FOLLOWED_MAX_S else 1
            self.futile_runs = self.futile_runs + runs if failure.is_excused else 0
        return failure

    def note_successes(self, config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Steps[None]:
        if any(delivery.outcome is DeliveryOutcome.PROCESSED for delivery in part):
            self.futile_runs = 0
        return super().note_successes(config, part)

    def find_room(self, config: ConsumerRuntimeView, lines: Sequence[str]) -> Steps[dict[str, ParkedKeyReleaseQuota]]:
        return {} if self.has_given_up else (yield from super().find_room(config, lines))


class _CtrlCAwareHandlerRunner(SyncHandlerRunner):
    """A handler runner that lets Ctrl-C stop a test. Handlers run on the test's thread, so they receive the
    ``KeyboardInterrupt``; it is re-raised once their transaction has been rolled back."""

    _interrupt: KeyboardInterrupt | None = None

    def drive(self, commands: Commands[None]) -> None:
        super().drive(commands)
        interrupt, self._interrupt = self._interrupt, None
        if interrupt is not None:
            raise interrupt

    def _run_user_code(self, call: Callable[[], Any], orm: OrmAdapter, culprits: Sequence[Delivery]) -> BaseException | None:
        error = super()._run_user_code(call, orm, culprits)
        if isinstance(error, KeyboardInterrupt):
            self._interrupt = error
        return error


class HarnessConsumerDriver:
    """Drives one consumer in a test harness: fetches its records from the broker and finds its due retries.

    Run the batches and retries that it returns on ``runner``, which is an ``AsyncHandlerRunner`` if the handlers are
    coroutines.
    """

    def __init__(
        self,
        consumer: Consumer,
        database: HarnessDatabase,
        broker: Broker,
        clock: VirtualClock,
        resources: Any = None,
        *,
        obeys_limits: bool = True,
    ) -> None:
        check_factory(consumer)
        consumer.check_versions()
        warn_of_assumed_topic(consumer)
        self.consumer = consumer
        self.database = database
        start = consumer.start.isoformat() if isinstance(consumer.start, datetime) else consumer.start
        inbox = database.store.inbox
        registered = database.run(
            inbox.register(
                name=consumer.name,
                service=consumer.service.name,
                owner=consumer.owner or "",
                start_at=start,
                topics=consumer.topics,
            )
        )
        self.number: int = registered.id
        database.run(inbox.wake_schema(self.number))
        self.outages = HarnessRetryCapOutageGate(sets_aside=obeys_limits)
        self.plan = wiring.configure_consumer(
            consumer,
            self.number,
            registered.group,
            database.store,
            worker=f"harness-{uuid.uuid4().hex}",
            lease_s=LEASE_S,
            now=clock.now,
            random=lambda: 0.0,
            outages=self.outages,
            obeys_limits=obeys_limits,
        )
        self._waker = ParkedKeyScheduler(self.plan)
        self.has_lines = False
        """Whether any key was in a wait queue at the last check for retries."""
        check_middleware(self.plan)
        runner_class = AsyncHandlerRunner if consumer.is_async else _CtrlCAwareHandlerRunner
        self.runner: SyncHandlerRunner | AsyncHandlerRunner = runner_class(self.plan, resources=resources)
        self._subscription: Subscription = broker.subscribe(
            consumer.name,
            consumer.topics,
            start=StartAt(consumer.start),
            assigned=lambda partitions: None,
            revoked=lambda partitions, lost: None,
            at_most_once=consumer.at_most_once,
        )
        self._subscription.poll(0, 0.0)  # joins the group, so that "latest" begins here
        self._clock = clock
        self._plan_job()

    def _plan_job(self) -> None:
        if self.consumer.schedule is not None:
            plan(self.plan, self.database.open_connection(), int(self._clock.jobs_s))

    def take(self, most: int = TAKE_MAX) -> list[Record]:
        """Returns the next records, at most ``most``. Call ``settle`` for each afterwards."""
        records = self._subscription.poll(most, 0.0)
        if self.consumer.reads_bands:
            records.sort(key=lambda record: self.consumer.bands.index(record.origin.topic))
        return records

    def read(self, records: Sequence[Record]) -> list[FetchedBatchProcessor]:
        """Makes batches as a worker would, to be run one after another."""
        deliveries = [read(self.consumer, record) for record in records]
        size = self.consumer.batch_max
        return [FetchedBatchProcessor(self.plan, deliveries[at : at + size]) for at in range(0, len(deliveries), size)]

    def settle(self, deliveries: Sequence[Delivery]) -> None:
        """Acknowledges finished messages, after their batch has run."""
        assert all(delivery.outcome is not None for delivery in deliveries)
        self._subscription.ack([delivery.record.origin for delivery in deliveries])

    def due(self) -> list[ParkedKeyRetrier]:
        """Returns one retry for each key that is due."""
        self._plan_job()
        self._wake_lines()
        steps = self.database.store.inbox.lease_due(self.number, self.plan.worker, lease_s=LEASE_S, most=LEASES_MAX)
        leases: list[BlockedKeyLease] = self.database.run(steps)
        return [ParkedKeyRetrier(self.plan, lease) for lease in leases]

    def fire_deadlines(self) -> bool:
        """Fires a saga's due deadlines, once all records are handled. Returns whether any was due."""
        store = self.database.store
        if self.consumer.saga is None or not (due := self.database.run(find_due(store.admin, [self.number]))):
            return False
        firing = SagaDeadlineEmitter(self.consumer, self.number, store, store.outbox)
        parked = self.database.run(firing.find_parked())
        has_fired = False
        while self.database.run(firing.fire_batch(due[self.number], parked)):
            has_fired = True
        return has_fired

    def next_retry_s(self) -> float | None:
        """Returns the seconds until the next retry of this consumer is due, or None if none waits."""
        waits_s = (self.database.next_retry_s([self.number], outages=not self.outages.has_given_up), self._wake_lines())
        return min((wait_s for wait_s in waits_s if wait_s is not None), default=None)

    def _wake_lines(self) -> float | None:
        """Wakes the keys in wait queues that may run now. Returns the seconds until the next key is due, or None if no key is
        waiting for a point in time."""
        if self.outages.is_active():
            self.database.run(self.outages.refresh(self.plan))
        if not any(gate.is_active() for gate in self.plan.gates):
            return None
        woken: WokenKeys = self.database.run(self._waker.wake_all_lines())
        self.has_lines = woken.again_s is not None
        return None if woken.again_s is None else 0.0 if woken.keys else woken.again_s + _MARGIN_S

    def close(self) -> None:
        """Leaves the group, and closes a synchronous runner. An ``AsyncHandlerRunner`` must be closed on its event loop."""
        self._subscription.close()
        if isinstance(self.runner, SyncHandlerRunner):
            self.runner.close()
