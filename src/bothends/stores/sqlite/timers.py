"""Fires timers on SQLite. The transaction has the file's only write lock, so no row and no key is locked by another."""

from __future__ import annotations

import contextlib
import json
import sqlite3

from bothends.core.lanes import lane
from bothends.stores.common.held import FIELDS
from bothends.stores.steps import Sql, Steps
from bothends.stores.timers.timer_rows import BATCH_MAX, BYTES_MAX, DUE, EVER_S, FIRED, NAMED, TimerName, TimerSteps

_ADD = (
    f"insert into {{s}}.outbox (key_lane, {FIELDS}) select chosen.lane, {FIRED} "
    "from {rows:chosen place int, lane int} cross join {s}.timers t where t.rowid = chosen.place "
    "order by due_at, time on conflict do nothing"
)


class SqliteTimers(TimerSteps):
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
