"""Reads and writes the rows of ``meta`` that say how long each service keeps its history."""

from __future__ import annotations

import json
from typing import NamedTuple

from msgspec.structs import astuple

from bothends.stores import json_rows
from bothends.stores.dialect import AdminSteps
from bothends.stores.meta import BEGINS, RETENTION, beginning
from bothends.stores.steps import Steps

_SERVICES_MAX = 10_000


class ServiceRetentionPeriods(NamedTuple):
    """The seconds for which one service keeps its history, and the ids that callers gave for its ``source``."""

    service: str
    source: str
    history_s: float
    given_ids_s: float


def stored_retentions(admin: AdminSteps) -> Steps[dict[str, ServiceRetentionPeriods]]:
    """Returns the retention periods that services have stored, by service name. Raises ConfigError for a row that cannot be
    read."""
    rows = yield admin.sql(
        f"select name, value from {{s}}.meta where {BEGINS} limit :most", **beginning(RETENTION), most=_SERVICES_MAX
    )
    retentions = {}
    for name, value in rows.rows:
        if (fields := json_rows.parsed(value, json_rows.ServiceRetentionFields)) is None:
            raise json_rows.unreadable(name)
        retentions[fields.service] = ServiceRetentionPeriods(*astuple(fields))
    return retentions


def save_retentions(admin: AdminSteps, retention: ServiceRetentionPeriods) -> Steps[None]:
    """Stores the retention periods of one service. Runs in the caller's transaction."""
    yield from admin.upsert(
        "insert into {s}.meta (name, value) values (:name, :value)",
        unique="name",
        update="value = excluded.value",
        name=RETENTION + retention.service,
        value=json.dumps(retention),
    )
