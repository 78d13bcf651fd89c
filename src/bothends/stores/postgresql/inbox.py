"""Records on PostgreSQL which messages were handled, parks messages, and keeps wait queues and rate limits. One statement
serves any number of rows.

READ COMMITTED is required: each statement must see everything that was committed before it began. That is why inserting the
inbox rows and looking up blocked keys are two statements, in this order (also within ``inbox_admit``). If the insert had to
wait for another transaction, the look-up sees the keys that the other transaction has blocked.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter
from typing import Any

import msgspec
from msgspec.structs import astuple

from bothends.stores import meta
from bothends.stores.common.effects import HAS_NO_CALLS
from bothends.stores.common.inbox import InboxSteps
from bothends.stores.common.parked_messages import LETTER, MESSAGE, PARKED, Name, message_values
from bothends.stores.common.wait_queues import ASLEEP_S, WOKEN_MAX, WaitQueueSteps, select_end, turn_of
from bothends.stores.faults import sqlstate_of
from bothends.stores.inbox_types import (
    WAITING_MAX,
    BlockedKeyLease,
    InboxAdmission,
    NewInboxEntry,
    ProgressReportReply,
    StartMarkerGone,
)
from bothends.stores.limits.counter_rows import RateLimitLastGrantTimes, RateLimitSteps
from bothends.stores.postgresql.dialect import PostgresqlAdminSteps, apply_corrections, booleans, byteas, texts, wrong_settings
from bothends.stores.postgresql.pooler import AS_NEW
from bothends.stores.postgresql.sessions import LIVE_WORKERS
from bothends.stores.rows import BlockedKey, OrderingKey, ParkedOrDeadMessage
from bothends.stores.steps import Sql, Steps

_JOIN = """
    insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at, line, turn)
    select :consumer, n.topic, n.keyed, n.key, 'waiting', {in:asleep_s}, n.line, n.band + (
        select p.position from {s}.parked p
        where p.consumer = :consumer and p.topic = n.topic and p.key = n.key and p.keyed = n.keyed order by p.position limit 1)
    from unnest(:topics::text[], :keyed::boolean[], :keys::bytea[], :lines::text[], :bands::bigint[])
        n (topic, keyed, key, line, band)
    on conflict do nothing"""
# The first keys are chosen without locks: with SKIP LOCKED, two workers would together wake twice as many. Without the constant
# limit the planner expects a tenth of the wait queue, and compiles the statement (JIT) at each execution.
_WAKE = """
    update {s}.blocked_keys set next_at = {now} where ctid = any(array(
        select (select b.ctid from {s}.blocked_keys b where b.ctid = head.place {skip})
        from {rows:counts name text, most int} cross join lateral (
            select * from (%s) few order by %s limit counts.most) head
        where head.next_at > {now}))
    returning topic, keyed, key"""
# If a worker freezes in this transaction, the server ends it after five seconds and frees the locks. The commit does not wait
# for the disk: a server crash may lose the last slots, but they will have expired by the time it is back.
_SHORT_TRANSACTION_SETTINGS = Sql(
    "select set_config('idle_in_transaction_session_timeout', '5s', true), set_config('lock_timeout', '10s', true), "
    "set_config('synchronous_commit', 'off', true)"
)
WORKER_LIVES = f"r.worker in ({LIVE_WORKERS})"
"""SQL for whether the worker of the start marker ``r`` is alive."""
_START_MARKER_GONE = "BE002"
# A start marker must survive the worker's death, but not a crash of the server. So its commit does not wait for the disk.
_MARK_START = """
    insert into {s}.runs (consumer, worker, backend_pid, by_sessions, messages, alone, crashes, call)
    values (:consumer, :worker, pg_backend_pid(), true, :messages, :alone, :crashes, :call)
    returning id, set_config('synchronous_commit', 'off', true)"""
_MARK_START_AND_CHECK = (
    _MARK_START
    + """, not exists (select from {s}.inbox where consumer = :consumer and id = :id and source = :source)
    and not exists (
        select from {s}.blocked_keys where consumer = :consumer and topic = :topic and key = :key and keyed = :keyed)
    and """
    + HAS_NO_CALLS
)
_DELETE_REPLACED = "with replaced as (delete from {s}.runs where id = any(:replaces::bigint[]))"
_GIVEN = (
    f"given as (select * from unnest({', '.join(f':{name}::{type_}[]' for name, type_ in MESSAGE.items())}) with ordinality "
    f"as g ({', '.join(MESSAGE)}, number))"
)
"""SQL that defines the table ``given``, with one row for each message in the parameters that ``_columns`` returns."""


class PostgresqlWaitQueues(WaitQueueSteps):
    """Puts any number of keys into wait queues, or wakes them, with one statement on PostgreSQL."""

    def join_lines(self, consumer: int, lines: Mapping[OrderingKey, str], bands: Sequence[str] = ()) -> Steps[None]:
        yield self._texts.change(
            _JOIN,
            consumer=consumer,
            topics=texts(key.topic for key in lines),
            keyed=booleans(key.keyed for key in lines),
            keys=byteas(key.key for key in lines),
            lines=texts(lines.values()),
            bands=self._texts.values([turn_of(bands, key.topic, 0) for key in lines]),
            asleep_s=ASLEEP_S,
        )

    def wake_lines(self, consumer: int, counts: Mapping[str, int], *, from_end: bool = False) -> Steps[list[OrderingKey]]:
        result = yield self._texts.sql(
            _WAKE % select_end("ctid as place, next_at", "counts.name", WOKEN_MAX, from_end=from_end),
            consumer=consumer,
            counts=json.dumps([{"name": line, "most": most} for line, most in counts.items()]),
        )
        return [OrderingKey(topic, keyed, bytes(key)) for topic, keyed, key in result.rows]


class PostgresqlRateLimits(RateLimitSteps):
    """Keeps the transaction that takes rate limit slots short on PostgreSQL, since all workers wait for its locks."""

    def lock_counters(self, counters: Collection[str]) -> Steps[RateLimitLastGrantTimes]:
        yield _SHORT_TRANSACTION_SETTINGS
        return (yield from super().lock_counters(counters))


def _columns(messages: Sequence[ParkedOrDeadMessage]) -> dict[str, str]:
    """Returns the messages as one PostgreSQL array literal for each column. They are formatted here because the driver's
    general conversion took a third of a worker's time for parking."""
    columns = zip(*map(message_values, messages), strict=True)
    return {name: _write_array(sql_type, column) for (name, sql_type), column in zip(MESSAGE.items(), columns, strict=True)}


def _write_array(sql_type: str, values: Sequence[Any]) -> str:
    if sql_type == "text":
        return texts(values)
    if sql_type == "bytea":
        return "{" + ",".join(["null" if value is None else f'"\\\\x{value.hex()}"' for value in values]) + "}"
    return "{" + ",".join(["null" if value is None else str(value) for value in values]) + "}"


class PostgresqlInbox(PostgresqlWaitQueues, PostgresqlRateLimits, InboxSteps):
    _connected = WORKER_LIVES

    def __init__(self, texts: PostgresqlAdminSteps) -> None:
        super().__init__(texts)
        self._schema = texts.quoted
        self._admit = texts.write(f"""
            select transaction, sources, ids, topics, keyed, keys from {{s}}.inbox_admit(
                :consumer::bigint, :sources::text[], :ids::text[], :hashes::bytea[], :lock_timeout, :lease, {WAITING_MAX})""")
        self._check_commit = texts.write("select {s}.inbox_commit_check(:run::bigint, :last::boolean, :transaction)")

    def database(self) -> Steps[str]:
        """Returns this database's identity: the server's system identifier, the database's number, and the schema. A standby
        and a physical copy of the whole server have the same identity, until ``consumers detach`` gives the copy an id. A
        restored dump, a copy by template and an upgraded server have another one."""
        result = yield self._texts.sql(
            "select (select system_identifier from pg_control_system())::text || '/' || oid || coalesce((select '/' || value "
            f"from {{s}}.meta where name = '{meta.DATABASE_ID}'), '') from pg_database where datname = current_database()"
        )
        return f"{result.rows[0][0]}/{self._schema}"

    def _lock_registration(self) -> Steps[None]:
        yield Sql("select pg_advisory_xact_lock(hashtextextended(:what, 0))", {"what": f"{self._schema}.consumers"})

    def consumed(self, consumer: int, processed: int, *, joined: bool = False) -> Steps[ProgressReportReply]:
        result = yield self._texts.sql(
            "update {s}.consumers set processed = processed + :processed, seen_at = case when :joined then clock_timestamp() "
            "else seen_at end where id = :consumer returning paused, extract(epoch from clock_timestamp())::float8",
            consumer=consumer,
            processed=processed,
            joined=joined,
        )
        return ProgressReportReply(*result.rows[0])

    def mark_start(
        self,
        consumer: int,
        worker: str,
        messages: str,
        *,
        alone: bool = False,
        crashes: int = 0,
        replaces: Sequence[int] = (),
        call: str = "",
    ) -> Steps[int]:
        result = yield self._texts.sql(
            _DELETE_REPLACED + _MARK_START if replaces else _MARK_START,
            consumer=consumer,
            worker=worker,
            messages=messages,
            alone=alone,
            crashes=crashes,
            call=call,
            replaces=list(replaces),
        )
        return int(result.rows[0][0])

    def mark_start_and_check(
        self, consumer: int, worker: str, name: Name, key: OrderingKey, *, call: str
    ) -> Steps[tuple[int, bool]]:
        result = yield self._texts.sql(
            _MARK_START_AND_CHECK,
            consumer=consumer,
            worker=worker,
            messages=msgspec.json.encode([name]).decode(),
            alone=False,
            crashes=0,
            call=call,
            source=name[0],
            id=name[1],
            topic=key.topic,
            keyed=key.keyed,
            key=key.key,
        )
        [(run, _, may_run)] = result.rows
        return run, may_run

    def admit(
        self, consumer: int, entries: Sequence[NewInboxEntry], *, lock_timeout_ms: int | None, lease_s: float
    ) -> Steps[InboxAdmission]:
        """Inserts inbox rows for the messages that have none, and returns those messages and the blocked keys. See
        ``InboxSteps.admit``."""
        # Insert in the order of the primary key. Two batches with the same messages in different orders would each insert one
        # row and then wait for the other's: a deadlock.
        ordered = sorted(entries, key=attrgetter("id", "source"))
        sources, ids, hashes = zip(*map(astuple, ordered), strict=True) if ordered else ((), (), ())
        result = yield Sql(
            self._admit,
            {
                "consumer": consumer,
                "sources": texts(sources),
                "ids": texts(ids),
                "hashes": byteas(hashes),
                "lock_timeout": None if lock_timeout_ms is None else f"{lock_timeout_ms}ms",
                "lease": f"{int(lease_s * 1000)}ms",
            },
        )
        transaction, new_sources, new_ids, topics, keyed, keys = result.rows[0]
        # The function returns null instead of the ids if every message was new.
        fresh = zip(sources, ids, strict=True) if new_ids is None else zip(new_sources, new_ids, strict=True)
        # It also returns null instead of the keys if too many are blocked; the caller then looks up those of its batch.
        waiting = frozenset(map(OrderingKey, topics, keyed, keys, strict=True)) if keys is not None else None
        return InboxAdmission(set(fresh), transaction, waiting)

    def settings_back(self, first: Sql | None) -> Steps[bool]:
        """Resets the session's settings to those at its beginning, and the transaction's to those of ``admit``. Drops temporary
        tables."""
        if first is None:  # the rollback has undone the settings
            return True
        for statement in AS_NEW:
            _ = yield statement
        # RESET ALL has also undone our corrections of the role's defaults, so make them again. Behind a pooler none are found
        # here, because the connection repeats them itself.
        _, corrections = yield from wrong_settings()
        yield from apply_corrections(corrections)
        # It has undone the transaction's timeouts too. Admitting no messages sets them again.
        yield Sql(self._admit, {**first.params, "sources": texts(()), "ids": texts(()), "hashes": byteas(())})
        return True

    def blocked(self, consumer: int, keys: Sequence[OrderingKey]) -> Steps[dict[OrderingKey, str]]:
        """Locks those of ``keys`` that are blocked, and returns their states. Locks them one by one in sorted order; with IN, a
        generic plan might read all blocked keys."""
        result = yield self._texts.sql(
            """select n.topic, n.keyed, n.key, b.state from (
                select * from unnest(:topics::text[], :keyed::boolean[], :keys::bytea[]) u (topic, keyed, key)
                order by topic, key, keyed) n
            cross join lateral (
                select state from {s}.blocked_keys
                where consumer = :consumer and topic = n.topic and key = n.key and keyed = n.keyed for update) b""",
            consumer=consumer,
            topics=texts(k.topic for k in keys),
            keyed=booleans(k.keyed for k in keys),
            keys=byteas(k.key for k in keys),
        )
        return {OrderingKey(topic, keyed, bytes(key)): state for topic, keyed, key, state in result.rows}

    def check_commit(self, run: int | None, transaction: str, *, last: bool) -> Steps[None]:
        """Checks the start marker right before COMMIT, and allows the deferred trigger to accept that COMMIT. Fails with
        SQLSTATE BE001 if this is not the transaction that the worker began."""
        try:
            yield Sql(self._check_commit, {"run": run, "last": last, "transaction": transaction})
        except Exception as error:
            if sqlstate_of(error) == _START_MARKER_GONE:
                raise StartMarkerGone(
                    f"start marker {run} is gone: another process assumed that this worker had died"
                ) from error
            raise

    # Parked messages and dead letters

    def park(self, consumer: int, messages: Sequence[ParkedOrDeadMessage], blocks: Sequence[BlockedKey]) -> Steps[None]:
        if blocks:
            yield self._texts.change(
                """
                insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at)
                select :consumer, topic, keyed, key, state, clock_timestamp() + make_interval(secs => delay_s)
                from unnest(:topics::text[], :keyed::boolean[], :keys::bytea[], :states::text[], :delays::float8[])
                     as n (topic, keyed, key, state, delay_s)
                on conflict do nothing""",
                consumer=consumer,
                topics=[block.key.topic for block in blocks],
                keyed=[block.key.keyed for block in blocks],
                keys=[block.key.key for block in blocks],
                states=[block.state for block in blocks],
                delays=[float(block.delay_s) for block in blocks],
            )
        if messages:
            yield self._texts.change(
                f"""
                with {_GIVEN}, inboxed as (
                    update {{s}}.inbox i set state = 'k', changed_at = clock_timestamp() from given g
                    where i.consumer = :consumer and i.id = g.id and i.source = g.source)
                insert into {{s}}.parked (consumer, {PARKED}, position)
                select :consumer, {PARKED}, coalesce(position, nextval('{{s}}.parked_seq')) from given order by number""",
                consumer=consumer,
                **_columns(messages),
            )

    def dead_letter(self, consumer: int, owner: str, messages: Sequence[ParkedOrDeadMessage]) -> Steps[None]:
        if messages:
            yield self._texts.change(
                f"""
                with {_GIVEN}, inboxed as (
                    update {{s}}.inbox i set state = 'd', changed_at = clock_timestamp() from given g
                    where i.consumer = :consumer and i.id = g.id and i.source = g.source and g.reason <> 'conflict'),
                again as (
                    update {{s}}.dead_letters d set state = 'open', reason = g.reason, fingerprint = g.fingerprint,
                        error = g.error, attempts = g.attempts, crashes = g.crashes, redrives = g.redrives,
                        history = g.history, changed_at = clock_timestamp()
                    from given g where d.id = g.dead_letter returning d.id)
                insert into {{s}}.dead_letters (consumer, owner, message_id, {LETTER}, position)
                select :consumer, :owner, g.id, {LETTER}, coalesce(g.position, nextval('{{s}}.parked_seq'))
                from given g where not exists (select 1 from again where again.id = g.dead_letter)
                and not (g.reason = 'conflict' and exists (
                    select 1 from {{s}}.dead_letters d where d.consumer = :consumer and d.message_id = g.id
                    and d.reason = 'conflict' and d.topic = g.topic and d.record_log = g.record_log
                    and d.record_partition = g.record_partition and d.record_offset = g.record_offset))
                order by g.number on conflict do nothing""",
                consumer=consumer,
                owner=owner,
                **_columns(messages),
            )

    def renew(self, consumer: int, leases: Sequence[BlockedKeyLease], *, lease_s: float) -> Steps[None]:
        yield self._texts.change(
            """
            update {s}.blocked_keys b set lease_until = clock_timestamp() + make_interval(secs => :lease_s)
            where b.consumer = :consumer and (b.topic, b.keyed, b.key) in (
                select topic, keyed, key from {s}.blocked_keys k
                join unnest(:topics::text[], :keyed::boolean[], :keys::bytea[], :epochs::bigint[]) n (topic, keyed, key, epoch)
                using (topic, keyed, key, epoch)
                where k.consumer = :consumer and k.lease_until is not null for update of k skip locked)""",
            consumer=consumer,
            topics=[lease.key.topic for lease in leases],
            keyed=[lease.key.keyed for lease in leases],
            keys=[lease.key.key for lease in leases],
            epochs=[lease.epoch for lease in leases],
            lease_s=float(lease_s),
        )
