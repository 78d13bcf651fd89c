"""Stores the calls of Django tasks whose results are wanted.

A row is written when its call is enqueued, and when it has succeeded. Every state in between is read from the worker's own
rows: start markers, the inbox, parked messages and dead letters. So a crash, an operator's command, or a worker that knows
nothing of this table cannot leave a wrong status behind.
"""

import json
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from bothends.core.begun import failed_runs
from bothends.stores import Store
from bothends.stores.common.begun import WaitingMessageRunHistory, select_not_begun
from bothends.stores.common.running import ActiveHandlerRun
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Sql, Steps, prefixed

OVERDUE_S = 3_600.0
"""Seconds past its due time after which a call that no worker has received may be lost, so equal calls are no longer merged
into it."""
_CHECK_AGAIN_S = 6 * 3_600.0
"""Seconds between a purge's checks of a call that has not ended. An inbox keeps its rows much longer."""
_ONE = "id = :id and source = :source"
_COLUMNS = "id, source, consumer, topic, call, state, outcome"
_DUE = "case when :after > {unix} then :after else {unix} end"
_CONSUMER = """select max(c.id + 0) from {s}.consumers c
    where substr(NAME, 1, length(c.service) + 1) = c.service || '.'
    and substr(c.name, length(c.name) - length(NAME) + 1) = NAME"""
"""SQL for the number of the consumer ``NAME``. Its row may have a group prefix, which a web process need not know."""
_NAMED_CONSUMER = _CONSUMER.replace("NAME", "cast(:name as {type:text})")
_DUE_FOR_A_CHECK = f"""
    select id, source, due < {{unix}} - keep_s - :lost_s, (
        select cast(i.state as {{type:text}}) from {{s}}.inbox i
        where i.consumer = ({_CONSUMER.replace("NAME", "t.consumer")}) and i.id = t.id and i.source = t.source)
    from {{s}}.tasks t where check_at < {{unix}} and coalesce(state <> 'ended', true) order by check_at limit :limit"""
_PROGRESS = f"""
    select cast(i.state as {{type:text}}), {{at:i.changed_at}}, coalesce(p.attempts, d.attempts, 0),
        coalesce(p.history, d.history, '[]'), coalesce(d.error, '')
    from {{s}}.inbox i
    left join {{s}}.parked p on p.consumer = i.consumer and p.topic = :topic and p.keyed = false and p.key = :key
        and p.source = i.source
    left join {{s}}.dead_letters d on d.id = (
        select max(l.id + 0) from {{s}}.dead_letters l
        where l.consumer = i.consumer and l.message_id = i.id and l.source = i.source and l.reason <> 'conflict')
    where i.consumer = ({_NAMED_CONSUMER}) and i.id = :id and i.source = :source"""


class TaskCallRow(NamedTuple):
    """One enqueued call of a Django task, as stored in the table ``tasks``."""

    id: str
    source: str
    consumer: str
    topic: str
    call: str
    state: str = "open"
    outcome: str | None = None


class DjangoTaskStatusRecord(NamedTuple):
    """The status, failures and result of a Django task call. Times are RFC 3339."""

    status: Literal["waiting", "succeeded", "failed", "cancelled"] = "waiting"
    failures: int = 0
    history: Sequence[dict[str, Any]] = ()
    """The failed runs, as ``core.consuming.history_with`` keeps them."""
    run: dict[str, str] | None = None
    """The ``worker`` and the time ``began`` of the run that has succeeded."""
    finished_at: str | None = None
    value: Any = None

    def text(self) -> str:
        return json.dumps(self._asdict())


def _stored(call: TaskCallRow) -> DjangoTaskStatusRecord:
    fields = json.loads(call.outcome or "{}")
    return DjangoTaskStatusRecord(**{name: fields[name] for name in fields.keys() & DjangoTaskStatusRecord._fields})


def add(
    admin: AdminSteps, call: TaskCallRow, *, unique_key: bytes | None, after_s: float, keep_s: float, event: Sql | None = None
) -> Steps[None]:
    """Records a Django task call that is due at ``after_s`` (Unix seconds). An existing row is kept, since a handler that runs
    again gives the same id again. Runs in the caller's transaction.

    On PostgreSQL, ``event`` may be the INSERT of the call's outbox event. Both are one statement then, which may also run
    outside a transaction.
    """
    statement = admin.change(
        "insert into {s}.tasks (id, source, consumer, topic, call, unique_key, due, keep_s, check_at) values (:id, :source, "
        f":consumer, :topic, :call, :unique_key, {_DUE}, :keep_s, {_DUE} + :check_s){admin.on_conflict()}",
        id=call.id,
        source=call.source,
        consumer=call.consumer,
        topic=call.topic,
        call=call.call,
        unique_key=unique_key,
        after=after_s,
        keep_s=keep_s,
        check_s=min(keep_s, _CHECK_AGAIN_S),
    )
    if event is not None:
        event = prefixed(event, "event_")
        statement = Sql(f"with event as ({event.text}) {statement.text}", {**event.params, **statement.params}, rows=False)
    yield statement


class NewTaskRow(NamedTuple):
    """The arguments of ``add``. They can be stored with the result of a ``ctx.once`` call, so their order must not change."""

    call: TaskCallRow
    unique_key: bytes | None
    after_s: float
    keep_s: float

    def add(self, admin: AdminSteps, event: Sql | None = None) -> Steps[None]:
        return add(admin, self.call, unique_key=self.unique_key, after_s=self.after_s, keep_s=self.keep_s, event=event)


def waiting_equal(store: Store, unique_key: bytes, *, after_s: float, in_turn: bool) -> Steps[TaskCallRow | None]:
    """Returns a task call with this ``unique_key`` that has not begun and is due no later than ``after_s`` or now, so that a
    new call can be merged into it; or None. Runs in the caller's transaction.

    The returned call cannot begin until this transaction ends, so it sees what the transaction writes. Transactions that pass
    ``in_turn`` wait for each other, and so see each other's calls. Only transactions that end at once may pass it: others could
    deadlock.
    """
    admin = store.admin
    if in_turn:
        yield from admin.lock(f"task {unique_key.hex()}")
    result = yield admin.sql(
        f"select due <= {{unix}} - :overdue_s, {_COLUMNS} from {{s}}.tasks where unique_key = :unique_key and due <= {_DUE} "
        "order by due desc limit 1 {share}",
        unique_key=unique_key,
        after=after_s,
        overdue_s=OVERDUE_S,
    )
    if not result.rows:
        return None
    is_overdue, call = result.rows[0][0], TaskCallRow(*result.rows[0][1:])
    markers, progress = yield from _look(store, call)
    if markers or progress is None:
        return None if markers or (is_overdue and call.outcome is None) else call  # see ``copy_progress``
    return call if (yield from is_parked_and_not_begun(store, call)) else None


def is_parked_and_not_begun(store: Store, call: TaskCallRow) -> Steps[bool]:
    """Returns whether a task call is parked and has never started. The answer holds only while no run can begin or end. Runs in
    or outside a transaction."""
    result = yield store.admin.sql(
        f"select consumer, history, crashes, redrives from {{s}}.parked where consumer = ({_NAMED_CONSUMER}) "
        "and topic = :topic and keyed = false and key = :key and source = :source",
        name=call.consumer,
        topic=call.topic,
        key=call.id.encode(),
        source=call.source,
    )
    for consumer, *columns in result.rows:
        history = WaitingMessageRunHistory((call.source, call.id), *columns)
        return bool((yield from select_not_begun(store, consumer, [history])))
    return False


def cancel(store: Store, source: str, id: str, *, at: str) -> Steps[bool]:
    """Cancels a task call that waits to run, and returns whether it did. Waits for no lock. Runs in the caller's
    transaction."""
    admin = store.admin
    result = yield admin.sql(f"select {_COLUMNS} from {{s}}.tasks where {_ONE} {{skip}}", id=id, source=source)
    if not result.rows:
        return False
    call = TaskCallRow(*result.rows[0])
    # A run writes its start marker before it calls ``begin``, so any run that got past ``begin`` is seen here.
    markers, seen = yield from _look(store, call)
    progress = _effective_progress(call, seen)
    if progress.status != "waiting" or any(marker.worker_lives is not False for marker in markers):
        return False
    query = f"update {{s}}.tasks set state = 'cancelled', unique_key = null, outcome = :outcome where {_ONE}"
    yield admin.change(query, id=id, source=source, outcome=progress._replace(status="cancelled", finished_at=at).text())
    return True


def cancelled(admin: AdminSteps, ids: Sequence[str]) -> Steps[list[tuple[str, str]]]:
    """Returns (source, id) of the cancelled task calls among ``ids``."""
    query = "select source, id from {s}.tasks where id {text:ids} and state = 'cancelled'"
    result = yield admin.sql(query, ids=admin.values(ids))
    return [(source, id) for source, id in result.rows]


def make_due(admin: AdminSteps, source: str, id: str) -> Steps[None]:
    """Records that a delayed task call is due now, because its event is published ahead of its time. Runs in the caller's
    transaction."""
    query = f"update {{s}}.tasks set due = {{unix}}, check_at = {{unix}} where {_ONE} and state = 'open'"
    yield admin.change(query, id=id, source=source)


def begin(admin: AdminSteps, source: str, id: str, *, is_marked: bool = True) -> Steps[bool]:
    """Checks, before a task call runs, that it has not been cancelled or ended; returns False if it must not run. Waits for
    transactions that cancel the call or merge another call into it. Runs in or outside a transaction.

    ``is_marked`` says that this database has the run's start marker, which keeps equal calls from being merged into the call
    meanwhile.
    """
    key = "unique_key" if is_marked else "null"
    query = f"update {{s}}.tasks set unique_key = {key} where {_ONE}"
    result = yield from admin.change_returning(query, returning="state, outcome", id=id, source=source)
    state, outcome = result.rows[0] if result.rows else ("open", None)
    if _was_discarded(state, outcome):
        yield admin.change(f"update {{s}}.tasks set state = 'open', outcome = null where {_ONE}", id=id, source=source)
        return True
    return bool(state == "open")


def _was_discarded(state: str, outcome: str | None) -> bool:
    """Returns whether a task call was ended as failed, which only a purge does. That is not final, since an operator can
    redrive a discarded dead letter."""
    return state == "ended" and json.loads(outcome or "{}").get("status") == "failed"


def end(admin: AdminSteps, source: str, id: str, progress: DjangoTaskStatusRecord | None) -> Steps[None]:
    """Marks a task call as ended, and stores its result. ``progress=None`` keeps the stored outcome of a call that has not run.
    Runs in the transaction that writes the call's inbox row."""
    yield admin.change(
        "update {s}.tasks set state = 'ended', outcome = coalesce(:outcome, outcome), unique_key = null, "
        f"check_at = {{unix}} + keep_s where {_ONE} and state <> 'ended'",
        id=id,
        source=source,
        outcome=None if progress is None else progress.text(),
    )


def read(
    store: Store, source: str, id: str
) -> Steps[tuple[TaskCallRow, DjangoTaskStatusRecord, list[ActiveHandlerRun]] | None]:
    """Returns a task call, its progress, and, if it is unfinished, its start markers, the newest first. Returns None for an
    unknown call. Runs in or outside a transaction."""
    if (call := (yield from row(store.admin, source, id))) is None:
        return None
    if call.state == "ended" and not _was_discarded(call.state, call.outcome):
        return call, _stored(call), []
    markers, seen = yield from _look(store, call)
    if seen is not None and seen.status == "succeeded":  # its result may have been committed since the first statement
        call = (yield from row(store.admin, source, id)) or call
    progress = _effective_progress(call, seen)
    return call, progress, markers if progress.status == "waiting" else []


def _effective_progress(call: TaskCallRow, seen: DjangoTaskStatusRecord | None) -> DjangoTaskStatusRecord:
    """Chooses between a task call's stored outcome and the progress ``seen`` in the inbox. A success in the inbox overrides a
    cancellation, because workers of earlier releases have run cancelled calls."""
    if seen is not None and _was_discarded(call.state, call.outcome) and (seen.status != "failed" or seen.failures):
        # A failure without attempts only means that the dead letter was purged; the stored outcome is used then.
        return seen
    if seen is None or call.state == "ended" or (call.state == "cancelled" and seen.status != "succeeded"):
        return _stored(call)
    return seen


def row(admin: AdminSteps, source: str, id: str) -> Steps[TaskCallRow | None]:
    result = yield admin.sql(f"select {_COLUMNS} from {{s}}.tasks where {_ONE}", id=id, source=source)
    return TaskCallRow(*result.rows[0]) if result.rows else None


def _look(store: Store, call: TaskCallRow) -> Steps[tuple[list[ActiveHandlerRun], DjangoTaskStatusRecord | None]]:
    """Returns a task call's start markers, and its progress according to the inbox. A marker is deleted only when the inbox has
    the outcome, so reading in this order misses no run."""
    [(number,)] = (yield store.admin.sql(_NAMED_CONSUMER, name=call.consumer)).rows
    all_markers = [] if number is None else (yield from store.running.begun([number]))
    markers = [marker for marker in all_markers if (call.source, call.id) in marker.names]
    return markers, (yield from progress_of(store.admin, call))


def progress_of(admin: AdminSteps, call: TaskCallRow) -> Steps[DjangoTaskStatusRecord | None]:
    """Returns a task call's progress according to the inbox, or None if the inbox has no row for it."""
    result = yield admin.sql(
        _PROGRESS, name=call.consumer, id=call.id, source=call.source, topic=call.topic, key=call.id.encode()
    )
    return _progress(*result.rows[0]) if result.rows else None


def _progress(state: str, changed_at: str, failures: int, history: str, error: str) -> DjangoTaskStatusRecord:
    runs = failed_runs(history)
    if state == "k":
        return DjangoTaskStatusRecord("waiting", failures, runs)
    if state == "p":
        return DjangoTaskStatusRecord("succeeded", failures, runs, finished_at=changed_at)
    runs = runs or [{"at": changed_at, "error": error or "an operator has discarded the call"}]
    return DjangoTaskStatusRecord("failed", failures, runs, finished_at=runs[-1].get("at") or changed_at)


def check_due(admin: AdminSteps, limit: int, *, lost_s: float) -> Steps[int]:
    """Checks up to ``limit`` task calls that have not ended, and returns how many it updated or deleted. Ends those that an
    operator has discarded or an earlier release has run, before their inbox rows are purged. Deletes those that have had no
    inbox row for ``lost_s`` longer than their results are kept. Runs in or outside a transaction."""
    result = yield admin.sql(_DUE_FOR_A_CHECK.replace(":limit", f"{limit:d}"), lost_s=lost_s)
    count = 0
    waiting: dict[tuple[str, bool], list[str]] = {}
    for id, source, is_old, state in result.rows:
        if state not in ("p", "x"):
            waiting.setdefault((source, state is None and bool(is_old)), []).append(id)
        elif (call := (yield from row(admin, source, id))) is not None:
            progress = _effective_progress(call, (yield from progress_of(admin, call)))
            if progress.status != "waiting":  # else it was redriven since the first statement, and would never run
                yield from end(admin, source, id, progress)
                count += 1
    for (source, is_lost), ids in waiting.items():
        change = "delete from {s}.tasks" if is_lost else "update {s}.tasks set check_at = {unix} + :again_s"
        changed = yield admin.sql(
            f"{change} where source = :source and id in ("
            "select id from {s}.tasks where id {text:ids} and source = :source and state <> 'ended' {skip})",
            ids=admin.values(ids),
            source=source,
            again_s=_CHECK_AGAIN_S,
        )
        count += changed.count
    return count


def unsettled(admin: AdminSteps) -> Steps[list[tuple[str, str]]]:
    """Returns (source, id) of all inbox rows that are not processed. Scans the table, so it is only for a test harness's small
    database."""
    result = yield admin.sql("select source, id from {s}.inbox where state <> 'p'")
    return [(source, id) for source, id in result.rows]


def copy_progress(admin: AdminSteps, source: str, id: str, progress: DjangoTaskStatusRecord, *, may_join: bool) -> Steps[None]:
    """Stores the progress of an unfinished task call, as read from another database's inbox. Without ``may_join``, equal calls
    are no longer merged into it."""
    key = "unique_key" if may_join else "null"
    query = f"update {{s}}.tasks set outcome = :outcome, unique_key = {key} where {_ONE} and state = 'open'"
    yield admin.change(query, id=id, source=source, outcome=progress.text())
