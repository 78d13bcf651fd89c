"""Changes the outbox on SQLite: adds events, fires timers, and erases content. A transaction that writes has the file's only
write lock until it commits, so ``strict`` needs no other lock."""

import contextlib
import json
import sqlite3
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.core.lanes import lane
from bothends.stores.common.held import FIELDS
from bothends.stores.common.outbox import columns, duplicate
from bothends.stores.erasure.steps import ErasureSteps
from bothends.stores.sqlite.dialect import NOW
from bothends.stores.steps import Sql, Steps
from bothends.stores.timers.timer_rows import BATCH_MAX, BYTES_MAX, DUE, EVER_S, FIRED, NAMED, TimerName, TimerSteps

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
_ADD = (
    f"insert into {{s}}.outbox (key_lane, {FIELDS}) select chosen.lane, {FIRED} "
    "from {rows:chosen place int, lane int} cross join {s}.timers t where t.rowid = chosen.place "
    "order by due_at, time on conflict do nothing"
)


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


class SqliteTimers(TimerSteps):
    """Fires timers on SQLite. The transaction has the file's only write lock, so no row and no key is locked by another."""

    _from_unix = ":{}"
    _due_unix = "due_at"

    def fire_inside(self, back_s: float = EVER_S, only: TimerName | None = None) -> Steps[int]:
        result = yield self._texts.sql(
            "select rowid, key, coalesce(length(body), 0) + coalesce(length(headers), 0) from {s}.timers "
            f"where {DUE}{'' if only is None else f' and {NAMED}'} order by due_at limit {BATCH_MAX}",
            back_s=float(back_s),
            **({} if only is None else only._asdict()),
        )
        chosen = []
        total = 0
        for place, key, size in result.rows:
            if total >= BYTES_MAX:
                break
            chosen.append({"place": place, "lane": None if key is None else lane(key)})
            total += size
        if chosen:
            yield self._texts.change(_ADD, chosen=json.dumps(chosen))
            places = self._texts.values(timer["place"] for timer in chosen)
            yield self._texts.change("delete from {s}.timers where rowid {any:places}", places=places)
        return len(chosen)

    def fire(self, back_s: float = EVER_S, only: TimerName | None = None) -> Steps[int]:
        yield Sql("begin immediate", rows=False)
        try:
            fired = yield from self.fire_inside(back_s, only)
            yield Sql("commit", rows=False)
        except BaseException:
            with contextlib.suppress(sqlite3.OperationalError):  # the error may have ended the transaction
                yield Sql("rollback", rows=False)
            raise
        return fired


class SqliteErasure(ErasureSteps):
    """Keeps erased content out of an SQLite file and its write-ahead log."""

    def overwrite_deleted(self) -> Steps[None]:
        yield Sql("pragma secure_delete = on")

    def empty_log(self) -> Steps[bool]:
        """Checkpoints and truncates SQLite's write-ahead log, and returns whether it could. Waits for readers and writers up to
        the connection's busy timeout."""
        [(is_busy, _, _)] = (yield Sql("pragma wal_checkpoint(truncate)")).rows
        return not is_busy
