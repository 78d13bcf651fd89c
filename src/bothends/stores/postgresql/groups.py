"""Keeps consumer groups in PostgreSQL, whose standby may take over with older rows."""

from __future__ import annotations

from bothends.stores.groups import GroupRows
from bothends.stores.postgresql.identity import identity
from bothends.stores.steps import Steps

__all__ = ["PostgresqlGroups"]


class PostgresqlGroups(GroupRows):
    def identity(self) -> Steps[str]:
        return (yield from identity()).text
