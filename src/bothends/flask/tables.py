"""Includes the bothends tables in ``db.create_all()`` and ``db.drop_all()``, and keeps Flask-Migrate from dropping them. They
have no models."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from flask import Flask, appcontext_pushed, current_app, has_app_context
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Connection, event, inspect

from bothends.base.config.urls import DATABASES
from bothends.integrations.alembic import include_name
from bothends.stores import open_store, schema
from bothends.stores.caller_transaction import SqlalchemyExecutor
from bothends.stores.sqlalchemy_engines import SqlalchemySchemaExecutor
from bothends.stores.steps import run

_SCHEMAS = "bothends.schemas"
"""The key of the installed services' schemas, in the application's ``extensions`` and in the metadata's ``info``."""


def manage_tables(app: Flask, db: SQLAlchemy, schema_name: str) -> None:
    if _SCHEMAS not in db.metadata.info:
        event.listen(db.metadata, "after_create", _create_missing_tables)
        event.listen(db.metadata, "after_drop", _empty_tables)
    app.extensions[_SCHEMAS] = db.metadata.info.setdefault(_SCHEMAS, set())
    app.extensions[_SCHEMAS].add(schema_name)
    # The application may set Flask-Migrate up after ``install``. Its commands run in an application context.
    appcontext_pushed.connect(_hide_tables_from_autogenerate, app)
    _hide_tables_from_autogenerate(app)


def _create_missing_tables(metadata: Any, connection: object, **_: object) -> None:
    """Like ``create_all`` itself, this never changes existing tables."""
    if not isinstance(connection, Connection) or connection.dialect.name not in DATABASES:
        return
    for name in sorted(metadata.info[_SCHEMAS]):
        run(schema.create_if_missing(open_store(f"{connection.dialect.name}://", name)), SqlalchemySchemaExecutor(connection))


def _empty_tables(metadata: Any, connection: object, **_: object) -> None:
    """Deletes all messages once a test has dropped the last of the application's tables, so that none reaches the next test.
    Outside tests, the same call may drop the tables of only one tenant."""
    if not (has_app_context() and current_app.testing):
        return
    if not isinstance(connection, Connection) or connection.dialect.name not in DATABASES or not metadata.tables:
        return
    inspector = inspect(connection)
    if not any(inspector.has_table(table.name, table.schema) for table in metadata.tables.values()):
        for name in sorted(metadata.info[_SCHEMAS]):
            admin = open_store(f"{connection.dialect.name}://", name).admin
            run(schema.delete_messages(admin), SqlalchemyExecutor(connection))


def _hide_tables_from_autogenerate(app: Flask, **_: object) -> None:
    if (migrate := app.extensions.get("migrate")) is not None:
        own_filter = migrate.configure_args.get("include_name")
        if getattr(own_filter, "func", None) is not _is_compared:
            migrate.configure_args["include_name"] = partial(_is_compared, app.extensions[_SCHEMAS], own_filter)


def _is_compared(
    schemas: set[str], own_filter: Callable[..., bool] | None, name: str | None, type_: str, parents: Mapping[str, str | None]
) -> bool:
    return include_name(name, type_, parents, schema=schemas) and (own_filter is None or own_filter(name, type_, parents))
