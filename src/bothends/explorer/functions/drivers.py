"""Builds a SQLAlchemy engine on psycopg, to replace one whose driver the check cannot intercept."""

from __future__ import annotations

import inspect
from typing import Any


def with_psycopg(engine: Any) -> Any:
    """Returns a SQLAlchemy engine like ``engine`` that uses psycopg. It keeps the engine's JSON functions, and those of its
    ``connect_args`` that libpq knows."""
    from psycopg.pq import Conninfo
    from sqlalchemy import create_engine
    from sqlalchemy.pool import NullPool

    from bothends.explorer.databases.postgresql.snapshots import as_option

    dialect = engine.dialect
    creator = engine.pool._creator
    connect_args = inspect.getclosurevars(creator).nonlocals.get("cparams", {}) if inspect.isfunction(creator) else {}
    known = {option.keyword.decode() for option in Conninfo.get_defaults()}
    arguments = {name: value for name, value in connect_args.items() if name in known and isinstance(value, str | int)}
    if "database" in connect_args:
        arguments["dbname"] = connect_args["database"]
    if settings := connect_args.get("server_settings"):  # of asyncpg
        arguments["options"] = " ".join(as_option(f"{name}={value}") for name, value in settings.items())
    return create_engine(
        engine.url.set(drivername="postgresql+psycopg_async" if dialect.is_async else "postgresql+psycopg"),
        poolclass=NullPool,
        isolation_level=dialect._on_connect_isolation_level,
        _is_async=dialect.is_async,
        connect_args=arguments,
        json_serializer=dialect._json_serializer,
        json_deserializer=dialect._json_deserializer,
    )
