"""Records on PostgreSQL which messages were handled, and parks messages. One statement serves any number of rows.

READ COMMITTED is required: each statement must see everything that was committed before it began. That is why admission and
the look-up of blocked keys are two statements, in this order (also within ``inbox_admit``). If the first had to wait for
another transaction, the second sees the keys that this one has blocked.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import msgspec
from msgspec.structs import astuple

from bothends.stores import meta
from bothends.stores.common.inbox import InboxSteps
from bothends.stores.common.parked_messages import LETTER, MESSAGE, PARKED, Name, message_values
from bothends.stores.faults import sqlstate_of
from bothends.stores.inbox_types import WAITING_MAX, Admitted, Consumed, Entry, Lease, StartMarkerGone
from bothends.stores.postgresql.dialect import PostgresqlAdmin, booleans, byteas, put_right, texts, wrong_settings
from bothends.stores.postgresql.limits import PostgresqlLimits
from bothends.stores.postgresql.lines import PostgresqlLines
from bothends.stores.postgresql.pooler import AS_NEW
from bothends.stores.postgresql.sessions import LIVE_WORKERS
from bothends.stores.rows import BlockedKey, OrderingKey, StoredMessage
from bothends.stores.steps import Sql, Steps

__all__ = ["WORKER_LIVES", "PostgresqlInbox"]

WORKER_LIVES = f"""case when r.by_sessions then r.worker in ({LIVE_WORKERS}) else exists (
    select 1 from pg_stat_activity a where a.pid = r.backend_pid and a.datname = current_database()
    and a.backend_start <= r.opened) end"""
"""Whether the worker of the start marker ``r`` lives. A worker of 0.2.0 or earlier keeps the connection that wrote it."""
_START_MARKER_GONE = "BE002"
_MARK_START = """
    insert into {s}.runs (consumer, worker, backend_pid, by_sessions, messages, alone, crashes, call)
    values (:consumer, :worker, pg_backend_pid(), true, :messages, :alone, :crashes, :call)
    returning id, set_config('synchronous_commit', 'off', true)"""
_MARK_START_AND_CHECK = (
    _MARK_START
    + """, not exists (select from {s}.inbox where consumer = :consumer and id = :id and source = :source)
    and not exists (
        select from {s}.blocked_keys where consumer = :consumer and topic = :topic and key = :key and keyed = :keyed)"""
)
_DELETE_REPLACED = "with replaced as (delete from {s}.runs where id = any(:replaces::bigint[]))"
_GIVEN = (
    f"given as (select * from unnest({', '.join(f':{name}::{kind}[]' for name, kind in MESSAGE.items())}) with ordinality "
    f"as g ({', '.join(MESSAGE)}, number))"
)
"""The messages of ``_columns``."""


def _columns(messages: Sequence[StoredMessage]) -> dict[str, str]:
    """Writes the arrays itself: the driver's general way took a third of a worker's time for parking."""
    columns = zip(*map(message_values, messages), strict=True)
    return {name: _write_array(kind, column) for (name, kind), column in zip(MESSAGE.items(), columns, strict=True)}


def _write_array(kind: str, values: Sequence[Any]) -> str:
    if kind == "text":
        return texts(values)
    if kind == "bytea":
        return "{" + ",".join(["null" if value is None else f'"\\\\x{value.hex()}"' for value in values]) + "}"
    return "{" + ",".join(["null" if value is None else str(value) for value in values]) + "}"


class PostgresqlInbox(PostgresqlLines, PostgresqlLimits, InboxSteps):
    _connected = WORKER_LIVES

    def __init__(self, texts: PostgresqlAdmin) -> None:
        super().__init__(texts)
        self._schema = texts.quoted
        self._admit = texts.write(f"""
            select transaction, sources, ids, topics, keyed, keys from {{s}}.inbox_admit(
                :consumer::bigint, :sources::text[], :ids::text[], :hashes::bytea[], :lock_timeout, :lease, {WAITING_MAX})""")
        self._check_commit = texts.write("select {s}.inbox_commit_check(:run::bigint, :last::boolean, :transaction)")

    def database(self) -> Steps[str]:
        """Returns the server's system identifier, the database's number, and the schema. A stand-by and a physical copy of the
        whole server have the same, until ``consumers detach`` gives the copy an id. A restored dump, a copy by template and an
        upgraded server have another one."""
        found = yield self._texts.sql(
            "select (select system_identifier from pg_control_system())::text || '/' || oid || coalesce((select '/' || value "
            f"from {{s}}.meta where name = '{meta.DATABASE_ID}'), '') from pg_database where datname = current_database()"
        )
        return f"{found.rows[0][0]}/{self._schema}"

    def _lock_registration(self) -> Steps[None]:
        yield Sql("select pg_advisory_xact_lock(hashtextextended(:what, 0))", {"what": f"{self._schema}.consumers"})

    def consumed(self, consumer: int, processed: int, *, joined: bool = False) -> Steps[Consumed]:
        result = yield self._texts.sql(
            "update {s}.consumers set processed = processed + :processed, seen_at = case when :joined then clock_timestamp() "
            "else seen_at end where id = :consumer returning paused, extract(epoch from clock_timestamp())::float8",
            consumer=consumer,
            processed=processed,
            joined=joined,
        )
        return Consumed(*result.rows[0])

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

    def admit(self, consumer: int, entries: Sequence[Entry], *, lock_timeout_ms: int | None, lease_s: float) -> Steps[Admitted]:
        """Writes rows in the order of their key, so that two batches never wait for each other in a circle."""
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
        fresh = zip(sources, ids, strict=True) if new_ids is None else zip(new_sources, new_ids, strict=True)
        waiting = frozenset(map(OrderingKey, topics, keyed, keys)) if keys is not None else None
        return Admitted(set(fresh), transaction, waiting)

    def settings_back(self, first: Sql | None) -> Steps[bool]:
        """Resets the session's settings to those at its beginning, and the transaction's to those of ``admit``. Drops
        temporary tables."""
        if first is None:  # the rollback has undone the settings
            return True
        for statement in AS_NEW:
            _ = yield statement
        _, corrections = yield from wrong_settings()  # none behind a pooler: the connection makes them after RESET ALL
        yield from put_right(corrections)
        yield Sql(self._admit, {**first.params, "sources": texts(()), "ids": texts(()), "hashes": byteas(())})
        return True

    def blocked(self, consumer: int, keys: Sequence[OrderingKey]) -> Steps[dict[OrderingKey, str]]:
        """Locks key by key, in their order. With IN, a generic plan may read all keys that wait."""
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
        """Lets a trigger accept the COMMIT. Fails with SQLSTATE BE001 if this is not the transaction that the worker began."""
        try:
            yield Sql(self._check_commit, {"run": run, "last": last, "transaction": transaction})
        except Exception as error:
            if sqlstate_of(error) == _START_MARKER_GONE:
                raise StartMarkerGone(f"start marker {run} is gone: another process took this worker for dead") from error
            raise

    # Parked messages and dead letters

    def park(self, consumer: int, messages: Sequence[StoredMessage], blocks: Sequence[BlockedKey]) -> Steps[None]:
        if blocks:
            yield self._texts.change(
                """
                insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at)
                select :consumer, topic, keyed, key, state, clock_timestamp() + make_interval(secs => delay_s)
                from unnest(:topics::text[], :keyed::boolean[], :keys::bytea[], :states::text[], :delays::float8[])
                     as n (topic, keyed, key, state, delay_s)
                on conflict do nothing""",
                consumer=consumer,
                topics=[b.key.topic for b in blocks],
                keyed=[b.key.keyed for b in blocks],
                keys=[b.key.key for b in blocks],
                states=[b.state for b in blocks],
                delays=[float(b.delay_s) for b in blocks],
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

    def dead_letter(self, consumer: int, owner: str, messages: Sequence[StoredMessage]) -> Steps[None]:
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

    def renew(self, consumer: int, leases: Sequence[Lease], *, lease_s: float) -> Steps[None]:
        yield self._texts.change(
            """
            update {s}.blocked_keys b set lease_until = clock_timestamp() + make_interval(secs => :lease_s)
            where b.consumer = :consumer and (b.topic, b.keyed, b.key) in (
                select topic, keyed, key from {s}.blocked_keys k
                join unnest(:topics::text[], :keyed::boolean[], :keys::bytea[], :epochs::bigint[]) n (topic, keyed, key, epoch)
                using (topic, keyed, key, epoch)
                where k.consumer = :consumer and k.lease_until is not null for update of k skip locked)""",
            consumer=consumer,
            topics=[x.key.topic for x in leases],
            keyed=[x.key.keyed for x in leases],
            keys=[x.key.key for x in leases],
            epochs=[x.epoch for x in leases],
            lease_s=float(lease_s),
        )
