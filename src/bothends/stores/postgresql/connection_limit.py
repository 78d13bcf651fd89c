"""Reads PostgreSQL's limits on connections. Needs no special privileges."""

from __future__ import annotations

import math

from bothends.stores.connection_limit import ConnectionLimit
from bothends.stores.steps import Sql, Steps

# A superuser is bound by max_connections alone. reserved_connections exists from version 16 on.
_LIMITS = Sql("""
    select case when r.rolsuper then -1 else r.rolconnlimit end, case when r.rolsuper then -1 else d.datconnlimit end,
           current_setting('max_connections')::int - case when r.rolsuper then 0 else
               current_setting('superuser_reserved_connections')::int
               + coalesce(current_setting('reserved_connections', true)::int, 0) end
    from pg_roles r, pg_database d where r.rolname = session_user and d.datname = current_database()""")


def connection_limit() -> Steps[ConnectionLimit]:
    result = yield _LIMITS
    return ConnectionLimit(*(math.inf if most < 0 else most for row in result.rows for most in row))
