"""A *slot* processes one work item of ``InFlightTracker`` at a time: it builds a batch, executes it until it is done or given
back, and settles it. No other slot gets messages of the same keys meanwhile, so each key runs in order while different keys run
concurrently.

Everything that has to wait is yielded. ``slots.py`` executes it on a pool thread, and ``tasks.py`` on an event loop.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Generator, Iterable, Sequence
from functools import partial
from typing import NamedTuple, cast

from bothends.core.backoff import Backoff
from bothends.core.consuming import DeliveryOutcome
from bothends.core.error_texts import describe_error
from bothends.core.message_names import subtype_of
from bothends.core.start_markers import NO_MESSAGES
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.running.context_variables import report_dead
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.running.spans import trace_outcomes
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, ExtraConnectionFailed, Released
from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.delivery import Delivery, log_fields, read_envelope, with_body
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.handling.transactions.start_marker import call_of
from bothends.engine.handling.transactions.transaction import MessageProcessorBase
from bothends.engine.handling.transactions.verdict import DEADLOCK
from bothends.engine.handling.transactions.writer_schemas import without_schema
from bothends.engine.worker.abandoned_threads import AbandonedThread
from bothends.engine.worker.connection_borrower import ConnectionBorrower, call_on_loop
from bothends.engine.worker.events import BatchHandled, failed_of, failed_together, failure_of
from bothends.engine.worker.in_flight import InFlightTracker, WorkerPhase
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.slot_permit import WorkerFencingCheck
from bothends.engine.worker.work import HandlerWorkItem, InFlightRecord, TimedOutWorkItem, WorkStall
from bothends.errors import RegistryError, StoreUnavailable
from bothends.service import name_of
from bothends.stores import schema
from bothends.stores.common.sessions import Session
from bothends.stores.faults import DatabaseErrorKind, fault_within
from bothends.telemetry import logs, outages, sentry, traces

_CHECK_EVERY_S = 0.2
_DATABASE_AGAIN = Backoff(0.05, 1.0)
_SHRINK, _GROW = 0.7, 1.02
"""Factors for the size of a slot's next batch: after a batch that ran into a lock, and after one that did not. The size stays
constant if one batch in twenty runs into a lock.

Smaller batches cost more COMMITs, and larger ones repeat more messages after a rollback. Four workers on 1,000 rows were
fastest with a size of 24.
"""
_AHEAD_STEP, _AHEAD_BYTES = 20, 8_192
"""The number of envelopes to decode before checking for the database's answer again, and the size in bytes above which a record
is not decoded ahead."""
_OUTAGES = frozenset({DatabaseErrorKind.CONTENTION, DatabaseErrorKind.UNAVAILABLE})
_SUCCESSES = frozenset({DeliveryOutcome.PROCESSED, DeliveryOutcome.DUPLICATE, DeliveryOutcome.IGNORED})
"""Outcomes whose report runs no user code."""
_log = logs.get("worker")
_FAILED = DeliveryOutcome.PARKED, DeliveryOutcome.DEAD
_HOLDS_S = 0.5
"""Seconds for which a handler may lock a SQLite file before a warning is logged: a tenth of the time that other writers
wait by default."""
_DISCARDED = "no attempt is counted; unless the message is settled by then, its handler runs again"


class ReleaseConnectionAndSleep(NamedTuple):
    """Yielded by a slot to return its borrowed connection and sleep for ``seconds``, or until the slot is woken. The code after
    it runs on a thread, not on the event loop, and may therefore block."""

    seconds: float = 0.0


type _Processor = FetchedBatchProcessor | ParkedKeyRetrier
type SlotRequest = Commands[None] | ReleaseConnectionAndSleep
type Waits[T] = Generator[SlotRequest, None, T]
"""A generator that yields commands for the slot's runner, and waits. An error of the runner is thrown into it."""


class HandlerSlot:
    """One unit of a consumer's concurrency: processes one work item (a batch of records, or a key to retry) at a time. Only one
    thread or asyncio task uses it at a time."""

    def __init__(self, shared: WorkerSharedState, index: int) -> None:
        config = shared.config
        self._shared = shared
        self._in_flight_lock = shared.in_flight_lock
        self._config = config
        self.cpu_s = 0.0
        """The CPU time of the current work item. Whoever runs the work item adds it up."""
        self.thread_id = 0
        """The id of the thread that runs the slot's synchronous handlers."""
        self._woken = asyncio.Event() if config.consumer.is_async else threading.Event()
        self._result: tuple[HandlerWorkItem, Sequence[Delivery], Counter[str]] | None = None
        """The finished work item that is not settled yet, with its messages and their number by outcome."""
        self._abandoned_session: Session | None = None
        """The session of an abandoned thread, until it is ended."""
        self._abandoned_run: tuple[AbandonedThread, Sequence[Delivery]] | None = None
        """An abandoned thread and its messages, until the concurrency slots that it may hold have a marker of their own."""
        self._batch_size = float(config.consumer.batch_max)
        self._decoded_ahead: dict[InFlightRecord, Delivery] = {}
        self._not_yet_decoded: list[InFlightRecord] = []
        """The records that will probably come next: those whose envelope is decoded, and the others."""
        self._expects_duplicates = False
        """Whether the last batch had duplicates and ran no handler, as after a crash. More duplicates are likely to follow."""
        self._outage_reporter = f"{shared.group} {index}"
        self.permit = WorkerFencingCheck(shared, index, self._decode_ahead if config.consumer.format is None else None)
        self.borrower = ConnectionBorrower(shared, self.permit)
        runner_class = AsyncHandlerRunner if config.consumer.is_async else SyncHandlerRunner
        self.runner: SyncHandlerRunner | AsyncHandlerRunner = runner_class(
            config,
            group=shared.group,
            resources=shared.resources,
            permit=self.permit,
            borrower=None if shared.has_own_connection() else self.borrower,
        )

    @property
    def batch_size(self) -> int:
        """The maximum number of records in the slot's next work item."""
        return max(1, int(self._batch_size)) if self._config.policy.may_repeat_runs else 1

    def connect(self) -> Waits[None]:
        """Opens a connection while the worker is joining its group, so that the first message need not wait for one."""
        yield from self._execute_ignoring_errors(_only_connect())

    def process_work(self, work: HandlerWorkItem) -> Waits[None]:
        """Handles a work item: builds its batch, or the retry of its key, and executes it."""
        self.permit.set_work(work)
        transaction = (yield from self._build_batch(work)) if work.lease is None else ParkedKeyRetrier(self._config, work.lease)
        work.transaction = transaction
        if work.items or work.lease is not None:
            yield from self._execute_with_retries(work, transaction)
        # Every message is claimed by an earlier run and was requeued, so there is nothing to execute.
        else:
            self._result = work, (), Counter()

    def take_over_timed_out_work(self, timed_out: TimedOutWorkItem, thread: AbandonedThread) -> Waits[None]:
        """Continues a work item whose thread was abandoned after a timeout. The transaction decides whether the timeout counts
        as a message's failed attempt."""
        work = self.permit.work = timed_out.work
        self._abandoned_session = timed_out.session
        self._abandoned_run = (thread, timed_out.culprits) if timed_out.culprits[0].uses else None
        assert work.transaction is not None
        # The wait below may take seconds. End the old session first, so that its locks are not held meanwhile.
        if thread.is_awaited() and timed_out.session is not None:
            yield from self._execute_ignoring_errors(self._end_abandoned_session(timed_out.session))
        # A run without a transaction must not overlap its retry, so wait for the old thread. Its start marker or lease keeps
        # other workers away meanwhile.
        while thread.is_awaited() and self.permit.may_commit():
            yield ReleaseConnectionAndSleep(_CHECK_EVERY_S)
        # If the work item may not commit, something else has ended it, such as a stop, and no message is at fault.
        if self.permit.may_commit():
            work.transaction.time_out(timed_out.culprits, thread.choose_error())
        yield from self._execute_with_retries(work, work.transaction)
        self._abandoned_run = None

    def abandon(self) -> None:
        """Ends this slot's share of the crash suspect isolation and writes off its connection, after its work item has timed
        out. Other runs then need not wait for either."""
        self.permit.isolation.end_run(self.permit)
        self.borrower.write_off()

    # Waiting

    def execute_or_wait(self, wanted: SlotRequest) -> None:
        """Executes the commands, or the wait, that the slot has yielded. For synchronous handlers."""
        if isinstance(wanted, ReleaseConnectionAndSleep):
            self._prepare_to_sleep()
            cast(threading.Event, self._woken).wait(wanted.seconds)
            self._woken.clear()
        else:
            self.runner.drive(wanted)

    async def wait_on_loop(self, wait: ReleaseConnectionAndSleep) -> None:
        """Returns the slot's spare connection and sleeps on the event loop until the slot is woken. Raises TimeoutError if
        ``wait.seconds`` pass first."""
        self._prepare_to_sleep()
        async with asyncio.timeout(wait.seconds):
            await cast(asyncio.Event, self._woken).wait()
        self._woken.clear()

    def wake(self) -> None:
        """Ends a ``ReleaseConnectionAndSleep``. Any thread may call it."""
        if self._config.consumer.is_async:
            call_on_loop(cast(asyncio.AbstractEventLoop, self._shared.loop), self._woken.set)
        else:
            self._woken.set()

    def _prepare_to_sleep(self) -> None:
        self.permit.note_pause()
        with self._in_flight_lock:
            self.borrower.end_spare_loan()

    # Making a batch

    def _build_batch(self, work: HandlerWorkItem) -> Waits[FetchedBatchProcessor]:
        """Decodes as many of the records as fit into one transaction, and gives back the others."""
        # A generator, so that only the records that fit into the transaction, and one more, are decoded.
        envelopes: Iterable[Delivery] = (self._decoded_ahead.get(item) or self._decode_envelope(item) for item in work.items)
        duplicates: set[Name] = set()
        # After a crash, many records in a row are duplicates. Known duplicates take no handler time, so more of them fit into
        # one transaction.
        if self._expects_duplicates and len(work.items) > 1:
            envelopes = list(envelopes)
            duplicates = yield from self._find_duplicates_in_inbox(envelopes)
        gates = [gate for gate in self._config.gates if gate.is_active()]
        expects_wait = (lambda delivery: any(gate.expects_wait(delivery) for gate in gates)) if gates else None
        deliveries = self._config.batch_sizer.select_fitting(map(with_body, envelopes), duplicates, expects_wait=expects_wait)
        with self._in_flight_lock as in_flight:
            self._decoded_ahead = {}
            self._not_yet_decoded = in_flight.shorten_work(work, len(deliveries))
        return FetchedBatchProcessor(self._config, self.permit.drop_claimed_messages(deliveries), duplicates)

    def _find_duplicates_in_inbox(self, envelopes: Sequence[Delivery]) -> Waits[set[Name]]:
        """Returns the messages that the inbox has now. This is only a hint: the batch's transaction decides what runs."""
        duplicates: set[Name] = set()

        def ask() -> Commands[None]:
            names = [envelope.name for envelope in envelopes]
            duplicates.update((yield from self._config.store.inbox.known(self._config.number, names)))

        yield from self._execute_ignoring_errors(ask())
        # Decoding the events comes next and runs user code. Return the connection, and leave the event loop if on one.
        yield ReleaseConnectionAndSleep()
        return duplicates

    def _execute_ignoring_errors(self, commands: Commands[None]) -> Waits[None]:
        """Executes commands that are only an optimisation, and ignores their errors. If a failure persists, the next
        transaction runs into it and reports it."""
        try:
            yield commands
        except Exception as error:
            _log.debug("batch_not_prepared", error=error)

    def _decode_envelope(self, item: InFlightRecord) -> Delivery:
        config = self._config
        return read_envelope(config.consumer, item.record if config.registry is None else without_schema(item.record))

    def _decode_ahead(self) -> bool:
        """Decodes a few envelopes of the next records while the database is working, and returns whether more are left. The
        records stay queued, so ordering and revocation are unaffected. A transaction may be open, so this must be quick and
        must not call application code."""
        items, self._not_yet_decoded = self._not_yet_decoded[:_AHEAD_STEP], self._not_yet_decoded[_AHEAD_STEP:]
        self._decoded_ahead |= {item: self._decode_envelope(item) for item in items if item.size <= _AHEAD_BYTES}
        return bool(self._not_yet_decoded)

    # Executing it

    def _execute_with_retries(self, work: HandlerWorkItem, transaction: _Processor) -> Waits[None]:
        """Executes a work item to its end, and tries again after database outages. Stops early if the work item may no longer
        commit."""
        began_s = time.monotonic()
        failures = 0
        registry = self._config.registry
        released = ""
        lacks_connection = False
        while True:
            try:
                if self._abandoned_session is not None:
                    yield self._end_abandoned_session(self._abandoned_session)
                    self._abandoned_session = None
                if self._abandoned_run is not None:
                    yield self._keep_concurrency_slots(transaction.marker.id, *self._abandoned_run)
                    self._abandoned_run = None
                # An extra connection failed in the last try. Check that one can be opened before running the handler, which
                # would otherwise repeat everything that it does before its first statement.
                if lacks_connection:
                    yield _try_extra_connection()
                    lacks_connection = False
                yield from self._execute_unless_suspect_runs(transaction)
                outages.back(self._config.store.url, self._outage_reporter)
                if registry is not None:
                    outages.back(registry.url, self._outage_reporter)
                break
            except Released as error:
                released = str(error)
                break
            except Exception as error:
                if isinstance(error, StoreUnavailable) and not self.permit.may_commit():
                    break  # a stop has closed the waiting connection; that is not an outage
                # Reporting the error may block. Return the connection, and leave the event loop if on one.
                yield ReleaseConnectionAndSleep()
                failures += 1
                lacks_connection |= isinstance(error, ExtraConnectionFailed)
                in_a_run = transaction.discarded_runs.lost(error)
                log_discarded_runs(self._shared, transaction)
                # Do not report an outage the first time that a run loses its connection. If only that connection was lost, the
                # next try succeeds.
                if not (in_a_run and failures == 1 and isinstance(error, StoreUnavailable)):
                    stall = WorkStall(began_s, _describe_without_message_data(error))
                    self._report_stall(error, stall, work, first=failures == 1)
                if self._may_retry():
                    yield ReleaseConnectionAndSleep(_DATABASE_AGAIN.after(failures))
                # Ask again, because the worker may have stopped or lost the partition during the wait.
                if not self._may_retry():
                    break
        transaction.discarded_runs.given_back(lambda: self.permit.refusal() or released)
        yield from self._report(work, transaction, began_s)

    def _execute_unless_suspect_runs(self, transaction: _Processor) -> Waits[None]:
        """Executes the transaction's commands, after waiting until no crash suspect is running exclusively."""
        try:
            while not self.permit.isolation.begin_shared_run(self.permit, self.wake):
                if not self.permit.may_commit():
                    raise Released("the partition was given up, or the process is stopping")
                yield ReleaseConnectionAndSleep(_CHECK_EVERY_S)
            yield transaction.commands()
        finally:
            self.permit.isolation.end_run(self.permit)

    def _may_retry(self) -> bool:
        with self._in_flight_lock as in_flight:
            return in_flight.phase is WorkerPhase.RUNNING and in_flight.may_commit(self.permit.work)

    def _end_abandoned_session(self, session: Session) -> Commands[None]:
        """Ends an abandoned thread's database session to free its locks. Correctness does not depend on this, because that
        thread will not commit in any case."""
        yield from self._config.store.sessions.end(session)

    def _keep_concurrency_slots(
        self, marker: int | None, thread: AbandonedThread, culprits: Sequence[Delivery]
    ) -> Commands[None]:
        """Copies the concurrency slots of a timed-out run to a start marker that lasts as long as its thread. The run's own
        ``marker`` is about to be deleted. Safe to repeat."""
        config = self._config
        inbox = config.store.inbox
        if marker is None or thread.has_ended or not (yield from inbox.has_running(marker)):
            return
        if thread.slot_marker is None:
            # Without ``alone``, other workers would delete the marker, because none of its messages is left to run.
            call = call_of(culprits).encoded()
            thread.slot_marker = yield from inbox.mark_start(config.number, config.worker, NO_MESSAGES, alone=True, call=call)
            with self._shared.host.lock:
                self._shared.host.slot_markers[thread.slot_marker] = thread
        yield from inbox.copy_running(marker, thread.slot_marker)

    def _report_stall(self, error: Exception, stall: WorkStall, work: HandlerWorkItem, *, first: bool) -> None:
        """Reports an error that stalls the work item without using a retry. Raises ConfigError if the tables do not match this
        release."""
        store = self._config.store
        registry = self._config.registry
        if misfit := schema.schema_mismatch_error(store, error):
            raise misfit from error
        work.stall = stall
        if isinstance(error, RegistryError) and registry is not None:
            outages.lost(registry.url, self._outage_reporter, error)
        elif isinstance(error, StoreUnavailable) or fault_within(error) in _OUTAGES:
            outages.lost(store.url, self._outage_reporter, error)
        elif first:
            _log.critical("engine_broke", exc_info=error, consumer=self._shared.group, effect="the messages are tried again")

    # Ending it

    def _report(self, work: HandlerWorkItem, transaction: _Processor, began_s: float) -> Waits[None]:
        deliveries = transaction.deliveries if isinstance(transaction, FetchedBatchProcessor) else transaction.done
        outcomes = [delivery.outcome for delivery in deliveries]
        counts = Counter({outcome.value: outcomes.count(outcome) for outcome in set(outcomes) if outcome is not None})
        seconds = time.monotonic() - began_s
        # Reporting a failure runs user code that may block. Return the connection, and leave the event loop if on one.
        if not _SUCCESSES.issuperset(outcomes) or transaction.blame.failed_batch_calls or transaction.discarded_runs.has_any():
            yield ReleaseConnectionAndSleep()
        self._result = work, deliveries, counts
        if work.lease is None:
            # A batch of duplicates is probably followed by more.
            self._expects_duplicates = "duplicate" in counts and not any(delivery.begun for delivery in deliveries)
        size = self._batch_size * (_SHRINK if transaction.blame.contended else _GROW)
        self._batch_size = min(max(1.0, size), float(self._config.consumer.batch_max))
        report_outcomes(self._shared, transaction, deliveries, counts, seconds)

    def settle(self, in_flight: InFlightTracker) -> None:
        """Hands the finished records over to be acknowledged, and requeues the others. Must be called under the host's lock."""
        if self._result is None:
            return
        (work, deliveries, counts), self._result = self._result, None
        done = [item for item, delivery in zip(work.items, deliveries, strict=False) if delivery.outcome is not None]
        if counts:
            in_flight.counts.add(counts)
            in_flight.counts.add_types(deliveries)
        if done:
            copies = [
                delivery.outcome is DeliveryOutcome.DUPLICATE and delivery.resent is None
                for delivery in deliveries
                if delivery.outcome is not None
            ]
            in_flight.counts.add_duplicates(done, copies)
        in_flight.settle(work, done, time.monotonic(), self.cpu_s)
        # Wake the maintenance thread, so that the next retry is leased without waiting for its regular poll.
        if "parked" in counts or work.lease is not None:
            self._shared.host.lock.afterwards.append(self._shared.wake_maintenance)
        self.cpu_s = 0.0
        self.permit.set_work(HandlerWorkItem(work.thread))


def _only_connect() -> Commands[None]:
    """Yields no command. Executing it opens a connection, because a runner connects before it asks for the first command."""
    yield from ()


def _try_extra_connection() -> Commands[None]:
    yield ControlCommand.CONNECT


def _describe_without_message_data(error: Exception) -> str:
    """Describes an error for ``health``. Only a registry error is given with its text, because any other text may quote a
    message."""
    return describe_error(error) if isinstance(error, RegistryError) else type(error).__name__


def report_outcomes(
    shared: WorkerSharedState,
    transaction: MessageProcessorBase,
    deliveries: Sequence[Delivery],
    counts: Counter[str],
    seconds: float,
) -> None:
    """Reports the outcomes of a work item's messages to the observer, the traces, Sentry and the log. ``counts`` has the number
    of ``deliveries`` by outcome."""
    group = shared.group
    if counts:
        shared.observe(BatchHandled(group, dict(counts), seconds, deliveries))
    if (spans := traces.active()) is not None:
        trace_outcomes(spans, group, deliveries)
    if (reporting := sentry.active()) is not None:
        report_dead(reporting, group, deliveries)
    for call_deliveries, error in transaction.blame.failed_batch_calls:
        shared.observe(failed_together(group, call_deliveries, error))
    for delivery in deliveries:
        if delivery.outcome in _FAILED and (failed := failed_of(group, delivery)) is not None:
            with logs.LogFieldsContext(partial(log_fields, group, [delivery], failed.attempts)):
                shared.observe(failed)
            if delivery.outcome is DeliveryOutcome.DEAD:
                _call_after_dead(shared, delivery)
                _log_missed_on_dead(group, delivery)
    log_discarded_runs(shared, transaction)
    slowest = transaction.calls.slowest_run
    if slowest is not None and slowest[0] > _HOLDS_S and not shared.config.store.dialect.many_writers:
        _warn_of_slow_sqlite_handler(shared, *slowest)


def log_discarded_runs(shared: WorkerSharedState, transaction: MessageProcessorBase) -> None:
    """Logs the runs that were thrown away since the last call, in one line for each transaction."""
    for deliveries, reason, is_routine in transaction.discarded_runs.take():
        fields = log_fields(shared.group, deliveries) | {"reason": reason, "effect": _DISCARDED}
        if reason == DEADLOCK:
            shared.deadlocks.note_deadlock(subtype_of(deliveries[0].message))
        if is_routine:
            _log.info("run_discarded", **fields)
        else:
            _log.warning("run_discarded", **fields)


def _log_missed_on_dead(group: str, delivery: Delivery) -> None:
    """Logs a dead letter whose ``on_dead`` function has failed or was skipped."""
    report = None if delivery.on_dead is None else delivery.on_dead.report
    if report is None or report["state"] not in ("failed", "skipped"):
        return
    fields = log_fields(group, [delivery], delivery.attempts) | {
        "effect": "the dead letter is stored without the changes of the on_dead function"
    }
    if report["state"] == "failed":
        _log.error("on_dead_failed", **fields, error=report["error"], do="correct the function, then redrive the dead letter")
    else:
        _log.warning("on_dead_skipped", **fields, reason=report["error"], do="bothends dead list")


def _call_after_dead(shared: WorkerSharedState, delivery: Delivery) -> None:
    handler = delivery.handler
    message = delivery.message
    failure = failure_of(delivery)
    if handler is not None and handler.after_dead is not None and message is not None and failure is not None:
        handler.after_dead(shared.config.store, message, failure)


def _warn_of_slow_sqlite_handler(shared: WorkerSharedState, seconds: float, delivery: Delivery) -> None:
    assert delivery.handler is not None
    name = name_of(delivery.handler.function)
    if shared.config.batch_sizer.should_warn(name):
        _log.warning(
            "handler_holds_sqlite",
            **log_fields(shared.group, [delivery]),
            handler=name,
            seconds=round(seconds, 3),
            effect="nothing else can write to the SQLite database while the handler runs",
            do="use effects=True and do the slow work before ctx.begin(), or use PostgreSQL",
        )
