"""Alembic: keeps ``alembic revision --autogenerate`` away from the tables of bothends, which would be dropped otherwise."""

from collections.abc import Collection, Mapping

from bothends.stores.schema_detection import is_own_table

__all__ = ["include_name"]

_PREFIX = "bothends_"
"""The prefix of the bothends tables on SQLite, which has no schemas."""
_BROKER_SCHEMA = "bothends_broker"
_LOG_TABLES = {"meta", "owners", "partitions", "records", "topics"}
_LOG_TOPIC_COLUMNS = {"id", "name", "partitions", "log"}
"""The columns that distinguish the embedded broker's ``topics`` table from an application's table of that name. The embedded
broker shares the database's file if it was created first."""


def include_name(
    name: str | None, type_: str, parent_names: Mapping[str, str | None], *, schema: str | Collection[str] = "bothends"
) -> bool:
    """Returns False for the schemas and tables that belong to bothends, so that Alembic does not compare them with your models.

    Alembic calls it with each ``name``, its ``type_`` (such as ``table``) and the ``parent_names`` around it. In
    ``env.py``: ``context.configure(..., include_name=include_name)``. If your services have another ``schema``, or several,
    pass ``functools.partial(include_name, schema=["shop_events", "billing_events"])``.
    """
    schemas = {schema} if isinstance(schema, str) else set(schema)
    if (name if type_ == "schema" else parent_names.get("schema_name")) in {*schemas, _BROKER_SCHEMA}:
        return False
    table = (name if type_ == "table" else parent_names.get("table_name")) or ""
    if table.startswith(_PREFIX):
        return False
    is_suspect = parent_names.get("schema_name") is None and (is_own_table(table) or table in _LOG_TABLES)
    return not (is_suspect and _is_ours_in_default_schema(table, schemas))


def _is_ours_in_default_schema(table: str, schemas: Collection[str]) -> bool:
    """Returns whether ``table`` in the default schema belongs to bothends. Alembic passes no name for the default schema, which
    also holds the application's tables, so this inspects the database through Alembic's connection."""
    from alembic import context
    from sqlalchemy import inspect

    try:
        connection = context.get_bind()
    except NameError:  # called without an env.py
        return False
    inspector = inspect(connection)
    if inspector.default_schema_name in schemas:
        return is_own_table(table)
    columns = {column["name"] for column in inspector.get_columns("topics")} if inspector.has_table("topics") else set()
    return table in _LOG_TABLES and columns == _LOG_TOPIC_COLUMNS
