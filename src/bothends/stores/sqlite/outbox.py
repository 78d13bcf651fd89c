"""Adds events to the outbox on SQLite. A transaction that writes has the file's only write lock until it commits, so ``strict``
needs no other lock."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.core.lanes import lane
from bothends.stores.common.outbox import columns, duplicate
from bothends.stores.sqlite.dialect import NOW
from bothends.stores.steps import Sql, Steps

ROWS_MAX = 100
"""Rows that one statement adds at most."""
_IF_NEW = " on conflict do nothing"
"""Ends an insert of events that may be there already, because their handler runs again."""

_NAMES = (
    "id",
    "source",
    "type",
    "topic",
    "key",
    "key_lane",
    "body",
    "content_type",
    "time",
    "version",
    "attributes",
    "headers",
)
_GIVE = """insert into bothends_given_ids (id, source) select :id, :source
    where not exists (select 1 from bothends_outbox where id = :id and source = :source) on conflict do nothing returning id"""


def _parameters(row: OutboxRow) -> dict[str, Any]:
    return columns(row) | {
        "key_lane": None if row.key is None else lane(row.key),
        "deliver_at": None if row.deliver_at is None else row.deliver_at.timestamp(),
    }


@lru_cache(maxsize=ROWS_MAX)
def _insert(*suffixes: str) -> str:
    """Returns an INSERT of one outbox row for each given suffix, which is appended to the names of that row's parameters."""
    rows = (
        f"({', '.join(f':{name}{suffix}' for name in _NAMES)}, coalesce(:deliver_at{suffix}, {NOW} + :delay_s{suffix}))"
        for suffix in suffixes
    )
    return f"insert into bothends_outbox ({', '.join(_NAMES)}, deliver_at) values {', '.join(rows)}"


class SqliteOutbox:
    """Adds events to the outbox on SQLite: see ``OutboxSteps``."""

    def add(self, rows_added: Sequence[OutboxRow], *, again: bool = False) -> Steps[None]:
        end = _IF_NEW if again else ""
        if len(rows_added) > 1 and not any(row.given_id for row in rows_added):
            for begin in range(0, len(rows_added), ROWS_MAX):
                batch = rows_added[begin : begin + ROWS_MAX]
                parameters = {f"{name}_{n}": value for n, row in enumerate(batch) for name, value in _parameters(row).items()}
                yield Sql(_insert(*(f"_{n}" for n in range(len(batch)))) + end, parameters, rows=False)
            return
        for row in rows_added:
            if row.given_id and not (yield Sql(_GIVE, {"id": row.id, "source": row.source})).rows:
                raise duplicate(row)
            yield Sql(_insert("") + end, _parameters(row), rows=False)
