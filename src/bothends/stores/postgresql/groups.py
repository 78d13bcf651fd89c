"""The PostgreSQL-specific SQL for consumer groups."""

from __future__ import annotations

from typing import Any

from bothends.stores.groups import DIGESTS, RENEW, GroupRows
from bothends.stores.steps import Steps


class PostgresqlConsumerGroups(GroupRows):
    _server = "extract(epoch from pg_postmaster_start_time())::text"
    _impatience = "(select set_config('lock_timeout', '100ms', true)) is not null"  # leaves nothing in a pooler's session

    def _renew(self, **parameters: Any) -> Steps[list[tuple[Any, ...]]]:
        return (yield self._sql(f"with renewed as ({RENEW}) select * from renewed union all {DIGESTS}", **parameters)).rows
