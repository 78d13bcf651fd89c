"""Makes the relays' cursors fit an outbox that was restored or copied, so that a published row stays published (ADR 57).

A cursor compares sequence numbers and transaction ids. Both go on after a promotion, after ``pg_upgrade``, and after a dump
into the same cluster. Logical replication leaves the sequence behind, and another cluster has other transaction ids.

A row is *native* if it was added here, and not copied. Its column ``xid`` then names the transaction that wrote it, which began
after the cursors had arrived. A copied row has the ``xmin`` of the transaction that copied it.
"""

from __future__ import annotations

from typing import NamedTuple

from bothends.core.relaying import EVERY_LANE, signed
from bothends.errors import ConfigError
from bothends.stores.common.held import FIELDS
from bothends.stores.postgresql.dialect import PostgresqlAdmin
from bothends.stores.postgresql.rotation import CURSORS
from bothends.stores.postgresql.wal.pgoutput import MESSAGE_SEQ
from bothends.stores.steps import Steps

__all__ = ["last_seq", "repair"]

_AHEAD = "(select pg_snapshot_xmax(pg_current_snapshot())::text::bigint + 1000000000)"
_WRITER = f"({_AHEAD} - (({_AHEAD} - o.xmin::text::bigint) & 4294967295))"
"""``xmin`` of the row ``o`` in 64 bits."""
# A subtransaction has a higher id than its transaction. A copying transaction writes rows with many ids.
_NATIVE = f"""native as materialized (
    select c.writer, c.xid from (
        select distinct o.xmin::text as writer, o.xid from {{s}}.outbox o
        where o.xid > cast(cast(:arrived as text) as xid8) and o.xid::text::bigint <= {_WRITER}) c
    where not exists (select from {{s}}.outbox x where x.xmin::text = c.writer and x.xid <> c.xid))"""
_IS_NATIVE = "exists (select from native n where n.writer = o.xmin::text and n.xid = o.xid)"
_LAST = "(select last_value - (not is_called)::int from {s}.outbox_seq)"
_PASSED = """greatest((select max(hwm) from cursors), (select max(seq) from {s}.held where seq < :messages),
    (select max(seq) from {s}.delayed where seq < :messages), 0)"""
_FUTURE = "o.xid >= pg_snapshot_xmax(pg_current_snapshot()) and o.xid <> pg_current_xact_id()"


class _Facts(NamedTuple):
    copied_seq: int
    """The highest number that the original has given out, as far as rows show it."""
    numbered_anew: bool
    """Whether the sequence has given out numbers a second time, or would."""
    other_ids: bool
    """Whether transaction ids of the original could be taken for those of open or future transactions."""


def last_seq(texts: PostgresqlAdmin) -> Steps[int]:
    return int((yield texts.sql(f"select {_LAST}")).rows[0][0])


def repair(texts: PostgresqlAdmin) -> Steps[int]:
    """Inside, while no relay is registered. Changes only what does not fit. Returns the highest number of a copied row."""
    newest = yield texts.sql(f"select {_WRITER} from {{s}}.relay_progress o order by id desc limit 1")
    arrived = str(newest.rows[0][0] if newest.rows else 0)
    facts = yield from _facts(texts, arrived)
    yield texts.sql(
        "select setval('{s}.relay_progress_seq', top) from (select max(id) as top from {s}.relay_progress) p, "
        "{s}.relay_progress_seq where top >= last_value"
    )
    if facts.numbered_anew:
        yield from _renumber(texts, arrived)
    if facts.other_ids:
        yield from _start_over(texts)
    return facts.copied_seq


def _facts(texts: PostgresqlAdmin, arrived: str) -> Steps[_Facts]:
    found = yield texts.sql(
        f"""with cursors as materialized ({CURSORS}), {_NATIVE}
        select greatest({_PASSED}, (select max(seq) from {{s}}.outbox o where not {_IS_NATIVE})),
            {_LAST} < greatest({_PASSED}, (select max(seq) from {{s}}.outbox)) or exists (
                select from native n join {{s}}.outbox o on o.xid = n.xid and o.xmin::text = n.writer
                where o.seq <= (select max(hwm) from cursors) or (select count(*) from {{s}}.outbox x where x.seq = o.seq) > 1),
            exists (select from cursors where pg_snapshot_xmax(snapshot) > pg_snapshot_xmin(pg_current_snapshot()))
                or exists (select from {{s}}.outbox o where {_FUTURE})""",
        arrived=arrived,
        messages=MESSAGE_SEQ,
    )
    return _Facts(*found.rows[0])


def _renumber(texts: PostgresqlAdmin, arrived: str) -> Steps[None]:
    """Puts the sequence, and then the native rows, behind all copied rows. The lock waits for transactions that have added
    events, and lets others read."""
    yield texts.change("lock table {s}.outbox in exclusive mode")
    found = yield texts.sql(
        f"""with cursors as materialized ({CURSORS}), {_NATIVE} select exists (select from native),
        setval('{{s}}.outbox_seq', greatest({_LAST}, {_PASSED}, (select max(seq) from {{s}}.outbox)) + 1)""",
        arrived=arrived,
        messages=MESSAGE_SEQ,
    )
    if found.rows[0][0]:
        yield from _allow_changes(texts)
        yield texts.change(
            f"""with {_NATIVE}, moved as (delete from {{s}}.outbox o where {_IS_NATIVE} returning o.*)
            insert into {{s}}.outbox ({FIELDS}, deliver_at) select {FIELDS}, deliver_at from moved order by seq
            on conflict do nothing""",
            arrived=arrived,
        )


def _start_over(texts: PostgresqlAdmin) -> Steps[None]:
    """Deletes the rows that are done, and begins before the first of the others. Those with an id from the future get that of
    this transaction, or they would look uncommitted for years."""
    if (yield texts.sql("select exists (select from {s}.outbox)")).rows[0][0]:
        yield from _allow_changes(texts)
        yield texts.change(
            f"with cursors as materialized ({CURSORS}) delete from {{s}}.outbox o using cursors c "
            "where c.lane = {s}.lane(o.key, o.seq) and o.seq <= c.hwm and pg_visible_in_snapshot(o.xid, c.snapshot)"
        )
        yield texts.change(f"update {{s}}.outbox o set xid = pg_current_xact_id() where {_FUTURE}")
    yield texts.change(
        "insert into {s}.relay_progress (relay, lanes, hwm, snapshot) values (0, :every::bigint, 0, pg_current_snapshot())",
        every=signed(EVERY_LANE),
    )


def _allow_changes(texts: PostgresqlAdmin) -> Steps[None]:
    """If a publication has the outbox's updates or deletes, as one FOR ALL TABLES does, PostgreSQL refuses both until the
    tables have a replica identity. Raises ConfigError if this role cannot give them one."""
    lacking = yield texts.sql(
        "select c.oid::regclass::text, pg_has_role(c.relowner, 'usage') from pg_inherits i join pg_class c on c.oid = "
        "i.inhrelid where i.inhparent = :outbox::text::regclass and c.relreplident in ('d', 'n') and exists (select from "
        "pg_publication_tables t join pg_publication p using (pubname) where (p.pubupdate or p.pubdelete) and "
        "t.schemaname = :schema and t.tablename in (c.relname, 'outbox')) order by 1",
        outbox=texts.table("outbox"),
        schema=texts.schema,
    )
    changes = [f"alter table {table} replica identity full" for table, _ in lacking.rows]
    if not all(owns for _, owns in lacking.rows):
        raise ConfigError(
            "the outbox was restored from another server, and a publication forbids the change that its rows need; let the "
            f"tables' owner run this, and start the relay again: {'; '.join(changes)}"
        )
    for change in changes:
        yield texts.change(change)
