"""The step functions of relays on SQLite. Published rows are deleted, so there are no cursors.

A fenced step takes the write lock (BEGIN IMMEDIATE) and checks that the relay's own row exists before it changes anything.
"""

from __future__ import annotations

import contextlib
import sqlite3
import time
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from bothends.core.relay_rules import (
    DELAYED,
    EVERY_LANE,
    PAGE_BYTES,
    FetchedOutboxPage,
    OutboxCursor,
    OutboxLaneGroupCursor,
    OutboxRowToHold,
    RelayCheckpoint,
    is_full,
    lanes_of,
    signed,
)
from bothends.stores.common.held import HeldEventSteps, columns_of, delayed_rows, flag_of, held_rows, holding
from bothends.stores.common.leases import RelayLeaseSteps
from bothends.stores.connection import Connection
from bothends.stores.contract import RelaySteps
from bothends.stores.dialect import SqlBuilder
from bothends.stores.sqlite.dialect import NOW, SQLITE
from bothends.stores.steps import Sql, SqlResult, Steps

_PATIENCE_S = 5.0
_PAUSE_S = 0.001
_PROGRESS_ROWS = 10_000
"""Rows of ``relay_progress`` that are kept for rates."""
_KEYS = 200
"""Keys that one statement asks about."""
_SEQ, _BODY = 1, 8


class SqliteLockRetryExecutor:
    """Executes statements, and retries for up to 5 s if a shared in-memory database answers LOCKED. A file has a busy timeout
    for that."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def execute(self, statement: Sql, /) -> SqlResult:
        deadline = time.monotonic() + _PATIENCE_S
        while True:
            try:
                return self._connection.execute(statement)
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_LOCKED or time.monotonic() > deadline:
                    raise
            time.sleep(_PAUSE_S)


def fenced(me: int, changes: Sequence[Sql]) -> Steps[bool]:
    """Executes the changes in one transaction if the relay's registration ``me`` still exists. Returns whether it does."""
    yield Sql("begin immediate", rows=False)
    try:
        mine = yield Sql("select 1 from bothends_relays where id = :me", {"me": me})
        if mine.rows:
            for change in changes:  # noqa: UP028 - a list cannot be sent results
                yield change
        yield Sql("commit" if mine.rows else "rollback", rows=False)
    except BaseException:
        with contextlib.suppress(sqlite3.OperationalError):  # the error may have ended the transaction, as a full disk does
            yield Sql("rollback", rows=False)
        raise
    return bool(mine.rows)


class SqliteRelayLeases(RelayLeaseSteps):
    """Registers relays and shares the lanes among them on SQLite. Leases expire by the clock since boot; ``lease_until`` has
    the wall clock time only for people to read."""

    _until: ClassVar[Mapping[str, str]] = {"lease_until": "{in:lease_s}", "boot_until": "{lease:lease_s}", "boot": ":boot"}

    def expire(self) -> Steps[tuple[int, int]]:
        clock = self._texts.lease_clock()
        over = "boot <> :boot or boot_until < :boot_s"
        for (id,) in (yield Sql(f"select id from bothends_relays where {over}", clock)).rows:
            yield from fenced(
                id,
                [  # looks again under the lock, since the lease may have been renewed
                    Sql(f"delete from bothends_relays where id = :id and ({over})", clock | {"id": id}, rows=False),
                    Sql(
                        "update bothends_relay_lanes set relay = null where relay is not null "
                        "and relay not in (select id from bothends_relays)",
                        rows=False,
                    ),
                ],
            )
        result = yield Sql(
            "select (select count(*) from bothends_relays where source <> 'standby'), "
            "(select count(*) from bothends_relay_lanes where relay is null)"
        )
        live, free = result.rows[0]
        return live, free

    def take(self, me: int, lanes: int) -> Steps[list[int]]:
        taken = yield Sql(
            "update bothends_relay_lanes set relay = :me where relay is null and lane in (select lane from "
            "bothends_relay_lanes where relay is null order by lane limit :lanes) and "
            "exists (select 1 from bothends_relays where id = :me) returning lane",
            {"me": me, "lanes": lanes},
        )
        return [row[0] for row in taken.rows]

    def leave(self, me: int) -> Steps[None]:
        yield from fenced(
            me,
            [
                Sql("delete from bothends_relays where id = :me", {"me": me}, rows=False),
                Sql("update bothends_relay_lanes set relay = null where relay = :me", {"me": me}, rows=False),
            ],
        )

    def cursors(self, lanes: int) -> Steps[dict[int, OutboxCursor]]:
        """Returns a cursor at the start of the outbox for every lane, since published rows are deleted on SQLite."""
        yield from ()
        return dict.fromkeys(lanes_of(lanes), OutboxCursor(0, ""))

    def identity(self) -> Steps[str]:
        """Returns a constant as the database's identity: a restored SQLite file has no sequences or transaction ids that could
        differ."""
        yield from ()
        return "sqlite"

    def rewind_all(self, name: str, identity: str) -> Steps[bool]:
        if (yield from self.recorded(name)) == identity:
            return False
        yield from self.restamp(name, identity)
        return True


class SqliteOutboxReader:
    """Reads the outbox for a relay and deletes published rows on SQLite: see ``OutboxReaderSteps``."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts
        flag = flag_of("o", f"case when o.deliver_at is not null and o.deliver_at > {NOW} then {DELAYED} else 0 end")
        self._columns = f"o.seq, {flag}, {texts.write(columns_of('o'))}"

    def fetch(self, streams: Sequence[OutboxLaneGroupCursor], *, limit: int) -> Steps[FetchedOutboxPage]:
        """Returns the next page of outbox rows, by row number only. Writers commit one after the other, in the order of their
        numbers, so no lower number can appear later."""
        top = (yield Sql("select coalesce(max(seq), 0) from bothends_outbox")).rows[0][0]
        kept: list[tuple[Any, ...]] = []
        moved: list[OutboxLaneGroupCursor] = []
        full = False
        for n, stream in enumerate(streams):
            lane_filter = "" if stream.lanes == EVERY_LANE else "and ((:lanes >> o.lane) & 1) <> 0"
            params = {"hwm": stream.hwm, "lanes": signed(stream.lanes), "rows": limit, "bytes": PAGE_BYTES}
            rows = (
                yield Sql(
                    f"select {n}, {self._columns} from (select r.*, sum(length(r.body)) over (order by r.seq rows "
                    f"unbounded preceding) as upto from (select * from bothends_outbox o where o.seq > :hwm {lane_filter} "
                    "order by o.seq limit :rows) r) o where coalesce(o.upto, 0) - coalesce(length(o.body), 0) < :bytes "
                    "order by o.seq",
                    params,
                )
            ).rows
            hwm = rows[-1][_SEQ] if rows else stream.hwm
            cut = is_full(rows, limit, _BODY)
            if not cut:
                hwm = max(hwm, top)
            full = full or cut
            kept += rows
            moved.append(OutboxLaneGroupCursor(stream.lanes, hwm, ""))
        return FetchedOutboxPage(kept, moved, full)

    def settle(
        self, me: int, segments: Sequence[RelayCheckpoint], holds: Sequence[OutboxRowToHold], delays: Sequence[int]
    ) -> Steps[bool]:
        """Deletes the outbox rows of ``segments``, after copying ``holds`` and ``delays`` to their tables, and records the
        progress. Returns False, and changes nothing, if the relay's registration ``me`` has ended."""
        changes = []
        if holds:
            changes.append(self._texts.change(held_rows(self._texts, "outbox"), **holding(self._texts, holds)))
        if delays:
            changes.append(self._texts.change(delayed_rows(self._texts), delays=self._texts.values(delays)))
        for segment in segments:
            seqs = [row[_SEQ] for page in segment.pages for row in page]
            if seqs:
                changes.append(self._delete(seqs))
            changes.append(
                Sql(
                    "insert into bothends_relay_progress (relay, lanes, hwm, published) values (:me, :lanes, :hwm, :published)",
                    {"me": me, "lanes": signed(segment.lanes), "hwm": segment.hwm, "published": segment.published},
                    rows=False,
                )
            )
        return (yield from fenced(me, changes))

    def _delete(self, seqs: Sequence[int]) -> Sql:
        first = min(seqs)
        last = max(seqs)
        if last - first == len(seqs) - 1:  # no gap: deleting a range takes only two thirds of the time
            query = "delete from bothends_outbox where seq between :first and :last"
            return Sql(query, {"first": first, "last": last}, rows=False)
        return self._texts.change("delete from {s}.outbox where seq {any:seqs}", seqs=self._texts.values(seqs))

    def free(self) -> Steps[list[str]]:
        """Deletes only the oldest rows of ``relay_progress``, since published events are deleted already."""
        yield Sql(
            f"delete from bothends_relay_progress where id < (select max(id) from bothends_relay_progress) - {_PROGRESS_ROWS}",
            rows=False,
        )
        return []


class SqliteHeldOutboxEvents(HeldEventSteps):
    def _fenced(self, me: int, changes: Sequence[Sql]) -> Steps[bool]:
        return fenced(me, changes)

    def blocked(self, keys: Sequence[tuple[int, str, bytes]]) -> Steps[set[tuple[str, bytes]]]:
        blocked_keys: set[tuple[str, bytes]] = set()
        for begin in range(0, len(keys), _KEYS):
            batch = keys[begin : begin + _KEYS]
            names = ", ".join(f"(:lane_{n}, :topic_{n}, :key_{n})" for n in range(len(batch)))
            values: dict[str, Any] = {}
            for n, (lane, topic, key) in enumerate(batch):
                values |= {f"lane_{n}": lane, f"topic_{n}": topic, f"key_{n}": key}
            rows = (
                yield Sql(
                    f"select column2, column3 from (values {names}) where exists (select 1 from bothends_held "
                    "where lane = column1 and topic = column2 and key = column3 and not passed)",
                    values,
                )
            ).rows
            blocked_keys |= {(topic, bytes(key)) for topic, key in rows}
        return blocked_keys


class SqliteRelaySteps(RelaySteps):
    dialect = SQLITE
    executor = SqliteLockRetryExecutor

    def __init__(self, admin: SqlBuilder) -> None:
        self.leases, self.rows, self.held = SqliteRelayLeases(admin), SqliteOutboxReader(admin), SqliteHeldOutboxEvents(admin)
