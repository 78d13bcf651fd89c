"""Records in a database how long each service keeps its history, since several applications may share the tables."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.service import Service
from bothends.service.application import LoadedApplication
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import purge_rows
from bothends.stores.operations.purge_rows import ServiceRetentionPeriods
from bothends.stores.steps import Steps

_DAY_S = 86_400.0


def retentions_sharing_tables(app: LoadedApplication, service: Service) -> list[ServiceRetentionPeriods]:
    """Returns the retention of each service of the application that uses the same tables as ``service``, itself included."""
    place = app.settings[service.name].database_url, service.schema
    return [
        ServiceRetentionPeriods(
            other.name, other.source, settings.history_keep_days * _DAY_S, settings.given_id_keep_days * _DAY_S
        )
        for other in app.services
        if ((settings := app.settings[other.name]).database_url, other.schema) == place
    ]


def record(admin: AdminSteps, ours: Sequence[ServiceRetentionPeriods]) -> Steps[dict[str, ServiceRetentionPeriods]]:
    """Stores the retentions in ``ours``, and returns the stored retentions of all services by name. Runs in the caller's
    transaction. Raises ConfigError for a row that cannot be read, since it may have the longest retention."""
    stored = yield from purge_rows.stored_retentions(admin)
    for retention in sorted(ours):
        if stored.get(retention.service) != retention:
            yield from purge_rows.save_retentions(admin, retention)
            stored[retention.service] = retention
    return stored
