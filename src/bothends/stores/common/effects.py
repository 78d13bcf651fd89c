"""Records a handler's calls to other systems (``ctx.once``) in the table ``effects``, one row for each call of each message.
Every step function is one statement, and so one durable commit."""

from collections.abc import Collection
from typing import Any

from bothends.stores.dialect import SqlBuilder
from bothends.stores.on_dead import RESERVED_NAMES
from bothends.stores.rows import ExternalCallPrimaryKey, ExternalCallRow, OrderingKey, RecordedCall
from bothends.stores.steps import Sql, Steps

_ROW = "consumer = :consumer and message_id = :message_id and source = :source and name = :name"
IS_CALL = f"name not in {RESERVED_NAMES} and substr(name, 1, 6) <> '(ask) '"
"""The SQL condition for the rows of ``ctx.once`` calls. The others are requests made with ``ask``, and bookkeeping."""
IS_OPEN = (
    "(state <> 'completed' and case coalesce(decided_by, '') when 'repeat' then true when 'handler' then false "
    "else state in ('unknown', 'in_progress') end)"
)
"""The SQL condition for a call that may or may not have taken effect. An operator who allows a repeat has not found out, and a
handler that has caught the call's error and succeeded has decided."""
HAS_NO_CALLS = (
    f"not exists (select 1 from {{s}}.effects where consumer = :consumer and message_id = :id and source = :source "
    f"and {IS_CALL})"
)
_UNDECIDED_MAX = 100_000


class ExternalCallSteps:
    """Step functions that store the state of a handler's calls to other systems (``ctx.once``). They run outside a transaction,
    because the row must be on disk before the call is made.

    ``state`` is ``in_progress``, ``completed``, ``refused``, ``not_sent`` or ``unknown``. ``worker`` names a process;
    ``in_progress`` is trusted for ``lease_s`` seconds after the worker last renewed it.
    """

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts

    def _params(self, effect: ExternalCallPrimaryKey) -> dict[str, Any]:
        return effect._asdict() | self._texts.lease_clock()

    def _sql(self, text: str, effect: ExternalCallPrimaryKey, **params: Any) -> Sql:
        return self._texts.sql(text, **self._params(effect), **params)

    def start(
        self, effect: ExternalCallPrimaryKey, *, key: str, worker: str, lease_s: float, key_digest: bytes | None = None
    ) -> Steps[int | None]:
        """Inserts the row for an external call, as ``in_progress`` with the idempotency ``key``. Returns 1, the number of this
        attempt, or None if the row exists already; it is then left unchanged. ``key_digest`` is the digest of the message's
        key."""
        result = yield from self._texts.insert_new(
            "insert into {s}.effects (consumer, source, message_id, name, state, key, worker, lease_until, key_digest) "
            "values (:consumer, :source, :message_id, :name, 'in_progress', :key, :worker, {lease:lease_s}, :key_digest)",
            returning="runs",
            **self._params(effect),
            key=key,
            key_digest=key_digest,
            worker=worker,
            lease_s=lease_s,
        )
        return int(result.rows[0][0]) if result.rows else None

    def read(self, effect: ExternalCallPrimaryKey, *, worker: str, lease_s: float) -> Steps[ExternalCallRow | None]:
        """Returns the stored state of an external call, or None. ``leased`` is True only if *another* worker has a lease on the
        call."""
        # A lease that ends much later than possible was written before the clock was set back, so it counts as expired. The
        # limit is twice the lease, because on SQLite a lease may be renewed after this statement has read the clock.
        result = yield self._sql(
            "select state, key, result, error, runs, state = 'in_progress' and worker <> :worker and "
            f"lease_until > {{leaseclock}} and lease_until <= {{lease:lease_s}}, {{left:lease_until}}, outputs, "
            f"{{age:started_at}}, {IS_OPEN}, case when worker = '' then {{age:changed_at}} end "
            f"from {{s}}.effects where {_ROW}",
            effect,
            worker=worker,
            lease_s=2 * lease_s,
        )
        if not result.rows:
            return None
        state, key, value, error, runs, leased, left_s, outputs, age_s, is_open, decided_s = result.rows[0]
        left_s = float(left_s) if leased else 0.0
        return ExternalCallRow(state, key, value, error, runs, bool(leased), left_s, outputs, age_s, bool(is_open), decided_s)

    def of_messages(self, consumer: int, names: Collection[tuple[str, str]]) -> Steps[list[RecordedCall]]:
        """Returns the ``ctx.once`` calls of these messages (source, id), each message's sorted by name. Runs in or outside a
        transaction."""
        calls = []
        # Without statistics, PostgreSQL's generic plan for a list of ids would read all calls of the consumer.
        for source, id in dict.fromkeys(names):
            result = yield self._texts.sql(
                f"select source, message_id, name, key, error, {IS_OPEN}, outputs from {{s}}.effects "
                f"where consumer = :consumer and message_id = :id and source = :source and {IS_CALL} order by name",
                consumer=consumer,
                id=id,
                source=source,
            )
            calls += [RecordedCall(*row) for row in result.rows]
        return [call._replace(is_open=bool(call.is_open)) for call in calls]

    def is_first_run(self, consumer: int, name: tuple[str, str], key: OrderingKey) -> Steps[bool]:
        """Returns whether a message (source, id) has no inbox row and no ``ctx.once`` call, and its key is not blocked."""
        result = yield self._texts.sql(
            "select not exists (select 1 from {s}.inbox where consumer = :consumer and id = :id and source = :source) "
            "and not exists (select 1 from {s}.blocked_keys where consumer = :consumer and topic = :topic and key = :key "
            f"and keyed = :keyed) and {HAS_NO_CALLS}",
            consumer=consumer,
            source=name[0],
            id=name[1],
            **key._asdict(),
        )
        return bool(result.rows[0][0])

    def undecided(self, consumer: int) -> Steps[set[tuple[str, str]]]:
        """Returns the consumer's messages (source, id) that have a call in progress, or one whose outcome is unknown and about
        which nobody has decided."""
        result = yield self._texts.sql(  # each inner query reads only a partial index
            "select source, message_id from (select consumer, source, message_id from {s}.effects "
            f"where state = 'in_progress' order by worker limit {_UNDECIDED_MAX}) running where consumer = :consumer "
            "union all select source, message_id from (select source, message_id from {s}.effects "
            f"where consumer = :consumer and state = 'unknown' and decided_by is null limit {_UNDECIDED_MAX}) ended",
            consumer=consumer,
        )
        return {(source, id) for source, id in result.rows}

    def mark_decided(self, effect: ExternalCallPrimaryKey) -> Steps[None]:
        """Stores that the handler has succeeded although it knew that the call's outcome is unknown. Runs in the handler's
        transaction."""
        query = f"update {{s}}.effects set state = 'unknown', decided_by = 'handler' where {_ROW} and state <> 'completed'"
        yield self._texts.change(query, **effect._asdict())

    def claim(
        self, effect: ExternalCallPrimaryKey, *, worker: str, lease_s: float, runs: int, restarts: bool = False
    ) -> Steps[int | None]:
        """Claims an external call for another attempt, if it is not completed and its count of ``runs`` is unchanged since it
        was read. Returns the number of the new attempt, or None if another worker was faster. With ``restarts``, the call's age
        counts from now."""
        result = yield from self._texts.change_returning(
            "update {s}.effects set state = 'in_progress', worker = :worker, runs = runs + 1, lease_until = {lease:lease_s}, "
            "started_at = case when :restarts then {now} else started_at end, decided_by = nullif(decided_by, 'handler'), "
            f"changed_at = {{now}} where {_ROW} and runs = :runs and state <> 'completed'",
            returning="runs",
            **self._params(effect),
            worker=worker,
            lease_s=lease_s,
            runs=runs,
            restarts=restarts,
        )
        return int(result.rows[0][0]) if result.rows else None

    def renew(self, effect: ExternalCallPrimaryKey, *, worker: str, lease_s: float) -> Steps[None]:
        """Extends this worker's lease on an external call in progress. Called three times per lease period. Safe to repeat."""
        yield self._sql(
            f"update {{s}}.effects set lease_until = {{lease:lease_s}} where {_ROW} and worker = :worker "
            "and state = 'in_progress'",
            effect,
            worker=worker,
            lease_s=lease_s,
        )

    def complete(self, effect: ExternalCallPrimaryKey, *, result: bytes, outputs: bytes | None = None) -> Steps[bool]:
        """Marks an external call as ``completed`` and stores its result, whichever attempt made the call. Returns False, and
        keeps the first result, if it was completed already."""
        done = yield self._sql(
            "update {s}.effects set state = 'completed', result = :result, error = '', lease_until = null, "
            f"outputs = cast(:outputs as {{type:blob}}), changed_at = {{now}} where {_ROW} and state <> 'completed'",
            effect,
            result=result,
            outputs=outputs,
        )
        return done.count == 1

    def replace_outputs(self, effect: ExternalCallPrimaryKey, *, old: bytes | None, new: bytes | None) -> Steps[bool]:
        """Replaces the outputs of a call. Returns False, and changes nothing, if they are no longer ``old``, or if the call has
        no result."""
        replaced = yield self._sql(
            f"update {{s}}.effects set outputs = cast(:new as {{type:blob}}) where {_ROW} and result is not null "
            "and coalesce(outputs, :empty) = :old",
            effect,
            new=new,
            old=old or b"",
            empty=b"",
        )
        return replaced.count == 1

    def fail(self, effect: ExternalCallPrimaryKey, *, worker: str, runs: int, state: str, error: str) -> Steps[None]:
        """Stores how attempt number ``runs`` of an external call failed (``refused``, ``not_sent``, ``unknown``). Changes
        nothing if a later attempt has begun."""
        yield self._sql(
            "update {s}.effects set state = :state, error = :error, lease_until = null, changed_at = {now} "
            f"where {_ROW} and worker = :worker and runs = :runs and state = 'in_progress'",
            effect,
            worker=worker,
            runs=runs,
            state=state,
            error=error,
        )

    def mark_unknown(self, effect: ExternalCallPrimaryKey, *, runs: int, error: str) -> Steps[None]:
        """Stores that the outcome of attempt number ``runs`` is unknown, whichever worker has made it. Changes nothing if the
        outcome has become known, or if a later attempt has begun."""
        yield self._sql(
            "update {s}.effects set state = 'unknown', error = :error, lease_until = null, changed_at = {now} "
            f"where {_ROW} and runs = :runs and {IS_OPEN}",
            effect,
            runs=runs,
            error=error,
        )
