"""Compares the connections that worker processes may need with those that the database allows."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from bothends.admin.console import AdminDatabase
from bothends.core.connection_loans import OTHER_CONNECTIONS, THREADS, WITH_OWN_ORM_CONNECTION, ConnectionBudget, budget
from bothends.core.risks import ConfigurationRisk
from bothends.service import Consumer
from bothends.stores.connection import is_pooled
from bothends.stores.consumers import WORKER_GONE_S, recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

_FIXES = {
    "role": "raise it (`alter role ... connection limit N`)",
    "database": "raise it (`alter database ... connection limit N`)",
    "server": "raise max_connections, or use a pooler",
}


def risks(database: AdminDatabase, consumers: Sequence[Consumer], setting: int | None) -> Iterator[ConfigurationRisk]:
    """Yields a warning if the workers may need more connections than the database allows. Assumes that each process runs all
    ``consumers``. ``setting`` is the ``connections`` setting. Yields nothing behind a connection pooler."""
    if not consumers or is_pooled(database.connection):
        return
    limit = database.ask(database.store.connection_limit())
    if math.isinf(limit.least):
        return
    processes = max(1, database.ask(_processes(database.store.admin)))
    each = 1 if all(consumer.service.orm is None for consumer in consumers) else WITH_OWN_ORM_CONNECTION
    wanted = _at_once(consumers, budget(setting, math.inf))
    of_tasks = _task_connections(consumers)
    others = OTHER_CONNECTIONS + of_tasks
    need = processes * (wanted * each + others)
    if need < limit.least:
        return
    limited_by = limit._fields[limit.index(limit.least)]
    gets = _at_once(consumers, budget(setting, limit.least, each))
    has_spare_capacity = processes == 1 and gets < wanted and gets * each + others <= limit.least
    max_setting = (math.ceil(limit.least / processes) - 1 - others) // each
    callbacks, lost = ("", "") if each == 1 else (", as many for on_commit callbacks,", ", and a refused callback is lost")
    callbacks += f" {of_tasks} for tasks without a transaction," if of_tasks else ""
    yield ConfigurationRisk(
        "warning",
        "connections",
        f"{processes} worker {'process' if processes == 1 else 'processes'} may need {need} connections ({wanted} for handlers"
        f"{callbacks} and {OTHER_CONNECTIONS} others in each), and the {limited_by}'s limit is {limit.least:g}, so "
        + ("handlers get fewer" if has_spare_capacity else f"other clients can be refused{lost}"),
        _FIXES[limited_by] + (f", or set `connections` to at most {max_setting}" if max_setting > 0 else ""),
    )


def _processes(admin: AdminSteps) -> Steps[int]:
    """Returns the number of worker processes that run on this database now."""
    names: set[str] = set()
    for consumer in (yield from recorded(admin.table)):
        workers = yield from seen(admin, "worker", consumer.id)
        names.update(name for name, age_s in workers.items() if age_s <= WORKER_GONE_S)
    return len(names)


def _task_connections(consumers: Sequence[Consumer]) -> int:
    """Returns the maximum number of connections that tasks without a transaction open at once. The connection budget does not
    limit them."""
    return sum(
        consumer.concurrency or THREADS
        for consumer in consumers
        if any(variant.effects for handler in consumer.handlers.values() for variant in handler.variants)
    )


def _at_once(consumers: Sequence[Consumer], limits: ConnectionBudget) -> int:
    """Returns the maximum number of connections that handlers use at once, not counting the extra ones for consumers that would
    starve."""
    dedicated = shared = 0
    for consumer in consumers:
        effects = {handler.effects for handler in consumer.handlers.values()}
        has_dedicated = (consumer.concurrency or 1) > 1 and False in effects
        dedicated += (consumer.concurrency or 0) if has_dedicated else 0
        shared += (consumer.concurrency or THREADS) if not has_dedicated or True in effects else 0
    return int(min(limits.most, dedicated + min(limits.shared, shared)))
