"""Compares the connections that worker processes may need with those that the database allows."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from bothends.admin.console import Database
from bothends.core.lending import OTHER_CONNECTIONS, SHARED, THREADS, budget
from bothends.core.risks import Risk
from bothends.service import Consumer
from bothends.stores.connection import is_pooled
from bothends.stores.consumers import WORKER_GONE_S, recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

__all__ = ["risks"]

_FIXES = {
    "role": "raise it (`alter role ... connection limit N`)",
    "database": "raise it (`alter database ... connection limit N`)",
    "server": "raise max_connections, or use a pooler",
}


def risks(database: Database, consumers: Sequence[Consumer], setting: int | None) -> Iterator[Risk]:
    """Takes one process to run all ``consumers``. ``setting`` is ``connections``. The clients of a pooler are not limited."""
    if not consumers or is_pooled(database.connection):
        return
    limit = database.ask(database.store.connection_limit())
    if math.isinf(limit.least):
        return
    processes = max(1, database.ask(_processes(database.store.admin)))
    wanted = _wanted(consumers, setting)
    need = processes * (wanted + OTHER_CONNECTIONS)
    if need < limit.least:
        return
    whose = limit._fields[limit.index(limit.least)]
    gets = min(wanted, budget(setting, limit.least).most)
    room = math.ceil(limit.least / processes) - 1 - OTHER_CONNECTIONS
    yield Risk(
        "warning",
        "connections",
        f"{processes} worker {'process' if processes == 1 else 'processes'} may need {need} connections ({wanted} for handlers "
        f"and {OTHER_CONNECTIONS} others in each), and the {whose}'s limit is {limit.least:g}, so "
        + ("handlers get fewer" if gets < wanted and processes == 1 else "other clients can be refused"),
        _FIXES[whose] + (f", or set `connections` to at most {room}" if room > 0 else ""),
    )


def _processes(admin: AdminSteps) -> Steps[int]:
    """Returns the number of worker processes that run on this database now."""
    found: set[str] = set()
    for consumer in (yield from recorded(admin.table)):
        workers = yield from seen(admin, "worker", consumer.id)
        found.update(name for name, age_s in workers.items() if age_s <= WORKER_GONE_S)
    return len(found)


def _wanted(consumers: Sequence[Consumer], setting: int | None) -> int:
    """Returns the most connections that handlers use at once, without the extra ones for consumers that would starve."""
    own = shared = 0
    for consumer in consumers:
        effects = {handler.effects for handler in consumer.handlers.values()}
        has_own = (consumer.concurrency or 1) > 1 and False in effects
        own += (consumer.concurrency or 0) if has_own else 0
        shared += (consumer.concurrency or THREADS) if not has_own or True in effects else 0
    return own + min(SHARED, shared) if setting is None else min(setting, own + shared)
