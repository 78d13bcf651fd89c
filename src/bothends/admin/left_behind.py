"""Finds what a consumer leaves behind when it is removed from the code.

Dead letters and parked messages might go unreported if their consumer belongs to no service of this application, and has no
live worker. Pending work, such as scheduled events and open sagas, would never be handled.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Literal

from bothends.admin import causes
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.core import consequences
from bothends.core.display import amount
from bothends.core.message_names import TASK_TYPE
from bothends.service import Consumer
from bothends.stores.consumers import StoredConsumer, functions_of
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_counts
from bothends.stores.operations.consumer_counts import count_waiting
from bothends.stores.operations.consumer_rows import FutureWorkCountKey, find_owed
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

_Successor = Literal["declared", "started"]
_SIDE_BY_SIDE_S = 86_400.0
"""If two consumers have run side by side for more seconds than this, neither is taken for the renamed successor of the
other."""
OwedByDatabase = Mapping[AdminDatabase, Mapping[FutureWorkCountKey, int]]
REMEDY = (
    "declare the consumer or task queue again until that work is done, or cancel the work; `bothends scheduled list` and "
    "`bothends sagas list` show the pending work"
)


def left_behind(
    admin: AdminSteps, others: Sequence[StoredConsumer], declared: Mapping[Consumer, StoredConsumer | None]
) -> Steps[tuple[list[HealthProblem], list[HealthProblem]]]:
    """Returns findings and warnings about those consumers in ``others`` that have messages left but no live worker. A consumer
    that looks like a ``declared`` one under another service or group prefix gives a finding. The rest may belong to another
    application, and give warnings."""
    findings = list[HealthProblem]()
    warnings = list[HealthProblem]()
    by_id = {record.id: record for record in others}
    if not others:
        return findings, warnings
    for number, owner, age_s, started_s in (yield from consumer_counts.idle(admin, by_id)):
        row = by_id[number]
        letters = yield from causes.of_consumer(admin, number)
        dead = letters["dead"] - letters["dead_on_hold"]
        parked = (yield from consumer_counts.parked(admin, number, COUNT_MAX)) or (yield from count_waiting(admin, number))
        if dead or parked:
            successor = yield from _successor(admin, row, declared, started_s, age_s)
            (warnings if successor is None else findings).append(
                HealthProblem(
                    "left_behind",
                    f"the consumer has {amount(dead, 'dead letter')} and {amount(parked, 'parked message')}, but no live "
                    "worker, and this application does not declare it",
                    f"`bothends dead list --consumer {row.name}` shows the dead letters. If the consumer belongs to another "
                    f"application, start that application. {_remedy(row, successor)}",
                    round(age_s, 1),
                    where=row.name,
                    owner=owner,
                )
            )
    return findings, warnings


def is_replaced(admin: AdminSteps, row: StoredConsumer, declared: Mapping[Consumer, StoredConsumer | None]) -> Steps[bool]:
    """Returns whether ``row`` has no live worker, and a ``declared`` consumer has started in its place."""
    for _, _, age_s, started_s in (yield from consumer_counts.idle(admin, [row.id])):
        return (yield from _successor(admin, row, declared, started_s, age_s)) == "started"
    return False


def _successor(
    admin: AdminSteps, row: StoredConsumer, declared: Mapping[Consumer, StoredConsumer | None], started_s: float, seen_s: float
) -> Steps[_Successor | None]:
    """Looks for a consumer that may have replaced ``row``, and returns whether it is only "declared" or has "started". Returns
    None if there is none. ``started_s`` and ``seen_s`` are the seconds since ``row`` first started and last had a worker."""
    namesakes = [record for consumer, record in declared.items() if _is_namesake(row, consumer)]
    for record in sorted(namesakes, key=bool):
        if record is None:
            return "declared"
        record_started_s = yield from consumer_counts.started_age_s(admin, record.id)
        if min(started_s, record_started_s) - seen_s <= _SIDE_BY_SIDE_S:
            return "started"
    return None


def _remedy(row: StoredConsumer, successor: _Successor | None) -> str:
    if successor is None:
        return "If its service was removed, run a release that declares the consumer until its messages are handled"
    renamed = "If its service or group_prefix was renamed"
    if successor == "declared":
        return (
            f"{renamed}, give its successor aliases=[{row.name!r}] before the successor's first start: the successor then "
            "takes over these messages"
        )
    return (
        f"{renamed}, process these messages manually, and then remove them with `bothends consumers forget {row.name} "
        "--unhandled`. A release that declares the old consumer would also handle the messages that its successor has "
        f"handled, so they would take effect twice. {consequences.FORGET}"
    )


def _is_namesake(row: StoredConsumer, consumer: Consumer) -> bool:
    same_input = not set(row.topics).isdisjoint(consumer.topics) if row.topics else not consumer.topics
    return same_input and row.name.endswith(f"{row.service}.{consumer.short_name}")


def read_all(databases: Sequence[AdminDatabase]) -> OwedByDatabase:
    return {database: database.ask(find_owed(database.store.admin, whole=True)) for database in databases}


def describe_owed(owed: Mapping[FutureWorkCountKey, int]) -> str:
    parts = [
        amount(count, work.kind) + (f" for {work.type} in {work.topic}" if work.topic else "") for work, count in owed.items()
    ]
    return ", ".join(parts[:5]) + (", and more" if len(parts) > 5 else "")


def left_by(
    console: AdminSession, database: AdminDatabase, row: StoredConsumer, owed: OwedByDatabase
) -> Counter[FutureWorkCountKey]:
    """Counts the pending work of a consumer that was removed from the code: its own work items, and events that only it would
    handle."""
    types = database.ask(functions_of(database.store.admin, row.id))  # Empty if an early release has run the consumer.
    own_work = Counter({work: count for work, count in owed[database].items() if work.consumer == row.id})
    events = _without_handler(console, owed).items()
    own_events = {work: count for work, count in events if work.topic in row.topics and (work.type in types or not types)}
    return own_work + Counter(own_events)


def stranded(console: AdminSession, gone: Collection[str], owed: OwedByDatabase) -> list[HealthProblem]:
    """Finds the pending work of the removed consumers ``gone``, and calls for a task queue that is not declared. Other events
    without a handler are not reported, since another application may read their topic."""
    rows = [(database, row) for database in owed for row, _, _ in console.owned(database) if row.name in gone]
    left = {row.name: left_by(console, database, row, owed) for database, row in rows}
    queues = {consumer.service.name for consumer in console.app.declared() if consumer.fed_by_service}
    for item, count in _without_handler(console, owed).items():
        is_queued_task = item.type == TASK_TYPE and item.topic.partition(".")[0] in queues
        if is_queued_task and not any(item in counts for counts in left.values()):
            left.setdefault(item.topic, Counter())[item] = count
    return [
        HealthProblem(
            "work_stranded",
            f"this consumer or task queue is not declared, but still has pending work: at least {describe_owed(work)}",
            REMEDY,
            where=name,
        )
        for name, work in left.items()
        if work
    ]


def _without_handler(console: AdminSession, owed: OwedByDatabase) -> Counter[FutureWorkCountKey]:
    handled = {
        (topic, type)
        for consumer in console.app.declared()
        for topic in (*consumer.topics, *consumer.bands)
        for type in consumer.handlers
    }
    every = sum(map(Counter, owed.values()), Counter[FutureWorkCountKey]())
    return Counter({work: count for work, count in every.items() if work.topic and (work.topic, work.type) not in handled})
