"""Counts the database connections that a service's workers need, for ``doctor``."""

import math
from collections.abc import Iterator, Sequence

from bothends.admin.console import AdminDatabase
from bothends.core.connection_loans import (
    OTHER_CONNECTIONS,
    THREADS,
    WITH_OWN_ORM_CONNECTION,
    ConnectionLoanCountLimits,
    budget,
)
from bothends.core.display import amount
from bothends.core.risks import ConfigurationRisk
from bothends.service import Consumer
from bothends.stores.connection import is_pooled
from bothends.stores.consumers import WORKER_GONE_S, recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

_BACKGROUND_SESSIONS = 8
"""Most connections that a worker process keeps open besides those of its handlers."""
_BACKGROUND_TRANSACTIONS = 2
"""Connections of a pool in transaction mode that the short statements on those connections can share."""
_RELAY_SESSIONS = 5
_CONNECTION_LIMIT_FIXES = {
    "role": "raise the limit (`alter role ... connection limit N`)",
    "database": "raise the limit (`alter database ... connection limit N`)",
    "server": "raise max_connections, or use a pooler",
}


def connection_risks(
    database: AdminDatabase, consumers: Sequence[Consumer], setting: int | None
) -> Iterator[ConfigurationRisk]:
    """Yields a warning if the workers may need more connections than the database allows, or if they connect through a pooler.
    Assumes that each process runs all ``consumers``. ``setting`` is the ``connections`` setting."""
    if is_pooled(database.connection):
        yield _pool_size_risk(database, consumers, setting)
    elif consumers:
        yield from _limit_risks(database, consumers, setting)


def _pool_size_risk(database: AdminDatabase, consumers: Sequence[Consumer], setting: int | None) -> ConfigurationRisk:
    """Returns a warning with the pool size for both modes, since a client can see neither a pooler's mode nor its size."""
    limits = budget(setting, math.inf)
    loans = _handler_connections(consumers, limits)
    if loans < _handler_connections(consumers, limits._replace(shared=limits.shared + 1)):  # consumers can starve
        loans = int(min(limits.most, loans + len(consumers) - 1))
    handlers = loans * _connections_per_loan(consumers) + _task_connections(consumers)
    running = database.ask(_count_worker_processes(database.store.admin))
    workers = (
        f"{handlers + _BACKGROUND_TRANSACTIONS} connections in transaction mode or {handlers + _BACKGROUND_SESSIONS} in "
        f"session mode for each worker process ({running} now running, plus any that a deployment adds), "
    )
    return ConfigurationRisk(
        "warning",
        "pooler",
        "the URL leads to a connection pooler, whose pool size bothends cannot check; if the pool is too small, heartbeats and "
        "your application wait for it, and other workers repeat the handlers' work",
        f"give the pool {workers if consumers else ''}{_RELAY_SESSIONS} connections for each relay, and those that your "
        "application needs, then use `bothends doctor --ignore pooler`; docs/how-to/pooler.md has an example",
    )


def _limit_risks(database: AdminDatabase, consumers: Sequence[Consumer], setting: int | None) -> Iterator[ConfigurationRisk]:
    limit = database.ask(database.store.connection_limit())
    if math.isinf(limit.least):
        return
    processes = max(1, database.ask(_count_worker_processes(database.store.admin)))
    each = _connections_per_loan(consumers)
    wanted = _handler_connections(consumers, budget(setting, math.inf))
    of_tasks = _task_connections(consumers)
    others = OTHER_CONNECTIONS + of_tasks
    need = processes * (wanted * each + others)
    if need < limit.least:
        return
    limited_by = limit._fields[limit.index(limit.least)]
    gets = _handler_connections(consumers, budget(setting, limit.least, each))
    has_spare_capacity = processes == 1 and gets < wanted and gets * each + others <= limit.least
    max_setting = (math.ceil(limit.least / processes) - 1 - others) // each
    callbacks, lost = ("", "") if each == 1 else (", as many for on_commit callbacks,", ", and a refused callback is lost")
    callbacks += f" {of_tasks} for tasks without a transaction," if of_tasks else ""
    yield ConfigurationRisk(
        "warning",
        "connections",
        f"{amount(processes, 'worker process', 'worker processes')} may need {need} connections ({wanted} for handlers"
        f"{callbacks} and {OTHER_CONNECTIONS} others in each), and the {limited_by}'s limit is {limit.least:g}, so "
        + ("handlers get fewer connections" if has_spare_capacity else f"other clients can be refused{lost}"),
        _CONNECTION_LIMIT_FIXES[limited_by] + (f", or set `connections` to at most {max_setting}" if max_setting > 0 else ""),
    )


def _count_worker_processes(admin: AdminSteps) -> Steps[int]:
    """Returns the number of worker processes that run on this database now."""
    names: set[str] = set()
    for consumer in (yield from recorded(admin.table)):
        workers = yield from seen(admin, "worker", consumer.id)
        names.update(name for name, age_s in workers.items() if age_s <= WORKER_GONE_S)
    return len(names)


def _connections_per_loan(consumers: Sequence[Consumer]) -> int:
    return 1 if all(consumer.service.orm is None for consumer in consumers) else WITH_OWN_ORM_CONNECTION


def _task_connections(consumers: Sequence[Consumer]) -> int:
    """Returns the maximum number of connections that tasks without a transaction open at once. The connection budget does not
    limit them."""
    return sum(
        consumer.concurrency or THREADS
        for consumer in consumers
        if any(variant.effects for handler in consumer.handlers.values() for variant in handler.variants)
    )


def _handler_connections(consumers: Sequence[Consumer], limits: ConnectionLoanCountLimits) -> int:
    """Returns the maximum number of connections that handlers use at once, not counting the extra ones for consumers that would
    starve."""
    dedicated = shared = 0
    for consumer in consumers:
        effects = {handler.effects for handler in consumer.handlers.values()}
        has_dedicated = (consumer.concurrency or 1) > 1 and False in effects
        dedicated += (consumer.concurrency or 0) if has_dedicated else 0
        shared += (consumer.concurrency or THREADS) if not has_dedicated or True in effects else 0
    return int(min(limits.most, dedicated + min(limits.shared, shared)))
