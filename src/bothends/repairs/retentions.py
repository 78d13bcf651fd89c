"""Records in a database how long each service keeps its history, since several applications may share the tables."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.app import App
from bothends.service import Service
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import retention_rows
from bothends.stores.operations.retention_rows import Retention
from bothends.stores.steps import Steps

__all__ = ["Retention", "record", "retentions_beside"]

_DAY_S = 86_400.0


def retentions_beside(app: App, service: Service) -> list[Retention]:
    """Returns the retention of each service of the application that uses the same tables as ``service``, itself included."""
    place = app.settings[service.name].database_url, service.schema
    return [
        Retention(one.name, one.source, settings.history_keep_days * _DAY_S, settings.given_id_keep_days * _DAY_S)
        for one in app.services
        if ((settings := app.settings[one.name]).database_url, one.schema) == place
    ]


def record(admin: AdminSteps, ours: Sequence[Retention]) -> Steps[dict[str, Retention]]:
    """Inside. Stores ``ours``, and returns what all services have stored, by their names. Raises ConfigError for a row that
    cannot be read, since it may have the longest retention."""
    found = yield from retention_rows.stored(admin)
    for one in sorted(ours):
        if found.get(one.service) != one:
            yield from retention_rows.save(admin, one)
            found[one.service] = one
    return found
