"""Stands in for task queues: a task that the code queues is noted as a call, and is not sent.

Queues share no interface, so each is replaced at the one method through which all of its tasks leave.

The *follow-ups* of a run are the tasks that the code queues only after a fault, and not in the undisturbed run.

Code recovers through them, as when a task queues itself again after a 503. So they are run, and their effects are compared in
place of the call that queued them.
"""

from __future__ import annotations

import functools
import hashlib
import inspect
import math
import pickle
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from importlib import import_module
from operator import attrgetter
from textwrap import shorten
from typing import Any
from weakref import WeakKeyDictionary

from bothends.base.codecs.outbox_rows import outbox_row
from bothends.core.message_names import CELERY_TASK_TYPE
from bothends.explorer.world.boundaries import Fault, FaultBoundary
from bothends.explorer.world.meetings import AFTERWARDS, TASK, ConsumerMessagePair, MessageRacePlan
from bothends.explorer.world.outside import OutsideCallRecorder
from bothends.explorer.world.recorder import EndlessRun, FaultInjectingRunRecorder
from bothends.stores.caller_transaction import join
from bothends.testing.patches import Put
from bothends.testing.stand_ins import CommitDependentCallKind, DuplicateCallCountMode, RecordedExternalCall, make_call

_RETRIES_MAX = 20
_ERROR_CHARS_MAX = 200
_SOON_S = 60.0
"""Seconds of a task's delay within which it may start before a slow commit."""
_Shown = tuple[tuple[str, str], ...]
_Arguments = tuple[Any, Any]
_GENERATIONS_MAX = 15
_BACK_OFF_FROM = 3
"""The number of rounds of follow-up tasks after which each round waits twice as long, so that a lock with a time limit
expires."""


def stand_in_for_queues(put: Put, recording: Callable[[], FaultInjectingRunRecorder]) -> None:
    """Only touches the libraries that have been imported."""
    if "celery" in sys.modules:
        _celery(put, recording)
    if "huey.api" in sys.modules:
        _huey(put, recording)
    if "rq.queue" in sys.modules:
        _rq(put, recording)
    if "dramatiq.broker" in sys.modules:
        _dramatiq(put, recording)


def as_arguments(values: Mapping[Any, Any]) -> _Shown:
    return tuple((str(name), repr(value)) for name, value in values.items())


def _by_name(function: object, args: Sequence[object] | None, kwargs: Mapping[str, object] | None) -> _Shown:
    code = getattr(inspect.unwrap(function), "__code__", None) if callable(function) else None
    names = [name for name in getattr(code, "co_varnames", ()) if name != "self"]
    return as_arguments({names[n] if n < len(names) else n: value for n, value in enumerate(args or ())} | dict(kwargs or {}))


def _queue(name: str, arguments: _Shown, run: Callable[[], object] | None, delay_s: float, obstacle: str) -> None:
    """Records that the task ``name`` is queued, as an outside call.

    ``run`` executes the task: as a follow-up, or to see whether it may start before the commit. ``obstacle`` says why its real
    queue would not simply run it, or is empty.
    """
    role = CommitDependentCallKind.TASK if delay_s < _SOON_S else None
    call = RecordedExternalCall(
        f"{name.rpartition('.')[2]}.delay", None, arguments, False, effect=DuplicateCallCountMode.ONCE, role=role, task=run
    )
    make_call(
        replace(call, delay_s=max(delay_s, 0.0), obstacle="its code is not available to the check" if run is None else obstacle)
    )


def _delivered(arguments: _Arguments, send: Callable[[_Arguments], Any]) -> tuple[_Arguments, str]:
    """Passes a task's arguments through the serializer ``send``. Returns them as a worker gets them, and the reason if they
    cannot be sent."""
    try:
        args, kwargs = send(arguments)
    except Exception as error:  # each serializer has errors of its own
        return arguments, f"its arguments cannot be sent ({type(error).__name__}: {shorten(str(error), _ERROR_CHARS_MAX)})"
    return (args, kwargs), ""


def _pickled(arguments: _Arguments) -> Any:
    return pickle.loads(pickle.dumps(arguments))


def _delay_until(due: datetime) -> float:
    """Returns a task's delay in seconds until ``due``. It is at least ``_SOON_S``, since the due time may come from a sample
    row."""
    return max(due.timestamp() - time.time(), _SOON_S)


def _obstacle(delay_s: float, *, expires: datetime | timedelta | float | None, chain: object) -> str:
    if chain:
        return "it is part of a chain"
    if not expires:
        return ""
    if isinstance(expires, datetime):
        expires = expires.timestamp() - time.time()
    elif isinstance(expires, timedelta):
        expires = expires.total_seconds()
    return "" if expires > delay_s else "it expires before it is due"


def _celery_time(value: Any) -> Any:
    """Converts a Celery time option to a datetime with a zone. Celery also takes a time as text, and reads one without a zone
    as UTC."""
    moment = datetime.fromisoformat(value) if isinstance(value, str) else value
    return moment.replace(tzinfo=UTC) if isinstance(moment, datetime) and moment.tzinfo is None else moment


def _is_early_follow_up(recording: FaultInjectingRunRecorder) -> bool:
    return isinstance(recording.plan, MessageRacePlan) and recording.plan.is_of_follow_up and recording.is_beside


def _retried(
    name: str,
    run: Callable[[], object],
    retries: Callable[[Exception], object],
    recording: Callable[[], FaultInjectingRunRecorder],
) -> Callable[[], object]:
    """Wraps the task function ``run``. If it runs as an early follow-up and fails, it is queued again, provided that its queue
    ``retries`` that error."""

    @functools.wraps(run)
    def retried() -> object:
        try:
            return run()
        except Exception as error:
            if not (_is_early_follow_up(recording()) and retries(error)):
                raise
            _queue(name, as_arguments({"after": error}), run, 0.0, "")
            return None

    return retried


def _joins_transaction(app: Any, name: str, arguments: _Shown, id: str) -> bool:
    """If ``bothends.celery`` would store this call in the open transaction, adds an event there in its place, and returns
    True. Equal calls have one ``id``, so they count once, like other tasks."""
    sender = getattr(app, "bothends_sender", None)
    if sender is None or (tx := sender.transactions.current(name)) is None:
        return False
    service = sender.database.service
    topic = re.sub(r"[^\w.-]", "_", name, flags=re.ASCII)
    join(tx, service.outbox._adding([outbox_row(dict(arguments), service.source, topic, type=CELERY_TASK_TYPE, derived_id=id)]))
    return True


def _celery(put: Put, recording: Callable[[], FaultInjectingRunRecorder]) -> None:
    from celery import Celery
    from celery.app.task import Task
    from celery.backends.cache import CacheBackend
    from celery.exceptions import Retry
    from celery.result import EagerResult

    serialization = import_module("kombu.serialization")
    apply = Task.apply

    def queue(task: Any, app: Any, name: str, /, args: Any = None, kwargs: Any = None, *_: object, **options: Any) -> Any:
        def send(arguments: _Arguments) -> Any:
            content_type, encoding, body = serialization.dumps(arguments, options.get("serializer") or task.serializer)
            return serialization.loads(body, content_type, encoding, accept={content_type})

        def run(sent: _Arguments) -> None:
            try:
                apply(task, *sent, throw=True, retries=options.get("retries"), task_id=options.get("task_id"))
            except Retry as retry:
                if recording().is_beside and not _is_early_follow_up(recording()):  # it waits for the commit by itself
                    recording().give_up()
                if retry.sig is not None and (recording().is_beside or recording().follow_ups_from is not None):
                    retry.sig.apply_async()

        shown = _by_name(getattr(task, "__wrapped__", None), args, kwargs)
        chain = as_arguments({how: options[how] for how in ("chain", "chord", "link") if options.get(how)})
        shown += chain
        call_id = hashlib.sha256(repr((name, shown)).encode()).hexdigest()[:32]
        result = EagerResult(options.get("task_id") or call_id, None, "PENDING")
        if options.get("outbox", True) and _joins_transaction(app, name, shown, call_id):
            return result
        if task is None:  # another service's: whatever its delay, no run can show that it is safe before the commit
            _queue(name, shown, None, 0.0, "")
        else:
            sent, unsent = _delivered((args, kwargs), send)
            delay_s = _delay_until(_celery_time(options["eta"])) if options.get("eta") else options.get("countdown") or 0
            obstacle = unsent or _obstacle(delay_s, expires=_celery_time(options.get("expires") or task.expires), chain=chain)
            _queue(name, shown, lambda: run(sent), delay_s, obstacle)
        return result

    def applying(task: Any, *arguments: Any, **options: Any) -> Any:
        if options.get("retries", 0) > _RETRIES_MAX:
            raise EndlessRun(f"{task.name} has retried {_RETRIES_MAX} times, and is still not done")
        if options.get("retries"):
            recording().note("retries", "the task is retried")
            time.sleep(options.get("countdown") or 0)
        return apply(task, *arguments, **options)

    put(Task, "apply", applying)
    put(Task, "apply_async", lambda task, *given, **options: queue(task, task.app, task.name, *given, **options))
    put(Celery, "send_task", lambda app, name, *given, **options: queue(app.tasks.get(name), app, name, *given, **options))
    put(Celery, "backend", property(functools.cache(lambda app: CacheBackend(app=app, backend="memory"))))


def _huey(put: Put, recording: Callable[[], FaultInjectingRunRecorder]) -> None:
    """Replaces Huey's ``enqueue``, so that tasks are recorded and not sent. Huey's storage, which has the locks and results, is
    empty at the start of a run."""
    api = import_module("huey.api")
    in_memory = import_module("huey.storage").MemoryStorage
    original = api.Huey.enqueue
    storages: WeakKeyDictionary[FaultInjectingRunRecorder, dict[str, object]] = WeakKeyDictionary()

    def storage_of(huey: Any) -> object:
        return storages.setdefault(recording(), {}).setdefault(huey.name, in_memory(huey.name))

    def enqueue(huey: Any, task: Any) -> object:
        if huey.immediate or not isinstance(task, api.Task):  # a group comes here again with each of its tasks
            return original(huey, task)
        function = inspect.getclosurevars(type(task).execute).nonlocals.get("func", task.execute)
        delay_s = round((task.eta - huey._get_timestamp()).total_seconds()) if task.eta else 0.0
        shown = _by_name(function, task.args, task.kwargs)
        (task.args, task.kwargs), unsent = _delivered((task.args, task.kwargs), _pickled)
        obstacle = unsent or _obstacle(delay_s, expires=task.expires, chain=task.on_complete)
        _queue(task.name, shown, _retried(task.name, task.execute, lambda _: task.retries, recording), delay_s, obstacle)
        huey.put_result(task.id, None)  # else code that waits for the result would never end
        return api.Result(huey, task) if huey.results else None

    put(api.Huey, "storage", property(storage_of, lambda huey, storage: vars(huey).update(storage=storage)))
    put(api.Huey, "enqueue", enqueue)


def _rq(put: Put, recording: Callable[[], FaultInjectingRunRecorder]) -> None:
    def noting(original: Any, *, is_soon: bool) -> Callable[..., object]:
        def enqueue(queue: Any, job: Any, *more: Any, **options: Any) -> object:
            if not queue.is_async:
                return original(queue, job, *more, **options)
            shown = _by_name(None, job.args, job.kwargs)
            delay_s = 0.0 if is_soon else _delay_until(more[0] if more else options["datetime"])
            (args, kwargs), unsent = _delivered((job.args, job.kwargs), _pickled)
            obstacle = unsent or _obstacle(delay_s, expires=None, chain=job._dependency_ids)  # its ttl begins when it is due
            run = _retried(job.func_name, lambda: job.func(*args, **kwargs), lambda _: job.retries_left, recording)
            _queue(job.func_name, shown, run, delay_s, obstacle)
            return job

        return enqueue

    queue_class = sys.modules["rq.queue"].Queue
    put(queue_class, "enqueue_job", noting(queue_class.enqueue_job, is_soon=True))
    put(queue_class, "schedule_job", noting(queue_class.schedule_job, is_soon=False))


def _dramatiq(put: Put, recording: Callable[[], FaultInjectingRunRecorder]) -> None:
    def enqueue(broker: Any, message: Any, *, delay: int | None = None) -> object:
        actor = broker.actors.get(message.actor_name)
        function = getattr(actor, "fn", None)
        options = getattr(actor, "options", {}) | message.options
        delay_s = (delay or 0) / 1000
        arguments_of = attrgetter("args", "kwargs")
        (args, kwargs), unsent = _delivered(arguments_of(message), lambda _: arguments_of(message.decode(message.encode())))
        retries = functools.partial(_dramatiq_retries, options)
        run = function and _retried(message.actor_name, functools.partial(function, *args, **kwargs), retries, recording)
        obstacle = unsent or _obstacle(delay_s, expires=(options.get("max_age") or 0) / 1000, chain="pipe_target" in options)
        shown = _by_name(function, message.args, message.kwargs)
        _queue(message.actor_name, shown, run, delay_s, obstacle)
        return message

    for broker_class in _subclasses(sys.modules["dramatiq.broker"].Broker):
        put(broker_class, "enqueue", enqueue)


def _dramatiq_retries(options: Mapping[str, Any], error: Exception) -> object:
    if isinstance(error, options.get("throws") or ()):
        return False
    return options["retry_when"](0, error) if options.get("retry_when") else options.get("max_retries") != 0


def _subclasses(cls: type[object]) -> Iterator[type[object]]:
    for subclass in cls.__subclasses__():
        yield subclass
        yield from _subclasses(subclass)


class TasksEnqueuedAfterFault:
    """Tracks the tasks that the code queues only after a fault, so that the run can execute them. ``usual`` are the steps of
    the undisturbed run, and ``ignore`` the names of calls that are not compared."""

    def __init__(self, outside: OutsideCallRecorder, usual: Iterable[FaultBoundary], ignore: Sequence[str]) -> None:
        self._outside = outside
        self._usual = [b for b in usual if b.call is not None and b.call.delay_s is not None]
        self._ignore = ignore
        self._seen = 0
        self._waiting: list[tuple[float, FaultBoundary]] = []
        self._generations = 0

    def take(self, before_s: float) -> list[tuple[float, FaultBoundary]]:
        """Removes and returns the waiting follow-up tasks whose delay is less than ``before_s``, as (delay in seconds, step
        that queued it), the shortest delay first. Raises EndlessRun."""
        steps = self._outside.recording.boundaries[self._seen :]
        self._seen += len(steps)
        happened = set(map(id, self._outside.calls))
        for b in steps:
            if b.call is None or b.call.delay_s is None or id(b.call) not in happened or not self._is_follow_up(b):
                continue
            if b.call.obstacle:
                self._outside.recording.not_followed.setdefault(b.call.name.removesuffix(".delay"), b.call.obstacle)
            else:
                self._waiting.append((b.call.delay_s, b))
        due = [entry for entry in self._waiting if entry[0] < before_s]
        self._waiting = [entry for entry in self._waiting if entry[0] >= before_s]
        if due:
            self._generations += 1
        if self._generations > _GENERATIONS_MAX:
            self._outside.recording.followed.update(b.number for _, b in due)
            raise EndlessRun(f"tasks have queued each other {_GENERATIONS_MAX} times, and are still not done")
        more_s = 2.0**self._generations if self._generations > _BACK_OFF_FROM else 0.0
        return sorted(((delay_s + more_s, b) for delay_s, b in due), key=lambda entry: entry[0])

    def let_pass(self, seconds: float) -> bool:
        """Shortens the delays of the waiting follow-up tasks by ``seconds``, and returns whether any are waiting."""
        self._waiting = [(delay_s - seconds, b) for delay_s, b in self._waiting]
        return bool(self._waiting)

    def _is_follow_up(self, step: FaultBoundary) -> bool:
        call = step.call
        if call is None or call.name in self._ignore or f"call {call.name}" in self._ignore:
            return False
        same = [b for b in self._usual if b.call is not None and b.call.name == call.name]
        if call.name == f"{step.consumer}.delay":  # it may also queue itself for other work, such as the next page
            return not any(b.call == call or b.where == step.where for b in same)
        return not same

    def drop_call(self, step: FaultBoundary) -> None:
        self._outside.recording.followed.add(step.number)
        self._outside.calls[:] = [call for call in self._outside.calls if call is not step.call]


class RequeuingPlan(dict[int, Fault]):
    """A plan without faults. After the sample calls, the task that the call ``name`` has queued is run up to ``runs`` times,
    for as long as it queues itself again at once with the same arguments."""

    def __init__(self, name: str, runs: int) -> None:
        super().__init__()
        self.name = name
        self.runs = runs
        self.last_steps: list[FaultBoundary] = []
        """The steps of the task's last run."""
        self.queued_again: FaultBoundary | None = None
        """The step at which that run has queued the same task again."""


def is_queued_at_once(call: RecordedExternalCall) -> bool:
    """Returns whether ``call`` queues a task without a delay, and the check can run that task."""
    return call.delay_s == 0 and not call.obstacle


def due_s(recording: FaultInjectingRunRecorder, step: FaultBoundary) -> float:
    """Returns when the task that ``step`` has queued is due, in seconds since the run began."""
    assert step.call is not None
    return recording.reached_s[step.number] + (step.call.delay_s or 0.0)


def early_follow_ups(recording: FaultInjectingRunRecorder) -> Iterator[MessageRacePlan]:
    """Yields variants of this run's fault plan in which a follow-up task runs as soon as it can be due, if the code that queued
    it still has steps left by then."""
    for b in recording.boundaries[max(recording.plan) + 1 : recording.follow_ups_from or 0]:
        if b.number not in recording.followed or b.call is None or b.message == AFTERWARDS:
            continue
        if (after := b.number if b.call.role is not None else _last_before_due(recording, b)) is not None:
            other = ConsumerMessagePair(b.call.name.removesuffix(".delay"), TASK)
            yield MessageRacePlan({**recording.plan, after: Fault.MEETS}, other, task=b.number, sweeps=recording.sweeps)


def _last_before_due(recording: FaultInjectingRunRecorder, queued: FaultBoundary) -> int | None:
    """Returns the number of the first boundary after which the delayed task that was ``queued`` can run ahead of its caller's
    next step, or None."""
    ends = [
        occurrence.after
        for occurrence in recording.occurrences
        if occurrence.kind in ("raises", "retries") and occurrence.message == queued.message
    ]
    retry = next((after for after in ends if after > queued.number), math.inf)
    for b in recording.boundaries[queued.number + 1 : recording.follow_ups_from]:
        is_due = b.number >= retry or recording.reached_s[b.number] >= due_s(recording, queued)  # a retry may take any time
        if b.message == queued.message and is_due:
            return b.number - 1
    return None
