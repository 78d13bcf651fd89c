"""Lists the table ``consumers``, changes it for operators, and counts what belongs to a consumer. That includes the work that
is still to come and is in no topic yet: delayed events, timers, what sagas may send, and job runs."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Literal, NamedTuple

from bothends.core.message_names import TASK_TYPE
from bothends.errors import ConfigError
from bothends.stores.consumers import CONSUMERS_MAX, recorded
from bothends.stores.dialect import COUNT, AdminSteps
from bothends.stores.meta import DATABASE_ID
from bothends.stores.operations.consumer_counts import first_parked
from bothends.stores.operations.queries import counted
from bothends.stores.sagas.instance import SagaInstanceState
from bothends.stores.sagas.instance_rows import COLUMNS, row_of
from bothends.stores.sagas.operations import count_open, find_consumers
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN

SAMPLE = 400
"""Rows of each table, and instances of each saga, that a partial search reads. It is also the size of a page of instances."""
_NOT_CANCELLED = (
    f"coalesce(case when type = '{TASK_TYPE}' then (select state from {{s}}.tasks t where t.id = e.id and t.source = e.source) "
    "end, '') <> 'cancelled'"
)


class ListedConsumer(NamedTuple):
    """One consumer, as shown in the operators' list of consumers."""

    consumer: str
    group: str
    service: str
    owner: str
    topics: str
    """The topics that the consumer reads, as a JSON array."""
    start: str
    started_at: str
    paused: bool
    processed: int


def every(admin: AdminSteps) -> Steps[list[ListedConsumer]]:
    """Returns the consumers that have run on this database, by name."""
    result = yield admin.sql(
        "select name, group_name, service, owner, topics, start_at, {at:started_at}, paused, processed from {s}.consumers "
        f"order by name limit {CONSUMERS_MAX}"
    )
    return [consumer._replace(paused=bool(consumer.paused)) for consumer in map(ListedConsumer._make, result.rows)]


def set_paused(admin: AdminSteps, consumer: int, paused: bool) -> Steps[bool]:
    """Pauses or resumes a consumer. Returns False if it was in that state already. Runs in the caller's transaction."""
    query = "update {s}.consumers set paused = :paused where id = :id and paused <> :paused"
    done = yield admin.sql(query, id=consumer, paused=paused)
    return done.count == 1


def change_identity(admin: AdminSteps, identity: str) -> Steps[None]:
    """Gives the database a new identity, which marks it as a copy: all its consumers then count as having last run in another
    database. Runs in the caller's transaction."""
    query = f"insert into {{s}}.meta (name, value) values ('{DATABASE_ID}', :id)"
    yield from admin.upsert(query, unique="name", update="value = excluded.value", returning=COUNT, id=identity)
    # A consumer that was migrated from the first release, and has not run since, has no database recorded yet.
    yield admin.sql("update {s}.consumers set database = 'original' where database = '' and topics <> '[]'")


def count_rows_by_kind(admin: AdminSteps, consumer: int) -> Steps[dict[str, int]]:
    """Counts a consumer's rows by kind, up to ``COUNT_MAX``: ``inbox``, ``effects``, ``parked``, and ``dead`` for open dead
    letters. ``missing`` and ``sagas`` are included only if events are missing, or saga instances are open."""
    counts = {}
    for kind, rows in (
        ("inbox", "inbox where"),
        ("effects", "effects where"),
        ("parked", "parked where"),
        ("dead", "dead_letters where state = 'open' and"),
    ):
        counts[kind] = yield from counted(admin, f"{{s}}.{rows} consumer = :consumer", consumer=consumer)
    if instances := (yield from count_open(admin, consumer)):
        counts["sagas"] = instances
    query = "select cast(sum(count) as {type:bigint}) from {s}.manifests where consumer = :consumer and missing = true"
    lost = yield admin.sql(query, consumer=consumer)
    return counts | ({"missing": lost.rows[0][0]} if lost.rows[0][0] else {})


def has_versions(admin: AdminSteps, consumer: int) -> Steps[bool]:
    """Returns whether the consumer has recorded the version of any entity, for ``sequence=``."""
    return bool((yield admin.sql("select 1 from {s}.sequences where consumer = :id limit 1", id=consumer)).rows)


def mark_forgotten(admin: AdminSteps, consumer: int) -> Steps[None]:
    """Marks a consumer as removed, by clearing its names and its service. The purge then deletes its rows. Runs in the caller's
    transaction."""
    query = "update {s}.consumers set service = '', name = :mark, group_name = :mark, former = '[]' where id = :id"
    yield admin.sql(query, id=consumer, mark=f"forgotten:{consumer}")


class FutureWorkCountKey(NamedTuple):
    """A kind of future work that is in no topic yet, such as a timer or a saga step. It is meant for the readers of ``topic``,
    or for one ``consumer``."""

    kind: Literal["delayed event", "timer", "saga step", "undo", "open instance", "open run"]
    topic: str = ""
    type: str = ""
    version: int = 0
    consumer: int | None = None


def find_owed(admin: AdminSteps, *, whole: bool) -> Steps[dict[FutureWorkCountKey, int]]:
    """Counts, by kind, the future work that is in no topic yet. No index has the topic, so a ``whole`` search reads every row.
    Otherwise it reads only the events that are due first, and the first saga instances by key. Runs outside a transaction.

    The outbox is read before ``delayed``, so an event that a relay moves meanwhile may be counted twice, but is not missed.
    """
    counts = Counter[FutureWorkCountKey]()
    for kind, table, order, condition in (
        ("delayed event", admin.unread_events(), "", f"{NOT_WITHDRAWN} and {_NOT_CANCELLED}"),
        ("delayed event", "{s}.delayed", "order by deliver_at", f"{NOT_WITHDRAWN} and {_NOT_CANCELLED}"),
        ("timer", "{s}.timers", "order by due_at", "true"),
    ):
        rows = table if whole else f"(select * from {table} o {order} limit {SAMPLE})"
        query = f"select count(*), topic, type, version from {rows} e where {condition} group by topic, type, version"
        groups = yield admin.sql(query, scan_max=2**62 if whole else SAMPLE)
        counts.update({FutureWorkCountKey._make((kind, *names, None)): count for count, *names in groups.rows})
    sagas = yield from find_consumers(admin)
    for row in (yield from recorded(admin.table)):
        if row.service and row.id in sagas:
            counts.update((yield from _of_saga(admin, row.id, whole=whole)))
        elif row.service and not (row.topics or row.loop) and (yield from first_parked(admin, row.id)):
            counts[FutureWorkCountKey("open run", consumer=row.id)] += 1
    return dict(counts)


def _of_saga(admin: AdminSteps, consumer: int, *, whole: bool) -> Steps[Counter[FutureWorkCountKey]]:
    counts = Counter[FutureWorkCountKey]()
    after = b""
    while True:
        page = yield admin.sql(
            f"select {COLUMNS} from {{s}}.sagas where consumer = :consumer and closed is null and key > :after "
            f"order by key limit (select {SAMPLE})",
            consumer=consumer,
            after=after,
        )
        for values in page.rows:
            counts[FutureWorkCountKey("open instance", consumer=consumer)] += 1
            with suppress(ConfigError):  # an unreadable instance must not hide the others; `sagas list` reports it
                counts.update(_of_instance(row_of(values).record.instance))
        if not whole or len(page.rows) < SAMPLE:
            return counts
        after = bytes(page.rows[-1][1])


def _of_instance(instance: SagaInstanceState) -> Iterator[FutureWorkCountKey]:
    """Yields the commands that a saga instance may still send: unfinished steps, and undo commands. A finished instance cannot
    abort, so it only undoes the steps that it has given up."""
    for step in instance.steps:
        if step.status in ("open", "failed"):
            yield FutureWorkCountKey("saga step", step.command.topic, step.command.type, step.command.version)
        if step.undo and step.status not in ("refused", "undone") and (step.is_given_up or instance.stage != "finished"):
            yield FutureWorkCountKey("undo", step.undo.topic, step.undo.type, step.undo.version)
