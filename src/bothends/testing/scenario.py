"""``Scenario`` runs a service in rounds. The test declares in advance which handlers fail and which acknowledgements are lost.

The trace is the same every time. The real relay, inbox and retries do the work.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import weakref
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Self

from bothends.base.codecs.cloudevents import from_record
from bothends.core.consuming import DeliveryOutcome
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.errors import ConfigError, Transient
from bothends.message import Record
from bothends.service import Handler, Service
from bothends.testing.clock import retry_now
from bothends.testing.consumer_driver import HarnessConsumerDriver
from bothends.testing.databases import memory_url
from bothends.testing.environment import Dead, HarnessEnvironment
from bothends.testing.http import FakeHttpServer
from bothends.testing.relay_driver import added_ids, records_of

if TYPE_CHECKING:
    from sqlalchemy.orm import Session


ROUNDS_MAX = 10_000


@dataclasses.dataclass(slots=True)
class _PendingScenarioMessage:
    """An unfinished message in a scenario's queue for one consumer."""

    number: int
    record: Record
    on_its_way: bool = True
    """Whether the broker will deliver it (again), since it has not been acknowledged."""
    parked: bool = False


@dataclasses.dataclass(slots=True)
class _ScenarioConsumerQueue:
    """A consumer's state in a scenario: its unfinished messages, and how many of its acknowledgements are to be lost."""

    intake: HarnessConsumerDriver
    loses: int = 0
    """Number of the next acknowledgements that will be lost."""
    waiting: deque[_PendingScenarioMessage] = dataclasses.field(default_factory=deque)


class _HarnessWithoutRateLimits(HarnessEnvironment):
    """A test environment that ignores rate and concurrency limits, so only the scenario's script decides when a message
    runs."""

    obeys_limits = False


class Scenario:
    """Plays ``service`` in rounds. In each round every consumer, in the order of declaration, takes the first unfinished
    message of its queue. A failed message stays first and is tried in the next round, without backoff.

    ``costs`` are durations in ticks, by name. ``ticks_sync`` is the time that a caller would wait if it called all
    consumers itself. ``ticks_async`` is the time if it only does the work that no consumer does, and publishes an event.
    ``database`` is a URL; by default a new in-memory database. ``resources`` are the objects that handlers get as
    ``ctx.resources``, in place of the service's lifespan. ``servers`` are servers that handlers may call, as in
    ``Harness``; any other action outside of this process fails the test, unless ``guard`` is False.
    """

    ticks_sync: int
    ticks_async: int

    def __init__(
        self,
        service: Service,
        *,
        costs: Mapping[str, int] = {},
        database: str | None = None,
        resources: Any = None,
        servers: Sequence[str | FakeHttpServer] = (),
        guard: bool = True,
    ) -> None:
        self._service = service
        self._failures: Counter[str] = Counter()
        played = _with_failures(service, self._failures)
        self._stage = stage = _HarnessWithoutRateLimits(
            [played],
            {service.name: database if database is not None else memory_url()},
            {service.name: resources} if resources is not None else {},
            servers,
            guard=guard,
        )
        stage.open()
        self._finalizer = weakref.finalize(self, stage.close_now_or_at_exit)
        self._queues = {intake.consumer.short_name: _ScenarioConsumerQueue(intake) for intake in stage.intakes}
        self._seen: dict[str, int] = {}
        self._published = 0
        self.ticks_sync = sum(costs.values())
        self.ticks_async = sum(ticks for name, ticks in costs.items() if name not in service.consumers)

    # Planning

    def fails(self, consumer: str, *, times: int = 1) -> Self:
        """Makes the next ``times`` calls of this consumer's handlers fail before they begin."""
        self._queue(consumer, times)
        self._failures[consumer] += times
        return self

    def loses_ack(self, consumer: str, *, times: int = 1) -> Self:
        """Loses the next ``times`` acknowledgements of this consumer, so that the broker delivers these messages again."""
        self._queue(consumer, times).loses += times
        return self

    def publish(self, *events: object) -> Self:
        """Adds each of ``events`` to the service's outbox, in a transaction of its own."""
        for event in events:
            with self._stage.database_of(None).transaction() as driver:
                self._service.outbox.add(driver, event)
        return self

    # Playing

    def advance(self, by: timedelta) -> Self:
        """Moves the clock forward, ``by`` 0 or more. The next round publishes the timers and delayed events that are due then.
        Raises ValueError if ``by`` is negative."""
        if by < timedelta(0):
            raise ValueError(f"the clock can only move forward, not by {by}")
        self._stage.advance(by.total_seconds())
        return self

    def run(self) -> list[str]:
        """Plays rounds until every queue is empty. Returns lines ``<consumer> <n> <outcome>``, in which n numbers the
        published events from 1. If an outcome is ``dead``, the ``dead`` property has the handler's error. Raises AssertionError
        for a scenario that does not end."""
        lines: list[str] = []
        for _ in range(ROUNDS_MAX):
            played = self.round()
            if not played:
                return lines
            lines += played
        raise AssertionError(f"this scenario does not end in {ROUNDS_MAX} rounds: do two consumers trigger each other?")

    def round(self) -> list[str]:
        """Plays one round. Returns no lines if every queue is empty."""
        self._collect()
        lines: list[str] = []
        for name, queue in self._queues.items():
            if queue.waiting:
                message = queue.waiting[0]
                lines.append(f"{name} {message.number} {self._play(queue, message).value}")
        return lines

    # Results

    @property
    def dead(self) -> list[Dead]:
        """Returns the open dead letters, oldest first."""
        return self._stage.dead()

    @property
    def connection(self) -> Any:
        """Returns the driver's connection of the test itself, in autocommit."""
        return self._stage.database_of(None).connection

    def session(self) -> Session:
        """Returns a new SQLAlchemy session on the scenario's database."""
        return self._stage.database_of(None).session()

    def close(self) -> None:
        """Ends the scenario. Without this call it ends when it is garbage-collected, or when Python exits."""
        self._finalizer()

    # Internals

    def _queue(self, consumer: str, times: int) -> _ScenarioConsumerQueue:
        if times < 1:
            raise ValueError(f"times={times}: the value must be at least 1")
        if consumer not in self._queues:
            raise ConfigError(f"{self._service.name} has no consumer {consumer!r}; it has {', '.join(self._queues)}")
        return self._queues[consumer]

    def _collect(self) -> None:
        """Publishes the outbox's events, and appends each to the queue of every consumer that reads its topic."""
        stage = self._stage
        database = stage.database_of(None)
        order = {id: place for place, id in enumerate(database.run(added_ids(database.store)))}
        stage.publish()
        topics = stage.event_topics()
        fresh = [record for topic in topics for record in records_of(stage.broker, topic, self._seen.get(topic, 0))]
        fresh.sort(key=lambda record: order.get(from_record(record).id, len(order)))  # topics were read one by one
        for record in fresh:
            topic = record.origin.topic
            self._seen[topic] = max(self._seen.get(topic, 0), record.origin.offset + 1)
            self._published += 1
            for queue in self._queues.values():
                if topic in queue.intake.consumer.topics:
                    queue.waiting.append(_PendingScenarioMessage(self._published, record))

    def _play(self, queue: _ScenarioConsumerQueue, message: _PendingScenarioMessage) -> DeliveryOutcome:
        if message.on_its_way:
            outcome = self._deliver(queue, message)
        else:
            outcome = self._try_again(queue)
            message.parked = outcome is DeliveryOutcome.PARKED
        if not message.on_its_way and not message.parked:
            queue.waiting.popleft()
        return outcome

    def _deliver(self, queue: _ScenarioConsumerQueue, message: _PendingScenarioMessage) -> DeliveryOutcome:
        (batch,) = queue.intake.read([message.record])
        self._stage.carry_out(queue.intake, batch.commands())
        (delivery,) = batch.deliveries
        outcome = _outcome(delivery)
        if queue.loses:
            queue.loses -= 1  # the message is handled, but the broker does not know
        else:
            message.on_its_way = False
        if outcome is DeliveryOutcome.PARKED:
            message.parked = not self._is_held(queue, delivery)
        return outcome

    def _is_held(self, queue: _ScenarioConsumerQueue, delivery: Delivery) -> bool:
        """Returns whether the message's key waits for an operator. The scenario then goes on without it."""
        plan = queue.intake.plan
        states = queue.intake.database.run(plan.store.inbox.blocked(plan.number, [delivery.queue]))
        return bool(states.get(delivery.queue) != "retrying")

    def _try_again(self, queue: _ScenarioConsumerQueue) -> DeliveryOutcome:
        plan = queue.intake.plan
        queue.intake.database.run(retry_now(plan.store, plan.number))
        outcome = DeliveryOutcome.PARKED
        for retry in queue.intake.due():
            self._stage.carry_out(queue.intake, retry.commands())
            outcome = _outcome(retry.done[0])
        return outcome


def _outcome(delivery: Delivery) -> DeliveryOutcome:
    assert delivery.outcome is not None
    return delivery.outcome


def _with_failures(service: Service, failures: Counter[str]) -> Service:
    """Returns a copy of the service whose handlers first fail as often as ``failures`` says for their consumer."""
    played = copy.copy(service)
    played.consumers = {
        name: dataclasses.replace(
            consumer,
            handlers={
                type: dataclasses.replace(handler, function=_failing(handler, name, failures))
                for type, handler in consumer.handlers.items()
            },
        )
        for name, consumer in service.consumers.items()
    }
    return played


def _failing(handler: Handler, consumer: str, failures: Counter[str]) -> Callable[..., Any]:
    def fail_if_planned() -> None:
        if failures[consumer]:
            failures[consumer] -= 1
            raise Transient(f"{consumer} fails, as planned in the scenario")

    if handler.is_async:

        @functools.wraps(handler.function)
        async def run_async(*arguments: Any) -> Any:
            fail_if_planned()
            return await handler.function(*arguments)

        return run_async

    @functools.wraps(handler.function)
    def run(*arguments: Any) -> Any:
        fail_if_planned()
        return handler.function(*arguments)

    return run
