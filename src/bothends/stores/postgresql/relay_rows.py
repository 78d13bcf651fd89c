"""Reads the outbox on PostgreSQL from a relay's cursor, and stores the new cursor. A page takes a few statements at most.

A cursor is the highest row number that was read (``hwm``), and the snapshot in which it was read. A *late* row has a number at
or below ``hwm``, but its transaction committed after that snapshot.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from bothends.core.relay_rules import (
    DELAYED,
    EVERY_LANE,
    PAGE_BYTES,
    FetchedOutboxPage,
    OutboxLaneGroupCursor,
    OutboxRowToHold,
    RelayCheckpoint,
    advance,
    is_full,
    signed,
)
from bothends.core.snapshots import PostgresqlSnapshot
from bothends.core.spans import SPAN_WIDTH, SPANS_MAX, LateOutboxRanges
from bothends.stores.common.held import columns_of, delayed_rows, flag_of, held_rows, holding
from bothends.stores.postgresql import rotation
from bothends.stores.postgresql.dialect import PostgresqlAdminSteps
from bothends.stores.steps import Sql, Steps

ME = "me as materialized (select id from {s}.relays where id = :me for key share)"
"""A common table expression that begins a fenced statement: it locks the relay's own registration. ``me`` is empty if that has
ended."""
FENCE = " and exists (select from me)"
_LANE = "{s}.lane(o.key, o.seq)"
"""SQL for the lane of the row ``o``. It is computed when needed, see ADR 5."""
UNREAD_MS = 10_000
"""Milliseconds that the server waits for a relay that does not read its page; then it ends the connection. Must be longer than
a live relay waits before it reads, which is one second."""
_SEQ, _BODY = 1, 8
_NO_XID = 2**63 - 1


class _OutboxFetchQueryOptions(NamedTuple):
    """The options that determine the SQL of an outbox fetch for one stream: whether it looks for late rows, filters by lane, is
    catching up to a target snapshot, and reads new rows."""

    late: bool
    some_lanes: bool
    target: bool
    new: bool


class PostgresqlOutboxReader:
    """Reads the outbox for a relay and stores its cursors on PostgreSQL: see ``OutboxReaderSteps``."""

    def __init__(self, texts: PostgresqlAdminSteps) -> None:
        self._texts = texts

    def fetch(self, streams: Sequence[OutboxLaneGroupCursor], *, limit: int) -> Steps[FetchedOutboxPage]:
        """Reads the next page of the outbox for all streams with one statement. They share its snapshot, so no row is missed
        between them."""
        params: dict[str, Any] = {"rows": limit, "bytes": PAGE_BYTES}
        streams = list(streams)
        shapes = []
        until: dict[int, int] = {}
        """For each stream with late rows beyond this page: the number up to which the page has looked for them."""
        for n, stream in enumerate(streams):
            stream_params: dict[str, Any] = {"lanes": signed(stream.lanes), "hwm": stream.hwm}
            # An earlier page found more late rows than it could hold. Until they are all read, the stream keeps to that page's
            # snapshot (``target``), and walks through them by row number.
            if stream.target is not None:
                spans = stream.spans
                if spans is None or not spans.reach(stream.after):
                    spans = yield from self._spans(stream, stream.target)
                    streams[n] = stream._replace(spans=spans)
                ranges, to_the_end = spans.page(stream.after, limit)
                stream_params |= {"snapshot": stream.snapshot, "target": stream.target} | _bounds(ranges)
                # More late rows follow this page, so it reads no new rows: those would overtake them.
                if not to_the_end:
                    until[n] = ranges[-1][1]
            elif stream.hwm:
                # Late rows can only come from transactions that were running at the last snapshot, or that began after it.
                _, xmax, running = stream.snapshot.split(":")
                stream_params |= {"xmax": xmax, "running": "{" + running + "}"}
            params |= {f"{name}_{n}": value for name, value in stream_params.items()}
            shapes.append(
                _OutboxFetchQueryOptions(stream.hwm > 0, stream.lanes != EVERY_LANE, stream.target is not None, n not in until)
            )
        fetched = (yield Sql(_fetch_text(self._texts, tuple(shapes)), params)).rows
        # The first row is no event. It carries the sequence's last value and the snapshot of this statement.
        head = fetched[0]
        rows = fetched[1:]
        last = head[1]
        now = head[4]
        # The usual case: one stream without late rows. Late rows would come first, with part number 0.
        if len(streams) == 1 and not until and (not rows or rows[0][0] == 1):
            cut = is_full(rows, limit, _BODY)
            after, _ = advance(streams[0], (), rows, late_full=False, new_full=cut, now=now, last=last, seq=_SEQ)
            return FetchedOutboxPage(rows, [after], cut or streams[0].target is not None)
        # Each row's first column names its part: 2n for the late rows of stream n, and 2n + 1 for its new rows.
        parts: list[list[tuple[Any, ...]]] = [[] for _ in range(2 * len(streams))]
        for row in rows:
            parts[row[0]].append(row)
        kept: list[tuple[Any, ...]] = []
        moved = []
        full = False
        for n, stream in enumerate(streams):
            late = parts[2 * n]
            new = parts[2 * n + 1]
            late_full = is_full(late, limit, _BODY)
            new_full = is_full(new, limit, _BODY)
            after, with_new = advance(stream, late, new, late_full=late_full, new_full=new_full, now=now, last=last, seq=_SEQ)
            # The page is not full although more late rows follow, because the spans included lanes that the relay has given up
            # since. Move past the range that was searched, or the next page would search it again.
            if n in until and not late_full:
                after = stream._replace(after=until[n])
            moved.append(after)
            kept += late
            if with_new:
                kept += new
            full = full or late_full or new_full or stream.target is not None
        return FetchedOutboxPage(kept, moved, full)

    def _spans(self, stream: OutboxLaneGroupCursor, target: str) -> Steps[LateOutboxRanges]:
        """Looks up the ranges of row numbers that contain the stream's remaining late rows. The index on xid cannot return them
        in order, so each page that used it would read all of them."""
        ended = PostgresqlSnapshot.parse(target).ended_since(PostgresqlSnapshot.parse(stream.snapshot))
        params = {"lanes": signed(stream.lanes), "hwm": stream.hwm, "after": stream.after, "most": SPANS_MAX} | _bounds(ended)
        return LateOutboxRanges((yield Sql(_spans_text(self._texts), params)).rows)

    def settle(
        self, me: int, segments: Sequence[RelayCheckpoint], holds: Sequence[OutboxRowToHold], delays: Sequence[int]
    ) -> Steps[bool]:
        """Stores the cursors of ``segments``, and copies ``holds`` and ``delays`` to their tables, with one fenced statement.
        Published rows are not deleted here; their child table is truncated later."""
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
        result = yield Sql(text, params)
        return bool(result.rows[0][0])

    def free(self) -> Steps[list[str]]:
        return rotation.free(self._texts)


def _bounds(ranges: Sequence[tuple[int, int]]) -> dict[str, str]:
    return {name: "{" + ",".join(str(bounds[end]) for bounds in ranges) + "}" for end, name in enumerate(("firsts", "lasts"))}


@lru_cache(maxsize=16)
def _spans_text(texts: PostgresqlAdminSteps) -> str:
    # The order, and a limit that the planner cannot read, make it use the index on xid whatever the statistics say.
    return texts.write(
        "select min(o.seq), max(o.seq), count(*) from unnest((select :firsts::text::xid8[]), (select :lasts::text::xid8[])) "
        "r (first, last) cross join lateral (select o.seq, o.key from {s}.outbox o where o.xid >= r.first and o.xid <= r.last "
        "order by o.xid limit (select null::bigint)) o where o.seq > :after::bigint and o.seq <= :hwm::bigint and "
        f"(:lanes::bigint = -1 or ((:lanes::bigint >> {_LANE}) & 1) <> 0) "
        f"group by o.seq / {SPAN_WIDTH} order by 1 limit :most::int"
    )


@lru_cache(maxsize=256)
def _fetch_text(texts: PostgresqlAdminSteps, shapes: tuple[_OutboxFetchQueryOptions, ...]) -> str:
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
    # Not the clock at each row: a statement that has stalled would find an event due that was cancelled since its snapshot.
    flag = flag_of("o", f"case when o.deliver_at > statement_timestamp() then {DELAYED} else 0 end")
    columns = f"o.seq, {flag}, {texts.write(columns_of('o'))}"
    for n, shape in enumerate(shapes):
        # `<> 0`, not `= 1`: the planner expects an inequality to hold for nearly all rows, and so uses the index on seq.
        lanes = f" and ((:lanes_{n}::bigint >> {lane}) & 1) <> 0" if shape.some_lanes else ""
        target = f":target_{n}::text::pg_snapshot" if shape.target else "null"
        seen = f" and pg_visible_in_snapshot(o.xid, {target})" if shape.target else ""
        if shape.late:
            late = _late_in_spans(s, n, lanes + seen) if shape.target else _first_late(s, n)
            parts.append(_cut(f"select {2 * n}, {columns}", late))
        if shape.new:
            # The planner cannot see the value of a limit that is a query. It would expect a tenth of the table, and compile
            # each page (JIT) while millions of rows wait. So the inner query has a limit that the planner can see.
            fit = f"{s}.outbox_fit(:lanes_{n}::bigint, {target}, :hwm_{n}::bigint, :rows::int, :bytes::bigint)"
            parts.append(
                f"(select {2 * n + 1}, {columns} from (select * from {s}.outbox o where o.seq > :hwm_{n}::bigint{lanes}{seen} "
                f"order by o.seq limit :rows::int) o order by o.seq limit (select {fit}))"
            )
    return " union all ".join(parts)


def _first_late(s: str, n: int) -> str:
    """Returns the SQL for the first page of late rows of stream ``n``. It asks only for transactions that have ended, because
    each poll would read the rows of an open one and find them invisible. While the snapshot's xmax is unchanged, no transaction
    from xmax on has ended. Once xmax has passed an open one, that is listed among the running ones."""
    ended = f"array(select x from unnest(:running_{n}::text::xid8[]) x where pg_visible_in_snapshot(x, pg_current_snapshot()))"
    xmax = f"coalesce(nullif(:xmax_{n}::text::xid8, pg_snapshot_xmax(pg_current_snapshot())), '{_NO_XID}')"
    return f"select * from {s}.outbox_late(:lanes_{n}::bigint, {ended}, {xmax}, null, :hwm_{n}::bigint, 0, :rows::int)"


def _late_in_spans(s: str, n: int, conditions: str) -> str:
    """Returns the SQL for the late rows of stream ``n`` within given ranges of row numbers. The ranges are wrapped in
    subqueries so that the planner cannot count them: it would take hundreds for costly, and compile the page (JIT)."""
    return (
        f"select o.* from unnest((select :firsts_{n}::text::bigint[]), (select :lasts_{n}::text::bigint[])) r (first, last) "
        f"cross join lateral (select * from {s}.outbox o where o.seq >= r.first and o.seq <= r.last{conditions} and not "
        f"pg_visible_in_snapshot(o.xid, :snapshot_{n}::text::pg_snapshot) order by o.seq limit :rows::int) o "
        "order by o.seq limit :rows::int"
    )


def _cut(select: str, rows: str) -> str:
    """Returns SQL that limits a page's late ``rows`` by the total size of their bodies. The row that exceeds the limit is the
    last."""
    return (
        f"({select} from (select r.*, sum(octet_length(r.body)) over (order by r.seq rows unbounded preceding) as upto "
        f"from ({rows}) r) o where coalesce(o.upto, 0) - coalesce(octet_length(o.body), 0) < :bytes::bigint order by o.seq)"
    )


@lru_cache(maxsize=16)
def _settle_text(texts: PostgresqlAdminSteps, holds: bool, delays: bool) -> str:
    ctes = [ME]
    if holds:
        ctes.append(f"held as ({held_rows(texts, 'outbox', _LANE, FENCE)})")
    if delays:
        ctes.append(f"delayed as ({delayed_rows(texts, _LANE, FENCE)})")
    ctes.append(
        "stored as (insert into {s}.relay_progress (relay, lanes, hwm, snapshot, published) "
        "select me.id, p.lanes, p.hwm, p.snapshot::pg_snapshot, p.published from me, unnest(:lanes::bigint[], "
        ":hwms::bigint[], :snapshots::text[], :published::bigint[]) p (lanes, hwm, snapshot, published))"
    )
    # Does not wait for the disk: a flush for a page every few milliseconds would slow down the application's own commits. If
    # the server crashes, the last pages are published again, and the consumers' inboxes drop these copies.
    return texts.write(f"with {', '.join(ctes)} select exists (select from me), set_config('synchronous_commit', 'off', true)")
