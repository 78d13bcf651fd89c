"""Lets the workers of one process start together, so that thirty need hardly more round trips than one.

Each worker starts on its own thread. Where it needs the database, it waits until the other starting workers need it too, and
one of them then sends the statements of all. If that fails for any reason, each worker sends its own, so that an error stops
only the worker that it concerns. No result of the database is stored: every statement is sent after its worker has asked.
"""

from __future__ import annotations

import enum
import threading
import time
from collections.abc import Callable, Hashable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import Any

from bothends.brokers.contract import Broker, Lag, ReportsManyLags
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.steps import Sql, SqlResult, Steps, drive
from bothends.stores.together import execute_all, read_all, run_together
from bothends.telemetry import logs

LOCK_S, FROZEN_S = 1.0, 30.0
"""Seconds that a starting worker waits for a lock, and seconds that it may be frozen while it holds one. The process's other
starting workers wait meanwhile."""
PATIENCE_S = 2.0
"""Seconds without any progress after which workers stop waiting for one that is busy elsewhere, for example at its broker."""
_TRIES = 3
"""How often a joint transaction is tried while it meets locks, such as those of a replica that starts at the same time."""
_log = logs.get("worker")


class StartStage(enum.IntEnum):
    """What a starting worker waits for. The lowest stage is served first, so that workers that are behind catch up."""

    READ = enum.auto()
    REGISTER = enum.auto()
    NOTE_START = enum.auto()
    READ_LAG = enum.auto()


@dataclass(eq=False)
class _StageRequest:
    stage: StartStage
    question: Any
    answer: Any = None
    is_answered: bool = False


class JointStart:
    """Coordinates the starting workers that have the same database and the same broker. Any thread may use it."""

    def __init__(self) -> None:
        self.progress = 0
        """A counter that grows whenever a worker gets further in its start than it has been before."""
        self._changed = threading.Condition()
        """Guards ``progress`` and all fields below."""
        self._awaited: set[StartingWorker] = set()
        self._waiting: dict[StartingWorker, _StageRequest] = {}
        self._is_serving = False

    def add(self, worker: StartingWorker) -> None:
        with self._changed:
            self._awaited.add(worker)

    def remove(self, worker: StartingWorker) -> None:
        with self._changed:
            self._awaited.discard(worker)
            self._changed.notify_all()

    def note_progress(self) -> None:
        with self._changed:
            self.progress += 1

    def meet[Q, A](
        self, worker: StartingWorker, stage: StartStage, question: Q, answer_all: Callable[[list[Q]], Sequence[A]]
    ) -> A | None:
        """Waits for the other workers, and returns the answer to ``question``. One worker calls its ``answer_all`` with the
        questions of all in the same stage, in the order of their names. Returns None if that has failed, or if no other worker
        is in this stage."""
        request = _StageRequest(stage, question)
        with self._changed:
            self._awaited.add(worker)
            self._waiting[worker] = request
            self._changed.notify_all()
            if not (served := self._wait_for_answer_or_turn(request)):
                answer: A | None = request.answer
                return answer
        answers: Sequence[A | None] = [None] * len(served)
        try:
            if len(served) > 1:
                answers = answer_all([other.question for other in served.values()])
        except Exception as error:
            _log.debug("joint_start_failed", error=error, effect="each worker takes this step by itself")
        finally:
            with self._changed:
                facts: dict[Hashable, Future[Any]] = {}
                for (other, other_request), answer in zip(served.items(), answers, strict=True):
                    other.facts, other_request.answer, other_request.is_answered = facts, answer, True
                    del self._waiting[other]
                self._is_serving = False
                self._changed.notify_all()
        return answers[list(served).index(worker)]

    def _wait_for_answer_or_turn(self, request: _StageRequest) -> dict[StartingWorker, _StageRequest]:
        """Returns the requests that the caller must serve; none if another worker has served ``request``."""
        progress, until_s = self.progress, time.monotonic() + PATIENCE_S
        while not request.is_answered:
            is_next = not self._is_serving and all(request.stage <= other.stage for other in self._waiting.values())
            if is_next and self._awaited <= self._waiting.keys():
                self._is_serving = True
                by_name = sorted(self._waiting.items(), key=lambda item: item[0].name)
                return {worker: other for worker, other in by_name if other.stage is request.stage}
            self._changed.wait(until_s - time.monotonic())
            is_stuck = progress == self.progress and not self._is_serving
            if is_stuck and time.monotonic() < until_s:
                continue
            if is_stuck:
                self._awaited.intersection_update(self._waiting)
                self._changed.notify_all()
            progress, until_s = self.progress, time.monotonic() + PATIENCE_S
        return {}


class StartingWorker:
    """One worker's part in a ``JointStart``. The others wait for it from its creation until ``leave``, and again from its next
    request. Only the worker's own thread may use it."""

    def __init__(self, store: Store, name: str, joint: JointStart | None = None) -> None:
        self.name = name
        self.joint = joint or JointStart()
        self.facts: dict[Hashable, Future[Any]] = {}
        """The broker's answers since the latest request, shared with the workers that were served together with this one."""
        self._store = store
        self._steps = self._steps_max = 0
        # SQLite has no round trips to save, and a joint transaction would keep the write lock from handlers for longer.
        self._is_joint = store.dialect.has_server
        if self._is_joint:
            self.joint.add(self)

    def leave(self) -> None:
        """Ends an attempt to start, whether it has succeeded or not."""
        self.facts, self._steps = {}, 0
        self.joint.remove(self)

    def note_step(self) -> None:
        """Notes that a server has answered. Repeated steps are no progress, or a worker that fails again and again would hide
        one that hangs."""
        self._steps += 1
        if self._steps > self._steps_max:
            self._steps_max = self._steps
            self.joint.note_progress()

    def run[T](self, steps: Steps[T], connection: Connection) -> T:
        """Runs a step function for this worker alone."""
        return drive(steps, lambda statement: self._counted(connection.execute(statement)))

    def read[T](self, steps: Steps[T], connection: Connection) -> T:
        """Runs a step function that neither writes nor locks, together with the other workers' queries."""

        def read_for_all(queries: list[Sql]) -> list[SqlResult]:
            return self.run(read_all(self._store.admin, queries), connection)

        def execute(query: Sql) -> SqlResult:
            result = self._meet(StartStage.READ, query, read_for_all)
            return self._counted(connection.execute(query) if result is None else result._replace(rows=list(result.rows)))

        return drive(steps, execute)

    def write[T](self, stage: StartStage, make: Callable[[], Steps[T]], connection: Connection) -> T | None:
        """Runs the step function that ``make`` returns in one transaction with those of the other workers, and returns its
        value. Returns None if the worker must do this work alone. ``make`` may be called several times, on any thread."""
        return self._meet(stage, make, partial(self._write_for_all, connection))

    def ask[T](self, key: Hashable, ask_broker: Callable[[], T]) -> T:
        """Returns the result of ``ask_broker``, or raises its error. Of the workers that have just been served together, only
        the first with this ``key`` calls it."""
        own: Future[T] = Future()
        fact: Future[T] = self.facts.setdefault(key, own)
        if fact is own:
            try:
                own.set_result(ask_broker())
            except BaseException as error:
                own.set_exception(error)
        return self._counted(fact.result())

    def read_lag(self, broker: Broker, group: str, topics: Sequence[str]) -> list[Lag]:
        """Returns the group's lag in ``topics``. A worker calls this even without topics, so that it does not begin to read
        while the others still need the broker's connections to start."""

        def read_for_all(wanted: list[tuple[str, Sequence[str]]]) -> list[list[Lag]]:
            assert isinstance(broker, ReportsManyLags)
            lags = broker.lags({name: names for name, names in wanted if names})
            return [lags.get(name, []) for name, _ in wanted]

        lags = self._meet(StartStage.READ_LAG, (group, topics), read_for_all) if isinstance(broker, ReportsManyLags) else None
        return self._counted(broker.lag(group, topics) if lags is None and topics else lags or [])

    def _counted[T](self, answer: T) -> T:
        self.note_step()
        return answer

    def _meet[Q, A](self, stage: StartStage, question: Q, answer_all: Callable[[list[Q]], Sequence[A]]) -> A | None:
        return self.joint.meet(self, stage, question, answer_all) if self._is_joint else None

    def _write_for_all[T](self, connection: Connection, makers: list[Callable[[], Steps[T]]]) -> list[T]:
        def send(statements: Sequence[Sql]) -> list[SqlResult]:
            return self._counted(execute_all(statements, connection))

        tries_left = _TRIES
        while True:
            try:
                connection.begin()
                self.run(self._store.admin.give_way(LOCK_S, FROZEN_S), connection)
                values = run_together([make() for make in makers], send)
                connection.commit()
                return values
            except Exception as error:
                if not (tries_left := tries_left - 1) or fault_of(error) is not DatabaseErrorKind.CONTENTION:
                    raise
            finally:
                connection.rollback()
