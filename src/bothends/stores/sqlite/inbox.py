"""Records on SQLite which messages were handled, and parks messages row by row: a statement costs no more than a function call.

A handler transaction begins with BEGIN IMMEDIATE, so no other transaction can write between the insert of the inbox rows and
the look-up of blocked keys, and no lock needs a timeout of its own.
"""

import os
from collections.abc import Sequence
from typing import Any

from bothends.stores.common.inbox import InboxSteps
from bothends.stores.common.parked_messages import KEY, LETTER, MESSAGE, PARKED, key_values, message_values
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.inbox_types import (
    WAITING_MAX,
    BlockedKeyLease,
    InboxAdmission,
    NewInboxEntry,
    ProgressReportReply,
    StartMarkerGone,
)
from bothends.stores.rows import BlockedKey, OrderingKey, ParkedOrDeadMessage
from bothends.stores.sqlite.connection import BUSY_TIMEOUT_MS
from bothends.stores.sqlite.dialect import NOW
from bothends.stores.steps import Sql, Steps

_CHUNK = 500
_SEEN_EVERY_S = 10.0
"""Seconds between two heartbeats of a worker that has nothing else to write, since each one costs a flush to disk."""


def _params(message: ParkedOrDeadMessage) -> dict[str, Any]:
    return dict(zip(MESSAGE, message_values(message), strict=True))


def _named(columns: str) -> str:
    return ", ".join(f":{name}" for name in columns.split(", "))


def _unless_locked[T](steps: Steps[T]) -> Steps[T | None]:
    """Runs ``steps``, or returns None at once if another connection has the write lock."""
    yield Sql("pragma busy_timeout = 0", rows=False)
    try:
        return (yield from steps)
    except Exception as error:
        if fault_of(error) is not DatabaseErrorKind.CONTENTION:
            raise
        return None
    finally:
        yield Sql(f"pragma busy_timeout = {BUSY_TIMEOUT_MS}", rows=False)


class SqliteInbox(InboxSteps):
    def database(self) -> Steps[str]:
        """Returns the database's identity: a stored random id, and the file's inode. A copy of the file has the same id and
        another inode."""
        query = "insert into bothends_meta (name, value) values ('id', lower(hex(randomblob(8)))) on conflict (name) do nothing"
        yield Sql(query, rows=False)
        result = yield Sql(
            "select value, (select file from pragma_database_list where name = 'main') from bothends_meta where name = 'id'"
        )
        id, file = result.rows[0]
        return f"{id}/{os.stat(file).st_ino if file else 0}"

    def consumed(self, consumer: int, processed: int, *, joined: bool = False) -> Steps[ProgressReportReply]:
        query = f"select paused, {NOW}, seen_at from bothends_consumers where id = :consumer"
        result = yield Sql(query, {"consumer": consumer})
        paused, now, seen_at = result.rows[0]
        if processed:
            query = f"update bothends_consumers set processed = processed + :processed, seen_at = {NOW} where id = :consumer"
            yield Sql(query, {"consumer": consumer, "processed": processed}, rows=False)
        elif joined and abs(now - seen_at) > _SEEN_EVERY_S:
            yield from self._write_heartbeat(
                Sql(f"update bothends_consumers set seen_at = {NOW} where id = :consumer", {"consumer": consumer}, rows=False)
            )
        return ProgressReportReply(bool(paused), now)

    def _write_heartbeat(self, change: Sql) -> Steps[None]:
        """Writes a heartbeat without waiting for the write lock: an idle worker must not fail because another process
        writes. It tries again soon."""
        yield from _unless_locked(super()._write_heartbeat(change))

    def mark_lapses(self, run: int, lapses: int, *, alone: bool) -> Steps[bool]:
        return bool((yield from _unless_locked(super().mark_lapses(run, lapses, alone=alone))))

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
        """Writes a start marker without a flush to disk, since it must survive only the death of the process and not of the
        machine."""
        yield Sql("pragma synchronous = normal", rows=False)
        try:
            result = yield Sql(
                "insert into bothends_runs (consumer, worker, backend_pid, messages, alone, crashes, call) "
                "values (:consumer, :worker, :pid, :messages, :alone, :crashes, :call) returning id",
                {
                    "consumer": consumer,
                    "worker": worker,
                    "pid": os.getpid(),
                    "messages": messages,
                    "alone": int(alone),
                    "crashes": crashes,
                    "call": call,
                },
            )
            if replaces:
                yield from self.unmark_start(replaces)
        except Exception:
            yield Sql("pragma synchronous = full", rows=False)
            raise
        yield Sql("pragma synchronous = full", rows=False)
        return int(result.rows[0][0])

    def admit(
        self, consumer: int, entries: Sequence[NewInboxEntry], *, lock_timeout_ms: int | None, lease_s: float
    ) -> Steps[InboxAdmission]:
        """Inserts inbox rows for the messages that have none, and returns those messages and the blocked keys. The transaction
        has the file's write lock already, so the timeouts are not needed."""
        fresh: set[tuple[str, str]] = set()
        ordered = sorted(entries, key=lambda e: (e.id, e.source))
        for begin in range(0, len(ordered), _CHUNK):
            part = ordered[begin : begin + _CHUNK]
            values = ", ".join(f"(:consumer, :s{n}, :i{n}, :h{n})" for n in range(len(part)))
            params: dict[str, Any] = {"consumer": consumer}
            for n, entry in enumerate(part):
                params[f"s{n}"], params[f"i{n}"], params[f"h{n}"] = entry.source, entry.id, entry.hash
            result = yield Sql(
                f"insert into bothends_inbox (consumer, source, id, hash) values {values} "
                "on conflict do nothing returning source, id",
                params,
            )
            fresh.update((source, id) for source, id in result.rows)
        query = "select topic, keyed, key from bothends_blocked_keys where consumer = :consumer limit :most"
        result = yield Sql(query, {"consumer": consumer, "most": WAITING_MAX + 1})
        waiting = frozenset(OrderingKey(topic, bool(keyed), key) for topic, keyed, key in result.rows)
        return InboxAdmission(fresh, "", waiting if len(result.rows) <= WAITING_MAX else None)

    def settings_back(self, first: Sql | None) -> Steps[bool]:
        """Returns False, because settings that a handler has changed cannot be reset on SQLite: pragmas end only with the
        connection."""
        yield from ()
        return False

    def blocked(self, consumer: int, keys: Sequence[OrderingKey]) -> Steps[dict[OrderingKey, str]]:
        states: dict[OrderingKey, str] = {}
        for begin in range(0, len(keys), _CHUNK):
            part = keys[begin : begin + _CHUNK]
            params: dict[str, Any] = {"consumer": consumer}
            for n, key in enumerate(part):
                params[f"t{n}"], params[f"w{n}"], params[f"k{n}"] = key.topic, int(key.keyed), key.key
            values = ", ".join(f"(:t{n}, :w{n}, :k{n})" for n in range(len(part)))
            result = yield Sql(
                f"with n (topic, keyed, key) as (values {values}) "
                "select b.topic, b.keyed, b.key, b.state from n join bothends_blocked_keys b "
                "on b.consumer = :consumer and b.topic = n.topic and b.keyed = n.keyed and b.key = n.key",
                params,
            )
            states.update((OrderingKey(topic, bool(keyed), key), state) for topic, keyed, key, state in result.rows)
        return states

    def check_commit(self, run: int | None, transaction: str, *, last: bool) -> Steps[None]:
        if run is None:
            return
        if last:
            result = yield Sql("delete from bothends_runs where id = :run and voided = 0 returning id", {"run": run})
        else:
            result = yield Sql("select id from bothends_runs where id = :run and voided = 0", {"run": run})
        if not result.rows:
            raise StartMarkerGone(f"start marker {run} is gone: another process assumed that this worker had died")

    # Parked messages and dead letters

    def _insert(self, text: str, message: ParkedOrDeadMessage, params: dict[str, Any]) -> Steps[None]:
        """Inserts a message, with the next position if it has none."""
        if message.position is None:
            result = yield Sql("update bothends_parked_seq set last_value = last_value + 1 returning last_value")
            params = params | {"position": result.rows[0][0]}
        yield Sql(text, params, rows=False)

    def park(self, consumer: int, messages: Sequence[ParkedOrDeadMessage], blocks: Sequence[BlockedKey]) -> Steps[None]:
        for block in blocks:
            yield Sql(
                "insert into bothends_blocked_keys (consumer, topic, keyed, key, state, next_at) "
                f"values (:consumer, :topic, :keyed, :key, :state, {NOW} + :delay_s) on conflict do nothing",
                {"consumer": consumer, "state": block.state, "delay_s": block.delay_s} | key_values(block.key),
                rows=False,
            )
        for message in messages:
            params = _params(message) | {"consumer": consumer}
            yield Sql(
                f"update bothends_inbox set state = 'k', changed_at = {NOW} "
                "where consumer = :consumer and id = :id and source = :source",
                params,
                rows=False,
            )
            yield from self._insert(
                f"insert into bothends_parked (consumer, {PARKED}, position) values (:consumer, {_named(PARKED)}, :position)",
                message,
                params,
            )

    def dead_letter(self, consumer: int, owner: str, messages: Sequence[ParkedOrDeadMessage]) -> Steps[None]:
        for message in messages:
            params = _params(message) | {"consumer": consumer, "owner": owner}
            if message.id and message.reason != "conflict":
                yield Sql(
                    f"update bothends_inbox set state = 'd', changed_at = {NOW} "
                    "where consumer = :consumer and id = :id and source = :source",
                    params,
                    rows=False,
                )
            if message.dead_letter is not None:
                again = yield Sql(
                    "update bothends_dead_letters set state = 'open', reason = :reason, fingerprint = :fingerprint, "
                    "error = :error, attempts = :attempts, crashes = :crashes, redrives = :redrives, history = :history, "
                    f"changed_at = {NOW} where id = :dead_letter returning id",
                    params,
                )
                if again.rows:
                    continue
            if message.reason == "conflict":
                existing = yield Sql(
                    "select 1 from bothends_dead_letters where consumer = :consumer and message_id = :id and "
                    "reason = 'conflict' and topic = :topic and record_log = :record_log and "
                    "record_partition = :record_partition and record_offset = :record_offset",
                    params,
                )
                if existing.rows:
                    continue
            yield from self._insert(
                f"insert into bothends_dead_letters (consumer, owner, message_id, {LETTER}, position) "
                f"values (:consumer, :owner, :id, {_named(LETTER)}, :position) on conflict do nothing",
                message,
                params,
            )

    _returns_joined_columns = False

    def lease_due(
        self, consumer: int, worker: str, *, lease_s: float, most: int, claim_s: float = 0.0
    ) -> Steps[list[BlockedKeyLease]]:
        """Leases blocked keys that are due for a retry. Checks with a read first, since an update takes the file's write lock
        even if it finds no row."""
        result = yield self._texts.sql(
            f"select topic, keyed, key, {self._interrupted_run} from {{s}}.blocked_keys q where {self._due} "
            f"order by next_at limit {most:d}",
            consumer=consumer,
            worker=worker,
            twice_s=2 * lease_s,
            **self._texts.lease_clock(),
        )
        if not result.rows:
            return []
        runs = {OrderingKey(topic, bool(keyed), bytes(key)): run for topic, keyed, key, run in result.rows}
        leases = yield from super().lease_due(consumer, worker, lease_s=lease_s, most=most, claim_s=claim_s)
        return [lease._replace(interrupted_run=runs.get(lease.key)) for lease in leases]

    def renew(self, consumer: int, leases: Sequence[BlockedKeyLease], *, lease_s: float) -> Steps[None]:
        for lease in leases:
            yield self._of(
                f"update {{s}}.blocked_keys set lease_until = {{lease:lease_s}} where {KEY} and epoch = :epoch "
                "and lease_until is not null",
                consumer,
                lease.key,
                epoch=lease.epoch,
                lease_s=lease_s,
                **self._texts.lease_clock(),
            )
