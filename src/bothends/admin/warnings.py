"""Finds what should be mended although every message gets through. None of it makes ``health`` fail."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bothends.admin.health import HealthFinding
from bothends.deprecated.retry_mode import asks_to_block
from bothends.service import Consumer
from bothends.stores import warnings
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

__all__ = ["declared", "stored"]


def stored(admin: AdminSteps, places: Mapping[str, str]) -> Steps[list[HealthFinding]]:
    """Returns what processes have stored about ``places``, which gives the name to show for each."""
    found = yield from warnings.lasting(admin)
    return [HealthFinding(places[place], one.what, one.fix, one.kind) for place, one in found if place in places]


def declared(prefix: str, consumers: Sequence[Consumer]) -> list[HealthFinding]:
    return [
        HealthFinding(
            prefix + one.name,
            'Retry(mode="block") is ignored: a failed message holds only its own key',
            "give messages that must stay in order the same key, and remove mode=",
            "retry_mode_ignored",
        )
        for one in consumers
        if asks_to_block(one.retry)
    ]
