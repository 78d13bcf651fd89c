"""Does the periodic database work of one consumer, on the thread in ``maintenance_thread.py``.

A *round* follows each poll of all consumers' state, and does only the duties that are needed: it reads the start markers of
dead workers after an assignment, leases keys whose retry is due, and so on. Ordinary messages trigger none of them. Whatever
must be read or written regularly is done for all consumers together, by ``MaintenanceThread``.

One duty extends the ``gap_patience`` of waiting messages, so that it does not run out while the missing version cannot reach
its handler.
"""

from __future__ import annotations

import math
import os
import socket
import threading
import time
from collections.abc import Collection, Mapping
from typing import Any

from bothends.core.capacity import ParkedMessageLimits
from bothends.core.consuming import SHARED_CONSUMER_REMEDY
from bothends.engine.worker.application_identity import application_of
from bothends.engine.worker.claims import OtherWorkersClaims
from bothends.engine.worker.hooks import JobMessageGenerator
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.stall_detector import StallDetector
from bothends.engine.worker.wait_queue_maintenance import ParkedKeyMaintenance
from bothends.errors import ConfigError
from bothends.service.verifiable import cannot_verify
from bothends.stores import schema, worker_types
from bothends.stores.common.hosts import PendingHourlyCounts, PolledConsumerState, ProcessedCountReport
from bothends.stores.common.sequences import wait_longer
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.stores.consumers import WORKER_GONE_S, one_of_each_name
from bothends.stores.coverage import note_no_inbox
from bothends.stores.faults import DatabaseErrorKind, fault_of, is_refusal
from bothends.stores.steps import Sql, SqlResult, Steps, drive, run
from bothends.telemetry import logs, outages

_AHEAD = 0.1
"""Share of the patience that is added in advance, so that few writes are needed, and no wait ends between two of them."""
_AWAY_S = 5.0
"""If this many seconds pass between two calls, the database is assumed to have been unavailable, or the process frozen."""

_BUSY_S, _IDLE_S = 0.05, 0.5
"""Seconds between two rounds: while keys are leased, and while messages are parked or may be claimed."""
_REPORT_S = 1.0
_HOURLY_COUNTS_S = 10.0
"""Seconds between two updates of the hourly counts."""
_STALL_S = 15.0
"""Seconds for which a thread's work must fail before ``health`` is told, and between two such reports."""
_STALL_TEXT_MAX = 500
_NEWER_S = 300.0
"""Seconds between two retries of events whose version was too new for a worker, unless partitions are assigned in between."""
_OWN_TYPES_S = 3.0
"""Seconds between two searches for messages that other workers have parked because they lack one of this worker's handlers."""
_MEASURE_SHARE = 20
"""Measuring the parked messages takes at most a twentieth of the time."""
_OUTAGE_S = 0.5
_UNSTORED_S = 0.5
"""Seconds that a run has to store the result of its ``ctx.once`` call, before the maintenance thread stores it."""
_LOCKED_S, _LOCKED_REST_S = 5.0, 2.0
"""Seconds after which a row that stays locked is logged, and seconds between two tries, each of which delays the other
consumers."""
_RANDOM_ID = os.urandom(3).hex()
"""Distinguishes workers that have the same host name and process id, as replicas in containers may."""
_log = logs.get("worker")


class SequenceGapWaitExtender:
    """Extends the wait of messages that are parked until a missing earlier version arrives, by the time in which this worker
    had a backlog or could not use a server.

    Keys that wait for a limit or an outage count as a backlog too: the missing version may be among them, or in the broker
    behind them. Only the maintenance thread may use this.
    """

    def __init__(self, shared: WorkerSharedState) -> None:
        self._shared = shared
        self._checked_at = time.monotonic()
        self._owed_s = 0.0
        """The seconds by which the waits still have to be extended. Negative while time was added in advance."""

    def extend_waits(self, *, has_lines: bool) -> Steps[None]:
        """Adds the time lost to a backlog or an outage to the waits for missing versions. Must be called in each maintenance
        round, before keys are leased. ``has_lines`` says whether any keys are in a wait queue."""
        shared = self._shared
        config = self._shared.config
        now = time.monotonic()
        passed_s, self._checked_at = now - self._checked_at, now
        with shared.in_flight_lock as in_flight:
            behind = in_flight.has_lasting_backlog() or has_lines
        if behind or passed_s > _AWAY_S or outages.lasting({shared.group, config.group}, 0.0) is not None:
            self._owed_s += passed_s
        if self._owed_s > 0:
            patience_s = config.consumer.gap_patience.total_seconds()
            ahead_s = _AHEAD * patience_s
            yield from wait_longer(config.store.admin, config.number, self._owed_s + ahead_s, patience_s + ahead_s)
            self._owed_s = -ahead_s


def poll_interval_s(lease_s: float, *, failed: bool) -> float:
    """Returns the seconds between two polls of all consumers."""
    return min(_OUTAGE_S, lease_s / 8) if failed else min(max(_REPORT_S, _BUSY_S), lease_s / 4)


def process_name() -> str:
    """Returns the name under which ``status`` lists this worker."""
    return f"{socket.gethostname()} ({_RANDOM_ID}), process {os.getpid()}"


class ConsumerMaintenance:
    """The periodic database work of one consumer: leasing due retries, reading start markers, and reporting progress and
    problems. ``room`` is the limit for parked messages. Only the maintenance thread uses the methods and attributes, unless
    they say otherwise."""

    def __init__(self, shared: WorkerSharedState, room: ParkedMessageLimits, planner: JobMessageGenerator | None) -> None:
        self._planner = planner
        self.shared = shared
        self._config = shared.config
        self._in_flight_lock = shared.in_flight_lock
        self._inbox = shared.config.store.inbox
        self.number = shared.config.number
        self._parking_limit = room
        self.application = application_of(shared.config.consumer)
        self._connection: Connection  # set in ``do_round`` and ``leave``
        self.is_leaving = False
        """Set by the poll thread when the worker stops. That thread then waits for ``has_left``."""
        self.has_left = threading.Event()
        self.due_at = 0.0
        self.stall_detector = StallDetector(shared)
        self._gap_patience = SequenceGapWaitExtender(shared)
        self._claims = OtherWorkersClaims(shared)
        self._lines = ParkedKeyMaintenance(shared, room.for_waiting())
        self._news = PolledConsumerState(paused=False, full=False, has_parked=False, due_s=None, planned_s=0, unseen_s=0.0)
        """The result of the last poll."""
        self._backoff_until = self._lease_at = self._report_stalls_at = 0.0
        self._measure_at = self._retry_too_new_at = self._wake_own_types_at = self._counts_taken_at = 0.0
        self.counts_due_at = math.inf
        """When ``take_counts`` is to be called; never while nothing has been counted."""
        self.owed_counts: PendingHourlyCounts | None = None
        """The counts that ``take_counts`` has taken and that are not stored yet. The next round stores them, unless the
        statement for all consumers does."""
        self.applications: list[str] = []
        self._processed = 0
        """The processed messages that are not yet reported."""
        self._markers_to_void: list[int] = []
        self._abandoned_sessions: list[Session] = []
        self._must_record_application = self._has_retry_work = self._must_measure_parked = True
        self.owes_report = self._is_cut_off = self._is_parking_full = self._must_read_circuits = False
        self._heartbeat_s = self._watching_since_s = shared.host.clock.now_s()
        """The database's time of this worker's last heartbeat, and of its first one since the last interruption."""
        self._forget_absent_s = self._heartbeat_s + worker_types.AWAITED_S
        self._must_forget_absent = False
        self._membership: tuple[str, Mapping[str, str]] | None = None
        """The id of the broker's cluster, and its ids of the topics. None until this worker is a member of the group. The poll
        thread writes it."""
        self._recorded_topic_ids: Mapping[str, str] = {}
        self.must_work_alone = False
        """Keeps the consumer out of ``joint_duties.py`` after a failure, until its own round has succeeded."""

    def note_joined(self, broker: str, topic_ids: Mapping[str, str]) -> None:
        """Notes that this worker is a member of the consumer group. ``topic_ids`` are the broker's ids of the topics that
        it reads. The poll thread calls it."""
        self._membership = broker, topic_ids

    # Results of the poll of all consumers

    def apply_poll_result(self, news: PolledConsumerState | None, asked_at_s: float) -> bool:
        """Applies this consumer's state from the poll of all consumers. Returns whether messages were handled since the last
        poll. ``news`` is None if the consumer's row is gone, in which case its own report will fail."""
        now = time.monotonic()
        self._is_cut_off = False
        self.due_at = max(now, self._backoff_until)
        self._news = news or self._news
        with self._in_flight_lock as in_flight:
            processed = in_flight.counts.take_processed()
        if news is not None and self._config.pause_reader is not None:
            self._config.pause_reader.note(news.paused, asked_at_s)
        if processed is not None:
            self.stall_detector.note_progress()
            self._processed += processed
            self.counts_due_at = self._counts_taken_at + _HOURLY_COUNTS_S
        unseen = self._membership is not None and abs(self._news.unseen_s) > self._config.store.hosts.seen_every_s
        self.owes_report = news is None or unseen or self._processed > 0
        if news is not None:
            self._lines.note_poll_result(has_lines=news.has_lines)
            self._must_read_circuits = news.has_outages or self._config.failure_gate.is_active()
            self._lease_at = math.inf if news.due_s is None else now + news.due_s
        return processed is not None

    def note_poll_failed(self, error: Exception, misfit: ConfigError | None) -> None:
        """Records that the poll of all consumers has failed. Until a poll succeeds, the rounds skip their regular duties and
        only try to report the problem."""
        self._is_cut_off = True
        self.due_at = max(time.monotonic(), self._backoff_until)
        self._report_failure(error, misfit)

    def pending_report(self) -> ProcessedCountReport | None:
        """Returns the consumer's progress report if it is due or will be soon, and otherwise None. Reporting early lets the
        reports of idle consumers be written together."""
        joined = self._membership is not None
        is_soon = joined and self._news.unseen_s > self._config.store.hosts.seen_every_s / 2
        return ProcessedCountReport(self.number, self._processed, joined) if self.owes_report or is_soon else None

    def mark_reported(self) -> None:
        self._processed = 0
        self.owes_report = False

    def take_counts(self, now: float) -> PendingHourlyCounts | None:
        """Takes the hourly counts if they are due or will be soon, so that the counts of all consumers can be written together.
        Returns None if there is nothing for that shared statement to write."""
        if now < self.counts_due_at - _HOURLY_COUNTS_S / 2 or self.owed_counts is not None:
            return None
        with self._in_flight_lock as in_flight:
            self.owed_counts = in_flight.counts.take(self.number)
        self._counts_taken_at, self.counts_due_at = now, math.inf
        # With ignored types, or for a consumer that cannot be verified, more must be written, so its own round does it.
        counts = self.owed_counts
        return None if counts is None or counts.ignored_at or cannot_verify(self._config.consumer) else counts

    def compare_applications(self, applications: list[str]) -> None:
        """Warns if workers of another application run this consumer too. A copied service whose name was not changed takes
        events away from the original."""
        self._must_record_application = self.application not in applications
        if self._must_record_application:
            return
        self._note_heartbeat()
        if self._config.consumer.fed_by_service:
            applications = one_of_each_name(applications)
        if len(applications) > 1 and applications != self.applications:
            _log.warning(
                "consumer_shared",
                consumer=self.shared.group,
                applications=applications,
                effect="each event reaches only one of these applications",
                do=SHARED_CONSUMER_REMEDY,
            )
        self.applications = applications

    def _note_heartbeat(self) -> None:
        """Tracks for how long this worker's heartbeat has been uninterrupted. Only in that time could others write theirs."""
        now_s = self.shared.host.clock.now_s()
        if abs(now_s - self._heartbeat_s) > WORKER_GONE_S:
            self._watching_since_s = self._forget_absent_s = now_s
        self._heartbeat_s = now_s
        if now_s >= self._forget_absent_s and self._config.consumer.topics:
            self._must_forget_absent = True
            self.due_at = min(self.due_at, max(time.monotonic(), self._backoff_until))

    # Rounds

    def is_due(self, now: float) -> bool:
        return now >= self.due_at or (self.shared.wake.is_set() and now >= self._backoff_until)

    def do_round(self, connection: Connection) -> None:
        self._connection = connection
        if self.shared.wake.is_set():
            self.shared.wake.clear()
            self._lines.note_parked()
            self._has_retry_work = self._must_measure_parked = True
        try:
            self._perform_due_duties(time.monotonic())
        except Exception as error:
            connection.rollback()
            self.must_work_alone = True
            self._has_retry_work = True  # so that the next round counts as successful only if it can lease keys
            self.due_at = self._backoff_until = time.monotonic() + self._handle_duty_failure(error)
            return
        self.due_at = math.inf  # the next poll sets it again, even if that poll fails
        if not self._is_cut_off:
            self.must_work_alone = False
            self.stall_detector.note_duties_done()
            outages.back(self._config.store.url, self.stall_detector.outage_reporter)
            now = time.monotonic()
            self.due_at = min(self._lines.due_at, max(now + _BUSY_S, 0.0 if self._has_retry_work else self._lease_at))
            if self._news.has_parked or self._claims.has_markers:
                self.due_at = min(self.due_at, now + min(_IDLE_S, self._config.lease_s / 8))

    def _perform_due_duties(self, now: float) -> None:
        """Does the maintenance duties that are due. This is called every second for each consumer, so a duty that is not needed
        should not even cost a function call."""
        shared, config, news = self.shared, self._config, self._news
        with self._in_flight_lock as in_flight:
            self._abandoned_sessions += in_flight.take_abandoned_sessions()
            self._markers_to_void += in_flight.take_markers_to_void()
            must_read_markers = self._claims.is_due(in_flight)
        if self._abandoned_sessions:
            self._end_abandoned_sessions()
        # Do this first, so that it can report a later duty that fails in every round.
        if self.stall_detector.has_report():
            self._execute_in_transaction(self.stall_detector.store_current_trouble())
        if self._is_cut_off:
            return
        if config.unstored_results.entries:
            self._execute_without_transaction(config.unstored_results.store_older_than(_UNSTORED_S))
        if self._membership is not None and self._membership[1] != self._recorded_topic_ids:
            self._connection.begin()
            self.note_topic_ids_recorded(*self._execute_in_transaction(self.record_topic_ids()))
        if must_read_markers:
            self._execute_without_transaction(self.read_markers())
        self._end_overdue_isolation()
        if self.owes_report:
            self._report_progress()
        if self._membership is not None and self._must_record_application:
            self.compare_applications(self._execute_in_transaction(self.record_application()))
        if self._must_forget_absent:
            self._forget_absent_workers()
        if now >= self._report_stalls_at:
            self._report_stalls(now)
        if (waits := shared.host.connection_waits).is_due(shared.group, now):
            lock_wait = self._execute_without_transaction(waits.find_lock_wait())
            self._execute_in_transaction(waits.report(lock_wait, config.consumer.service.name, process_name(), now))
        if config.outside_commits.is_due(now):
            self._execute_in_transaction(config.outside_commits.report(config.store.admin, shared.group, now))
        if shared.deadlocks.is_frequent():
            report = shared.deadlocks.report(config.store.admin, shared.group, config.consumer.subtype_deadlock_fix)
            self._execute_in_transaction(report)
        if now >= self._retry_too_new_at:
            self._retry_too_new_events()
        elif news.has_parked and now >= self._wake_own_types_at:
            self._wake_keys_of_own_types()
        if self._must_read_circuits:
            self._execute_without_transaction(config.failure_gate.refresh(config))
            self._must_read_circuits = False
        if self._lines.has_duties():
            self._has_retry_work |= self._execute_without_transaction(self._lines.wake_keys())
            self._execute_without_transaction(self._lines.limit_fetching())
        if config.consumer.sequenced:
            self._execute_without_transaction(self._gap_patience.extend_waits(has_lines=news.has_lines))
        if self._has_retry_work or self._lease_at < math.inf or self._planner is not None:
            self._lease_due_keys()
        if (self._must_measure_parked or self._is_parking_full or self._lines.is_full or news.full) and now >= self._measure_at:
            self._pause_if_too_much_parked()
        if self._markers_to_void:
            self._void_start_markers()
        if self.owed_counts is not None:
            self._store_hourly_counts()

    def leave(self, connection: Connection) -> None:
        """Does the consumer's last maintenance round when its worker stops. Writes the final reports, and releases the leases
        of retries that no thread has begun, so that other workers need not wait for them to expire."""
        self._connection = connection
        with self._in_flight_lock as in_flight:
            self._markers_to_void += in_flight.take_markers_to_void()
            self._processed += in_flight.counts.take_processed() or 0
            last_counts = in_flight.counts.take(self.number)
            running = [work.lease for work in in_flight.unsettled_work()]
            waiting = [lease for lease in in_flight.leases() if lease not in running]
        try:
            self._execute_without_transaction(self._config.unstored_results.store_older_than(0.0))
            if self._markers_to_void:
                self._void_start_markers()
            self._report_progress()
            self._report_stalls(time.monotonic())  # an overdue run may be the reason for this stop
            self._store_hourly_counts()
            self.owed_counts = last_counts
            self._store_hourly_counts()
            if (consumer := self._config.consumer).topics:
                stop = worker_types.note_stop(self._config.store.admin, self.number, process_name(), consumer.handlers)
                self._execute_in_transaction(stop)
            if self.applications:
                self._execute_in_transaction(self._inbox.leaves(self.number, self.application, process_name()))
            self._execute_in_transaction(self.stall_detector.clear_at_stop())
            for lease in waiting:
                self._execute_in_transaction(self._inbox.give_up(self.number, lease))
        except Exception as error:
            connection.rollback()
            _log.debug("last_round_failed", error=error)

    def _handle_duty_failure(self, error: Exception) -> float:
        """Reports the error of a maintenance duty. Returns the seconds until the next round."""
        store = self._config.store
        lasts_s = self.stall_detector.note_duty_failed(error) if store.dialect.many_writers and not self._is_cut_off else 0.0
        is_locked = store.dialect.many_writers and fault_of(error) is DatabaseErrorKind.CONTENTION
        if not is_locked or lasts_s >= _LOCKED_S:
            misfit = None if self._is_cut_off else schema.schema_mismatch_error(store, error, self.shared.host.connect_briefly)
            self._report_failure(error, misfit)
        return _LOCKED_REST_S if is_locked and lasts_s else min(_OUTAGE_S, self._config.lease_s / 8)

    def _report_failure(self, error: Exception, misfit: ConfigError | None) -> None:
        self.stall_detector.reset_stall_clock()
        self.shared.host.clock.note_error(error)
        if misfit is not None:
            self.shared.fail(misfit)
        else:
            outages.lost(self._config.store.url, self.stall_detector.outage_reporter, error, refused=is_refusal(error))

    def _execute_without_transaction[T](self, steps: Steps[T]) -> T:
        """Executes statements outside a transaction. Only for statements that never wait for a locked row."""
        return run(steps, self._connection)

    def _execute_in_transaction[T](self, steps: Steps[T]) -> T:
        """Executes statements that may wait for a locked row. They run in a transaction with a short lock timeout, because the
        maintenance of all consumers waits meanwhile."""
        connection = self._connection

        def execute(statement: Sql) -> SqlResult:
            if self._config.store.dialect.many_writers and not connection.in_transaction():
                connection.begin()
            return connection.execute(statement)

        answer = drive(steps, execute)
        if connection.in_transaction():
            connection.commit()
        return answer

    # Duties that follow a start or an assignment, which ``joint_duties.py`` does for several consumers at once

    def may_work_jointly(self, now: float) -> bool:
        """Returns whether a round is due, and none of the duties that must come first stands in the way."""
        is_hindered = self.must_work_alone or self.is_leaving or self._is_cut_off or self._config.unstored_results.entries
        return not is_hindered and self.is_due(now)

    def must_record_topic_ids(self) -> bool:
        return self._membership is not None and self._membership[1] != self._recorded_topic_ids

    def record_topic_ids(self) -> Steps[tuple[Mapping[str, str], list[str]]]:
        """Runs in the caller's transaction. Returns the arguments for ``note_topic_ids_recorded``, which follows the commit."""
        assert self._membership is not None
        broker, topic_ids = self._membership
        return topic_ids, (yield from self._inbox.reads(self.number, broker, topic_ids))

    def note_topic_ids_recorded(self, topic_ids: Mapping[str, str], recreated: list[str]) -> None:
        self._recorded_topic_ids = topic_ids
        for topic in recreated:
            _log.error(
                "topic_made_anew",
                consumer=self.shared.group,
                topic=topic,
                effect="unhandled events of the old topic are lost; the new topic is read from its start",
            )

    def has_unchecked_assignment(self) -> bool:
        with self._in_flight_lock as in_flight:
            return in_flight.unchecked_assignment() is not None

    def read_markers(self, taken_over: Collection[int] = ()) -> Steps[None]:
        if (yield from self._claims.read_markers(taken_over)):
            self._retry_too_new_at = 0.0

    def must_record_application(self) -> bool:
        return self._membership is not None and self._must_record_application

    def record_application(self) -> Steps[list[str]]:
        """Returns the argument for ``compare_applications``."""
        return self._inbox.works_for(self.number, self.application, process_name())

    # Other duties

    def _end_abandoned_sessions(self) -> None:
        """Ends the database sessions of abandoned threads. The threads that take over do so too, but may be unable to get a
        connection until then: at the server's connection limit, or on a locked in-memory database."""
        while self._abandoned_sessions:
            self._execute_without_transaction(self._config.store.sessions.end(self._abandoned_sessions[-1]))
            self._abandoned_sessions.pop()

    def _end_overdue_isolation(self) -> None:
        """Ends the exclusive run of a slow crash suspect, so that other runs may start. Its start marker is updated first, or a
        crash in one of those runs would be charged to the suspect. On SQLite that update has to wait while the suspect's
        transaction locks the file."""
        lapsing = self.shared.isolation.find_due_lapse(self.shared)
        if lapsing is not None and self._execute_without_transaction(
            self._inbox.mark_lapses(lapsing.lapse.run, lapsing.lapse.lapses, alone=False)
        ):
            self.shared.isolation.apply_lapse(lapsing)

    def _void_start_markers(self) -> None:
        self._execute_in_transaction(self._inbox.void(self._config.worker, self._markers_to_void))
        self._markers_to_void = []

    def _report_stalls(self, now: float) -> None:
        """Stores the overdue runs, and the errors that have been stalling work items for a long time. They cause neither a
        retry nor a dead letter, and so would not show anywhere else in the database."""
        with self._in_flight_lock as in_flight:
            stalls = in_flight.stalls()
        errors = [error[:_STALL_TEXT_MAX] for began, error in stalls if now - began >= _STALL_S]
        self._report_stalls_at = now + (_STALL_S if errors else _STALL_S / 5)
        if errors:
            self._execute_in_transaction(self._inbox.saw(self.number, "stall", errors))

    def _retry_too_new_events(self) -> None:
        """Makes the keys due that are waiting for a worker that knows a newer event version. In a rolling deployment, an old
        worker may park such an event after the last new worker has started."""
        if not self._retry_too_new_at or self._news.has_parked:
            self._execute_without_transaction(self._inbox.wake_schema(self.number))
            self._has_retry_work = self._must_measure_parked = True
        self._retry_too_new_at = time.monotonic() + _NEWER_S

    def _wake_keys_of_own_types(self) -> None:
        """Makes the keys due that other workers have parked for this worker's handlers. The same round then leases them."""
        self._wake_own_types_at = time.monotonic() + _OWN_TYPES_S
        if self._execute_without_transaction(self._inbox.wake_schema(self.number, self._config.consumer.handlers)):
            self._has_retry_work = self._must_measure_parked = True

    def _forget_absent_workers(self) -> None:
        config = self._config
        # After an outage that this worker has not noticed yet, the others look absent too.
        is_current = self.shared.host.clock.now_s() - self._heartbeat_s <= WORKER_GONE_S
        watched_s = self._heartbeat_s - self._watching_since_s if is_current else 0.0
        steps = worker_types.forget_absent(
            config.store.admin, self.number, process_name(), config.consumer.handlers, watched_s=watched_s
        )
        self._forget_absent_s = self._heartbeat_s + self._execute_in_transaction(steps)
        self._must_forget_absent = False

    def _report_progress(self) -> None:
        self._execute_in_transaction(self._inbox.consumed(self.number, self._processed, joined=self._membership is not None))
        self.mark_reported()

    def _store_hourly_counts(self) -> None:
        if (counts := self.owed_counts) is None:
            return
        for kind, types in counts.types.items():
            self._execute_in_transaction(self._inbox.saw(self.number, kind, types))
        if ages_s := {type_: time.monotonic() - at for type_, at in counts.ignored_at.items()}:
            self._execute_in_transaction(self._inbox.ignored(self.number, ages_s))
        if cannot_verify(self._config.consumer):
            self._execute_in_transaction(note_no_inbox(self._config.store.admin, self.number, self._config.consumer.topics))
        # Clear the counts before writing them. A write that gets no answer may have succeeded, and repeating it would count
        # twice.
        self.owed_counts = None
        hour = int(self.shared.host.clock.now_s() // 3600)
        self._execute_in_transaction(self._inbox.add_hourly_counts(self.number, hour, **counts.numbers))

    def _lease_due_keys(self) -> None:
        """Plans a job's next run, and leases keys whose retry is due."""
        config = self._config
        now = time.monotonic()
        was_busy = self._has_retry_work
        with self._in_flight_lock as in_flight:
            capacity = in_flight.count_keys_to_lease()
            self._has_retry_work = bool(in_flight.leases())
        # A version that closes a gap makes a waiting key due without notifying this thread.
        has_gaps = config.consumer.sequenced and self._lease_at < math.inf
        planner = self._planner
        must_plan = planner is not None and planner.is_due(self._news)
        if not (was_busy or has_gaps or must_plan or now >= self._lease_at):
            return
        if was_busy or now >= self._lease_at:  # an estimate, until the next poll gives the real time
            self._lease_at = min(now + _IDLE_S, self._lease_at if self._lease_at > now else math.inf)
        if capacity <= 0:
            return
        if planner is not None and must_plan:
            planner.plan(self._connection, again_s=_IDLE_S)
        steps = self._inbox.lease_due(self.number, config.worker, lease_s=config.lease_s, most=capacity, claim_s=config.claim_s)
        due = self._execute_without_transaction(steps)
        self._has_retry_work = self._has_retry_work or bool(due)
        # Another worker had begun these messages, so they must become crash suspects before they run.
        if taken_over := [lease.interrupted_run for lease in due if lease.interrupted_run is not None]:
            self._execute_without_transaction(self.read_markers(taken_over))
        with self._in_flight_lock as in_flight:
            for lease in due:
                in_flight.take_in_key(lease)

    def _pause_if_too_much_parked(self) -> None:
        """Pauses the consumer while its parked messages are at the limit. They are still retried, which frees capacity
        again."""
        began = time.monotonic()
        parked = self._execute_without_transaction(self._inbox.measure(self.number, self._parking_limit.messages))
        full = self._lines.is_full or self._parking_limit.is_full(parked.messages, parked.bytes, was_full=parked.full)
        if full != parked.full:
            self._execute_in_transaction(self._inbox.set_full(self.number, full))
        if full != self._is_parking_full:
            self._is_parking_full = full
            with self._in_flight_lock as in_flight:
                in_flight.pause("full", full)
            fields: dict[str, Any] = {"consumer": self.shared.group, "parked": parked.messages, "parked_bytes": parked.bytes}
            if full:
                _log.warning(
                    "too_much_parked", **fields, effect="the consumer's partitions are paused until fewer messages are parked"
                )
            else:
                _log.info("room_for_parked", **fields)
        ended = time.monotonic()
        self._must_measure_parked = False
        self._measure_at = ended + max(_REPORT_S, _MEASURE_SHARE * (ended - began))
