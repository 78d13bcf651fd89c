"""Alembic: keeps ``alembic revision --autogenerate`` away from the tables of bothends, which would be dropped otherwise."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from bothends.stores.shape import is_own_table

__all__ = ["include_name"]

_PREFIX = "bothends_"
"""Of the tables on SQLite, which has no schemas."""
_BROKER_SCHEMA = "bothends_broker"


def include_name(
    name: str | None, type_: str, parent_names: Mapping[str, str | None], *, schema: str | Collection[str] = "bothends"
) -> bool:
    """Returns False for the schemas and tables of bothends, so that Alembic does not compare them with your models.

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
    # Alembic gives the default schema no name, and the application's tables may be in it too.
    return not (parent_names.get("schema_name") is None and is_own_table(table) and _default_schema() in schemas)


def _default_schema() -> str | None:
    from alembic import context

    try:
        return context.get_context().dialect.default_schema_name
    except NameError:  # called without an env.py
        return None
