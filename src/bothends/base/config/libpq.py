"""Rewrites the parameters that other drivers have in a PostgreSQL URL, so that an application and bothends can share one."""

from __future__ import annotations

_RENAMED = {"ssl": "sslmode", "timeout": "connect_timeout", "database": "dbname"}
_OF_THE_CLIENT = frozenset(
    {
        "prepared_statement_cache_size",
        "statement_cache_size",
        "max_cached_statement_lifetime",
        "max_cacheable_statement_size",
        "command_timeout",
        "async_fallback",
        "prepare_threshold",
        "pgbouncer",
        "connection_limit",
        "pool_timeout",
    }
)
"""Parameters of asyncpg, SQLAlchemy, psycopg and Prisma that only tune the application's own client."""
_SSL_MODES = {"true": "require", "false": "disable", "verify_ca": "verify-ca", "verify_full": "verify-full"}


def for_libpq(query: str) -> str:
    """Returns the query of a URL with libpq's names, and without the parameters that mean nothing to other connections. Leaves
    a parameter as it is if it is unknown, or if libpq's name for it is given too."""
    pairs = [pair.partition("=") for pair in query.split("&")]
    names = {name for name, _, _ in pairs}
    kept = []
    for name, equals, value in pairs:
        if name in _RENAMED and _RENAMED[name] not in names:
            kept.append(f"{_RENAMED[name]}={_SSL_MODES.get(value.lower(), value) if name == 'ssl' else value}")
        elif name not in _OF_THE_CLIENT:
            kept.append(name + equals + value)
    return "&".join(kept)
