"""The base class of scratch databases: it has the checker's own connection, and adds a case's events to the outboxes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from bothends.base.events import describe
from bothends.errors import ConfigError
from bothends.explorer.databases.saved_states import (
    CheckerStateSnapshot,
    add_published_events,
    keys_of_once,
    letters,
    outside_calls,
)
from bothends.explorer.world.brokers import FaultyBroker
from bothends.service import Service
from bothends.service.jobs import JobRun
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.steps import Steps, run
from bothends.testing.stand_ins import RecordedExternalCall


class BaseScratchDatabase:
    """Base class of scratch databases. It runs the checker's own queries on a connection into which no fault is injected."""

    anchor: Connection
    given_types: Sequence[str] = ()
    """The types of the events that the case has returned."""

    def publish(self, session: Any, services: Sequence[Service], events: Sequence[object]) -> None:
        """Adds each event to the outbox of the given service, or else of the service that publishes its type.

        Raises ConfigError for a ``JobRun``, which no consumer would get.
        """
        for item in events:
            service, event = item if isinstance(item, tuple) else (_publisher_of(services, item), item)
            if isinstance(event, JobRun):
                raise ConfigError(
                    "the case returns a JobRun, which names no job, so nothing would run; return the job's function instead, "
                    "as in `return [close_day]`: the check schedules the job's runs"
                )
            service.outbox.add(session, event)
            self.given_types = [*self.given_types, describe(type(event)).type]

    def ask[T](self, steps: Steps[T]) -> T:
        return run(steps, self.anchor)

    def ask_in_transaction[T](self, steps: Steps[T]) -> T:
        self.anchor.begin()
        try:
            answer = run(steps, self.anchor)
            self.anchor.commit()
            return answer
        finally:
            self.anchor.rollback()

    def _add_messages_and_calls(
        self,
        saved_state: CheckerStateSnapshot,
        stores: Sequence[Store],
        broker: FaultyBroker,
        calls: Iterable[RecordedExternalCall],
    ) -> None:
        self.ask(letters(saved_state, stores))
        add_published_events(saved_state, broker, list(broker.log.topics()))
        outside_calls(saved_state, calls, self.ask(keys_of_once(stores)))


def _publisher_of(services: Sequence[Service], event: object) -> Service:
    """Chooses the service whose outbox gets ``event``: the first that does not handle its type itself, or else the first
    service."""
    declared = describe(type(event)).type
    for service in services:
        if not any(declared in consumer.handlers for consumer in service.consumers.values()):
            return service
    return services[0]
