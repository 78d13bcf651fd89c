"""Truncates the child tables of the outbox and of the cursors in rotation, so that storage does not grow and needs no vacuum.

The sequence decides which of three children gets a row. It reaches the outbox's next child after ``CHILD_ROWS`` events, or is
moved there after a week. The previous child is kept, so that it still refuses duplicates of its ids, until its oldest row may
be two weeks old.
"""

from typing import NamedTuple

from bothends.stores import meta
from bothends.stores.dialect import SqlBuilder, dollar_quote
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.postgresql.identity import is_moved
from bothends.stores.steps import Sql, Steps

CHILD_ROWS = 1_048_576
"""How many sequence numbers go to one child table of the outbox, before the next of the three is used."""
TURN_S = 7 * 86_400.0
"""The most seconds for which one child table gets new rows, by the server's clock."""
CURSORS = (
    "select l.lane, c.hwm, c.snapshot from {s}.relay_lanes l cross join lateral (select p.hwm, p.snapshot from "
    "{s}.relay_progress p where ((p.lanes >> l.lane) & 1) <> 0 order by p.id desc limit 1) c"
)
_PROGRESS_ROWS = 65_536
_CHILDREN = [f"{table}_{child}" for table in ("outbox", "relay_progress") for child in range(3)]
_STATE = (
    f"select (select last_value / {CHILD_ROWS} from {{s}}.outbox_seq), "
    f"(select last_value / {_PROGRESS_ROWS} from {{s}}.relay_progress_seq), "
    f"{{unix}}, (select value from {{s}}.meta where name = '{meta.OUTBOX_TURN}'), "
    + ", ".join(f"exists (select from {{s}}.{child})" for child in _CHILDREN)
)


class _ActiveOutboxPartition(NamedTuple):
    """Which child table currently gets the outbox's rows, and when it and the previous one began to, as stored in ``meta``.
    Times are Unix seconds."""

    number: int
    """The sequence's value, divided by ``CHILD_ROWS``."""
    began: float
    former_began: float


def free(texts: SqlBuilder) -> Steps[list[str]]:
    """Truncates those child tables of the outbox and of the cursors that are due and no longer needed. Returns the names of
    those that it has tried to truncate."""
    number, progress_number, now_s, recorded, *has_rows = (yield texts.sql(_STATE)).rows[0]
    turn = yield from _turn(texts, number, now_s, recorded)
    due = {f"outbox_{(turn.number + 1) % 3}", *(f"relay_progress_{(progress_number + ahead) % 3}" for ahead in (1, 2))}
    if now_s - turn.former_began >= 2 * TURN_S:
        due.add(f"outbox_{(turn.number - 1) % 3}")
    tried = []
    for child, is_filled in zip(_CHILDREN, has_rows, strict=True):
        # Check without a lock first, which usually rules the table out.
        if is_filled and child in due and (yield texts.sql(_is_done(child))).rows[0][0]:
            tried.append(child)
            yield from _truncate(texts, child)
    return tried


def free_beside_relays(texts: SqlBuilder) -> Steps[list[str]]:
    """Truncates finished child tables like ``free``, for a purge. Does nothing if this role lacks the privilege, or if a relay
    must first adjust the cursors to a restored database."""
    allowed = yield texts.sql("select has_table_privilege('{s}.outbox_0', 'truncate')")
    return (yield from free(texts)) if allowed.rows[0][0] and not (yield from is_moved(texts)) else []


def _turn(texts: SqlBuilder, number: int, now_s: float, recorded: str | None) -> Steps[_ActiveOutboxPartition]:
    """Returns the outbox's current rotation state. Advances the sequence to the next child table if that is due, and records in
    ``meta`` when a new child is reached."""
    if recorded is None:  # the rows are at least as old as the oldest cursor
        oldest = yield texts.sql("select {age:at} from {s}.relay_progress order by id limit 1")
        began = now_s - (oldest.rows[0][0] if oldest.rows else 0.0)
        previous = _ActiveOutboxPartition(number, began, began)
    else:
        previous = _ActiveOutboxPartition(*map(int, recorded.split()[:3]))
    if number == previous.number and now_s - previous.began >= TURN_S:
        number += 1
        # Not setval, which could set it back behind a number that is being given out.
        yield texts.sql(
            f"select from (select generate_series(1, {CHILD_ROWS})) g "
            "where nextval('{s}.outbox_seq') >= :first::bigint limit 1",
            first=number * CHILD_ROWS,
        )
    turn = previous
    if number != previous.number or previous.began > now_s + TURN_S:  # the latter was written by a clock that was far ahead
        turn = _ActiveOutboxPartition(number, now_s, min(previous.began, now_s))
    if turn != previous or recorded is None:
        yield texts.change(
            "insert into {s}.meta as m (name, value) values (:name, :value) on conflict (name) do update "
            "set value = excluded.value where m.value = :recorded",
            name=meta.OUTBOX_TURN,
            value=" ".join(str(int(part)) for part in turn),
            recorded=recorded,
        )
    return turn


def _truncate(texts: SqlBuilder, child: str) -> Steps[None]:
    """Truncates a child table if it can be locked without waiting and is still no longer needed. If ACCESS EXCLUSIVE is
    granted, no open or prepared transaction has rows in the child. If it is refused, a later call tries again: a waiting
    TRUNCATE would hold up every query behind it.

    It is one statement, so that a process that freezes holds no lock. Each statement inside has its own snapshot, taken after
    the lock was granted.
    """
    table = texts.table(child)
    quote = dollar_quote(table)
    try:
        yield Sql(
            f"do {quote} begin lock table {table} in access exclusive mode nowait; "
            f"if current_setting('transaction_isolation') = 'read committed' and ({texts.write(_is_done(child))}) "
            f"then truncate {table}; end if; end {quote}",
            rows=False,
        )
    except Exception as error:
        if fault_of(error) is not DatabaseErrorKind.CONTENTION:
            raise


def _is_done(child: str) -> str:
    """Returns a query for whether no row of a child table is needed any more. It reads only indexes: reading the rows of a
    child that is full of unpublished events could take longer than a lease lasts."""
    if child.startswith("relay_progress"):
        # A child is needed as long as it has the newest cursor of a lane.
        return (
            "select (select min(c.id) from {s}.relay_lanes l cross join lateral (select p.id from "
            "{s}.relay_progress p where ((p.lanes >> l.lane) & 1) <> 0 order by p.id desc limit 1) c) > "
            f"coalesce((select max(id) from {{s}}.{child}), 0)"
        )
    # A row is done if it is at or below the hwm of its lane, and visible in the lane's snapshot. This compares with the
    # lowest hwm and all snapshots, whatever the lane of a row: in the end all lanes get that far. The first row with
    # `xid >=`, not `xid =`, makes PostgreSQL read the index, whatever the statistics say.
    # PostgreSQL 14 has no min and max of xid8.
    return (
        f"with c as materialized ({CURSORS}) select (select count(*) = 64 from c) and coalesce("
        f"(select max(seq) from {{s}}.{child}) <= (select min(hwm) from c) and "
        f"(select xid from {{s}}.{child} order by xid desc limit 1) < "
        "(select pg_snapshot_xmax(snapshot) from c order by 1 limit 1) and not exists ("
        "select from (select distinct pg_snapshot_xip(snapshot) as xid from c) running where running.xid = ("
        f"select o.xid from {{s}}.{child} o where o.xid >= running.xid order by o.xid limit 1)), true)"
    )
