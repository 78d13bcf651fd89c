"""Reads, counts and deletes the instances of sagas for operators.

Limits are subqueries, so that a planner without statistics walks an index, and does not read and sort all rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec

from bothends.core.capped_counts import at_least
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX, counted
from bothends.stores.sagas.instance_rows import COLUMNS, SagaRow, row_of
from bothends.stores.steps import Steps

Selection = Literal["open", "stuck", "all"]
_CONDITIONS = {"open": "closed is null", "stuck": "closed is null and alarm_at <= {unix}", "all": "true"}


def find(admin: AdminSteps, consumer: int, key: bytes, *, lock: bool = False) -> Steps[SagaRow | None]:
    lock_clause = "{lock}" if lock else ""
    result = yield admin.sql(
        f"select {COLUMNS} from {{s}}.sagas where consumer = :consumer and key = :key {lock_clause}",
        consumer=consumer,
        key=key,
    )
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
    yield admin.change(
        "delete from {s}.sagas where consumer = :consumer and key = :key and (closed is not null or status = 'unstarted')",
        consumer=consumer,
        key=key,
    )


def delete_steps(admin: AdminSteps, consumer: int, key: bytes, names: Sequence[str]) -> Steps[None]:
    """Removes the named steps from a closed saga instance. The rest stays, so that its key does not start the saga again. Runs
    in the caller's transaction."""
    row = yield from find(admin, consumer, key, lock=True)
    if row is None or not row.record.instance.is_closed:
        return
    steps = tuple(step for step in row.record.instance.steps if step.name not in names)
    row.record.instance = msgspec.structs.replace(row.record.instance, steps=steps)
    yield admin.change(
        "update {s}.sagas set record = :record where consumer = :consumer and key = :key",
        consumer=consumer,
        key=key,
        record=msgspec.msgpack.encode(row.record),
    )
