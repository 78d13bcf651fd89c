"""Defines the hooks through which a feature adds to the status, and to the findings, alerts and gauges that are derived from
it.

Every function that reads or evaluates a whole status requires these hooks as an argument: without a feature's findings,
``health`` would wrongly report success. ``wiring.status_hooks`` returns the hooks of all built-in features.
"""

from collections.abc import Collection, Sequence

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.status_types import ConsumerStatus, OptionalFields
from bothends.service import Consumer
from bothends.stores.troubles import HealthProblem
from bothends.telemetry.metrics import Series

type ConsumersWithDeclarations = Sequence[tuple[ConsumerStatus, Consumer | None]]
"""The status of each consumer, and its declaration unless it was removed from the code."""


class StatusHooks:
    """Base class through which a feature adds to the status, health findings and gauges. By default the hooks add nothing. They
    have no state, and any thread may call them."""

    def declared_fields(self, name: str, database: AdminDatabase, declared: Consumer) -> OptionalFields:
        """Returns the fields that follow ``declared`` in a consumer's status. Raises as ``AdminDatabase.ask`` does."""
        return {}

    def add_numbers(self, consumers: ConsumersWithDeclarations, database: AdminDatabase, *, has_positions: bool) -> None:
        """Adds the feature's figures to the statuses of a service's consumers: may fill in ``verified`` and ``not_verified``,
        and remove entries from ``topics_lost``. Raises as ``AdminDatabase.ask`` does."""

    def add_service_numbers(self, console: AdminSession, database: AdminDatabase, consumers: Sequence[ConsumerStatus]) -> None:
        """Like ``add_numbers``, for figures that need more than the consumers' declarations."""

    def add_troubles(
        self,
        console: AdminSession,
        consumers: Sequence[tuple[ConsumerStatus, AdminDatabase]],
        outboxes: Sequence[AdminDatabase],
    ) -> dict[str, str]:
        """Adds to each consumer's ``troubles`` the problems that only a comparison with the outboxes reveals. Returns the
        errors of whatever could not be read, by location."""
        return {}

    def command_problems(self, console: AdminSession, service: str | None, unreachable: Collection[str]) -> list[HealthProblem]:
        """Returns the problems of the commands that the application, or one service, sends. Skips the databases of the services
        in ``unreachable``. Raises as ``AdminDatabase.ask`` does."""
        return []

    def problems(self, consumer: ConsumerStatus) -> list[HealthProblem]:
        """Returns the problems that show in the feature's figures in a consumer's status."""
        return []

    def gauges(self, consumer: ConsumerStatus) -> dict[Series, float]:
        """Returns the gauges for the feature's figures in a consumer's status. If ``admin/metrics.py`` has a value for the same
        series, the two are added."""
        return {}


class CompositeStatusHooks(StatusHooks):
    """Calls the status hooks of several features in order, and combines their results."""

    def __init__(self, *features: StatusHooks) -> None:
        self._features = features

    def declared_fields(self, name: str, database: AdminDatabase, declared: Consumer) -> OptionalFields:
        fields: OptionalFields = {}
        for feature in self._features:
            fields |= feature.declared_fields(name, database, declared)
        return fields

    def add_numbers(self, consumers: ConsumersWithDeclarations, database: AdminDatabase, *, has_positions: bool) -> None:
        for feature in self._features:
            feature.add_numbers(consumers, database, has_positions=has_positions)

    def add_service_numbers(self, console: AdminSession, database: AdminDatabase, consumers: Sequence[ConsumerStatus]) -> None:
        for feature in self._features:
            feature.add_service_numbers(console, database, consumers)

    def add_troubles(
        self,
        console: AdminSession,
        consumers: Sequence[tuple[ConsumerStatus, AdminDatabase]],
        outboxes: Sequence[AdminDatabase],
    ) -> dict[str, str]:
        places: dict[str, str] = {}
        for feature in self._features:
            places |= feature.add_troubles(console, consumers, outboxes)
        return places

    def command_problems(self, console: AdminSession, service: str | None, unreachable: Collection[str]) -> list[HealthProblem]:
        return [problem for feature in self._features for problem in feature.command_problems(console, service, unreachable)]

    def problems(self, consumer: ConsumerStatus) -> list[HealthProblem]:
        return [problem for feature in self._features for problem in feature.problems(consumer)]

    def gauges(self, consumer: ConsumerStatus) -> dict[Series, float]:
        return {series: value for feature in self._features for series, value in feature.gauges(consumer).items()}
