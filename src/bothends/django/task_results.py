"""Builds Django's ``TaskResult`` for a task call, and stores, reads and cancels the calls whose results are kept."""

from __future__ import annotations  # Django 6's Task and TaskResult are not generic at run time

import hashlib
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cache
from typing import Any

from django.conf import settings
from django.db import connections, transaction
from django.utils import timezone

from bothends.base.contexts import refuse_in_replayable
from bothends.core.error_paths import importable_path
from bothends.core.start_markers import is_run_in_progress
from bothends.django import task_calls
from bothends.django.conf import configured, project_service
from bothends.django.orm import HANDLER, is_before_begin, postpone_task_row
from bothends.django.task_calls import EnqueuedTaskCall
from bothends.django.task_interface import Task, TaskError, TaskResult, TaskResultDoesNotExist, TaskResultStatus
from bothends.errors import Transient
from bothends.outbox import AddOptions
from bothends.stores import Store, open_store
from bothends.stores.caller_transaction import join
from bothends.stores.common import tasks
from bothends.stores.common.running import ActiveHandlerRun
from bothends.stores.django_connections import dialect_of, in_transaction
from bothends.stores.steps import Sql, Steps

_STATUS = {
    "waiting": TaskResultStatus.READY,
    "succeeded": TaskResultStatus.SUCCESSFUL,
    "failed": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
}
_CANCELLED = TaskError(exception_class_path="concurrent.futures.CancelledError", traceback="The task was cancelled.\n")
_ID_MAX = 64
_LATE_S = 60.0
"""Seconds after its timeout from which a run counts as ended, if it is unknown whether its worker is alive."""


def ready(task: Task[..., Any], id: str, args: Sequence[Any], kwargs: Mapping[str, Any], **fields: Any) -> TaskResult[Any]:
    """Returns the ``TaskResult`` of a call that has not started, with ``fields`` overriding the defaults. Passing them here
    avoids ``replace``, which would copy the arguments again."""
    unset = dict.fromkeys(("enqueued_at", "started_at", "finished_at", "last_attempted_at"))
    fields = {"status": TaskResultStatus.READY, "backend": task.backend, "errors": [], "worker_ids": [], **unset, **fields}
    return TaskResult(task=task, id=id, args=list(args), kwargs=dict(kwargs), **fields)


@contextmanager
def callers_transaction() -> Iterator[bool]:
    """Opens a transaction on the service's database unless the caller has one, and yields whether it opened one."""
    alias = configured().alias
    is_own = not in_transaction(connections[alias])
    with transaction.atomic(alias) if is_own else nullcontext():
        yield is_own


def unique_key(topic: str, call: EnqueuedTaskCall) -> bytes:
    named = [project_service().source, topic, call.task, call.args, call.kwargs]
    return hashlib.sha256(json.dumps(named, sort_keys=True, default=repr).encode()).digest()


def joined(task: Task[..., Any], key: bytes, *, in_turn: bool) -> TaskResult[Any] | None:
    """For a ``unique`` task, returns the result of an equal call that is still waiting, or None. That call is kept from
    starting until the caller's transaction ends."""
    if is_before_begin():  # without a transaction, nothing could keep that call from starting
        return None
    row = _run(lambda store: tasks.waiting_equal(store, key, after_s=_after_s(task), in_turn=in_turn))
    return None if row is None else _result(task, row, tasks.DjangoTaskStatusRecord())


def store_with_event(
    result: TaskResult[Any], call: EnqueuedTaskCall, added: AddOptions, *, keep: timedelta
) -> TaskResult[Any] | None:
    """Adds a task call's event and its result row in one SQL statement, which needs no transaction around it. Returns None, and
    does nothing, where that is impossible."""
    if HANDLER.get() is not None or not _store(dialect_of(connections[configured().alias])).dialect.inserts_in_with:
        return None
    if (event := project_service().outbox._insert(call, added)) is None:
        return None
    result = replace(result, id=event[0], enqueued_at=timezone.now())
    store(result, call, added["topic"], key=None, keep=keep, event=event[1])
    project_service().outbox._wake_after_django_commit(connections[configured().alias])
    return result


def store(
    result: TaskResult[Any], call: EnqueuedTaskCall, topic: str, *, key: bytes | None, keep: timedelta, event: Sql | None = None
) -> None:
    """Inserts the result row of a task call in the caller's transaction. ``event`` is as in ``tasks.add``."""
    service = project_service()
    task = result.task
    text = {
        "task": call.task,
        "args": call.args,
        "kwargs": call.kwargs,
        "priority": call.priority,
        "run_after": _text(task.run_after),
        "enqueued_at": _text(result.enqueued_at),
    }
    row = tasks.TaskCallRow(result.id, service.source, f"{service.name}.tasks.{task.queue_name}", topic, json.dumps(text))
    new = tasks.NewTaskRow(row, key, _after_s(task), keep.total_seconds())
    if is_before_begin():
        postpone_task_row(new)
    else:
        _run(lambda store: new.add(store.admin, event))


def read(alias: str, queues: set[str], id: object, timeout_of: Callable[[str], float]) -> TaskResult[Any]:
    """Returns the result of a call of the backend ``alias``. Raises TaskResultDoesNotExist."""
    stored = _run(lambda store: tasks.read(store, project_service().source, _checked(id)))
    if stored is None or (queue := _queue_of(stored[0])) not in queues:
        raise TaskResultDoesNotExist(id)
    row, progress, markers = stored
    name = json.loads(row.call)["task"]
    try:
        task = task_calls.declared(name, Task).using(backend=alias, queue_name=queue)
    except Transient as error:  # Django's result needs the task itself
        raise TaskResultDoesNotExist(f"{id}: this process has no task named {name!r}; was it renamed or removed?") from error
    marker = next((candidate for candidate in markers if _is_still_running(candidate, timeout_of(name) + _LATE_S)), None)
    if marker is None:
        return _result(task, row, progress)
    began = _text(timezone.now() - timedelta(seconds=marker.age_s))
    running = progress._replace(run={"worker": worker_id(marker.worker), "began": began or ""})
    return replace(_result(task, row, running), status=TaskResultStatus.RUNNING)


def _is_still_running(marker: ActiveHandlerRun, longest_s: float) -> bool:
    return is_run_in_progress(
        worker_lives=marker.worker_lives, names_call=True, handled=marker.handled, age_s=marker.age_s, longest_s=longest_s
    )


def cancel(queues: set[str], id: object) -> bool:
    """Cancels a waiting task call, and returns whether it did. Raises TaskResultDoesNotExist if none of ``queues`` has the
    call."""
    refuse_in_replayable("cancel tasks")
    source = project_service().source
    known = _checked(id)
    with callers_transaction():
        row = _run(lambda store: tasks.row(store.admin, source, known))
        if row is None or _queue_of(row) not in queues:
            raise TaskResultDoesNotExist(id)
        return _run(lambda store: tasks.cancel(store, source, known, at=now_text()))


def _result(task: Task[..., Any], row: tasks.TaskCallRow, progress: tasks.DjangoTaskStatusRecord) -> TaskResult[Any]:
    call = json.loads(row.call)
    failed = list(progress.history)
    # The history keeps only the first failed run and the latest ones, so fill the gap with empty entries.
    runs = [*failed[:1], *[{}] * (progress.failures - len(failed)), *failed[1:]]
    if progress.run is not None or progress.status == "succeeded":
        runs.append(progress.run or {"began": progress.finished_at})
    began = [run.get("began") or run.get("at") for run in runs] or [None]
    times = in_order(call["enqueued_at"], began[0], began[-1], progress.finished_at)
    enqueued_at, started_at, attempted_at, finished_at = times
    errors = errors_of(failed)
    task = replace(task, priority=call["priority"], run_after=_time_of(call["run_after"]))
    result = replace(
        ready(task, row.id, call["args"], call["kwargs"]),
        status=_STATUS[progress.status],
        enqueued_at=enqueued_at,
        started_at=started_at,
        last_attempted_at=attempted_at,
        finished_at=finished_at,
        errors=[*errors, _CANCELLED] if progress.status == "cancelled" else errors,
        worker_ids=[run.get("worker", "") for run in runs],
    )
    object.__setattr__(result, "_return_value", progress.value)  # as Django's backends do: the class has no other way
    return result


def errors_of(runs: Sequence[Mapping[str, Any]]) -> list[TaskError]:
    """Returns the errors of the failed runs in a history. Django imports an error's class by its path."""
    return [
        TaskError(
            exception_class_path=importable_path(run.get("class", "builtins.Exception")),
            traceback=run.get("traceback") or run["error"],
        )
        for run in runs
    ]


def worker_id(process: str) -> str:
    """Returns ``host:pid`` for a process name made by ``system.processes``."""
    host, _, rest = process.rpartition("/")
    return ":".join([host, *rest.split(":")[1:2]])


def _queue_of(row: tasks.TaskCallRow) -> str:
    return row.consumer.removeprefix(f"{project_service().name}.tasks.")


def _checked(id: object) -> str:
    """Returns a result id as text. Raises TaskResultDoesNotExist if it is too long or not printable ASCII: an id may come from
    a URL, and have characters that the database refuses."""
    text = str(id)
    if len(text) > _ID_MAX or not (text.isascii() and text.isprintable()):
        raise TaskResultDoesNotExist(id)
    return text


def _run[T](work: Callable[[Store], Steps[T]]) -> T:
    return join(connections[configured().alias], lambda dialect: work(_store(dialect)), writes=False)


@cache
def _store(dialect: str) -> Store:
    return open_store(f"{dialect}://", project_service().schema)


def aware(time: datetime) -> datetime:
    return timezone.make_aware(time, timezone.get_default_timezone()) if timezone.is_naive(time) else time


def _after_s(task: Task[..., Any]) -> float:
    return 0.0 if task.run_after is None else aware(task.run_after).timestamp()


def _text(time: datetime | None) -> str | None:
    return None if time is None else aware(time).isoformat()


def now_text() -> str:
    return aware(timezone.now()).isoformat()


def in_order(*texts: str | None) -> list[datetime | None]:
    """Parses the successive timestamps of one task call, and corrects them so that none is before an earlier one. The caller,
    the workers and the database each have their own clock."""
    latest = None
    times = []
    for text in texts:
        if text and (latest is None or datetime.fromisoformat(text) > datetime.fromisoformat(latest)):
            latest = text
        times.append(_time_of(text and latest))
    return times


def _time_of(text: str | None) -> datetime | None:
    """Parses an RFC 3339 time into an aware or a naive datetime, according to ``USE_TZ``."""
    if not text:
        return None
    time = datetime.fromisoformat(text)
    return time if settings.USE_TZ else timezone.make_naive(time, timezone.get_default_timezone())
