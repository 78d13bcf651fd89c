"""Creates and empties the tables of bothends, which have no models, whenever Django does so with the models' tables in
tests."""

from __future__ import annotations

from typing import Any

from django.db import connections
from django.db.migrations.loader import MigrationLoader

from bothends.django.conf import configured, project_service
from bothends.django.tables import migrate
from bothends.stores import open_store
from bothends.stores.django_connections import DjangoExecutor, dialect_of
from bothends.stores.steps import run
from bothends.stores.table_resets import delete_messages


def create_without_migrations(using: str, **_: object) -> None:
    """Receives ``post_migrate``, and creates the tables if the app's migrations are switched off."""
    if MigrationLoader.migrations_module("bothends")[0] is None:
        migrate(connections[using])


def empty_tables(connection: Any) -> None:
    """Deletes all events, inbox rows, dead letters and other traces of messages, if ``connection`` has the service's alias."""
    if connection.alias != configured().alias:
        return
    admin = open_store(f"{dialect_of(connection)}://", project_service().schema).admin
    run(delete_messages(admin), DjangoExecutor(connection))
