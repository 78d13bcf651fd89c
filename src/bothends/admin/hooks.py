"""Defines where a feature adds to the status, and to the findings, alerts and gauges that follow from it.

Whatever reads or judges a whole status requires these hooks as an argument: without a feature's findings, ``health`` would be
green by mistake. ``wiring.status_hooks`` returns those of the package.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from bothends.admin.console import Console, Database
from bothends.admin.status_types import ConsumerStatus
from bothends.service import Consumer

__all__ = ["JoinedHooks", "Problem", "StatusHooks"]


class Problem(NamedTuple):
    """What a feature finds about one of a consumer's sources."""

    what: str
    fix: str
    kind: str
    since_s: float | None
    subject: str
    """Tells the alert from others of this consumer and kind."""


class StatusHooks:
    """Adds nothing; a feature overrides the hooks. They have no state, and any thread may call them."""

    def add_numbers(
        self, consumer: ConsumerStatus, database: Database, declared: Consumer | None, *, has_positions: bool
    ) -> None:
        """Fills in ``verified`` and ``not_verified``, and may remove from ``topics_lost``. Raises as ``Database.ask`` does."""

    def add_troubles(
        self, console: Console, consumers: Sequence[tuple[ConsumerStatus, Database]], outboxes: Sequence[Database]
    ) -> dict[str, str]:
        """Adds the ``troubles`` of consumers that show only beside the outboxes. Returns, by place, what could not be read."""
        return {}

    def problems(self, consumer: ConsumerStatus) -> list[Problem]:
        """Returns the problems in what ``add_numbers`` has added."""
        return []

    def gauges(self, consumer: ConsumerStatus) -> dict[str, float]:
        """Returns, by metric, the gauges for what ``add_numbers`` has added."""
        return {}


class JoinedHooks(StatusHooks):
    """Calls the hooks of several features, in their order."""

    def __init__(self, *features: StatusHooks) -> None:
        self._features = features

    def add_numbers(
        self, consumer: ConsumerStatus, database: Database, declared: Consumer | None, *, has_positions: bool
    ) -> None:
        for one in self._features:
            one.add_numbers(consumer, database, declared, has_positions=has_positions)

    def add_troubles(
        self, console: Console, consumers: Sequence[tuple[ConsumerStatus, Database]], outboxes: Sequence[Database]
    ) -> dict[str, str]:
        return {place: why for one in self._features for place, why in one.add_troubles(console, consumers, outboxes).items()}

    def problems(self, consumer: ConsumerStatus) -> list[Problem]:
        return [problem for one in self._features for problem in one.problems(consumer)]

    def gauges(self, consumer: ConsumerStatus) -> dict[str, float]:
        return {name: value for one in self._features for name, value in one.gauges(consumer).items()}
