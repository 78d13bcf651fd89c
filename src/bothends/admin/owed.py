"""Finds pending work, such as scheduled events and open sagas, that would never be handled because its consumer was removed
from the code."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.health import HealthFinding
from bothends.core.display import amount
from bothends.core.message_names import TASK_TYPE
from bothends.stores.consumers import StoredConsumer, functions_of
from bothends.stores.operations.consumer_rows import FutureWorkKind, find_owed

OwedByDatabase = Mapping[AdminDatabase, Mapping[FutureWorkKind, int]]
REMEDY = (
    "declare the consumer or task queue again until that work is done, or cancel the work; `bothends scheduled list` and "
    "`bothends sagas list` show it"
)


def read_all(databases: Sequence[AdminDatabase]) -> OwedByDatabase:
    return {database: database.ask(find_owed(database.store.admin, whole=True)) for database in databases}


def describe_owed(owed: Mapping[FutureWorkKind, int]) -> str:
    parts = [
        amount(count, work.kind) + (f" for {work.type} in {work.topic}" if work.topic else "") for work, count in owed.items()
    ]
    return ", ".join(parts[:5]) + (", and more" if len(parts) > 5 else "")


def left_by(
    console: AdminSession, database: AdminDatabase, row: StoredConsumer, owed: OwedByDatabase
) -> Counter[FutureWorkKind]:
    """Counts the pending work of a consumer that was removed from the code: its own work items, and events that only it would
    handle."""
    types = database.ask(functions_of(database.store.admin, row.id))  # Empty if an early release has run the consumer.
    own_work = Counter({work: count for work, count in owed[database].items() if work.consumer == row.id})
    events = _without_handler(console, owed).items()
    return own_work + Counter(
        {work: count for work, count in events if work.topic in row.topics and (work.type in types or not types)}
    )


def stranded(console: AdminSession, gone: Collection[str], owed: OwedByDatabase) -> list[HealthFinding]:
    """Finds the pending work of the removed consumers ``gone``, and calls for a task queue that is not declared. Other events
    without a handler are not reported, since another application may read their topic."""
    rows = [(database, row) for database in owed for row, _, _ in console.owned(database) if row.name in gone]
    left = {row.name: left_by(console, database, row, owed) for database, row in rows}
    queues = {consumer.service.name for consumer in console.app.declared() if consumer.fed_by_service}
    for item, count in _without_handler(console, owed).items():
        if (
            item.type == TASK_TYPE
            and item.topic.partition(".")[0] in queues
            and not any(item in counts for counts in left.values())
        ):
            left.setdefault(item.topic, Counter())[item] = count
    return [
        HealthFinding(name, f"it is not declared, but is still owed at least {describe_owed(work)}", REMEDY, "work_stranded")
        for name, work in left.items()
        if work
    ]


def _without_handler(console: AdminSession, owed: OwedByDatabase) -> Counter[FutureWorkKind]:
    handled = {
        (topic, type)
        for consumer in console.app.declared()
        for topic in (*consumer.topics, *consumer.bands)
        for type in consumer.handlers
    }
    every = sum(map(Counter, owed.values()), Counter[FutureWorkKind]())
    return Counter({work: count for work, count in every.items() if work.topic and (work.topic, work.type) not in handled})
