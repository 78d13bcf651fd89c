"""Records in the table of calls what a Celery worker does with each message, from the worker's main process.

Arrivals, starts and failures are written at once. A thread writes the ends, renews the leases, and repeats the writes that have
failed. Tasks run even if the database is down.
"""

import os
import sys
import time
import weakref
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any

from celery.concurrency import prefork
from celery.worker import state

from bothends.celery import intervals
from bothends.celery.calls import CALL_HEADER, PUBLISH_HEADER, identity_of
from bothends.celery.database import KEEP_S, CeleryDatabase
from bothends.celery.routes import UNKNOWN_QUEUE
from bothends.stores.celery_calls import receiving, rows
from bothends.stores.celery_calls.receiving import Admission, Arrival
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_FLUSH_S = 0.2
_WARN_EVERY_S = 60.0
_ENDS_MAX = 100_000
_WRITES_MAX = 1_000
"""The most ends, and other writes, that wait for the database. A call whose write is dropped is reported as lost."""
_ROWS_MAX = 1_000
_log = logs.get("celery")

Write = Callable[[], Steps[None]]


@dataclass(eq=False)
class LeasedCall:
    """One delivery of a call to this worker."""

    id: str
    message: Any
    delivery: int | None
    """None if the arrival could not be recorded."""
    request: weakref.ref[Any] | None = None
    has_started: bool = False
    is_start_counted: bool = False
    has_run: bool = False
    is_settled: bool = False


class CallTracker:
    """Tracks the calls of one Celery worker. Any thread or greenlet of the main process may use it."""

    def __init__(self, database: CeleryDatabase) -> None:
        self.database = database
        self._background = CeleryDatabase(database.service)
        self._consumer: Any = None
        self._name = ""
        self._queues: list[str] = []
        self._unknown_queues: set[str] = set()
        self._leased: dict[str, LeasedCall] = {}
        self._ends: deque[tuple[str, str]] = deque()
        self._writes: deque[tuple[Write, Callable[[object], None]]] = deque()
        self._lock: Any = None
        self._warn_at: dict[str, float] = {}
        self._tick_at = 0.0
        """When a timer of the gevent or eventlet pool last ran."""

    def begin(self, consumer: Any) -> None:
        """Starts the thread. It is a real one even under gevent or eventlet, since a computing task starves a greenlet."""
        if self._consumer is not consumer:
            self._consumer, self._name = consumer, identity_of(consumer.hostname)
            self._queues = [identity_of(queue.name) for queue in consumer.app.amqp.queues.consume_from.values()]
            if self._lock is None:
                lock = self._lock = _unpatched("_thread", "allocate_lock")()
                if self.is_prefork and not self.database.store.dialect.has_server:
                    # A child would misread the locks of an SQLite connection that the thread has open at the fork.
                    os.register_at_fork(before=lock.acquire, after_in_parent=lock.release, after_in_child=lock.release)
            if consumer.pool.is_green:
                consumer.timer.call_repeatedly(_FLUSH_S, self._tick)
            _unpatched("_thread", "start_new_thread")(self._run, (consumer,))

    def _tick(self) -> None:
        self._tick_at = time.monotonic()

    @property
    def is_prefork(self) -> bool:
        return self._consumer is None or isinstance(self._consumer.pool, prefork.TaskPool)

    @property
    def must_start_early(self) -> bool:
        """True if a start must be recorded before a child gets the task, which could take SQLite's write lock and keep it."""
        return self._consumer is not None and self.is_prefork and not self.database.store.dialect.has_server

    def arrive(self, message: Any, *, uses_inbox: bool = False) -> Admission:
        headers, database = message.headers or {}, self.database
        if CALL_HEADER not in headers:
            return Admission()
        id = identity_of(headers[CALL_HEADER])
        try:
            is_redelivery = bool((message.delivery_info or {}).get("redelivered"))
            arrival = Arrival(id, bytes.fromhex(headers[PUBLISH_HEADER]), self._name, uses_inbox, is_redelivery)
            given = (database.store, database.inbox, arrival, intervals.LEASE_S, KEEP_S)
            admission = None
            if database.store.dialect.inserts_in_with:
                admission = database.transact(partial(receiving.arrive_first, *given), is_one_statement=True)
            if admission is None:
                admission = database.transact(partial(receiving.arrive, *given))
            if admission.delivery is None:
                return admission
            if admission.queue.startswith(UNKNOWN_QUEUE) and len(self._unknown_queues) < _ROWS_MAX:
                self._unknown_queues.add(admission.queue)
        except Exception as error:  # whatever is wrong with the database, losing the task would be worse than a copy
            if self._is_new_warning("arrival"):
                _log.warning("copies_not_filtered", error=error, effect="tasks run even if a relay has published them twice")
            admission = Admission()
        self._leased[id] = LeasedCall(id, message, admission.delivery)
        return admission

    def find(self, message: Any) -> LeasedCall | None:
        call = self._leased.get(str((message.headers or {}).get(CALL_HEADER)))
        return call if call is not None and call.message is message else None

    def note_run(self, id: str | None) -> None:
        """Notes that a task has left its code in this process. If Celery reports no outcome, the lease then lapses."""
        if (call := self._leased.get(str(id))) is not None and call.has_started:
            call.has_run = True

    def start(self, call: LeasedCall) -> None:
        call.has_started = True
        try:
            write = partial(receiving.start, self.database.store, call.id, self._name, intervals.LEASE_S)
            self.database.transact(write, is_one_statement=True)
            call.is_start_counted = True
        except Exception as error:  # the next renewal records the state
            self._warn(error)

    def settle(self, call: LeasedCall | None) -> bool:
        """Stops renewing the lease of a call. Returns False if there is no call, or its outcome is known already."""
        if call is None or call.is_settled:
            return False
        call.is_settled = True
        self._forget(call)
        return True

    def _forget(self, call: LeasedCall) -> None:
        if self._leased.get(call.id) is call:
            self._leased.pop(call.id, None)

    def end(self, call: LeasedCall | None, note: str) -> None:
        if call is not None and self.settle(call) and len(self._ends) < _ENDS_MAX:
            self._ends.append((call.id, note))

    def release(self, call: LeasedCall | None, *, is_voluntary: bool = False) -> None:
        """Records that a message returns to the broker. A run that has asked for that does not count as a start."""
        if call is not None and self.settle(call):
            self.write(self._releasing(call, is_voluntary=is_voluntary))

    def _releasing(self, call: LeasedCall, *, is_voluntary: bool = False) -> Write:
        # The start may be missing: on SQLite, another task can hold the write lock for as long as it runs.
        more_starts = int(call.has_started and not is_voluntary) - int(call.is_start_counted)
        store, inbox = self.database.store, self.database.inbox
        return partial(receiving.release, store, inbox, call.id, self._name, call.delivery, more_starts=more_starts)

    def write(self, write: Write, give_up: Callable[[object], None] = lambda _: None) -> None:
        """Runs a transaction now, or as soon as the database allows. Calls ``give_up`` with the cause if it is dropped."""
        try:
            self.database.transact(write)
        except Exception as error:
            self._warn(error)
            if self._consumer is None or len(self._writes) >= _WRITES_MAX:
                give_up(error)
            else:
                self._writes.append((write, give_up))

    def stop(self) -> None:
        """Writes what is left when the worker shuts down. The broker gets back all messages that were not acknowledged."""
        consumer, self._consumer = self._consumer, None
        if consumer is None:
            return
        with self._lock:
            returned = [call for call in list(self._leased.values()) if self.settle(call) and not call.message.acknowledged]
            self._try(self._write_ends, self.database)
            self._try(partial(self._write_waiting, returned), self.database)
            self._try(partial(self._register, consumer, 0.0, False), self.database)
            while self._writes:
                self._writes.popleft()[1]("the worker has stopped")
            self._background.close()

    def _run(self, consumer: Any) -> None:
        sleep, renew_at, was_busy = _unpatched("time", "sleep"), 0.0, False
        while True:
            with self._lock:
                if self._consumer is not consumer:
                    return
                self._try(self._write_ends, self._background)
                was_busy = was_busy or _is_busy(consumer, time.monotonic() - self._tick_at)
                if time.monotonic() >= renew_at:
                    renew_at = time.monotonic() + intervals.LEASE_S / 6
                    self._try(self._renew, self._background)
                    self._try(partial(self._register, consumer, intervals.LEASE_S, was_busy), self._background)
                    was_busy = False
            sleep(_FLUSH_S)

    def _try(self, work: Callable[[CeleryDatabase], None], database: CeleryDatabase) -> None:
        try:
            work(database)
        except Exception as error:  # if this thread ended, all leases would lapse
            self._warn(error)

    def _write_ends(self, database: CeleryDatabase) -> None:
        def end(ends: list[tuple[str, str]]) -> Steps[None]:
            by_note = defaultdict(list)
            for id, note in ends:
                by_note[note].append(id)
            for note, ids in by_note.items():
                yield from rows.end(database.store, database.inbox, ids, note)

        for _ in range(0, len(self._ends), _ROWS_MAX):
            ends = [self._ends.popleft() for _ in range(min(len(self._ends), _ROWS_MAX))]
            try:
                database.transact(partial(end, ends))
            except BaseException:
                self._ends.extendleft(ends)
                raise

    def _renew(self, database: CeleryDatabase) -> None:
        """Renews only the leases of requests that Celery still has, so that a call which it drops in any way is reported."""
        returned, ids = [], defaultdict(list)
        for call in list(self._leased.values()):
            is_dropped = call.request is not None and call.request() is None
            if is_dropped and not call.message.acknowledged and self.settle(call):  # as after a lost connection to the broker
                returned.append(call)
            elif is_dropped or call.has_run:
                self._forget(call)
            else:
                # After a lost connection, Celery may keep a request that it will never start, and the broker redelivers it.
                only_own = not call.has_started and call.delivery is not None
                ids["started" if call.has_started else "arrived", only_own].append(call.id)
        try:
            for (status, only_own), some in ids.items():
                for first in range(0, len(some), _ROWS_MAX):
                    part = some[first : first + _ROWS_MAX]
                    given = (database.store, database.inbox, part, status, self._name, intervals.LEASE_S)
                    database.transact(partial(receiving.renew, *given, only_own=only_own))
        finally:
            self._write_waiting(returned, database)

    def _write_waiting(self, returned: list[LeasedCall], database: CeleryDatabase) -> None:
        self._writes.extend((self._releasing(call), lambda _: None) for call in returned)
        for _ in range(len(self._writes)):
            write = self._writes.popleft()
            try:
                database.transact(write[0])
            except BaseException:
                self._writes.append(write)  # at the end, so that a write which always fails blocks no other
                raise

    def _register(self, consumer: Any, live_s: float, is_busy: bool, database: CeleryDatabase) -> None:
        if (reading := consumer.task_consumer) is not None:  # ``consume_from`` also grows by the queues that tasks only call
            self._queues = [identity_of(queue.name) for queue in reading.queues]
        queues = [*self._queues, *self._unknown_queues.copy()]
        busy_s = intervals.LEASE_S / 4 if is_busy else 0.0
        write = partial(receiving.register, database.store, self._name, queues, live_s=live_s, busy_s=busy_s)
        database.transact(write, is_one_statement=True)

    def _warn(self, error: Exception) -> None:
        if self._is_new_warning("write"):
            effect = "tasks go on, and their outcomes are stored when the database allows it"
            _log.warning("calls_not_recorded", error=error, effect=effect)

    def _is_new_warning(self, cause: str) -> bool:
        if is_new := time.monotonic() >= self._warn_at.get(cause, 0.0):
            self._warn_at[cause] = time.monotonic() + _WARN_EVERY_S
        return is_new


def _is_busy(consumer: Any, since_tick_s: float) -> bool:
    """Returns whether the worker may be leaving messages unread in its socket, so that their queue only looks empty."""
    # On Redis, a request for the next message may still be open when the worker reaches its prefetch limit.
    qos = getattr(getattr(consumer.task_consumer, "channel", None), "_qos", None)
    if qos is not None and not qos.can_consume():
        return True
    pool = consumer.pool
    blocks = pool.is_green or type(pool).__module__ == "celery.concurrency.solo"
    is_starved = pool.is_green and since_tick_s > intervals.LEASE_S / 12  # one task that computes stops all greenlets
    limit = 1 if is_starved else pool.limit or 1
    return state.should_stop is not None or (blocks and len(state.active_requests) >= limit)


def _unpatched(module: str, name: str) -> Any:
    """Returns a function of the standard library as it was before gevent or eventlet replaced it."""
    if "gevent.monkey" in sys.modules:
        return sys.modules["gevent.monkey"].get_original(module, name)
    if "eventlet.patcher" in sys.modules:
        return getattr(sys.modules["eventlet.patcher"].original(module), name)
    return getattr(import_module(module), name)
