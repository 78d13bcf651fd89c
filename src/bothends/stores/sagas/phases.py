"""Counts, samples and lists the instances of a saga for the dashboard. Each statement reads a bounded part of an index."""

from __future__ import annotations

from typing import NamedTuple

from bothends.errors import ConfigError
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.sagas.instance_rows import COLUMNS, row_of
from bothends.stores.sagas.operations import Selection
from bothends.stores.steps import Steps

SAMPLE_MAX = 100
_SAMPLED_BYTES_MAX = 100_000
_ALL = "{s}.sagas where consumer = :consumer"
_OPEN = f"{_ALL} and closed is null order by key"
_CLOSED = f"{_ALL} and closed is not null order by closed desc"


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
