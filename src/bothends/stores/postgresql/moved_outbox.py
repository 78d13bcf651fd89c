"""Adjusts the relays' cursors to an outbox that was restored or copied, so that a published row stays published (ADR 57).

A cursor compares sequence numbers and transaction ids. Both continue after a promotion, after ``pg_upgrade``, and after a dump
into the same cluster. Logical replication leaves the sequence behind, and another cluster has other transaction ids.

A row is *native* if it was added here, and not copied. Its column ``xid`` then names the transaction that wrote it. A copied
row has the ``xmin`` of the transaction that copied it, and arrives before the cursors that have passed its number.
"""

from typing import NamedTuple

from bothends.core.relay_rules import EVERY_LANE, MESSAGE_SEQ, signed
from bothends.stores.common.held import FIELDS
from bothends.stores.postgresql import dialect
from bothends.stores.postgresql.dialect import PostgresqlAdminSteps
from bothends.stores.postgresql.rotation import CURSORS
from bothends.stores.steps import Steps

_AHEAD = "(select pg_snapshot_xmax(pg_current_snapshot())::text::bigint + 1000000000)"
_WRITER = f"({_AHEAD} - (({_AHEAD} - o.xmin::text::bigint) & 4294967295))"
"""``xmin`` of the row ``o`` in 64 bits."""
_ROWS = f"""
    stored as materialized (
        select o.tableoid as child, o.ctid as place, o.seq, o.xid::text::bigint as xid, {_WRITER} as writer
        from {{s}}.outbox o),
    arrived as materialized (select {_WRITER} as writer, o.hwm from {{s}}.relay_progress o),
    own as (
        select * from stored
        where xid <= writer and writer in (select writer from stored group by writer having min(xid) = max(xid))),
    twice as (
        select seq, min(writer - xid) filter (where xid <= writer) as closest from stored group by seq having count(*) > 1),
    timeline as (
        select *, max(hwm) over (order by xid, hwm nulls first) as passed from (
            select *, null as hwm from own union all select null, null, null, writer, writer, hwm from arrived) both_kinds),
    native as materialized (
        select child, place, seq, reused
        from timeline left join twice using (seq), coalesce(seq <= passed or writer - xid = closest, false) reused
        where hwm is null and (reused or xid > (select coalesce(max(writer), 0) from arrived)))"""
"""Defines ``stored``, ``arrived`` (the cursors) and ``native``. A row may be its writer's ``own`` if that has written no rows
with other ids, as a copying transaction does, and if its id is not above the writer's, which may be a subtransaction. That can
be chance. So it must also have begun after all cursors arrived, or have a number that is ``reused``: a cursor had passed it
before, or another row has it too."""
_LAST = "(select last_value - (not is_called)::int from {s}.outbox_seq)"
_FUTURE = "o.xid >= pg_snapshot_xmax(pg_current_snapshot()) and o.xid <> pg_current_xact_id()"


class _RestoredOutboxSequence(NamedTuple):
    """The row numbers of a restored outbox that show whether its sequence has fallen behind, or has given out a number
    twice."""

    copied: int
    """The highest number that the original database has given out, as far as the rows show it."""
    given: int
    """The sequence's last value."""
    highest: int
    """The highest number of any row in the outbox."""
    reused: bool


def repair(texts: PostgresqlAdminSteps) -> Steps[int]:
    """Adjusts a restored or copied outbox so that the relays' cursors are valid for it, changing only what is inconsistent.
    Returns the highest number of a copied row. Runs in the caller's transaction, while no relay is registered."""
    yield from dialect.catch_up_sequences(texts)
    numbers = yield from _numbers(texts)
    if numbers.reused or numbers.given < max(numbers.copied, numbers.highest):
        yield from _renumber(texts, numbers.copied)
    if (yield from _has_other_ids(texts)):
        yield from _start_over(texts)
    return numbers.copied


def last_copied(texts: PostgresqlAdminSteps) -> Steps[int]:
    """Returns the highest number of an outbox row that may have been copied from another database."""
    return (yield from _numbers(texts)).copied


def _numbers(texts: PostgresqlAdminSteps) -> Steps[_RestoredOutboxSequence]:
    result = yield texts.sql(
        f"""with {_ROWS}
        select greatest(0, (select max(hwm) from arrived), (select max(seq) from {{s}}.held where seq < :messages),
                (select max(seq) from {{s}}.delayed where seq < :messages),
                (select max(seq) from stored r where not exists (
                    select from native n where n.child = r.child and n.place = r.place))),
            {_LAST}, (select coalesce(max(seq), 0) from stored), exists (select from native where reused)""",
        messages=MESSAGE_SEQ,
    )
    return _RestoredOutboxSequence(*result.rows[0])


def _has_other_ids(texts: PostgresqlAdminSteps) -> Steps[bool]:
    """Returns whether transaction ids of the original could be taken for those of open or future transactions."""
    result = yield texts.sql(
        f"select exists (select from ({CURSORS}) c where pg_snapshot_xmax(snapshot) > pg_snapshot_xmin(pg_current_snapshot())) "
        f"or exists (select from {{s}}.outbox o where {_FUTURE})"
    )
    return bool(result.rows[0][0])


def _renumber(texts: PostgresqlAdminSteps, copied: int) -> Steps[None]:
    """Renumbers the rows that were added after the copy to follow all copied rows, and moves the sequence past them.

    No rollback takes the sequence back. So it moves only under the table lock, when every transaction that has taken a low
    number has ended, and only as far as the rows need. The lock is released at once.
    """
    yield texts.change("savepoint waiting")
    yield texts.change("lock table {s}.outbox in share mode")
    result = yield texts.sql(
        f"select last, setval('{{s}}.outbox_seq', last + rows + 1) from "
        f"(select greatest(:copied::bigint, {_LAST}, max(seq)) as last, count(*) as rows from {{s}}.outbox) numbers",
        copied=copied,
    )
    yield texts.change("rollback to savepoint waiting")
    yield texts.change("release waiting")
    result = yield texts.sql(
        f"""with {_ROWS} select child::int8, array_agg(place::text), array_agg(number) from (
            select child, place, :last::bigint + row_number() over (order by seq) as number
            from native where seq <= :last::bigint) numbered group by child""",
        last=result.rows[0][0],
    )
    # These rows were committed before any that is added meanwhile. So the trigger outbox_at_commit must not move them behind
    # those, and is marked as queued already.
    yield texts.sql("select set_config(:name, 'on', true)", name=f"bothends.ordered_{texts.quoted.encode().hex()}")
    for child, places, numbers in result.rows:
        yield texts.change(
            f"""with moved as (
                delete from {{s}}.outbox o using unnest(:places::text[]::tid[], :numbers::bigint[]) given (place, number)
                where o.tableoid = :child::int8::oid and o.ctid = given.place returning o.*, given.number)
            insert into {{s}}.outbox (seq, {FIELDS}, deliver_at) select number, {FIELDS}, deliver_at from moved
            on conflict do nothing""",
            child=child,
            places=places,
            numbers=numbers,
        )


def _start_over(texts: PostgresqlAdminSteps) -> Steps[None]:
    """Deletes the published outbox rows, and resets all cursors to before the first remaining row. Rows whose transaction id
    lies in this server's future get the id of this transaction, or they would look uncommitted for years."""
    if (yield texts.sql("select exists (select from {s}.outbox)")).rows[0][0]:
        yield texts.change(
            f"with cursors as materialized ({CURSORS}) delete from {{s}}.outbox o using cursors c "
            "where c.lane = {s}.lane(o.key, o.seq) and o.seq <= c.hwm and pg_visible_in_snapshot(o.xid, c.snapshot)"
        )
        yield texts.change(f"update {{s}}.outbox o set xid = pg_current_xact_id() where {_FUTURE}")
    query = "insert into {s}.relay_progress (relay, lanes, hwm, snapshot) values (0, :every::bigint, 0, pg_current_snapshot())"
    yield texts.change(query, every=signed(EVERY_LANE))
