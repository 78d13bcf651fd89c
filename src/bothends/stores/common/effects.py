"""Records a handler's calls to other systems (``ctx.once``) in the table ``effects``, one row for each call of each message.
Every step function is one statement, and so one durable commit."""

from typing import Any

from bothends.stores.dialect import SqlBuilder
from bothends.stores.rows import ExternalCallPrimaryKey, ExternalCallRow
from bothends.stores.steps import Sql, Steps

_ROW = "consumer = :consumer and message_id = :message_id and source = :source and name = :name"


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
            f"lease_until > {{leaseclock}} and lease_until <= {{lease:lease_s}}, {{left:lease_until}} "
            f"from {{s}}.effects where {_ROW}",
            effect,
            worker=worker,
            lease_s=2 * lease_s,
        )
        if not result.rows:
            return None
        state, key, value, error, runs, leased, left_s = result.rows[0]
        return ExternalCallRow(state, key, value, error, runs, bool(leased), float(left_s) if leased else 0.0)

    def claim(self, effect: ExternalCallPrimaryKey, *, worker: str, lease_s: float, runs: int) -> Steps[int | None]:
        """Claims an external call for another attempt, if it is not completed and its count of ``runs`` is unchanged since it
        was read. Returns the number of the new attempt, or None if another worker was faster."""
        result = yield from self._texts.change_returning(
            "update {s}.effects set state = 'in_progress', worker = :worker, runs = runs + 1, lease_until = {lease:lease_s}, "
            f"changed_at = {{now}} where {_ROW} and runs = :runs and state <> 'completed'",
            returning="runs",
            **self._params(effect),
            worker=worker,
            lease_s=lease_s,
            runs=runs,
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

    def complete(self, effect: ExternalCallPrimaryKey, *, result: bytes) -> Steps[bool]:
        """Marks an external call as ``completed`` and stores its result, whichever attempt made the call. Returns False, and
        keeps the first result, if it was completed already."""
        done = yield self._sql(
            "update {s}.effects set state = 'completed', result = :result, error = '', lease_until = null, "
            f"changed_at = {{now}} where {_ROW} and state <> 'completed'",
            effect,
            result=result,
        )
        return done.count == 1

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
