"""Records in a database how long each service keeps its history, since several applications may share the tables."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import astuple

from bothends.app import App
from bothends.service import Service
from bothends.stores import json_rows
from bothends.stores.contract import AdminSteps
from bothends.stores.meta_names import BEGINS, beginning
from bothends.stores.steps import Steps

__all__ = ["Retention", "record", "retentions_beside"]

_DAY_S = 86_400.0
_ROW = "retention:"
_SERVICES_MAX = 10_000


class Retention(NamedTuple):
    """The seconds for which one service keeps its history, and the ids that callers gave for its ``source``."""

    service: str
    source: str
    history_s: float
    given_ids_s: float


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
    rows = yield admin.sql(
        f"select name, value from {{s}}.meta where {BEGINS} limit :most", **beginning(_ROW), most=_SERVICES_MAX
    )
    found = {}
    for name, value in rows.rows:
        if (fields := json_rows.parsed(value, json_rows.RetentionFields)) is None:
            raise json_rows.unreadable(name)
        found[fields.service] = Retention(*astuple(fields))
    for one in sorted(ours):
        if found.get(one.service) != one:
            yield admin.change(
                "insert into {s}.meta (name, value) values (:name, :value) on conflict (name) do update "
                "set value = excluded.value",
                name=_ROW + one.service,
                value=json.dumps(one),
            )
            found[one.service] = one
    return found
