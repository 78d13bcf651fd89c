"""Stores failed messages for a retry, the ordering keys that they block, and dead letters. Also finds and reopens the dead
letter of a message that was published again from a dead-letter topic.

``name`` is a message's (source, id). The step functions run in the caller's transaction.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Sequence
from typing import Any, ClassVar, NamedTuple

from bothends.stores.dialect import SqlBuilder
from bothends.stores.inbox_types import HEADS_BYTES_MAX, BlockedKeyLease, ParkedMessageTotals
from bothends.stores.rows import BlockedKey, OrderingKey, ParkedOrDeadMessage
from bothends.stores.steps import Sql, Steps

Name = tuple[str, str]
"""(source, id) of a message."""
KEY = "consumer = :consumer and topic = :topic and keyed = :keyed and key = :key"
_LEASE = f"where {KEY} and epoch = :epoch"
MESSAGE = {
    "topic": "text",
    "keyed": "boolean",
    "key": "bytea",
    "source": "text",
    "id": "text",
    "type": "text",
    "hash": "bytea",
    "record_log": "text",
    "record_partition": "int",
    "record_offset": "bigint",
    "timestamp_ms": "bigint",
    "record_key": "bytea",
    "body": "bytea",
    "headers": "bytea",
    "attempts": "int",
    "crashes": "int",
    "redrives": "int",
    "dead_letter": "bigint",
    "reason": "text",
    "error": "text",
    "fingerprint": "text",
    "history": "text",
    "position": "bigint",
}
"""The columns of a stored message, in the order of ``ParkedOrDeadMessage``, with their types on PostgreSQL."""
PARKED = ", ".join(name for name in MESSAGE if name not in ("fingerprint", "position"))
"""The columns that are copied to ``parked`` as they are."""
LETTER = ", ".join(name for name in MESSAGE if name not in ("id", "dead_letter", "position"))
"""The columns that are copied to ``dead_letters`` as they are."""
_OF_MESSAGE = "where consumer = :consumer and message_id = :id and source = :source"


def message_values(message: ParkedOrDeadMessage) -> tuple[Any, ...]:
    """Returns the values of the columns ``MESSAGE``."""
    return (*message.queue, *message[1:-1])


def key_values(key: OrderingKey) -> dict[str, Any]:
    """Returns the SQL parameters that select an ordering key in the condition ``KEY``, except for the consumer."""
    return {"topic": key.topic, "keyed": key.keyed, "key": key.key}


class ParkedMessageSteps(ABC):
    """Step functions that store failed messages for a retry, the ordering keys that they block, and dead letters.

    A key is blocked while it has a row in ``blocked_keys``. Its state is ``retrying``, ``schema`` (its first message has a
    newer version than the workers know) or ``held`` (an operator has to act). Messages of the key are then *parked* in
    ``parked``, and run again in the order of their positions, which only grow. A worker that runs them has a lease on the key
    with an *epoch*, a number that grows with each lease. It holds no lock while a handler runs: ``hold`` checks the epoch at
    the end.
    """

    _due: ClassVar[str] = (
        "consumer = :consumer and state <> 'held' and next_at <= {now} and "
        "(lease_until is null or lease_until < {leaseclock} or lease_until > {lease:twice_s})"
    )
    """The SQL condition for a blocked key that is due and can be leased."""
    _begun: ClassVar[str] = (
        "r.consumer = q.consumer and r.worker = q.worker and not r.voided and exists (select 1 from {pairs:r.messages} m "
        "where (m.source, m.id) = (select p.source, p.id from {s}.parked p where p.consumer = q.consumer and "
        "p.topic = q.topic and p.keyed = q.keyed and p.key = q.key order by p.position limit 1))"
    )
    """The SQL condition for a start marker ``r`` with which the last lease holder of the blocked key ``q`` has begun the key's
    first message."""
    _interrupted_run: ClassVar[str] = (
        "case when q.lease_until is not null and q.worker <> :worker "
        f"then (select max(r.id) from {{s}}.runs r where {_begun}) end"
    )
    """SQL for ``BlockedKeyLease.interrupted_run``, before the blocked key ``q`` is leased."""
    _returns_joined_columns: ClassVar[bool] = True
    """Whether RETURNING may name the other tables of an UPDATE. If not, ``lease_due`` must add ``interrupted_run`` itself."""
    _connected = "null"
    """SQL for whether the worker of the start marker ``r`` is alive. It is null without a database server: all workers then
    share one machine, whose process table is asked instead."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts

    def _of(self, text: str, consumer: int, key: OrderingKey, **params: Any) -> Sql:
        """Returns a statement about one ordering key, filling in the parameters of the condition ``KEY`` that ``text``
        contains."""
        return self._texts.sql(text, consumer=consumer, **key_values(key), **params)

    @abstractmethod
    def park(self, consumer: int, messages: Sequence[ParkedOrDeadMessage], blocks: Sequence[BlockedKey]) -> Steps[None]:
        """Parks messages in the given order, and sets their inbox rows to ``k``. A message without a position gets the next
        one. Blocks the keys in ``blocks``; a key that is blocked already keeps its state. Runs in the caller's transaction."""

    @abstractmethod
    def dead_letter(self, consumer: int, owner: str, messages: Sequence[ParkedOrDeadMessage]) -> Steps[None]:
        """Stores messages as dead letters, and sets their inbox rows to ``d``, except for reason ``conflict``, where the inbox
        row belongs to another message. A message that was redriven from a dead letter (``dead_letter``) reopens that one.
        Copies of one record that conflicts or cannot be decoded make one dead letter. Runs in the caller's transaction."""

    def lease_due(
        self, consumer: int, worker: str, *, lease_s: float, most: int, claim_s: float = 0.0
    ) -> Steps[list[BlockedKeyLease]]:
        """Leases up to ``most`` blocked keys that are due for a retry and not leased by another process, the longest waiting
        first. A lease that ends later than possible was written before the clock was set back, and counts as expired. Called
        several times a second outside a transaction, so it must not wait for a lock while nothing is due.

        An expired lease, as after a database stall, stays with a live worker that began the key's first message less than
        ``claim_s`` seconds ago, because that run may still commit.

        A key's first epoch is the time in microseconds, so that it differs from the epochs of an earlier row of the same key.
        """
        is_claimed = (
            f"exists (select 1 from {{s}}.runs r where r.opened > {{ago:claim_s}} and {self._connected} and {self._begun})"
        )
        interrupted, returned = (self._interrupted_run, "due.run") if self._returns_joined_columns else ("null", "null")
        result = yield self._texts.sql(
            "update {s}.blocked_keys as b set worker = :worker, lease_until = {lease:lease_s}, "
            "epoch = case when b.epoch = 0 then cast({unix} * 1000000 as {type:bigint}) else b.epoch + 1 end "
            "from (with chosen as materialized ("  # or PostgreSQL may choose again for each row, and exceed the limit
            f"select topic as t, keyed as w, key as k, {interrupted} as run from {{s}}.blocked_keys q where {self._due} "
            f"and (lease_until is null or not {is_claimed}) order by next_at "
            # The limit is a literal: for a parameter, a generic plan would assume a tenth of the table.
            f"limit {most:d} {{skip}}) select * from chosen) due "
            "where b.consumer = :consumer and b.topic = due.t and b.keyed = due.w and b.key = due.k "
            f"returning topic, keyed, key, state, epoch, {returned}",
            consumer=consumer,
            worker=worker,
            lease_s=float(lease_s),
            twice_s=2.0 * lease_s,
            claim_s=float(claim_s),
            **self._texts.lease_clock(),
        )
        return [
            BlockedKeyLease(OrderingKey(topic, bool(keyed), bytes(key)), state, epoch, run)
            for topic, keyed, key, state, epoch, run in result.rows
        ]

    @abstractmethod
    def renew(self, consumer: int, leases: Sequence[BlockedKeyLease], *, lease_s: float) -> Steps[None]:
        """Extends leases on blocked keys to ``lease_s`` seconds from now, if their epoch is unchanged. Skips a key that a
        transaction has locked, which nobody can lease meanwhile. Runs outside a transaction. Safe to repeat."""

    def withhold(self, consumer: int, key: OrderingKey, worker: str, *, lease_s: float) -> Steps[None]:
        """Leases a key that waits for a retry, even before the retry is due, so that nobody runs it for ``lease_s`` seconds.
        Skips a key that another worker has leased, or that a transaction has locked. Runs outside a transaction. Safe to
        repeat."""
        yield self._of(
            f"update {{s}}.blocked_keys set worker = :worker, lease_until = {{lease:lease_s}} where {KEY} and exists ("
            f"select 1 from {{s}}.blocked_keys where {KEY} and state = 'retrying' "
            "and (lease_until is null or worker = :worker) {skip})",
            consumer,
            key,
            worker=worker,
            lease_s=float(lease_s),
            **self._texts.lease_clock(),
        )

    def give_up(self, consumer: int, lease: BlockedKeyLease) -> Steps[None]:
        """Releases a lease on a blocked key if its epoch is unchanged, so that another process can take the key at once. Runs
        outside a transaction. Safe to repeat."""
        yield self._of(f"update {{s}}.blocked_keys set lease_until = null {_LEASE}", consumer, lease.key, epoch=lease.epoch)

    def heads(self, consumer: int, key: OrderingKey, most: int) -> Steps[list[ParkedOrDeadMessage]]:
        """Returns the first parked messages of a key, in order: up to ``most``, and ending with the message whose body takes
        the total over HEADS_BYTES_MAX. Runs outside a transaction."""
        columns = ", ".join("''" if name == "fingerprint" else name for name in MESSAGE)
        result = yield self._of(
            f"select {columns}, {{age:parked_at}} from (select p.*, sum(coalesce(length(body), 0)) over (order by position) - "
            f"coalesce(length(body), 0) as ahead from {{s}}.parked p where {KEY} order by position limit :most) p "
            f"where ahead < {HEADS_BYTES_MAX} order by position",
            consumer,
            key,
            most=most,
        )
        return [ParkedOrDeadMessage(OrderingKey(row[0], bool(row[1]), bytes(row[2])), *row[3:]) for row in result.rows]

    def take(self, consumer: int, names: Sequence[Name]) -> Steps[set[Name]]:
        """Changes the inbox rows of these messages from ``k`` (parked) to ``p`` (processed), and returns those that it changed:
        the others were handled meanwhile, or have no row. Runs in the transaction in which their handlers run."""
        result = yield from self._texts.change_returning(
            "update {s}.inbox set state = 'p', changed_at = {now} where consumer = :consumer and state = 'k' and "
            "(id, source) in {names}",
            returning="source, id",
            consumer=consumer,
            **self._texts.names(names),
        )
        return {(source, id) for source, id in result.rows}

    def put_back(self, consumer: int, names: Sequence[Name]) -> Steps[None]:
        """Sets inbox rows back to ``k`` (parked), for messages whose handlers did not run in this transaction. Runs in the
        caller's transaction, after ``take``."""
        query = "update {s}.inbox set state = 'k' where consumer = :consumer and (id, source) in {names}"
        yield self._texts.change(query, consumer=consumer, **self._texts.names(names))

    def hold(self, consumer: int, lease: BlockedKeyLease) -> Steps[bool]:
        """Locks a leased key's row until the transaction ends. Returns False if another worker has the lease by now; the caller
        must not commit then. Runs at the end of the caller's transaction."""
        result = yield self._of(f"select 1 from {{s}}.blocked_keys {_LEASE} {{lock}}", consumer, lease.key, epoch=lease.epoch)
        return bool(result.rows)

    def remove(self, consumer: int, key: OrderingKey, positions: Sequence[int], *, redriven: Sequence[int]) -> Steps[None]:
        """Deletes a key's parked messages at these positions. Sets the dead letters ``redriven`` to ``done``, because their
        messages have succeeded. Runs in the caller's transaction, after ``hold``."""
        if redriven:
            query = "update {s}.dead_letters set state = 'done', changed_at = {now} where id {any:redriven}"
            yield self._texts.change(query, redriven=self._texts.values(redriven))
        query = f"delete from {{s}}.parked where {KEY} and position {{any:positions}}"
        yield self._of(query, consumer, key, positions=self._texts.values(positions))

    def free(self, consumer: int, key: OrderingKey) -> Steps[bool]:
        """Unblocks a key if none of its messages are parked, and returns whether it did. If another transaction parks a message
        of the key at this moment, the key must stay blocked. Runs in the caller's transaction, after ``hold``."""
        query = f"delete from {{s}}.blocked_keys where {KEY} and not exists (select 1 from {{s}}.parked where {KEY})"
        result = yield from self._texts.change_returning(query, returning="1", consumer=consumer, **key_values(key))
        return bool(result.rows)

    def postpone(self, consumer: int, message: ParkedOrDeadMessage) -> Steps[None]:
        """Updates the attempts, crashes, reason, error and history of a message that stays parked. Runs in the caller's
        transaction, after ``hold``."""
        yield self._of(
            "update {s}.parked set attempts = :attempts, crashes = :crashes, reason = :reason, error = :error, "
            f"history = :history where {KEY} and position = :position",
            consumer,
            message.queue,
            attempts=message.attempts,
            crashes=message.crashes,
            reason=message.reason,
            error=message.error,
            history=message.history,
            position=message.position,
        )

    def reset(self, consumer: int, lease: BlockedKeyLease, *, state: str, delay_s: float) -> Steps[None]:
        """Ends the lease on a blocked key, and sets the key's state and the delay until its next run. Runs in the caller's
        transaction, after ``hold``."""
        query = f"update {{s}}.blocked_keys set state = :state, lease_until = null, next_at = {{in:delay_s}} {_LEASE}"
        yield self._of(query, consumer, lease.key, epoch=lease.epoch, state=state, delay_s=delay_s)

    def begin_schema_patience(self, consumer: int, key: OrderingKey) -> Steps[None]:
        """Marks a key's messages that were in a wait queue as parked from now on, so that their time in the queue does not
        count against the time allowed for an unknown schema version. Runs in the caller's transaction, after ``hold``."""
        query = f"update {{s}}.parked set reason = 'behind', parked_at = {{now}} where {KEY} and reason = 'waiting'"
        yield self._of(query, consumer, key)

    def wake_schema(self, consumer: int, types: Collection[str] | None = None) -> Steps[bool]:
        """Makes keys that are blocked by an unknown event version or type due, because a worker is running that may know it.
        With ``types``, wakes only the keys that wait for a handler of one of these types. Returns whether any key was waiting.
        Skips locked keys. Runs outside a transaction. Safe to repeat."""
        where = "where consumer = :consumer and state = 'schema'"
        waiting = f"from {{s}}.blocked_keys b {where}"
        params: dict[str, Any] = {"consumer": consumer}
        if types is not None:
            waiting += (
                " and (select 1 from {s}.parked p where p.consumer = b.consumer and p.topic = b.topic and p.keyed = b.keyed "
                "and p.key = b.key and p.reason = 'no_handler' and p.type {text:types} limit 1) is not null"
            )
            params["types"] = self._texts.values(types)
        # Reads first: on SQLite an update waits for the write lock even if it finds no row.
        if not (yield self._texts.sql(f"select 1 {waiting} limit 1", **params)).rows:
            return False
        yield self._texts.change(
            f"update {{s}}.blocked_keys set state = 'retrying', next_at = {{now}} {where} and (topic, keyed, key) in "
            f"(select topic, keyed, key {waiting} {{skip}})",
            **params,
        )
        return True

    def measure(self, consumer: int, most: int) -> Steps[ParkedMessageTotals]:
        """Returns the number and total bytes of the consumer's parked messages, counting up to ``most``. Leaves out messages in
        wait queues. Runs outside a transaction."""
        result = yield self._texts.sql(
            "select count(*), cast(coalesce(sum(size), 0) as {type:bigint}), "
            "(select parked_full from {s}.consumers where id = :consumer) from ("
            "select length(headers) + coalesce(length(body), 0) + coalesce(length(record_key), 0) as size "
            "from {s}.parked where consumer = :consumer and reason <> 'waiting' limit :most) counted",
            consumer=consumer,
            most=most,
        )
        messages, size, full = result.rows[0]
        return ParkedMessageTotals(messages, size, bool(full))

    def set_full(self, consumer: int, full: bool) -> Steps[None]:
        """Records whether the consumer is paused because too many messages are parked. Runs outside a transaction. Safe to
        repeat."""
        query = "update {s}.consumers set parked_full = :full where id = :consumer"
        yield self._texts.change(query, consumer=consumer, full=full)


class RedrivableDeadLetter(NamedTuple):
    """A dead letter that is open or discarded, with the number of its redrives so far."""

    id: int
    redrives: int


def was_edited_to(texts: SqlBuilder, consumer: int, name: tuple[str, str], hash: bytes) -> Steps[bool]:
    """Returns whether a dead letter of the message was given a body with this hash."""
    query = f"select 1 from {{s}}.dead_letters {_OF_MESSAGE} and edited_hash = :hash limit 1"
    result = yield texts.sql(query, consumer=consumer, source=name[0], id=name[1], hash=hash)
    return bool(result.rows)


def lock_dead_letter(
    texts: SqlBuilder, consumer: int, name: tuple[str, str], *, hash: bytes, inbox_hash: bytes
) -> Steps[RedrivableDeadLetter | None]:
    """Locks and returns the open or discarded dead letter of the message ``name``, or None. One id can have dead letters with
    two different bodies, and an edit must not overwrite the wrong one. So it prefers the one with ``hash``, then the one with
    ``inbox_hash``, then the latest."""
    result = yield texts.sql(
        f"select id, redrives from {{s}}.dead_letters {_OF_MESSAGE} and state in ('open', 'discarded') "
        "and reason <> 'conflict' "
        "order by case when hash = :hash then 0 when hash = :held then 1 else 2 end, id desc limit 1 {lock}",
        consumer=consumer,
        source=name[0],
        id=name[1],
        hash=hash,
        held=inbox_hash,
    )
    return RedrivableDeadLetter(*result.rows[0]) if result.rows else None


def reopen_dead_letter(texts: SqlBuilder, dead_letter: int) -> Steps[None]:
    yield texts.change("update {s}.dead_letters set state = 'open' where id = :id", id=dead_letter)
