"""Does the regular work of all consumers of a process in the database, on one thread.

Every second it *polls* all consumers: one statement reads the state of each, and others write the reports and counts of all.
A consumer's own round (``maintenance.py``) sends statements only if that poll, or its worker, gives cause.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial

from bothends.core.thread_context import empty_context
from bothends.stores import schema
from bothends.stores.steps import run
from bothends.worker.heartbeat import Heartbeat
from bothends.worker.host_connections import ANSWER_S, Rank
from bothends.worker.host_state import HostState
from bothends.worker.maintenance import Maintenance, poll_interval_s, process_name
from bothends.worker.redrive_executor import execute_redrive_jobs

__all__ = ["MaintenanceThread"]

_APPLICATIONS_S = 10.0
"""Seconds between two checks of the applications whose workers share a consumer."""
_BUSY_S = 5.0
"""Seconds after the last message for which the process counts as busy."""
_LAST_ANSWER_S = 0.5
"""Seconds after which a database that does not answer is given up, once all workers have ended."""


class MaintenanceThread:
    """The maintenance thread. It also starts and ends the host's other threads, which all last from the first worker that
    joins until the last one has left. A *member* is the ``Maintenance`` of one worker. Fields are the maintenance thread's
    own, unless they say otherwise."""

    def __init__(self, host: HostState, first: Maintenance) -> None:
        self._host = host
        self._store = host.store
        self.members: tuple[Maintenance, ...] = (first,)
        """Replaced under the host's lock; any thread may read it. It stays empty once it is."""
        self._next_poll_at = self._compare_applications_at = self._busy_until = 0.0
        self._ended = threading.Event()
        """Ends the heartbeat and redrive threads."""
        self._connection = host.connections.borrower(Rank.PROMPT, self._may_wait_for_database)
        self._heartbeat = Heartbeat(host, lambda: [one.shared for one in self.members if not one.is_leaving], self._ended)
        self._redrive_thread: threading.Thread | None = None
        self.thread = threading.Thread(target=self._run, name="bothends-chores", daemon=True, **empty_context())

    def start(self) -> None:
        if self._store.dialect.has_server:  # only a server's silence can be told from a handler's lock on the file
            self._host.connections.lease_s = self._host.longest_lease_s
            self._host.clock.start()
        self._heartbeat.thread.start()
        self.thread.start()

    def add_member(self, member: Maintenance) -> bool:
        """Returns False if the threads have ended. Must be called under the host's lock."""
        self.members += (member,) if self.members else ()
        return bool(self.members)

    def _may_wait_for_database(self, waited_s: float) -> bool:
        return waited_s < (_LAST_ANSWER_S if all(one.is_leaving for one in self.members) else ANSWER_S)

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
            while self._host.withheld_keys:  # they need the heartbeat until their threads end, or the process
                time.sleep(_LAST_ANSWER_S)
            self._ended.set()
            for thread in filter(None, (self._heartbeat.thread, self._redrive_thread)):
                thread.join(_LAST_ANSWER_S)

    def _advance_all_members(self, members: Sequence[Maintenance]) -> None:
        self._host.woken.clear()
        is_stopping = any(one.is_leaving for one in members)
        for member in members:
            if time.monotonic() >= self._next_poll_at:  # between rounds, so that many slow ones do not delay it
                self._poll_consumers(self.members)
            now = time.monotonic()
            self._host.connections.is_busy = is_stopping or now < self._busy_until
            if member.is_leaving:
                member.leave(self._connection)
                with self._host.lock:
                    self.members = tuple(one for one in self.members if one is not member)
                member.has_left.set()
            elif member.is_due(now):
                member.do_round(self._connection)
        if members is self.members:
            self._host.woken.wait(max(0.0, min(self._next_poll_at, *[one.due_at for one in members]) - time.monotonic()))

    def _poll_consumers(self, members: Sequence[Maintenance]) -> None:
        began = time.monotonic()
        try:
            if (missed := self._heartbeat.error) is not None:
                raise missed.with_traceback(None)
            self._read_news(members)
            self._write_reports(members)
        except Exception as error:
            self._connection.rollback()
            misfit = schema.misfit(self._store, error, self._host.connect_briefly)
            for member in members:
                member.note_poll_failed(error, misfit)
            self._next_poll_at = time.monotonic() + poll_interval_s(self._host.shortest_lease_s, failed=True)
        else:
            pause_s = poll_interval_s(self._host.shortest_lease_s, failed=False)
            self._next_poll_at = max(began + pause_s, time.monotonic() + pause_s / 2)

    def _read_news(self, members: Sequence[Maintenance]) -> None:
        look = run(self._store.hosts.look({one.number for one in members}), self._connection)
        self._host.clock.note_answer()
        if look.now_s is not None:
            self._host.clock.set(look.now_s)
        for member in members:
            if member.apply_poll_result(look.news.get(member.number)):
                self._busy_until = time.monotonic() + _BUSY_S
        if look.redrive_due and not (self._redrive_thread and self._redrive_thread.is_alive()):
            execute = partial(execute_redrive_jobs, self._store.admin, self._host.connect, self._ended)
            thread = threading.Thread(target=execute, name="bothends-redrive", daemon=True, **empty_context())
            thread.start()
            self._redrive_thread = thread

    def _write_reports(self, members: Sequence[Maintenance]) -> None:
        """Writes the reports of all consumers together. Each consumer's own round writes what these statements leave out."""
        hosts = self._store.hosts
        now = time.monotonic()
        if any(one.owes_report for one in members):
            stored = run(hosts.report([report for one in members if (report := one.pending_report())]), self._connection)
            for member in members:
                if member.number in stored:
                    member.mark_reported()
        if any(now >= one.counts_due_at for one in members):
            counts = {one: taken for one in members if (taken := one.take_counts(now))}
            stored = run(hosts.add_counts(list(counts.values()), int(self._host.clock.now_s() // 3600)), self._connection)
            for member in counts:
                if member.number in stored:
                    member.owed_counts = None
        if now >= self._compare_applications_at:
            known = [one for one in members if one.applications and not one.is_leaving]
            names = {one.number: one.application for one in known}
            found = run(hosts.works_for(names, process_name()), self._connection) if known else {}
            for member in known:
                member.compare_applications(found.get(member.number, []))
            self._compare_applications_at = now + _APPLICATIONS_S
