"""Reads the outbox from a cursor, and stores how far it is done. A page takes a few statements at most."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from bothends.core.relaying import (
    DELAYED,
    EVERY_LANE,
    PAGE_BYTES,
    Hold,
    Page,
    Segment,
    Stream,
    advance,
    is_full,
    signed,
)
from bothends.stores.common.held import columns_of, delayed_rows, flag_of, held_rows, holding
from bothends.stores.postgresql import rotation
from bothends.stores.postgresql.dialect import PostgresqlAdmin
from bothends.stores.postgresql.rotation import CHILD_ROWS
from bothends.stores.steps import Sql, Steps

__all__ = ["CHILD_ROWS", "FENCE", "ME", "PostgresqlRows"]

ME = "me as materialized (select id from {s}.relays where id = :me for key share)"
"""Begins a fenced statement: locks the relay's own registration. ``me`` is empty if that has ended."""
FENCE = " and exists (select from me)"
_LANE = "{s}.lane(o.key, o.seq)"
"""The lane of the row ``o``. It is computed when needed, see ADR 5."""
UNREAD_MS = 10_000
"""Milliseconds that the server waits for a relay that does not read its page; then it ends the connection. Must be longer than
a live relay waits before it reads, which is one second."""
_SEQ, _BODY = 1, 8


class PostgresqlRows:
    """Implements ``RowSteps``."""

    def __init__(self, texts: PostgresqlAdmin) -> None:
        self._texts = texts

    def fetch(self, streams: Sequence[Stream], *, limit: int) -> Steps[Page]:
        """Reads all streams in one statement. It has one snapshot, so no row is missed between the streams."""
        shape = tuple((s.hwm > 0, s.lanes != EVERY_LANE, s.target is not None) for s in streams)
        params: dict[str, Any] = {"rows": limit, "bytes": PAGE_BYTES}
        for n, stream in enumerate(streams):
            params[f"lanes_{n}"], params[f"hwm_{n}"] = signed(stream.lanes), stream.hwm
            if stream.hwm:
                _, xmax, running = stream.snapshot.split(":")
                params[f"xmax_{n}"], params[f"after_{n}"] = xmax, stream.after
                params[f"running_{n}"] = "{" + running + "}"
                params[f"target_{n}"] = stream.target
            elif stream.target is not None:
                params[f"target_{n}"] = stream.target
        found = (yield Sql(_fetch_text(self._texts, shape), params)).rows
        head, rows = found[0], found[1:]
        last, now = head[1], head[4]
        if len(streams) == 1 and (not rows or rows[0][0] == 1):  # no late rows: nearly always
            cut = is_full(rows, limit, _BODY)
            after, _ = advance(streams[0], (), rows, late_full=False, new_full=cut, now=now, last=last, seq=_SEQ)
            return Page(rows, [after], cut)
        parts: list[list[tuple[Any, ...]]] = [[] for _ in range(2 * len(streams))]
        for row in rows:
            parts[row[0]].append(row)
        kept: list[tuple[Any, ...]] = []
        moved = []
        full = False
        for n, stream in enumerate(streams):
            late, new = parts[2 * n], parts[2 * n + 1]
            late_full, new_full = is_full(late, limit, _BODY), is_full(new, limit, _BODY)
            after, with_new = advance(stream, late, new, late_full=late_full, new_full=new_full, now=now, last=last, seq=_SEQ)
            moved.append(after)
            kept += late
            if with_new:
                kept += new
            full = full or late_full or new_full
        return Page(kept, moved, full)

    def settle(self, me: int, segments: Sequence[Segment], holds: Sequence[Hold], delays: Sequence[int]) -> Steps[bool]:
        """Stores cursors. Rows behind a cursor are done, and their table is emptied later."""
        text = _settle_text(self._texts, bool(holds), bool(delays))
        params: dict[str, Any] = {
            "me": me,
            "lanes": [signed(s.lanes) for s in segments],
            "hwms": [s.hwm for s in segments],
            "snapshots": [s.snapshot for s in segments],
            "published": [s.published for s in segments],
        }
        if holds:
            params |= holding(self._texts, holds)
        if delays:
            params["delays"] = list(delays)
        found = yield Sql(text, params)
        return bool(found.rows[0][0])

    def free(self) -> Steps[list[str]]:
        return rotation.free(self._texts)


@lru_cache(maxsize=256)
def _fetch_text(texts: PostgresqlAdmin, shape: tuple[tuple[bool, bool, bool], ...]) -> str:
    # set_config ends the connection of a relay that freezes before it has read its page: its snapshot would keep vacuum from
    # removing rows. It is also parallel-unsafe, so the statement runs without parallel workers, and rows keep their order.
    s = texts.quoted
    parts = [
        "select -1, last_value, 0, null::varchar, pg_current_snapshot()::text, "
        f"set_config('tcp_user_timeout', '{UNREAD_MS}', true), null::text, null::bytea, null::bytea, null::text, "
        "null::varchar, 0, null::text, null::bytea "
        f"from {s}.outbox_seq"
    ]
    lane = texts.write(_LANE)
    flag = flag_of("o", f"case when o.deliver_at is not null and o.deliver_at > clock_timestamp() then {DELAYED} else 0 end")
    columns = f"o.seq, {flag}, {texts.write(columns_of('o'))}"
    for n, (late, some_lanes, target) in enumerate(shape):
        if late:
            parts.append(
                _cut(
                    f"select {2 * n}, {columns}",
                    f"select * from {s}.outbox_late(:lanes_{n}::bigint, "
                    f":running_{n}::text::xid8[], :xmax_{n}::text::xid8, :target_{n}::text::pg_snapshot, :hwm_{n}::bigint, "
                    f":after_{n}::bigint, :rows::int)",
                )
            )
        # `<> 0`, not `= 1`: the planner expects an inequality to hold for nearly all rows, and so uses the index on seq.
        lanes = f" and ((:lanes_{n}::bigint >> {lane}) & 1) <> 0" if some_lanes else ""
        seen = f" and pg_visible_in_snapshot(o.xid, :target_{n}::text::pg_snapshot)" if target else ""
        # The planner cannot see the value of a limit that is a query. It would expect a tenth of the table, and compile each
        # page (JIT) while millions of rows wait. So the inner query has a limit that the planner can see.
        fit = (
            f"{s}.outbox_fit(:lanes_{n}::bigint, {f':target_{n}::text::pg_snapshot' if target else 'null'}, :hwm_{n}::bigint, "
            ":rows::int, :bytes::bigint)"
        )
        parts.append(
            f"(select {2 * n + 1}, {columns} from (select * from {s}.outbox o where o.seq > :hwm_{n}::bigint{lanes}{seen} "
            f"order by o.seq limit :rows::int) o order by o.seq limit (select {fit}))"
        )
    return " union all ".join(parts)


def _cut(select: str, rows: str) -> str:
    """Returns the SQL for the late rows of a page, which are rare. It ends with the row with which their bodies go beyond the
    limit of bytes."""
    return (
        f"({select} from (select r.*, sum(octet_length(r.body)) over (order by r.seq rows unbounded preceding) as upto "
        f"from ({rows}) r) o where coalesce(o.upto, 0) - coalesce(octet_length(o.body), 0) < :bytes::bigint order by o.seq)"
    )


@lru_cache(maxsize=16)
def _settle_text(texts: PostgresqlAdmin, holds: bool, delays: bool) -> str:
    ctes = [ME]
    if holds:
        ctes.append(f"held as ({held_rows('outbox', _LANE, FENCE)})")
    if delays:
        ctes.append(f"delayed as ({delayed_rows(_LANE, FENCE)})")
    ctes.append(
        "stored as (insert into {s}.relay_progress (relay, lanes, hwm, snapshot, published) "
        "select me.id, p.lanes, p.hwm, p.snapshot::pg_snapshot, p.published from me, unnest(:lanes::bigint[], "
        ":hwms::bigint[], :snapshots::text[], :published::bigint[]) p (lanes, hwm, snapshot, published))"
    )
    # Does not wait for the disk: a flush for a page every few milliseconds would slow down the application's own commits. If
    # the server crashes, the last pages are published again, and the consumers' inboxes drop these copies.
    return texts.write(f"with {', '.join(ctes)} select exists (select from me), set_config('synchronous_commit', 'off', true)")
