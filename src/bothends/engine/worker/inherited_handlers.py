"""Finds handlers that may have moved to a consumer from another consumer of its service. The new consumer's inbox does not know
what they have already handled."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bothends.engine.worker.moved_handlers import declared_as
from bothends.service import Service, name_of
from bothends.stores import coverage
from bothends.stores.consumers import StoredConsumer, functions_of, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.coverage import NEVER
from bothends.stores.steps import Steps


class MovedHandlerFinder:
    """Determines until when a consumer's handlers may have run in another consumer of the same service. ``others`` are the rows
    of those consumers, and ``functions`` are the names of this consumer's handlers by event type."""

    def __init__(
        self, admin: AdminSteps, service: Service, prefix: str, others: Sequence[StoredConsumer], functions: Mapping[str, str]
    ) -> None:
        self._admin = admin
        self._service = service
        self._prefix = prefix
        self._others = others
        self._functions = functions
        self._previous_owners: tuple[dict[str, float], dict[str, float]] | None = None
        """Two mappings by event type: when a consumer that handled the type was forgotten, and the seconds since a consumer
        that has given up the type last handled it."""

    def handled_elsewhere_until(self, type_: str, now_s: float, *, is_new: bool) -> Steps[float]:
        """Returns the time until which the handler for ``type_`` may have run in another consumer. Runs in the caller's
        transaction, under the registration's lock.

        For a handler that is new here, that time is now: the other consumer's workers may still be running, or may have been
        killed before they reported.
        """
        if self._previous_owners is None:
            self._previous_owners = (yield from coverage.retired(self._admin)), (yield from self._find_given_up_handlers())
        retired, ages_s = self._previous_owners
        if type_ not in ages_s:
            return retired.get(type_, NEVER)
        return now_s if is_new else max(now_s - ages_s[type_], retired.get(type_, NEVER))

    def _find_given_up_handlers(self) -> Steps[dict[str, float]]:
        """Returns, for each event type whose handler has left another consumer, the seconds since that consumer last had it.
        Also ends that consumer's coverage of the types it has dropped, because this release may start no worker for it."""
        given_up: dict[str, float] = {}
        for other in self._others:
            today = {
                type_: name_of(handler.function)
                for consumer in declared_as(self._service, self._prefix, other)
                for type_, handler in consumer.handlers.items()
            }
            functions = yield from functions_of(self._admin, other.id)
            ages_s = {type_: min(by_name.values()) for type_, by_name in functions.items()}
            ages_s |= yield from seen(self._admin, "received", other.id)
            left = {type_ for type_ in self._functions if type_ in ages_s and type_ not in today}
            replaced = {
                type_
                for type_, name in self._functions.items()
                if today.get(type_) != name and name in functions.get(type_, ())
            }
            for type_ in left | replaced if other.handled else ():
                given_up[type_] = min(ages_s[type_], given_up.get(type_, ages_s[type_]))
            if left:
                yield from self._end_periods(other.id, left)
        return given_up

    def _end_periods(self, consumer: int, types: set[str]) -> Steps[None]:
        record = yield from coverage.answered(self._admin, consumer)
        for topic, reading in record.topics.items():
            if (ended := record.without(topic, types)) != reading:
                yield from coverage.note_reading(self._admin, consumer, topic, ended)
