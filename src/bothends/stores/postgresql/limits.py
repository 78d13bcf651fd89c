"""Keeps the transaction that takes rate limit slots short on PostgreSQL, since all workers wait for its locks."""

from __future__ import annotations

from collections.abc import Collection

from bothends.stores.limits.counter_rows import RateLimitCounters, RateLimitSteps
from bothends.stores.steps import Sql, Steps

# If a worker freezes in this transaction, the server ends it after five seconds and frees the locks. The commit does not wait
# for the disk: a server crash may lose the last slots, but they will have expired by the time it is back.
_SHORT_TRANSACTION_SETTINGS = Sql(
    "select set_config('idle_in_transaction_session_timeout', '5s', true), set_config('lock_timeout', '10s', true), "
    "set_config('synchronous_commit', 'off', true)"
)


class PostgresqlRateLimits(RateLimitSteps):
    def lock_counters(self, counters: Collection[str]) -> Steps[RateLimitCounters]:
        yield _SHORT_TRANSACTION_SETTINGS
        return (yield from super().lock_counters(counters))
