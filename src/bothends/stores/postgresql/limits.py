"""Makes the transaction that takes the slots of limits brief on PostgreSQL, since all workers wait for its locks."""

from __future__ import annotations

from collections.abc import Collection

from bothends.stores.common.limits import LimitSteps, Slots
from bothends.stores.steps import Sql, Steps

__all__ = ["PostgresqlLimits"]

# A frozen worker loses the locks after seconds. A crash of the server may lose the last slots, and takes longer than they last.
_BRIEFLY = Sql(
    "select set_config('idle_in_transaction_session_timeout', '5s', true), set_config('lock_timeout', '10s', true), "
    "set_config('synchronous_commit', 'off', true)"
)


class PostgresqlLimits(LimitSteps):
    def lock_counters(self, counters: Collection[str]) -> Steps[Slots]:
        yield _BRIEFLY
        return (yield from super().lock_counters(counters))
