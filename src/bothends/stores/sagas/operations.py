"""Reads, counts and deletes the instances of sagas for operators.

Limits are subqueries, so that a planner without statistics walks an index, and does not read and sort all rows.

For the dashboard it also counts, samples and lists instances by phase. Each of those statements reads a bounded part of an
index.
"""

from collections.abc import Sequence
from typing import Literal, NamedTuple

import msgspec

from bothends.core.display import at_least
from bothends.core.times import TIME_MAX
from bothends.errors import ConfigError
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX, counted
from bothends.stores.sagas.instance_rows import COLUMNS, SagaRow, row_of
from bothends.stores.steps import Steps

Selection = Literal["open", "stuck", "all"]
_CONDITIONS = {"open": "closed is null", "stuck": "closed is null and alarm_at <= {unix}", "all": "true"}
SAMPLE_MAX = 100
_SAMPLED_BYTES_MAX = 100_000
_ALL = "{s}.sagas where consumer = :consumer"
_OPEN = f"{_ALL} and closed is null order by key"
_CLOSED = f"{_ALL} and closed is not null order by closed desc"


def find(admin: AdminSteps, consumer: int, key: bytes, *, lock: bool = False) -> Steps[SagaRow | None]:
    lock_clause = "{lock}" if lock else ""
    query = f"select {COLUMNS} from {{s}}.sagas where consumer = :consumer and key = :key {lock_clause}"
    result = yield admin.sql(query, consumer=consumer, key=key)
    return row_of(result.rows[0]) if result.rows else None


def find_by_id(admin: AdminSteps, id: str) -> Steps[list[SagaRow]]:
    result = yield admin.sql(f"select {COLUMNS} from {{s}}.sagas where id = :id", id=id)
    return [row_of(row) for row in result.rows]


def find_consumers(admin: AdminSteps) -> Steps[set[int]]:
    """Returns the consumers that have saga instances, including consumers that are no longer sagas."""
    result = yield admin.sql(
        "select id from {s}.consumers c where (select key from {s}.sagas g where g.consumer = c.id order by key limit 1) "
        "is not null"
    )
    return {consumer for (consumer,) in result.rows}


def find_open(admin: AdminSteps, ids: Sequence[str]) -> Steps[list[tuple[int, str]]]:
    """Returns (consumer, id) of the open saga instances among ``ids``."""
    result = yield admin.sql("select consumer, id, closed from {s}.sagas where id {text:ids}", ids=admin.values(ids))
    return [(consumer, id) for consumer, id, closed in result.rows if closed is None]


def page(admin: AdminSteps, consumer: int, selection: Selection, after: str, most: int) -> Steps[list[SagaRow]]:
    """Returns a page of a saga's instances, in the order of their keys, after the key ``after``."""
    result = yield admin.sql(
        f"select {COLUMNS} from {{s}}.sagas where consumer = :consumer and key > :after and {_CONDITIONS[selection]} "
        f"order by key limit (select {most:d})",
        consumer=consumer,
        after=after.encode(),
    )
    return [row_of(row) for row in result.rows]


class EndedSagaSearch(NamedTuple):
    """Selects the saga instances that may have ended in a period, given in Unix seconds."""

    consumer: int
    statuses: Sequence[str]
    since_s: float
    until_s: float


def page_of_ended(
    admin: AdminSteps, search: EndedSagaSearch, after: tuple[float, str] | None, most: int, *, is_closed: bool
) -> Steps[list[tuple[float, SagaRow]]]:
    """Returns a page of closed instances, the last closed first, or of open ones by key. Each has the time when it was closed,
    or 0. ``after`` is that time and the key of the previous page's last instance."""
    closed_s, key = after or (float(TIME_MAX), "")
    rows = (
        "closed >= :since_s and closed <= :closed_s and (closed < :closed_s or key > :key) order by closed desc, key"
        if is_closed
        else "closed is null and key > :key order by key"
    )
    result = yield admin.sql(
        f"select coalesce(closed, 0), {COLUMNS} from {_ALL} and status {{text:statuses}} and started <= :until_s and {rows} "
        f"limit (select {most:d})",
        **search._replace(statuses=admin.values(search.statuses))._asdict(),
        closed_s=closed_s,
        key=key.encode(),
    )
    return [(float(row[0]), row_of(row[1:])) for row in result.rows]


def count_open(admin: AdminSteps, consumer: int) -> Steps[int]:
    return counted(admin, "{s}.sagas where consumer = :consumer and closed is null order by key", consumer=consumer)


def count_due(admin: AdminSteps, consumer: int, within_s: float) -> Steps[int]:
    """Counts a saga's instances with a deadline that a worker must fire within ``within_s`` seconds."""
    rows = "{s}.sagas where consumer = :consumer and fire_at <= {unix} + :within_s order by fire_at"
    return counted(admin, rows, consumer=consumer, within_s=within_s)


def count_troubles(admin: AdminSteps, consumer: int) -> Steps[dict[str, int]]:
    """Counts a saga's instances that need an operator, by their stored ``trouble``, up to ``COUNT_MAX`` in all."""
    result = yield admin.sql(
        "select trouble, count(*) from (select trouble from {s}.sagas where consumer = :consumer and alarm_at <= {unix} "
        f"order by alarm_at desc limit (select {COUNT_MAX})) stuck group by trouble order by trouble",
        consumer=consumer,
    )
    stopped = sum(count for _, count in result.rows) >= COUNT_MAX
    return {trouble: at_least(count, stopped) for trouble, count in result.rows}


def delete(admin: AdminSteps, consumer: int, key: bytes) -> Steps[None]:
    """Deletes a saga instance if it is closed or has not started, so that no message can still change it."""
    query = "delete from {s}.sagas where consumer = :consumer and key = :key and (closed is not null or status = 'unstarted')"
    yield admin.change(query, consumer=consumer, key=key)


def delete_steps(admin: AdminSteps, consumer: int, key: bytes, names: Sequence[str]) -> Steps[None]:
    """Removes the named steps from a closed saga instance. The rest stays, so that its key does not start the saga again. Runs
    in the caller's transaction."""
    row = yield from find(admin, consumer, key, lock=True)
    if row is None or not row.record.instance.is_closed:
        return
    steps = tuple(step for step in row.record.instance.steps if step.name not in names)
    row.record.instance = msgspec.structs.replace(row.record.instance, steps=steps)
    query = "update {s}.sagas set record = :record where consumer = :consumer and key = :key"
    yield admin.change(query, consumer=consumer, key=key, record=msgspec.msgpack.encode(row.record))


class ListedSagaInstance(NamedTuple):
    key: bytes
    status: str
    phase: str
    started_s: float
    trouble: str | None


def count_phases(admin: AdminSteps, consumer: int, *, closed: bool) -> Steps[tuple[dict[str, int], bool]]:
    """Counts a saga's open or closed instances by phase. Also returns whether counting stopped at ``COUNT_MAX`` instances."""
    result = yield admin.sql(
        f"select phase, count(*) from (select phase from {_CLOSED if closed else _OPEN} limit (select {COUNT_MAX})) g "
        "group by phase",
        consumer=consumer,
    )
    counts = {phase: int(count) for phase, count in result.rows}
    return counts, sum(counts.values()) >= COUNT_MAX


def sample_paths(admin: AdminSteps, consumer: int) -> Steps[list[list[str]]]:
    """Returns the sequence of phases that each of a sample of saga instances went through: the first open and the last closed
    ones, without large ones."""
    paths = []
    for rows in (_OPEN, _CLOSED):
        result = yield admin.sql(
            f"select {COLUMNS} from (select * from {rows} limit (select {SAMPLE_MAX})) g "
            f"where length(record) <= {_SAMPLED_BYTES_MAX}",
            consumer=consumer,
        )
        for row in result.rows:
            try:
                paths.append([entry.phase for entry in row_of(row).record.timeline])
            except ConfigError:  # a newer release has stored it
                continue
    return paths


def list_instances(
    admin: AdminSteps, consumer: int, selection: Selection, after: bytes, most: int
) -> Steps[list[ListedSagaInstance]]:
    """Returns a page of a saga's instances in the order of their keys, without reading their records. Of the stuck ones, only
    the latest ``COUNT_MAX`` are found."""
    columns = "key, status, phase, started"
    rows = {
        "all": f"{_ALL} and",
        "open": f"{_ALL} and closed is null and",
        "stuck": f"(select {columns}, alarm_at, trouble from {_ALL} and alarm_at <= {{unix}} "
        f"order by alarm_at desc limit (select {COUNT_MAX})) g where",
    }[selection]
    result = yield admin.sql(
        f"select {columns}, case when alarm_at <= {{unix}} then trouble end from {rows} key > :after "
        f"order by key limit (select {most:d})",
        consumer=consumer,
        after=after,
    )
    return [
        ListedSagaInstance(bytes(key), status, phase, float(at_s), trouble) for key, status, phase, at_s, trouble in result.rows
    ]
