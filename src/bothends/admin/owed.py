"""Decides which of the work that is still owed would never be handled, because its consumer has left the code."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from bothends.admin.console import Console, Database
from bothends.admin.health import HealthFinding
from bothends.core.display import amount
from bothends.core.message_names import TASK_TYPE
from bothends.stores.consumers import Recorded, functions_of
from bothends.stores.operations.owed import Owed, find_owed

__all__ = ["REMEDY", "describe_owed", "left_by", "read_all", "stranded"]

OwedByDatabase = Mapping[Database, Mapping[Owed, int]]
REMEDY = (
    "declare the consumer or task queue again until that work is done, or cancel the work; `bothends scheduled list` and "
    "`bothends sagas list` show it"
)


def read_all(databases: Sequence[Database]) -> OwedByDatabase:
    return {one: one.ask(find_owed(one.store.admin, whole=True)) for one in databases}


def describe_owed(owed: Mapping[Owed, int]) -> str:
    parts = [amount(count, one.kind) + (f" for {one.type} in {one.topic}" if one.topic else "") for one, count in owed.items()]
    return ", ".join(parts[:5]) + (", and more" if len(parts) > 5 else "")


def left_by(console: Console, database: Database, row: Recorded, owed: OwedByDatabase) -> Counter[Owed]:
    """Returns what is owed to a consumer that has left the code: its own work, and events that only it would handle."""
    types = database.ask(functions_of(database.store.admin, row.id))  # empty if an early release has run it
    own = Counter({one: count for one, count in owed[database].items() if one.consumer == row.id})
    events = _without_handler(console, owed).items()
    return own + Counter({one: count for one, count in events if one.topic in row.topics and (one.type in types or not types)})


def stranded(console: Console, gone: Collection[str], owed: OwedByDatabase) -> list[HealthFinding]:
    """Finds what is owed to the consumers ``gone``, and calls for a task queue that is not declared. Other events without
    a handler are no finding, since another application may read their topic."""
    rows = [(database, row) for database in owed for row, _, _ in console.owned(database) if row.name in gone]
    left = {row.name: left_by(console, database, row, owed) for database, row in rows}
    queues = {one.service.name for one in console.app.declared() if one.fed_by_service}
    for one, count in _without_handler(console, owed).items():
        if one.type == TASK_TYPE and one.topic.partition(".")[0] in queues and not any(one in some for some in left.values()):
            left.setdefault(one.topic, Counter())[one] = count
    return [
        HealthFinding(name, f"it is not declared, but is still owed at least {describe_owed(work)}", REMEDY, "work_stranded")
        for name, work in left.items()
        if work
    ]


def _without_handler(console: Console, owed: OwedByDatabase) -> Counter[Owed]:
    handled = {(topic, type) for one in console.app.declared() for topic in (*one.topics, *one.bands) for type in one.handlers}
    every = sum(map(Counter, owed.values()), Counter[Owed]())
    return Counter({one: count for one, count in every.items() if one.topic and (one.topic, one.type) not in handled})
