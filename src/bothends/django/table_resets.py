"""Keeps the tables of bothends, which have no models, in step with what Django does to a database in tests."""

from __future__ import annotations

import json
from typing import Any

from django.db import connections
from django.db.migrations.loader import MigrationLoader

from bothends.django.conf import configured, project_service
from bothends.django.tables import migrate
from bothends.stores import open_store
from bothends.stores.django_connections import DjangoExecutor, dialect_of
from bothends.stores.shape import columns_file
from bothends.stores.steps import run

__all__ = ["create_without_migrations", "empty"]

_KEPT = frozenset(
    {
        "consumers",
        "group_members",
        "group_positions",
        "kept_topics",
        "meta",
        "parked_seq",
        "relay_lanes",
        "relay_log",
        "relay_progress",
        "relays",
        "sources",
    }
)
"""Tables without messages. They say how far relays and consumers have read: without that, old events would come again."""


def create_without_migrations(using: str, **_: object) -> None:
    """Receives ``post_migrate``, and creates the tables if the app's migrations are switched off."""
    if MigrationLoader.migrations_module("bothends")[0] is None:
        migrate(connections[using])


def empty(connection: Any) -> None:
    """Deletes all events, inbox rows, dead letters and other traces of messages, if ``connection`` has the service's alias."""
    if connection.alias != configured().alias:
        return
    admin = open_store(f"{dialect_of(connection)}://", project_service().schema).admin
    executor = DjangoExecutor(connection)
    versions = json.loads(columns_file(admin.dialect.name).read_text("utf-8")).values()
    for table in sorted(run(admin.columns(), executor).keys() & set().union(*versions)):  # the schema may have others too
        if (name := table.removeprefix("bothends_")) not in _KEPT:
            executor.execute(admin.change(f"delete from {{s}}.{name}"))
