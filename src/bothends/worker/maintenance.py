"""Does a worker's regular work in the database, on a thread and a connection of its own.

Before each duty it renews the worker's sessions (``heartbeat.py``) and the leases of its keys and effects. It reads the start
markers of dead workers after each assignment, leases keys whose retry is due, and reports counts.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections import Counter
from collections.abc import Mapping
from typing import Any, TypeVar

from bothends.admin.missing import cannot_verify
from bothends.core.capacity import Room
from bothends.core.consuming import SHARED_CONSUMER_REMEDY
from bothends.core.states import Outcome
from bothends.errors import ConfigError
from bothends.handling.transactions.planning import plan
from bothends.stores import schema
from bothends.stores.answered import note_no_inbox
from bothends.stores.common.sessions import Session
from bothends.stores.faults import is_refusal
from bothends.stores.steps import Steps, drive, run
from bothends.telemetry import logs, outages
from bothends.worker.heartbeat import Heartbeat
from bothends.worker.identity import application_of
from bothends.worker.patience import Patience
from bothends.worker.redriving import Redriver
from bothends.worker.shared_state import SharedState
from bothends.worker.troubles import TroubleReport

__all__ = ["Maintenance"]

T = TypeVar("T")

_BUSY_S, _IDLE_S = 0.05, 0.5
_REPORT_S = 1.0
_HOURLY_COUNTS_S = 10.0
"""Seconds between two updates of the hourly counts."""
_COMPARE_S = 10.0
"""Seconds between two looks at the applications whose workers share the consumer."""
_STALL_S = 15.0
"""Seconds for which a thread's work must fail before ``health`` is told, and between two such reports."""
_STALL_TEXT_MAX = 500
_NEWER_S = 300.0
"""Seconds between two tries of events that were too new, if no partitions are assigned meanwhile."""
_MEASURE_SHARE = 20
"""Measuring the parked messages takes at most a twentieth of the time."""
_OUTAGE_S = 0.5
_log = logs.get("worker")


class Maintenance:
    """Runs the maintenance thread. ``room`` limits the parked messages. Fields are its own, unless they say otherwise."""

    def __init__(self, shared: SharedState, room: Room) -> None:
        self._shared, self._config, self._monitor = shared, shared.config, shared.monitor
        self._inbox, self._number = shared.config.store.inbox, shared.config.number
        self._room, self._application = room, application_of(shared.config.consumer)
        self._process = f"{socket.gethostname()}, process {os.getpid()}"
        self._applications: list[str] = []
        self._compare_at = self._stall_at = 0.0
        self.error: ConfigError | None = None
        """Why the worker must stop. This thread writes it, and the poll thread reads it."""
        self.troubles = TroubleReport(shared)
        self._patience = Patience(shared)
        self._reported_at = self._renew_at = self._measure_at = self._newer_at = self._redrive_at = 0.0
        self._unstored: Counter[str] = Counter()
        self._stored_at = 0.0
        self._markers: list[int] = []
        self._abandoned: list[Session] = []
        self._busy = True
        self._full = False
        self._membership: tuple[str, Mapping[str, str]] | None = None
        """The id of the broker's cluster, and its ids of the topics. None until this worker is a member of the group. The poll
        thread writes it."""
        self._noted: Mapping[str, str] = {}
        self._ended = threading.Event()
        """Set by the poll thread. It ends this thread, the clock thread and the redrive thread."""
        self._heartbeat = Heartbeat(shared, self._ended.is_set)
        self._redriver = Redriver(shared.config.store, self._ended)
        self._thread = threading.Thread(target=self._run, name="bothends-maintenance", daemon=True)

    def joined(self, broker: str, topic_ids: Mapping[str, str]) -> None:
        """Notes that this worker is a member of the consumer group. ``topic_ids`` are the broker's ids of the topics that
        it reads."""
        self._membership = broker, topic_ids

    def start(self) -> None:
        if self._config.store.dialect.has_server:  # only a server's silence can be told from a handler's lock on the file
            self._shared.clock.start(self._ended)
        self._thread.start()

    def stop(self, timeout_s: float) -> None:
        """Ends the thread. Must be called after the handler threads have ended, since their leases are renewed until then."""
        self._ended.set()
        self._shared.wake.set()
        self._thread.join(timeout_s)

    def _run(self) -> None:
        while not self._ended.is_set():
            for pool in self._shared.host.pools:
                pool.tick()
            try:
                self._round()
                outages.back(self._config.store.url, self.troubles.user)
                pause_s = _BUSY_S if self._busy else _IDLE_S
            except Exception as error:
                self._heartbeat.close()
                self.troubles.excuse()
                if misfit := schema.misfit(self._config.store, error):
                    self.error = misfit
                else:
                    outages.lost(self._config.store.url, self.troubles.user, error, refused=is_refusal(error))
                pause_s = _OUTAGE_S
            self._shared.wake.wait(min(pause_s, self._config.lease_s / 8))
            self._shared.wake.clear()
        try:
            self._void()
            self._report(force=True)
            if self._applications:
                self._ask(self._inbox.leaves(self._number, self._application, self._process))
            self._ask(self.troubles.end())
        except Exception as error:
            _log.debug("last_round_failed", error=error)
        self._heartbeat.close()
        self._redriver.join(_OUTAGE_S)

    def _ask(self, steps: Steps[T]) -> T:
        return run(steps, self._heartbeat.connection())

    def _round(self) -> None:
        self._end_abandoned()
        self._heartbeat.connection()  # this takes a while, in which partitions may be assigned
        for duty in (
            self._report_trouble,  # first, so that it can tell of a later duty that fails each time
            self._find_suspects,
            self._lapse,
            self._report,
            self._note_topics,
            self._compare_applications,
            self._report_stalls,
            self._lease,
            self._measure,
            self._try_newer,
            self._redrive,
            self._void,
        ):
            self._heartbeat.beat()
            self._renew()
            duty()
        self._shared.clock.answered()

    def _end_abandoned(self) -> None:
        """Ends the sessions of abandoned threads. Their successors do so too, but may get no connection until then: at the
        server's limit, or in a locked database in memory."""
        with self._monitor as in_flight:
            self._abandoned += in_flight.take_abandoned()
        while self._abandoned:
            drive(self._config.store.sessions.end(self._abandoned[-1]), lambda sql: self._heartbeat.connection().execute(sql))
            self._abandoned.pop()

    def _renew(self) -> None:
        """Renews the leases of keys and effects, every quarter of a lease."""
        config = self._config
        if (now := time.monotonic()) < self._renew_at:
            return
        self._renew_at = now + config.lease_s / 4
        with self._monitor as in_flight:
            duties = in_flight.duties()
        if duties.leases:
            self._ask(self._inbox.renew(self._number, duties.leases, lease_s=config.lease_s))
        for effect in duties.effects:
            self._ask(config.store.effects.renew(effect, worker=config.worker, lease_s=config.lease_s))

    def _find_suspects(self) -> None:
        with self._monitor as in_flight:
            assignment = in_flight.unchecked()
        if assignment is not None:
            self._config.suspects.load(self._ask(self._config.open_runs()))
            with self._monitor as in_flight:
                in_flight.checked(assignment)
            self._newer_at = 0.0

    def _lapse(self) -> None:
        """Lets others run beside a slow suspect. Its start marker must say so first, or their crash would be charged to it.
        On SQLite that has to wait while the suspect's transaction holds the file."""
        lapsing = self._shared.isolation.due(self._shared)
        if lapsing is not None and self._ask(self._inbox.mark_lapses(lapsing.lapse.run, lapsing.lapse.lapses, alone=False)):
            self._shared.isolation.lapse(lapsing)

    def _void(self) -> None:
        with self._monitor as in_flight:
            self._markers += in_flight.take_markers()
        if self._markers:
            self._ask(self._inbox.void(self._config.worker, self._markers))
            self._markers = []

    def _redrive(self) -> None:
        if time.monotonic() >= self._redrive_at:
            self._redrive_at = time.monotonic() + _REPORT_S
            self._redriver.look(self._heartbeat.connection())

    def _report_stalls(self) -> None:
        """Records errors that make neither a retry nor a dead letter, and so would show nowhere in the database."""
        with self._monitor as in_flight:
            now, stalls = time.monotonic(), in_flight.duties().stalls
        errors = [error[:_STALL_TEXT_MAX] for began, error in stalls if now - began >= _STALL_S]
        if errors and now >= self._stall_at:
            self._stall_at = now + _STALL_S
            self._ask(self._inbox.saw(self._number, "stall", errors))

    def _report_trouble(self) -> None:
        self._ask(self.troubles.report())

    def _try_newer(self) -> None:
        """Makes keys due that wait for a newer worker. In a rolling release, an old worker may park an event after the last
        new one has started."""
        if time.monotonic() >= self._newer_at:
            self._ask(self._inbox.wake_schema(self._number))
            self._newer_at = time.monotonic() + _NEWER_S

    def _note_topics(self) -> None:
        broker, topic_ids = self._membership or ("", self._noted)
        if topic_ids == self._noted:
            return
        connection = self._heartbeat.connection()
        connection.begin()
        anew = run(self._inbox.reads(self._number, broker, topic_ids), connection)
        connection.commit()
        self._noted = topic_ids
        for topic in anew:
            _log.error(
                "topic_made_anew",
                consumer=self._shared.group,
                topic=topic,
                effect="unhandled events of the old topic are lost; the new topic is read from its start",
            )

    def _compare_applications(self) -> None:
        """Warns if another application has workers of this consumer: a copied service that kept its name takes events away."""
        now = time.monotonic()
        if self._membership is None or now < self._compare_at:
            return
        found = self._ask(self._inbox.works_for(self._number, self._application, self._process))
        if self._application in found:  # else SQLite's file was being written: it is tried again in the next round
            self._compare_at = now + _COMPARE_S
        if len(found) > 1 and found != self._applications:
            _log.warning(
                "consumer_shared",
                consumer=self._shared.group,
                applications=found,
                effect="each event reaches only one of them",
                do=SHARED_CONSUMER_REMEDY,
            )
        self._applications = found

    def _report(self, *, force: bool = False) -> None:
        if not force and time.monotonic() - self._reported_at < _REPORT_S:
            return
        with self._monitor as in_flight:
            counts = in_flight.counts.take()
        if counts:
            self.troubles.moved()
        try:
            said = self._ask(self._inbox.consumed(self._number, counts["processed"], joined=self._membership is not None))
        except BaseException:
            with self._monitor as in_flight:
                in_flight.counts.add(counts)
            raise
        self._reported_at = time.monotonic()
        self._unstored += counts
        if self._unstored and (force or self._reported_at - self._stored_at >= _HOURLY_COUNTS_S):
            self._store_counts()
        self._shared.clock.set(said.now_s)
        with self._monitor as in_flight:
            in_flight.pause("operator", said.paused)

    def _store_counts(self) -> None:
        with self._monitor as in_flight:
            seen = in_flight.counts.types()
        for kind, types in seen:
            self._ask(self._inbox.saw(self._number, kind, types))
            with self._monitor as in_flight:
                in_flight.counts.types_written(kind, types)
        if cannot_verify(self._config.consumer):
            self._ask(note_no_inbox(self._config.store.admin, self._number, self._config.consumer.topics))
        counts, self._unstored, self._stored_at = self._unstored, Counter(), self._reported_at
        handled = sum(counts[outcome.value] for outcome in (Outcome.PROCESSED, Outcome.PARKED, Outcome.DEAD))
        self._ask(
            self._inbox.add_hourly_counts(
                self._number,
                int(self._shared.clock.now_s() // 3600),
                handled=handled,
                copies=counts["copies"],
                redelivered=counts["redelivered"],
            )
        )

    def _lease(self) -> None:
        """Plans a job's next run, and leases keys whose retry is due."""
        config = self._config
        self._ask(self._patience.extend())
        with self._monitor as in_flight:
            room, self._busy = in_flight.room_for_keys(), bool(in_flight.duties().leases)
        if room <= 0:
            return
        if config.consumer.schedule is not None:
            plan(config, self._heartbeat.connection())
        due = self._ask(self._inbox.lease_due(self._number, config.worker, lease_s=config.lease_s, most=room))
        self._busy = self._busy or bool(due)
        with self._monitor as in_flight:
            for lease in due:
                in_flight.take_in_key(lease)

    def _measure(self) -> None:
        """Pauses the consumer while its parked messages reach the limit. They are still retried, which makes room again."""
        began = time.monotonic()
        if began < self._measure_at:
            return
        parked = self._ask(self._inbox.measure(self._number, self._room.messages))
        full = self._room.is_full(parked.messages, parked.bytes, was_full=parked.full)
        if full != parked.full:
            self._ask(self._inbox.set_full(self._number, full))
        if full != self._full:
            self._full = full
            with self._monitor as in_flight:
                in_flight.pause("full", full)
            told: dict[str, Any] = {"consumer": self._shared.group, "parked": parked.messages, "parked_bytes": parked.bytes}
            if full:
                _log.warning("too_much_parked", **told, effect="its partitions are paused until there is room")
            else:
                _log.info("room_for_parked", **told)
        ended = time.monotonic()
        self._measure_at = ended + max(_REPORT_S, _MEASURE_SHARE * (ended - began))
