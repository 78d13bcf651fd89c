"""Finds what should be fixed although every message is still delivered. These warnings do not make ``health`` fail."""

from collections.abc import Mapping, Sequence

from bothends.admin.health import HealthFinding
from bothends.compat.retry_mode import asks_to_block
from bothends.service import Consumer
from bothends.stores import warnings
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps


def stored(admin: AdminSteps, places: Mapping[str, str]) -> Steps[list[HealthFinding]]:
    """Returns the warnings that processes have stored about ``places``, which maps each stored name to the name to show."""
    rows = yield from warnings.lasting(admin)
    return [HealthFinding(places[place], warning.what, warning.fix, warning.kind) for place, warning in rows if place in places]


def declared(prefix: str, consumers: Sequence[Consumer]) -> list[HealthFinding]:
    return [
        HealthFinding(
            prefix + consumer.name,
            'Retry(mode="block") is ignored: a failed message blocks only its own key',
            "give messages that must stay in order the same key, and remove mode=",
            "retry_mode_ignored",
        )
        for consumer in consumers
        if asks_to_block(consumer.retry)
    ]
