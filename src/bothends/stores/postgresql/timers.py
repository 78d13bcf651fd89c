"""Cancels and fires timers on PostgreSQL. Firing is one statement, so that no process can freeze while it holds their locks."""

from __future__ import annotations

from functools import lru_cache

from bothends.errors import StoreUnavailable
from bothends.stores.common.held import FIELDS
from bothends.stores.steps import Steps
from bothends.stores.timers.timer_rows import BATCH_MAX, BYTES_MAX, DUE, EVER_S, FIRED, NAMED, TimerName, TimerSteps

_SCAN_MAX = 10 * BATCH_MAX
"""Most due timers among which a batch is chosen, while the keys of ``strict`` ones are locked."""
_CANCELS_MAX = 1_000
"""Most statements of one cancel. Each but the first follows the commit of another transaction that has deleted the timer."""
_CANCEL = (
    f"with gone as (delete from {{s}}.timers where {NAMED} returning 1) "
    f"select exists (select from gone), exists (select from {{s}}.timers where {NAMED})"
)


class PostgresqlTimers(TimerSteps):
    _from_unix = "to_timestamp(cast(:{} as float8))"
    _due_unix = "extract(epoch from due_at)::float8"

    def cancel(self, source: str, name: str) -> Steps[bool]:
        """Deletes a timer, and returns whether it was pending. If the DELETE has waited for a transaction that replaced the
        timer's row, it does not see the new row. So it is repeated whenever it has seen a row and deleted none."""
        for _ in range(_CANCELS_MAX):
            done = yield self._texts.sql(_CANCEL, source=source, name=name)
            was_deleted, was_seen = done.rows[0]
            if was_deleted or not was_seen:
                return bool(was_deleted)
        raise StoreUnavailable(
            f"a timer still waits after {_CANCELS_MAX} tries to cancel it: repeat the transaction, and look for a trigger or a "
            "policy that prevents a DELETE from the table timers"
        )

    def fire_inside(self, back_s: float = EVER_S, only: TimerName | None = None) -> Steps[int]:
        named = {} if only is None else only._asdict()
        done = yield self._texts.sql(_fire_text(self._texts.quoted, bool(named)), back_s=float(back_s), **named)
        return int(done.rows[0][0])

    fire = fire_inside


@lru_cache(maxsize=16)
def _fire_text(quoted: str, is_named: bool) -> str:
    # One process fires at a time, or the batches of two would overtake each other.
    my_turn = f"(select pg_try_advisory_xact_lock(hashtextextended('{quoted}.timers', 0)))"
    # The same key lock as in ``outbox_add``. Only try it: waiting would deadlock with a caller that adds an event and then
    # cancels the timer.
    key_is_free = (
        f"pg_try_advisory_xact_lock(hashtextextended('{quoted}.outbox key ' || topic || ' ' || encode(key, 'hex'), 0))"
    )
    # A limit that the planner cannot read makes it follow the index, whatever the statistics say. A row that has changed since
    # the statement began has a ctid that the DELETE does not see, and is left to the next batch.
    return f"""
        with due as materialized (
            select place, due_at, size from (
                select ctid as place, due_at, strict, topic, key,
                    coalesce(octet_length(body), 0) + coalesce(octet_length(headers), 0) as size
                from {{s}}.timers where {DUE} and {NAMED if is_named else my_turn}
                order by due_at limit (select {_SCAN_MAX}) for update skip locked) unlocked
            where case when strict then {key_is_free} else true end limit {BATCH_MAX}),
        gone as (
            delete from {{s}}.timers where ctid = any (array(
                select place from (
                    select place, sum(size) over (order by due_at rows unbounded preceding) - size as before from due) summed
                where before < {BYTES_MAX}))
            returning *),
        added as (
            insert into {{s}}.outbox ({FIELDS}) select {FIRED} from gone order by due_at, time on conflict do nothing)
        select count(*) from gone"""
