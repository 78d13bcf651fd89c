"""Makes an engine of SQLAlchemy with psycopg, in place of one whose driver the check cannot watch."""

from __future__ import annotations

import inspect
from typing import Any

__all__ = ["with_psycopg"]


def with_psycopg(engine: Any) -> Any:
    """Keeps the engine's JSON functions, and those of its ``connect_args`` that libpq knows."""
    from psycopg.pq import Conninfo
    from sqlalchemy import create_engine
    from sqlalchemy.pool import NullPool

    from bothends.explorer.databases.postgresql.snapshots import as_option

    dialect = engine.dialect
    creator = engine.pool._creator
    given = inspect.getclosurevars(creator).nonlocals.get("cparams", {}) if inspect.isfunction(creator) else {}
    known = {option.keyword.decode() for option in Conninfo.get_defaults()}
    arguments = {name: value for name, value in given.items() if name in known and isinstance(value, str | int)}
    if "database" in given:
        arguments["dbname"] = given["database"]
    if settings := given.get("server_settings"):  # of asyncpg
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
