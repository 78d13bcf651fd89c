"""Does the periodic database work of all consumers of a process, on one thread.

Every second the thread *polls* all consumers: one statement reads the state of each, and others write the reports and counts of
all. A consumer's own round (``maintenance.py``) sends statements only if that poll, or its worker, shows a need.
After a start or a rebalance, many consumers have the same needs, and share the round trips (``joint_duties.py``).
"""

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Any

from bothends.core.thread_context import empty_context
from bothends.engine.repairs.redrive_jobs import due, follow, take_over
from bothends.engine.worker.heartbeat import HeartbeatThread
from bothends.engine.worker.host_connections import ANSWER_S, ConnectionPriority
from bothends.engine.worker.host_state import SharedWorkerResources
from bothends.engine.worker.joint_duties import do_joint_duties
from bothends.engine.worker.maintenance import ConsumerMaintenance, poll_interval_s, process_name
from bothends.stores import schema
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import run
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs

_PATIENCE_S = 1.5
"""Seconds without progress after which a job is left alone until it is due again."""
_JOBS_MAX = 10
_log = logs.get("worker")
_APPLICATIONS_S = 10.0
"""Seconds between two checks of the applications whose workers share a consumer."""
_BUSY_S = 5.0
"""Seconds after the last message for which the process counts as busy."""
_LAST_ANSWER_S = 0.5
"""Seconds after which a database that does not answer is given up, once all workers have ended."""


def execute_redrive_jobs(admin: AdminSteps, connect: ConnectionFactory, stopping: threading.Event) -> None:
    """Executes the due redrive jobs, one batch of each in turn, until none is left."""
    jobs: dict[int, Iterator[Any]] = {}
    try:
        with closing(connect(name="bothends redrive")) as connection:
            while not stopping.is_set():
                for number in run(due(admin), connection)[: _JOBS_MAX - len(jobs)]:
                    if in_transaction(connection, partial(take_over, admin, number)):
                        jobs.setdefault(number, follow(connection, admin, number, patience_s=_PATIENCE_S))
                jobs = {number: batches for number, batches in jobs.items() if next(batches, None)}
                if not jobs:
                    return
    except Exception as error:
        _log.warning("redrive_interrupted", error=error, effect="a worker resumes the redrive job in a few seconds")


class MaintenanceThread:
    """The thread that does the periodic database work of all consumers of a host. It also starts and ends the heartbeat and
    redrive threads. It runs from when the first worker joins until the last one has left.

    A *member* is the ``ConsumerMaintenance`` of one worker. Only the maintenance thread uses the attributes, unless they say
    otherwise.
    """

    def __init__(self, host: SharedWorkerResources, first: ConsumerMaintenance) -> None:
        self._host = host
        self._store = host.store
        self.members: tuple[ConsumerMaintenance, ...] = (first,)
        """The workers that this thread serves. Replaced under the host's lock, and any thread may read it. Once empty, it stays
        empty."""
        self._next_poll_at = self._compare_applications_at = self._busy_until = 0.0
        self._ended = threading.Event()
        """Ends the heartbeat and redrive threads."""
        self._connection = host.connections.borrower(ConnectionPriority.PROMPT, self._may_wait_for_database)
        self._heartbeat = HeartbeatThread(
            host, lambda: [member.shared for member in self.members if not member.is_leaving], self._ended
        )
        self._redrive_thread: threading.Thread | None = None
        self.thread = threading.Thread(target=self._run, name="bothends-maintenance", daemon=True, **empty_context())

    def start(self) -> None:
        # Pauses are detected only with a database server. With SQLite, a missing answer cannot be distinguished from a handler
        # that has locked the file.
        if self._store.dialect.has_server:
            self._host.connections.lease_s = self._host.longest_lease_s
            self._host.clock.start()
        self._heartbeat.thread.start()
        self.thread.start()

    def add_member(self, member: ConsumerMaintenance) -> bool:
        """Adds a worker to those that this thread serves. Returns False if the thread has already ended. Must be called under
        the host's lock."""
        if self.members:
            self.members += (member,)
        return bool(self.members)

    def _may_wait_for_database(self, waited_s: float) -> bool:
        return waited_s < (_LAST_ANSWER_S if all(member.is_leaving for member in self.members) else ANSWER_S)

    def _run(self) -> None:
        try:
            with closing(self._connection):
                while members := self.members:
                    self._advance_all_members(members)
        except Exception as error:
            with self._host.lock:
                members, self.members = self.members, ()
            for member in members:
                member.shared.fail(error)
                member.has_left.set()
        finally:
            # Keys and slots that stuck threads hold need the heartbeat until those threads end, or the process does.
            while self._host.withheld_keys or self._host.slot_markers:
                time.sleep(_LAST_ANSWER_S)
            self._ended.set()
            for thread in filter(None, (self._heartbeat.thread, self._redrive_thread)):
                thread.join(_LAST_ANSWER_S)

    def _advance_all_members(self, members: Sequence[ConsumerMaintenance]) -> None:
        self._host.woken.clear()
        is_stopping = any(member.is_leaving for member in members)
        for member in members:
            # Check between the rounds, so that many slow rounds do not delay the poll.
            if time.monotonic() >= self._next_poll_at:
                self._poll_consumers(self.members)
            now = time.monotonic()
            self._host.connections.is_busy = is_stopping or now < self._busy_until
            if member.is_leaving:
                member.leave(self._connection)
                with self._host.lock:
                    self.members = tuple(other for other in self.members if other is not member)
                member.has_left.set()
            elif member.is_due(now):
                if self._store.dialect.has_server:
                    do_joint_duties(member, self.members, self._store.admin, self._connection)
                member.do_round(self._connection)
        if members is self.members:
            self._host.woken.wait(max(0.0, min(self._next_poll_at, *[member.due_at for member in members]) - time.monotonic()))

    def _poll_consumers(self, members: Sequence[ConsumerMaintenance]) -> None:
        began = time.monotonic()
        self._host.connection_waits.sample(began)
        try:
            if (missed := self._heartbeat.error) is not None:
                raise missed.with_traceback(None)
            self._read_news(members)
            self._write_reports(members)
        except Exception as error:
            self._connection.rollback()
            misfit = schema.schema_mismatch_error(self._store, error, self._host.connect_briefly)
            for member in members:
                member.note_poll_failed(error, misfit)
            self._next_poll_at = time.monotonic() + poll_interval_s(self._host.shortest_lease_s, failed=True)
        else:
            pause_s = poll_interval_s(self._host.shortest_lease_s, failed=False)
            self._next_poll_at = max(began + pause_s, time.monotonic() + pause_s / 2)

    def _read_news(self, members: Sequence[ConsumerMaintenance]) -> None:
        asked_at_s = time.monotonic()
        state = run(self._store.hosts.look({member.number for member in members}), self._connection)
        self._host.clock.note_answer()
        if state.now_s is not None:
            self._host.clock.set(state.now_s)
        for member in members:
            if member.apply_poll_result(state.news.get(member.number), asked_at_s):
                self._busy_until = time.monotonic() + _BUSY_S
        if state.redrive_due and not (self._redrive_thread and self._redrive_thread.is_alive()):
            execute = partial(execute_redrive_jobs, self._store.admin, self._host.connect, self._ended)
            thread = threading.Thread(target=execute, name="bothends-redrive", daemon=True, **empty_context())
            thread.start()
            self._redrive_thread = thread

    def _write_reports(self, members: Sequence[ConsumerMaintenance]) -> None:
        """Writes the reports of all consumers together. Each consumer's own round writes what these statements leave out."""
        hosts = self._store.hosts
        now = time.monotonic()
        if any(member.owes_report for member in members):
            stored = run(hosts.report([report for member in members if (report := member.pending_report())]), self._connection)
            for member in members:
                if member.number in stored:
                    member.mark_reported()
        if any(now >= member.counts_due_at for member in members):
            counts = {member: taken for member in members if (taken := member.take_counts(now))}
            stored = run(hosts.add_counts(list(counts.values()), int(self._host.clock.now_s() // 3600)), self._connection)
            for member in counts:
                if member.number in stored:
                    member.owed_counts = None
        if now >= self._compare_applications_at:
            known = [member for member in members if member.applications and not member.is_leaving]
            names = {member.number: member.application for member in known}
            applications = run(hosts.works_for(names, process_name()), self._connection) if known else {}
            for member in known:
                member.compare_applications(applications.get(member.number, []))
            self._compare_applications_at = now + _APPLICATIONS_S
