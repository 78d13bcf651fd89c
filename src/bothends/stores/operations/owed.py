"""Finds the work that is still to come and is in no topic yet: delayed events, timers, what sagas may send, and job runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Literal, NamedTuple

from bothends.core.message_names import TASK_TYPE
from bothends.errors import ConfigError
from bothends.stores.consumers import recorded
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.consumer_counts import first_parked
from bothends.stores.sagas.instance import SagaInstanceState
from bothends.stores.sagas.instance_rows import COLUMNS, row_of
from bothends.stores.sagas.operations import find_consumers
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN

SAMPLE = 400
"""Rows of each table, and instances of each saga, that a partial search reads. It is also the size of a page of instances."""
_NOT_CANCELLED = (
    f"coalesce(case when type = '{TASK_TYPE}' then (select state from {{s}}.tasks t where t.id = e.id and t.source = e.source) "
    "end, '') <> 'cancelled'"
)


class FutureWorkKind(NamedTuple):
    """A kind of future work that is in no topic yet, such as a timer or a saga step. It is meant for the readers of ``topic``,
    or for one ``consumer``."""

    kind: Literal["delayed event", "timer", "saga step", "undo", "open instance", "open run"]
    topic: str = ""
    type: str = ""
    version: int = 0
    consumer: int | None = None


def find_owed(admin: AdminSteps, *, whole: bool) -> Steps[dict[FutureWorkKind, int]]:
    """Counts, by kind, the future work that is in no topic yet. No index has the topic, so a ``whole`` search reads every row.
    Otherwise it reads only the events that are due first, and the first saga instances by key. Runs outside a transaction.

    The outbox is read before ``delayed``, so an event that a relay moves meanwhile may be counted twice, but is not missed.
    """
    counts = Counter[FutureWorkKind]()
    for kind, table, order, condition in (
        ("delayed event", admin.unread_events(), "", f"{NOT_WITHDRAWN} and {_NOT_CANCELLED}"),
        ("delayed event", "{s}.delayed", "order by deliver_at", f"{NOT_WITHDRAWN} and {_NOT_CANCELLED}"),
        ("timer", "{s}.timers", "order by due_at", "true"),
    ):
        rows = table if whole else f"(select * from {table} o {order} limit {SAMPLE})"
        groups = yield admin.sql(
            f"select count(*), topic, type, version from {rows} e where {condition} group by topic, type, version",
            scan_max=2**62 if whole else SAMPLE,
        )
        counts.update({FutureWorkKind._make((kind, *names, None)): count for count, *names in groups.rows})
    sagas = yield from find_consumers(admin)
    for row in (yield from recorded(admin.table)):
        if row.service and row.id in sagas:
            counts.update((yield from _of_saga(admin, row.id, whole=whole)))
        elif row.service and not (row.topics or row.loop) and (yield from first_parked(admin, row.id)):
            counts[FutureWorkKind("open run", consumer=row.id)] += 1
    return dict(counts)


def _of_saga(admin: AdminSteps, consumer: int, *, whole: bool) -> Steps[Counter[FutureWorkKind]]:
    counts = Counter[FutureWorkKind]()
    after = b""
    while True:
        page = yield admin.sql(
            f"select {COLUMNS} from {{s}}.sagas where consumer = :consumer and closed is null and key > :after "
            f"order by key limit (select {SAMPLE})",
            consumer=consumer,
            after=after,
        )
        for values in page.rows:
            counts[FutureWorkKind("open instance", consumer=consumer)] += 1
            with suppress(ConfigError):  # an unreadable instance must not hide the others; `sagas list` reports it
                counts.update(_of_instance(row_of(values).record.instance))
        if not whole or len(page.rows) < SAMPLE:
            return counts
        after = bytes(page.rows[-1][1])


def _of_instance(instance: SagaInstanceState) -> Iterator[FutureWorkKind]:
    """Yields the commands that a saga instance may still send: unfinished steps, and undo commands. A finished instance cannot
    abort, so it only undoes the steps that it has given up."""
    for step in instance.steps:
        if step.status in ("open", "failed"):
            yield FutureWorkKind("saga step", step.command.topic, step.command.type, step.command.version)
        if step.undo and step.status not in ("refused", "undone") and (step.is_given_up or instance.stage != "finished"):
            yield FutureWorkKind("undo", step.undo.topic, step.undo.type, step.undo.version)
