"""Finds the handlers that a consumer may have taken over from another one of its service, whose inbox it does not have."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bothends.service import Service, name_of
from bothends.stores import answered
from bothends.stores.answered import NEVER
from bothends.stores.consumers import Recorded, functions_of, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.worker.moved_handlers import declared_as

__all__ = ["InheritedHandlers"]


class InheritedHandlers:
    """``others`` are the rows of the service's other consumers, and ``functions`` this one's handlers by type."""

    def __init__(
        self, admin: AdminSteps, service: Service, prefix: str, others: Sequence[Recorded], functions: Mapping[str, str]
    ) -> None:
        self._admin = admin
        self._service = service
        self._prefix = prefix
        self._others = others
        self._functions = functions
        self._previous_owners: tuple[dict[str, float], dict[str, float]] | None = None
        """By type: when a consumer that had it was forgotten, and the seconds since one that has given it up last had it."""

    def handled_elsewhere_until(self, type_: str, now_s: float, *, is_new: bool) -> Steps[float]:
        """Inside, under the lock of the registration. Returns up to when the handler may have run in another consumer.

        For a new handler that is now: the other's workers may still run, or have been killed before they reported."""
        if self._previous_owners is None:
            self._previous_owners = (yield from answered.retired(self._admin)), (yield from self._find_given_up_handlers())
        retired, ages_s = self._previous_owners
        if type_ not in ages_s:
            return retired.get(type_, NEVER)
        return now_s if is_new else max(now_s - ages_s[type_], retired.get(type_, NEVER))

    def _find_given_up_handlers(self) -> Steps[dict[str, float]]:
        """Also ends the other consumers' handler periods, since this release may start no worker of theirs."""
        found: dict[str, float] = {}
        for other in self._others:
            today = {
                type_: name_of(handler.function)
                for one in declared_as(self._service, self._prefix, other)
                for type_, handler in one.handlers.items()
            }
            functions = yield from functions_of(self._admin, other.id)
            ages_s = {type_: min(by_name.values()) for type_, by_name in functions.items()}
            ages_s |= yield from seen(self._admin, "received", other.id)
            left = {type_ for type_ in self._functions if type_ in ages_s and type_ not in today}
            replaced = {
                one for one, name in self._functions.items() if today.get(one) != name and name in functions.get(one, ())
            }
            for type_ in left | replaced if other.handled else ():
                found[type_] = min(ages_s[type_], found.get(type_, ages_s[type_]))
            if left:
                yield from self._end_periods(other.id, left)
        return found

    def _end_periods(self, consumer: int, types: set[str]) -> Steps[None]:
        record = yield from answered.answered(self._admin, consumer)
        for topic, reading in record.topics.items():
            if (ended := record.without(topic, types)) != reading:
                yield from answered.note_reading(self._admin, consumer, topic, ended)
