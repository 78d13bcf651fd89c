"""Creates and removes the tables of bothends on Django's connection, with the migrations that ``bothends schema`` runs. The
tables have no models, so they are also created and emptied here whenever Django does so with the models' tables in tests."""

from typing import Any, cast

from django.db import connections, transaction
from django.db.migrations.loader import MigrationLoader

from bothends.django.conf import configured, project_service
from bothends.stores import open_store, schema
from bothends.stores.connection import Connection
from bothends.stores.django_connections import DjangoExecutor, dialect_of
from bothends.stores.schema import delete_messages
from bothends.stores.steps import run


class _DjangoMigrationExecutor(DjangoExecutor):
    """Adapts a Django connection for ``schema.apply``, with transactions implemented by ``atomic()``."""

    _block: Any = None

    def begin(self) -> None:
        block = transaction.atomic(self._wrapper.alias)
        block.__enter__()
        self._block = block

    def commit(self) -> None:
        block, self._block = self._block, None
        block.__exit__(None, None, None)

    def rollback(self) -> None:
        if self._block is not None:
            self._wrapper.needs_rollback = True
            self.commit()


def migrate(connection: Any, version: int | None = None) -> None:
    """Migrates the tables of bothends to ``version``, by default the newest, if ``connection`` has the service's alias."""
    if connection.alias == configured().alias:
        store = open_store(f"{dialect_of(connection)}://", project_service().schema)
        schema.apply(store, version, connection=cast("Connection", _DjangoMigrationExecutor(connection)))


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
