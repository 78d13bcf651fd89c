"""Finds what should be fixed although every message is still delivered. These warnings do not make ``health`` fail."""

from collections.abc import Mapping

from bothends.stores import warnings
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem


def stored(admin: AdminSteps, places: Mapping[str, str]) -> Steps[list[HealthProblem]]:
    """Returns the warnings that processes have stored about ``places``, which maps each stored name to the name to show."""
    rows = yield from warnings.lasting(admin)
    return [warning._replace(where=places[place]) for place, warning in rows if place in places]
