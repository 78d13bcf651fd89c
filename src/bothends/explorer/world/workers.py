"""The two simulated processes: the real relay and the real worker engine, which do one step at a time.

A worker's threads are replaced by steps one after the other. A batch runs to its end, again on a new connection if the
database was unavailable, and is then acknowledged. A simulated crash leaves the same state as a real one.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any

from bothends.brokers.contract import StartAt, Subscription
from bothends.core.consuming import DeliveryOutcome, members_of
from bothends.core.retry import FEW_ATTEMPTS, Retry
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import (
    CallHandlerCommand,
    Commands,
    CommitCommand,
    ControlCommand,
    HandlerResult,
    Released,
)
from bothends.engine.handling.transactions.delivery import Delivery, read
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.errors import Permanent, StoreUnavailable, Transient
from bothends.explorer.world.boundaries import Crash, Fault, FaultPointKind
from bothends.explorer.world.brokers import FaultyBroker, name_of
from bothends.explorer.world.clock import SimulatedClock
from bothends.explorer.world.frameworks import framework_of
from bothends.explorer.world.recorder import CheckerDeadLetterCause, EndlessRun, FaultInjectingRunRecorder
from bothends.features import wiring
from bothends.features.outages.gate import OutageGate
from bothends.message import Record
from bothends.service import Consumer
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.contract import SessionSteps
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.restores import DatabaseRestoreRecord
from bothends.stores.steps import SqlExecutor, Steps, run
from bothends.testing.guard import SideEffectGuardForTests, SourceLocation

TAKE_MAX = 500
LEASES_MAX = 64
TOGETHER_MAX = 3
"""Messages in one batch of a batch handler: enough for one before and one after the disturbed message."""
DRIVES_MAX = 20
"""Largest number of times that a batch runs again because the database was unavailable."""
_PAUSE_S = 0.05
_OUTAGE_PATIENCE_S = 30.0
"""Seconds after which a message spends attempts on a system that stays unavailable, so that each search ends."""
DELIVERING_S, ACKNOWLEDGING_S = 0.73, 0.81
"""Seconds by which the clock moves. Together they are more than a second, so that two runs of a handler see different times.
No sum of them equals a backoff."""


def _is_locked_out(error: BaseException | None, store: Store) -> bool:
    """Returns whether ``error`` means that SQLite would have waited for the other worker's commit. On PostgreSQL a statement
    really waits."""
    return error is not None and fault_of(error) is DatabaseErrorKind.CONTENTION and not store.dialect.many_writers


def defined_at(function: Any) -> SourceLocation | None:
    """Returns the first line of a function as the user has written it, below decorators and a framework's wrapper."""
    code = getattr(inspect.unwrap(function.func if isinstance(function, functools.partial) else function), "__code__", None)
    return SourceLocation(code.co_filename, code.co_firstlineno, code.co_name) if code else None


def is_outage(error: BaseException) -> bool:
    return isinstance(error, StoreUnavailable) or fault_of(error) is DatabaseErrorKind.UNAVAILABLE


class _SimulatedRelayWakeUp:
    """Replaces a relay's RelayWakeUpSocket: no notification ever comes, and waiting moves the virtual clock."""

    def __init__(self, clock: SimulatedClock) -> None:
        self._clock = clock

    def wait(self, timeout_s: float) -> bool:
        self._clock.forward(timeout_s)
        return False

    def was_notified(self) -> bool:
        return False


class _StopRelayWhenIdleEvent(threading.Event):
    """An event that counts as set as soon as no work is due. Waiting for it moves the virtual clock. Raises Runaway if work
    never ends."""

    LOOKS_MAX = 400

    def __init__(self, idle: Callable[[], bool], clock: SimulatedClock) -> None:
        super().__init__()
        self._idle = idle
        self._clock = clock
        self._looks = 0

    def is_set(self) -> bool:
        self._looks += 1
        if self._looks > self.LOOKS_MAX:
            raise EndlessRun("the outbox never becomes empty: is a topic rejected, or is an event emitted in an endless loop?")
        return self._idle()

    def wait(self, timeout: float | None = None) -> bool:
        self._clock.forward(timeout or 0.0)
        return self.is_set()


class SimulatedRelay(Relay):
    """Runs the real relay in the explorer's thread, until no event waits."""

    def __init__(self, store: Store, broker: FaultyBroker, publish: Retry, clock: SimulatedClock) -> None:
        settings = RelaySettings(publish=publish, adopt=True)
        hooks = partial(wiring.relay_hooks, fires_timers=False)  # the explorer decides when a timer fires
        super().__init__(store, broker, name="explored", settings=settings, hooks=hooks)
        self._clock = clock
        self._sessions = SessionSteps()  # no simulated worker freezes, and each statement would be one more place to crash

    def relay(self, idle: Callable[[], bool]) -> None:
        """Publishes until ``idle()`` returns True. Raises Crash."""
        wake_up: Any = _SimulatedRelayWakeUp(self._clock)
        self._publish_until_stopped(_StopRelayWhenIdleEvent(idle, self._clock), 60.0, wake_up)

    def _check_tables(self, connection: Connection) -> None:
        """Skips the relay's check of its tables: the checker has created them itself, and each statement would be one more
        place to crash."""

    def _load_restores(self, executor: SqlExecutor) -> list[DatabaseRestoreRecord]:
        """Reports no database restores to the relay, since resetting the database between runs is not a restore from a
        backup."""
        return []


class SimulatedConsumer:
    """One consumer in a simulated worker process. It runs the real handling code step by step, and injects delivery faults."""

    def __init__(
        self,
        consumer: Consumer,
        store: Store,
        broker: FaultyBroker,
        recording: FaultInjectingRunRecorder,
        clock: SimulatedClock,
        life: int,
        *,
        lease_s: float,
        resources: Any,
        run_async: Callable[[Coroutine[Any, Any, Any]], Any],
        guard: SideEffectGuardForTests,
        changed: Callable[[], Sequence[str]],
    ) -> None:
        self.consumer = consumer
        self.store = store
        self._broker = broker
        self._recording = recording
        self._clock = clock
        self._run_async = run_async
        self._guard = guard
        self._changed = changed
        """Returns the names of data that handlers have left in the process's memory."""
        self._remembered = set(changed())
        self._maintenance: Connection | None = None
        start = consumer.start.isoformat() if isinstance(consumer.start, datetime) else consumer.start
        registered = self.ask(
            store.inbox.register(
                name=consumer.name,
                service=consumer.service.name,
                owner=consumer.owner or "",
                start_at=start,
                topics=consumer.topics,
            )
        )
        self.plan = wiring.configure_consumer(
            consumer,
            registered.id,
            registered.group,
            store,
            worker=f"explored:{life}:{life}",
            lease_s=lease_s,
            now=clock.now,
            random=lambda: 0.0,
            outages=OutageGate(patience_max_s=_OUTAGE_PATIENCE_S, sets_aside=False),
            obeys_limits=False,
        )
        if consumer.has_default_attempts:  # further attempts would only repeat the same steps, each with its own faults
            self.plan = replace(self.plan, simulated_retry=replace(consumer.retry, attempts=FEW_ATTEMPTS))
        self.ask(store.inbox.wake_schema(self.plan.number))
        self.plan.suspects.load(self.ask(self.plan.open_runs()))
        self.runner: SyncHandlerRunner | AsyncHandlerRunner = (AsyncHandlerRunner if consumer.is_async else SyncHandlerRunner)(
            self.plan, resources=resources
        )
        self._most = min(TOGETHER_MAX, consumer.batch_max) if consumer.has_batch_handlers else 1
        self.waiting: deque[Record] = deque()
        """Records that were taken from the broker and not handled yet."""
        self.late: list[Record] = []
        """Late copies and held-back records, which are handled after all others."""
        self.held: set[tuple[str, bytes | None]] = set()
        """(topic, key) of held-back records. Later records of the same key must not overtake them."""
        self._calls_back = framework_of([consumer.service]) is not None
        """Whether the user's code may run right after a commit, as Django's ``on_commit`` does."""
        self._raised: dict[str, tuple[SourceLocation | None, bool]] = {}
        """The last error of each message: its line, and whether the handler raised it on purpose."""
        self._subscription: Subscription = broker.subscribe(
            consumer.name,
            consumer.topics,
            start=StartAt(consumer.start),
            member="explored",
            assigned=lambda partitions: None,
            revoked=lambda partitions, lost: None,
            at_most_once=consumer.at_most_once,
        )
        self._subscription.poll(0, 0.0)

    def ask[T](self, steps: Steps[T]) -> T:
        """Runs the worker's maintenance statements, ``steps``, on a connection of their own. It connects again if that
        connection was lost."""
        if self._maintenance is None or not self._maintenance.usable():
            self._maintenance = self.store.connect(name=f"bothends {self.consumer.name} maintenance")
        return run(steps, self._maintenance)

    # Delivering

    def deliver_one(self) -> bool:
        """Handles the next record, or the next few for a batch handler. Returns whether there was one. Raises Crash."""
        self._take()
        moved = False
        deliveries: list[tuple[Delivery, str]] = []
        for _ in range(self._most):
            record = self._next()
            if record is None:
                break
            moved = True
            label = self._receive(record)
            if label is not None:
                deliveries.append((read(self.consumer, record), label))
        if deliveries:
            self._handle(deliveries)
        return moved

    def _handle(self, deliveries: Sequence[tuple[Delivery, str]]) -> None:
        self._recording.versions |= {(self.consumer.name, label) for delivery, label in deliveries if delivery.sequence}
        self._recording.message = self._recording.together([label for _, label in deliveries])
        self._drive(FetchedBatchProcessor(self.plan, [delivery for delivery, _ in deliveries]))
        self._recording.take_turns(to_the_end=True)
        self._settle_all(deliveries)

    def deliver(self, message: str) -> bool:
        """Handles ``message`` ahead of its turn. Returns False if it has not arrived. Raises Crash."""
        self._take()
        record = next((r for r in (*self.waiting, *self.late) if name_of(self._recording, r) == message), None)
        if record is None:
            return False
        if record in self.waiting:
            self.waiting.remove(record)
        else:
            self.late.remove(record)
        if (label := self._receive(record)) is not None:
            self._handle([(read(self.consumer, record), label)])
        return True

    def deliver_beside(self, message: str) -> None:
        """Handles ``message`` on a connection of its own, while this worker is in the middle of another one."""
        beside = copy.copy(self)
        beside.runner = type(self.runner)(self.plan, resources=self.runner.resources)
        try:
            if not beside.deliver(message):
                self._recording.give_up()
        finally:
            if isinstance(beside.runner, AsyncHandlerRunner):
                self._run_async(beside.runner.close())
            else:
                beside.runner.close()

    def _receive(self, record: Record) -> str | None:
        """Records the delivery of ``record``, and applies the fault that is planned for it. Returns the record's name, or None
        if the record is held back."""
        recording = self._recording
        recording.consumer = self.consumer.name
        label = recording.message = name_of(recording, record)
        fault = recording.arrive(FaultPointKind.DELIVER, label)
        key = recording.keys[label] = (record.origin.topic, record.key)
        if fault is Fault.REORDER:
            self.held.add(key)
        if fault in (Fault.REORDER, Fault.OVERTAKEN):
            self.late.append(record)
            return None
        if fault is Fault.DELAYED_COPY:
            self.late.append(record)
        elif fault is Fault.DUPLICATE:
            self.waiting.appendleft(record)
        self._clock.forward(DELIVERING_S)
        return label

    def release(self) -> bool:
        """Delivers held-back records and late copies, in order, after all others are done. Returns whether there were any."""
        if not self.late:
            return False
        late, self.late = self.late, []
        self.held.clear()
        self.waiting.extend(late)
        self._recording.note("waits", "the delayed messages arrive now")
        return True

    def _take(self) -> None:
        self.waiting.extend(self._subscription.poll(TAKE_MAX, 0.0))

    def _next(self) -> Record | None:
        """Takes the first record whose key is not held back. Records of held-back keys before it are held back too."""
        for record in list(self.waiting):
            self.waiting.remove(record)
            if record.key is None or (record.origin.topic, record.key) not in self.held:
                return record
            self.late.append(record)
        return None

    def _settle_all(self, deliveries: Sequence[tuple[Delivery, str]]) -> None:
        again: set[tuple[str, int]] = set()
        for delivery, label in deliveries:
            self._tell(delivery, label)
            place = delivery.record.origin[:2]
            if place not in again and not self._settle(delivery, label):
                again.add(place)  # and the records after it

    def _settle(self, delivery: Delivery, label: str) -> bool:
        """Acknowledges a message, unless the plan has a fault here. Returns False if the broker will deliver it again."""
        fault = self._recording.arrive(FaultPointKind.ACK, label, durable=True)
        if fault is Fault.LOST_ACK:
            self._again_from(delivery.record)
            return False
        self._subscription.ack([delivery.record.origin])
        self._clock.forward(ACKNOWLEDGING_S)
        self._subscription.poll(0, 0.0)  # stores the position
        if fault is Fault.CRASH_AFTER:
            self._recording.die()
        return True

    def _again_from(self, record: Record) -> None:
        """Makes the broker deliver this record and the later ones of its partition again."""
        topic, number, offset = record.origin
        for waiting in list(self.waiting):
            if waiting.origin[:2] == (topic, number) and waiting.origin.offset > offset:
                self.waiting.remove(waiting)
        self._subscription.rewind(record.origin)

    # Retries

    def retry(self) -> bool:
        """Retries each key that is due. Returns whether there was any. Raises Crash."""
        self._recording.consumer = self.consumer.name
        self._recording.message = ""
        plan = self.plan
        leases = self.ask(self.store.inbox.lease_due(plan.number, plan.worker, lease_s=plan.lease_s, most=LEASES_MAX))
        for lease in leases:
            retry = ParkedKeyRetrier(self.plan, lease)
            self._drive(retry)
            for delivery in retry.done:
                self._tell(delivery, self._label(delivery))
        return bool(leases)

    # Running

    def _label(self, delivery: Delivery) -> str:
        return self._recording.name(*delivery.name, delivery.message.type if delivery.message else "")

    def _tell(self, delivery: Delivery, label: str) -> None:
        outcome = delivery.outcome.value if delivery.outcome is not None else "released"
        failure = delivery.failure
        self._recording.message = label
        self._recording.note("outcome", outcome if failure is None else f"{outcome}: {failure.error}")
        if delivery.outcome is DeliveryOutcome.DEAD and failure is not None:
            where, refused = self._raised.get(label, (None, False))
            given_up = self._recording.given_up
            given_up[self.consumer.name, label] = CheckerDeadLetterCause(failure.reason, failure.error, where, refused)
            report = None if delivery.on_dead is None else delivery.on_dead.report
            if report is not None and report["state"] == "failed":
                error_text = f"its on_dead function fails: {report['error']}"
                given_up[self.consumer.name, label] = CheckerDeadLetterCause(failure.reason, error_text, where, False)

    def _drive(self, work: FetchedBatchProcessor | ParkedKeyRetrier) -> None:
        """Runs a batch or a key's retry to its end, again on a new connection if the database was unavailable."""
        for _ in range(DRIVES_MAX):
            runner = self.runner
            try:
                if isinstance(runner, AsyncHandlerRunner):
                    self._run_async(runner.drive(self._watched(work.commands())))
                else:
                    runner.drive(self._watched(work.commands()))
                return
            except Released:
                return
            except Exception as error:
                if not is_outage(error):
                    raise
                self._recording.note("waits", "the database was unavailable; the work is retried")
                self._clock.forward(_PAUSE_S)
        raise EndlessRun(f"{self.consumer.name}: a batch never completes")

    def _watched(self, commands: Commands[None]) -> Commands[None]:
        """Passes on ``commands``, and tells the recording which message is being handled while its handler runs."""
        recording = self._recording
        answer: Any = None
        error: BaseException | None = None
        try:
            while True:
                command = commands.throw(error) if error is not None else commands.send(answer)
                labels: list[str] = []
                if command is ControlCommand.ROLLBACK:
                    recording.note("undone", "what ran since the last commit")
                if isinstance(command, CallHandlerCommand):
                    labels = [self._label(delivery) for delivery in command.deliveries]
                    self._before(command.deliveries[0], labels)
                commits = command is ControlCommand.COMMIT or isinstance(command, CommitCommand)
                recording.running = isinstance(command, CallHandlerCommand) or (commits and self._calls_back)
                try:
                    answer = yield command
                    error = None
                except BaseException as raised:
                    answer = None
                    error = raised
                recording.running = False
                if isinstance(command, CallHandlerCommand):
                    self._guard.end()
                if recording.is_beside and _is_locked_out(error or getattr(answer, "error", None), self.store):
                    recording.give_up()
                if isinstance(command, CallHandlerCommand):
                    recording.handler = None
                    self._after(answer, labels)
        except StopIteration:
            return

    def _before(self, first: Delivery, labels: Sequence[str]) -> None:
        """Records the start of a handler's run."""
        recording = self._recording
        handler = first.handler
        assert handler is not None
        assert first.message is not None
        recording.handler, recording.message = defined_at(handler.function), recording.together(labels)
        if (version := first.message.version or 1) < handler.event.version:
            recording.note("tells", f"upcasts {labels[0]} from version {version} to {handler.event.version}")
        if len(labels) > 1:
            recording.note("tells", f"calls the handler with a batch: {recording.message}")
        self._guard.begin()

    def clean_up(self) -> None:
        """Cleans up after the death of the process: drops connections that SQLAlchemy still holds. Does nothing on the
        database."""
        with contextlib.suppress(Exception, Crash):
            if isinstance(self.runner, AsyncHandlerRunner):
                self._run_async(self.runner.perform(ControlCommand.ROLLBACK))
            else:
                self.runner.perform(ControlCommand.ROLLBACK)

    def _after(self, called: HandlerResult | None, labels: Sequence[str]) -> None:
        """Records the end of a handler's run: its outcome, and changes that it has left in memory."""
        if called is not None and isinstance(called.error, KeyboardInterrupt):
            raise called.error  # A KeyboardInterrupt is meant for the check, not for the handler.
        together = self._recording.message
        if called is not None and called.error is not None:
            refusals = (Permanent, Transient, *self.consumer.retry.permanent)
            refused = any(isinstance(member, refusals) for member in members_of(called.error))
            self._raised |= dict.fromkeys(labels, (self._recording.line_of(called.error), refused))
        elif called is not None and not self._recording.dead:
            for label in labels:
                self._recording.message = label
                self._recording.note("ran", "ran")
        self._recording.message = together
        for name in self._changed():
            if name not in self._remembered:
                self._remembered.add(name)
                self._recording.note("remembers", name)
