"""Connects relays to PostgreSQL, registers them, shares the lanes among them, and keeps their cursors.

Every step is one autocommit statement, so that no relay can freeze while it holds a lock or a snapshot. A *fenced* statement
share-locks the relay's own row first: if another relay is taking over, it waits for that, and then changes nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Self

import psycopg
from psycopg import generators
from psycopg.pq import ExecStatus, Format
from psycopg.types.string import ByteaBinaryLoader

from bothends.core.relay_rules import OutboxCursor, lanes_of
from bothends.stores import meta, restores
from bothends.stores.common.held import HeldEventSteps
from bothends.stores.common.leases import HAS_PAUSED, OTHERS_MAX, RelayLeaseRenewalResult, RelayLeaseSteps
from bothends.stores.connection import Connection
from bothends.stores.contract import RelaySteps
from bothends.stores.postgresql import moved_outbox
from bothends.stores.postgresql.connection import as_text
from bothends.stores.postgresql.dialect import POSTGRESQL, PostgresqlAdminSteps
from bothends.stores.postgresql.encoding import codec_of, fitted
from bothends.stores.postgresql.identity import TABLE_OID, identity, is_promotion
from bothends.stores.postgresql.pooler import pooler_of
from bothends.stores.postgresql.relay_rows import FENCE, ME, PostgresqlOutboxReader
from bothends.stores.postgresql.round_trips import result_of
from bothends.stores.postgresql.wal.relay_log import WalRelaySteps
from bothends.stores.steps import Sql, SqlResult, Steps, numbered
from bothends.stores.timers.timer_rows import EVER_S, PROBE, due_in_s

CLOCK_MARGIN_S = 1.0
"""Seconds by which a lease may end later than the database's clock allows. Beyond that, the clock was set back."""
_PAGE = 500
_LOCK_S, _SILENT_S = 2.0, 10.0
"""Seconds for which a relay that repairs the outbox waits for a lock, and for which it may freeze while it has one."""
_ENDED = (
    "lease_until < clock_timestamp() or "
    f"lease_until > clock_timestamp() + make_interval(secs => lease_s + {CLOCK_MARGIN_S}::float8)"
)
_SHARES = (
    "(select count(*) from {s}.relays where source <> 'standby'), (select count(*) from {s}.relay_lanes where relay is null)"
)
# ORDER BY makes PostgreSQL use the small indexes, whatever its statistics say.
_SURVEY = f"""
    select exists (select from renewed), exists (select from {{s}}.relays where id <> :me and ({_ENDED})), {_SHARES},
           (select seq from {{s}}.held where not passed order by lane, topic limit 1) is not null
           or (select seq from {{s}}.held where owner_request is not null order by seq limit 1) is not null
           or coalesce((select deliver_at from {{s}}.delayed order by deliver_at limit 1) < {{in:lease_s}}, false),
           {PROBE}, {HAS_PAUSED}, o.id, o.process
    from (select) one left join (
        select id, process from {{s}}.relays where id <> :me and process <> '' order by id limit {OTHERS_MAX}) o on true
    order by o.id"""


class RelayBinaryConnection(psycopg.Connection[Any]):
    """A relay's psycopg connection, which returns binary results, and varchar as bytes. No statement is prepared: a pooler may
    change servers between statements, and a plan made for an empty table would be kept for a full one."""

    results = Format.BINARY
    """The format of results on a ``PostgresqlConnection``: bytes arrive unchanged, not as hexadecimal text."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.adapters.register_loader("varchar", ByteaBinaryLoader)

    @classmethod
    def connect(cls, conninfo: str = "", **options: Any) -> Self:
        options.setdefault("prepare_threshold", None)
        return super().connect(conninfo, **options)


class _PendingQueryResult:
    """A statement that was sent ahead, and its result once that is received. The server works on it, and fills the socket's
    buffers, while the relay publishes."""

    result: Any = None


class RelaySendAheadSqlExecutor:
    """Executes a relay's statements on PostgreSQL, and can send one ahead and fetch its result later. Statements run in the
    order in which they are given, each in a transaction of its own."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._driver = connection.driver
        self._codec = codec_of(self._driver.info.parameter_status("server_encoding") or "UTF8")
        self._asked: deque[_PendingQueryResult] = deque()
        self.pooler = pooler_of(self._driver)

    def execute(self, statement: Sql, /) -> SqlResult:
        self._receive_all()
        return self._connection.execute(statement)

    def ask(self, statement: Sql, /) -> Callable[[], SqlResult]:
        if self.pooler is not None:
            # A pooler may give the server to another client after the first answer, in the middle of our next statement. So
            # never have two statements outstanding.
            self._receive_all()
            if self.pooler.corrections:
                return self._run_now(statement)
        text, values = numbered(fitted(statement, self._codec))
        params = [value if isinstance(value, bytes) else as_text(value) for value in values]
        formats = [Format.BINARY if isinstance(value, bytes) else Format.TEXT for value in values]
        pgconn = self._driver.pgconn
        if not self._asked:
            pgconn.enter_pipeline_mode()
        pgconn.send_query_params(text.encode(), params, param_formats=formats, result_format=Format.BINARY)
        pgconn.pipeline_sync()
        self._asked.append(question := _PendingQueryResult())
        self._driver.wait(generators.send(pgconn))
        return partial(self._answer, question)

    def _run_now(self, statement: Sql) -> Callable[[], SqlResult]:
        """Runs a statement that cannot be sent ahead, and returns a function that returns its result or raises its error."""
        answer: Future[SqlResult] = Future()
        try:
            answer.set_result(self._connection.execute(statement))
        except psycopg.Error as error:
            answer.set_exception(error)
        return answer.result

    def _receive_all(self) -> None:
        while self._asked:
            self._receive()

    def _answer(self, question: _PendingQueryResult) -> SqlResult:
        while question.result is None:
            self._receive()
        return result_of(self._driver, question.result)

    def _receive(self) -> None:
        """Waits for the result of the oldest statement that was sent ahead. If its commit fails, that error follows its result
        and replaces it."""
        driver = self._driver
        results: list[Any] = []
        try:
            while not results or results[-1].status != ExecStatus.PIPELINE_SYNC:
                if driver.closed:
                    raise psycopg.OperationalError("the connection is lost")
                results += driver.wait(generators.fetch_many(driver.pgconn))
        except psycopg.OperationalError:
            if results:
                result_of(driver, results[0])  # raises the reason that a server gives before it ends the connection
            raise
        self._asked.popleft().result = results[-2]
        if not self._asked:
            driver.pgconn.exit_pipeline_mode()


class PostgresqlRelayLeases(RelayLeaseSteps):
    """Registers relays and shares the lanes among them on PostgreSQL. ``me`` is the id of a relay's registration, and serves as
    its fencing token."""

    _renewed = " returning set_config('synchronous_commit', 'off', true)"  # a lease need not outlive a crash of the server

    def __init__(self, texts: PostgresqlAdminSteps) -> None:
        super().__init__(texts)
        self._admin = texts
        self._s = texts.quoted
        self._survey = f"with renewed as ({self._renew}){texts.write(_SURVEY)}"

    def register(self, *, former: int | None, **registration: Any) -> Steps[int]:
        if former is not None:
            yield from self.leave(former)
        # Foreign keys free the lanes and the log of a dead relay, except if a session was told to fire no triggers.
        for table, key in (("relay_lanes", "lane"), ("relay_log", "messages")):
            yield Sql(
                f"with lost as materialized (select {key}, relay from {self._s}.{table} l where relay is not null and not "
                f"exists (select from {self._s}.relays r where r.id = l.relay)) update {self._s}.{table} l set relay = null "
                f"from lost where l.{key} = lost.{key} and l.relay = lost.relay",
                rows=False,
            )
        return (yield from super().register(former=None, **registration))

    def renew_and_survey(
        self, me: int, timers_back_s: float = EVER_S, /, **renewal: Any
    ) -> Steps[RelayLeaseRenewalResult | None]:
        lease_s = float(renewal["lease_s"])
        times = {"lease_s": lease_s, "back_s": float(timers_back_s), "ahead_s": lease_s}
        rows = (yield Sql(self._survey, {"me": me, **renewal, **times})).rows
        renewed, has_ended, live, free, has_aside, timer_age_s, has_paused, *_ = rows[0]
        others = [(id, process) for *_, id, process in rows if id is not None]
        shares = None if has_ended else (int(live), int(free))
        return RelayLeaseRenewalResult(others, shares, has_aside, due_in_s(timer_age_s), has_paused) if renewed else None

    def expire(self) -> Steps[tuple[int, int]]:
        yield self._admin.change(
            f"delete from {{s}}.relays where id in (select id from {{s}}.relays where {_ENDED} for update skip locked)"
        )
        live, free = (yield self._admin.sql(f"select {_SHARES}")).rows[0]
        return int(live), int(free)

    def take(self, me: int, lanes: int) -> Steps[list[int]]:
        taken = yield Sql(
            f"with me as materialized (select id from {self._s}.relays where id = :me for key share), "
            f"free as materialized (select lane from {self._s}.relay_lanes where relay is null order by lane "
            "limit :lanes for update skip locked) "
            f"update {self._s}.relay_lanes l set relay = me.id from me, free "
            "where l.lane = free.lane and l.relay is null returning l.lane",
            {"me": me, "lanes": lanes},
        )
        return [row[0] for row in taken.rows]

    def leave(self, me: int) -> Steps[None]:
        yield Sql(f"delete from {self._s}.relays where id = :me", {"me": me}, rows=False)

    def cursors(self, lanes: int) -> Steps[dict[int, OutboxCursor]]:
        cursors: dict[int, OutboxCursor] = {}
        missing = lanes
        before = 1 << 62
        while missing:
            page = yield Sql(
                f"select id, lanes, hwm, snapshot::text from {self._s}.relay_progress "
                f"where id < :before::bigint order by id desc limit {_PAGE}",
                {"before": before},
            )
            for _, mask, hwm, snapshot in page.rows:
                for lane in lanes_of(mask & missing):
                    cursors[lane] = OutboxCursor(hwm, snapshot)
                missing &= ~mask
            if len(page.rows) < _PAGE:
                break
            before = page.rows[-1][0]
        if missing:
            now = yield Sql("select pg_current_snapshot()::text")
            cursors.update((lane, OutboxCursor(0, now.rows[0][0])) for lane in lanes_of(missing))
        return cursors

    def identity(self) -> Steps[str]:
        return (yield from identity()).text

    def is_current(self, identity: str) -> Steps[bool]:
        query = f"select count(*) from {{s}}.meta where (name, value) in ((:cluster, :identity), (:table, {TABLE_OID}))"
        result = yield self._admin.sql(query, cluster=meta.IDENTITY, identity=identity, table=meta.OUTBOX_TABLE)
        return bool(result.rows[0][0] == 2)

    def rewind_all(self, name: str, identity: str) -> Steps[bool]:
        admin = self._admin
        yield from admin.give_way(_LOCK_S, _SILENT_S)
        yield from self.stamp(name, "")
        stamped = yield admin.sql(f"select value, {TABLE_OID} from {{s}}.meta where name = :name {{lock}}", name=name)
        [(before, table)] = stamped.rows
        former_table = yield from self.recorded(meta.OUTBOX_TABLE)
        yield from self.stamp(meta.OUTBOX_TABLE, table)
        quiet_since = yield from restores.quiet_since(admin)
        if before == identity and former_table in (None, table):
            if former_table is None and quiet_since is not None:  # data of 0.2.0 does not tell whether it was restored
                yield from restores.note(admin, quiet_since, (yield from moved_outbox.last_copied(admin)))
            return False
        yield admin.change("delete from {s}.relays")
        was_promoted = former_table in (None, table) and is_promotion(before, identity)
        last_seq = None if was_promoted else (yield from moved_outbox.repair(admin))
        if before and quiet_since is not None:
            yield from restores.note(admin, quiet_since, last_seq)
        # Positions in another cluster's log mean nothing here. A promoted stand-by continues the same log, so they stay.
        if before and before.partition("/")[0] != identity.partition("/")[0]:
            yield from WalRelaySteps(admin.schema, messages=True).forget_positions()
        yield from self.restamp(name, identity)
        yield from self.restamp(meta.OUTBOX_TABLE, table)
        return bool(before)


class PostgresqlHeldOutboxEvents(HeldEventSteps):
    """Manages held and delayed events on PostgreSQL. The table itself keeps track of which row of a key is due (``held_heads``,
    see ADR 18): a statement changes its own rows, and a trigger makes the next row of the key due."""

    _fence = FENCE
    _unflushed = " returning set_config('synchronous_commit', 'off', true)"

    def _fenced(self, me: int, changes: Sequence[Sql]) -> Steps[bool]:
        """Executes the changes as one statement that first locks the relay's registration ``me``, and returns whether that
        still exists."""
        parts = "".join(f", change_{number} as ({change.text})" for number, change in enumerate(changes))
        params = {name: value for change in changes for name, value in change.params.items()}
        result = yield self._texts.sql(f"with {ME}{parts} select exists (select from me)", me=me, **params)
        return bool(result.rows[0][0])

    def blocked(self, keys: Sequence[tuple[int, str, bytes]]) -> Steps[set[tuple[str, bytes]]]:
        # Not EXISTS: for many keys PostgreSQL would hash all held keys, again for each page.
        result = yield self._texts.sql(
            "select k.topic, k.key from unnest(:lanes::smallint[], :topics::text[], :keys::bytea[]) k (lane, topic, key) where "
            "(select true from {s}.held h where h.lane = k.lane and h.topic = k.topic and h.key = k.key and not h.passed "
            "limit 1)",
            lanes=[k[0] for k in keys],
            topics=[k[1] for k in keys],
            keys=[k[2] for k in keys],
        )
        return {(row[0], row[1]) for row in result.rows}


class PostgresqlRelaySteps(RelaySteps):
    dialect = POSTGRESQL
    connection_factory = RelayBinaryConnection
    executor = RelaySendAheadSqlExecutor

    def __init__(self, texts: PostgresqlAdminSteps) -> None:
        self.leases = PostgresqlRelayLeases(texts)
        self.rows = PostgresqlOutboxReader(texts)
        self.held = PostgresqlHeldOutboxEvents(texts)
        self._schema = texts.schema

    def log(self, *, messages: bool) -> WalRelaySteps:
        return WalRelaySteps(self._schema, messages=messages)
