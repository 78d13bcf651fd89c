"""Lets ``Harness.settle`` finish even if an external system stays unavailable."""

from __future__ import annotations

import math
from collections.abc import Sequence

from bothends.core.states import DeliveryOutcome
from bothends.engine.handling.transactions.consumer_view import ConsumerConfigView
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.gates import ParkedKeyReleaseQuota
from bothends.features.outages.gate import OutageFailure, OutageGate
from bothends.stores.steps import Steps

_TRIES_MAX = 30
_FOLLOWED_MAX_S = 3_600.0
"""The harness gives up on a message that has waited this many seconds for an outage. Under a slow rate limit, ``_TRIES_MAX``
tries would take so long that the message exceeded its maximum wait."""


class HarnessOutageGate(OutageGate):
    """The outage gate of a test harness. It counts consecutive runs that failed without using a retry, and gives up after
    ``_TRIES_MAX`` of them. All time that the test skips counts as time during which messages were tried."""

    def __init__(self, *, sets_aside: bool) -> None:
        super().__init__(untried_max_s=math.inf, sets_aside=sets_aside)
        self.futile_runs = 0

    @property
    def has_given_up(self) -> bool:
        """Whether messages that wait for an unavailable system are left parked until the next ``settle``."""
        return self.futile_runs >= _TRIES_MAX

    def note_failure(self, config: ConsumerConfigView, delivery: Delivery, error: BaseException) -> Steps[OutageFailure | None]:
        failure = yield from super().note_failure(config, delivery, error)
        if failure is not None:
            runs = _TRIES_MAX if failure.wait.waited_s > _FOLLOWED_MAX_S else 1
            self.futile_runs = self.futile_runs + runs if failure.is_excused else 0
        return failure

    def note_successes(self, config: ConsumerConfigView, part: Sequence[Delivery]) -> Steps[None]:
        if any(delivery.outcome is DeliveryOutcome.PROCESSED for delivery in part):
            self.futile_runs = 0
        return super().note_successes(config, part)

    def find_room(self, config: ConsumerConfigView, lines: Sequence[str]) -> Steps[dict[str, ParkedKeyReleaseQuota]]:
        return {} if self.has_given_up else (yield from super().find_room(config, lines))
