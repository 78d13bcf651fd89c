"""Lists the regular duties of one consumer in the database. The chores thread (``maintenance_thread.py``) does them.

They read the start markers of dead workers after each assignment, lease keys whose retry is due, and report counts. While the
consumer is idle, none of them may send a statement: what must be asked regularly is asked for all consumers, by ``Chores``.
"""

from __future__ import annotations

import math
import os
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar

from bothends.core.capacity import Room
from bothends.core.consuming import SHARED_CONSUMER_REMEDY
from bothends.core.states import Outcome
from bothends.errors import ConfigError
from bothends.handling.transactions.job_runs import plan
from bothends.service.verifiable import cannot_verify
from bothends.stores import schema
from bothends.stores.answered import note_no_inbox
from bothends.stores.common.hosts import News, Report
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.stores.consumers import one_of_each_name
from bothends.stores.faults import StoreFault, fault_of, is_refusal
from bothends.stores.steps import Result, Sql, Steps, drive, run
from bothends.telemetry import logs, outages
from bothends.worker.application_identity import application_of
from bothends.worker.claims import Claims
from bothends.worker.connection_waits import ConnectionWaits
from bothends.worker.gap_patience import Patience
from bothends.worker.shared_state import SharedState
from bothends.worker.stall_detector import TroubleReport

__all__ = ["Maintenance", "pause_until_look_s", "process_name"]

T = TypeVar("T")

_BUSY_S, _IDLE_S = 0.05, 0.5
"""Seconds between two rounds: while keys are leased, and otherwise."""
_REPORT_S = 1.0
_HOURLY_COUNTS_S = 10.0
"""Seconds between two updates of the hourly counts."""
_STALL_S = 15.0
"""Seconds for which a thread's work must fail before ``health`` is told, and between two such reports."""
_STALL_TEXT_MAX = 500
_NEWER_S = 300.0
"""Seconds between two tries of events that were too new, if no partitions are assigned meanwhile."""
_MEASURE_SHARE = 20
"""Measuring the parked messages takes at most a twentieth of the time."""
_OUTAGE_S = 0.5
_LOCKED_S, _LOCKED_REST_S = 5.0, 2.0
"""Seconds from which a row that stays locked is logged, and between two tries, each of which delays other consumers."""
_log = logs.get("worker")


def pause_until_look_s(lease_s: float, *, failed: bool) -> float:
    """Returns the seconds between two looks at all consumers."""
    return min(_OUTAGE_S, lease_s / 8) if failed else min(max(_REPORT_S, _BUSY_S), lease_s / 4)


def process_name() -> str:
    """Returns the name under which ``status`` lists this worker."""
    return f"{socket.gethostname()}, process {os.getpid()}"


class Maintenance:
    """``room`` limits the parked messages. Only the chores thread uses methods and fields, unless they say otherwise."""

    def __init__(self, shared: SharedState, room: Room) -> None:
        self.shared = self._shared = shared
        self._config = shared.config
        self._monitor = shared.monitor
        self._inbox = shared.config.store.inbox
        self.number = shared.config.number
        self._room, self.application = room, application_of(shared.config.consumer)
        self._connection: Connection  # set in ``round``
        self.error: Exception | None = None
        """Why the worker must stop. The poll thread reads it."""
        self.leaves = False
        """Set by the poll thread, which then waits for ``left``."""
        self.left = threading.Event()
        self.has_ended = False
        self.due_at = 0.0
        self.troubles = TroubleReport(shared)
        self._patience, self._waits = Patience(shared), ConnectionWaits(shared)
        self._claims = Claims(shared)
        self._news: News | None = None
        """None before the first look."""
        self._is_cut_off = False
        self._rest_until = self._lease_at = self._stall_at = self._measure_at = self._newer_at = self._stored_at = 0.0
        self.applications: list[str] = []
        self._owes_application = True
        self.owes_report = False
        self._processed = 0
        """Not yet reported."""
        self._unstored: Counter[str] = Counter()
        self._markers: list[int] = []
        self._abandoned: list[Session] = []
        self._busy = self._unmeasured = True
        self._full = False
        self._membership: tuple[str, Mapping[str, str]] | None = None
        """The id of the broker's cluster, and its ids of the topics. None until this worker is a member of the group. The poll
        thread writes it."""
        self._noted: Mapping[str, str] = {}

    def joined(self, broker: str, topic_ids: Mapping[str, str]) -> None:
        """Notes that this worker is a member of the consumer group. ``topic_ids`` are the broker's ids of the topics that
        it reads. The poll thread calls it."""
        self._membership = broker, topic_ids

    # What the looks at all consumers bring

    def hear(self, news: News | None) -> bool:
        """Returns whether messages were handled since the last look. Without ``news`` the consumer's row is gone, and its own
        report fails."""
        now = time.monotonic()
        moved = self._take_counts()
        self._is_cut_off = False
        self.due_at = now
        if news is None:
            self.owes_report = True
            return moved
        unseen = self._membership is not None and abs(news.unseen_s) > self._config.store.hosts.seen_every_s
        self._news, self.owes_report = news, unseen or self._processed > 0
        self._lease_at = math.inf if news.due_s is None else now + news.due_s
        with self._monitor as in_flight:
            in_flight.pause("operator", news.paused)
        return moved

    def cut_off(self, error: Exception, misfit: ConfigError | None) -> None:
        """Notes that the look has failed. Until one succeeds, the rounds only try to tell so."""
        self._is_cut_off = True
        self.due_at = time.monotonic()
        self._tell(error, misfit)

    def report(self) -> Report | None:
        """Returns a report that is owed, or will be soon: so those of idle consumers come to be written together."""
        joined = self._membership is not None
        half_s = self._config.store.hosts.seen_every_s / 2
        is_soon = joined and self._news is not None and self._news.unseen_s > half_s
        return Report(self.number, self._processed, joined) if self.owes_report or is_soon else None

    def reported(self) -> None:
        self._processed = 0
        self.owes_report = False

    def compare_applications(self, found: list[str]) -> None:
        """Warns if another application has workers of this consumer: a copied service that kept its name takes events away."""
        self._owes_application = self.application not in found
        if self._owes_application:
            return
        if self._config.consumer.fed_by_service:
            found = one_of_each_name(found)
        if len(found) > 1 and found != self.applications:
            _log.warning(
                "consumer_shared",
                consumer=self._shared.group,
                applications=found,
                effect="each event reaches only one of them",
                do=SHARED_CONSUMER_REMEDY,
            )
        self.applications = found

    # Rounds

    def is_due(self, now: float) -> bool:
        return self.leaves or now >= self.due_at or (self._shared.wake.is_set() and now >= self._rest_until)

    def round(self, connection: Connection) -> Iterator[bool]:
        """Does one duty with each step."""
        self._connection = connection
        if self.leaves:
            self._end()
            return
        pause_s = min(_IDLE_S, self._config.lease_s / 8)
        if time.monotonic() < self._rest_until:
            self.due_at = self._rest_until
            return
        if self._shared.wake.is_set():
            self._shared.wake.clear()
            self._busy = self._unmeasured = True
        try:
            for duty in self._duties():
                duty()
                yield True
        except Exception as error:
            connection.rollback()
            self._busy = True  # so the next round succeeds only if it can lease
            self.due_at = self._rest_until = time.monotonic() + self._failed(error)
        else:
            now = time.monotonic()
            self.due_at = now + pause_s
            if not self._is_cut_off:
                self.troubles.duties_done()
                outages.back(self._config.store.url, self.troubles.user)
                self.due_at = min(self.due_at, max(now + _BUSY_S, 0.0 if self._busy else self._lease_at))

    def _duties(self) -> Iterator[Callable[[], None]]:
        yield self._end_abandoned
        for duty in (
            self._report_trouble,  # first, so that it can tell of a later duty that fails each time
            self._note_topics,
            self._read_markers,
            self._lapse,
            self._report,
            self._record_application,
            self._report_stalls,
            self._report_waits,
            self._try_newer,
            self._lease,
            self._measure,
            self._void,
        ):
            yield duty
            if self._is_cut_off:
                return

    def _end(self) -> None:
        try:
            self._void()
            self._take_counts()
            self.owes_report = True
            self._report()
            if self.applications:
                self._change(self._inbox.leaves(self.number, self.application, process_name()))
            self._change(self.troubles.end())
            self._give_up_keys()
        except Exception as error:
            self._connection.rollback()
            _log.debug("last_round_failed", error=error)
        self.has_ended = True

    def _give_up_keys(self) -> None:
        """Lets other workers have the retries that no thread has begun, before their leases end."""
        with self._monitor as in_flight:
            running = [work.lease for work in in_flight.unsettled()]
            waiting = [lease for lease in in_flight.duties().leases if lease not in running]
        for lease in waiting:
            self._change(self._inbox.give_up(self.number, lease))

    def _failed(self, error: Exception) -> float:
        """Returns the seconds until the next round."""
        store = self._config.store
        lasts_s = self.troubles.duty_failed(error) if store.dialect.many_writers and not self._is_cut_off else 0.0
        is_locked = store.dialect.many_writers and fault_of(error) is StoreFault.CONTENTION
        if not is_locked or lasts_s >= _LOCKED_S:
            self._tell(error, None if self._is_cut_off else schema.misfit(store, error, self._shared.host.connect_briefly))
        return _LOCKED_REST_S if is_locked and lasts_s else min(_OUTAGE_S, self._config.lease_s / 8)

    def _tell(self, error: Exception, misfit: ConfigError | None) -> None:
        self.troubles.excuse()
        if misfit is not None:
            self.error = misfit
        else:
            outages.lost(self._config.store.url, self.troubles.user, error, refused=is_refusal(error))

    def _ask(self, steps: Steps[T]) -> T:
        """For steps that wait for no locked row."""
        return run(steps, self._connection)

    def _change(self, steps: Steps[T]) -> T:
        """For the others. They run in a transaction, since that gives way to a lock: all consumers wait meanwhile."""
        connection = self._connection

        def execute(statement: Sql) -> Result:
            if self._config.store.dialect.many_writers and not connection.in_transaction():
                connection.begin()
            return connection.execute(statement)

        answer = drive(steps, execute)
        if connection.in_transaction():
            connection.commit()
        return answer

    # Duties

    def _end_abandoned(self) -> None:
        """Ends the sessions of abandoned threads. Their successors do so too, but may get no connection until then: at the
        server's limit, or in a locked database in memory."""
        with self._monitor as in_flight:
            self._abandoned += in_flight.take_abandoned()
        while self._abandoned:
            self._ask(self._config.store.sessions.end(self._abandoned[-1]))
            self._abandoned.pop()

    def _read_markers(self) -> None:
        if self._claims.is_due() and self._ask(self._claims.look()):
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
            self._change(self._inbox.void(self._config.worker, self._markers))
            self._markers = []

    def _report_stalls(self) -> None:
        """Records errors that make neither a retry nor a dead letter, and so would show nowhere in the database."""
        with self._monitor as in_flight:
            now, stalls = time.monotonic(), in_flight.duties().stalls
        errors = [error[:_STALL_TEXT_MAX] for began, error in stalls if now - began >= _STALL_S]
        if errors and now >= self._stall_at:
            self._stall_at = now + _STALL_S
            self._change(self._inbox.saw(self.number, "stall", errors))

    def _report_waits(self) -> None:
        self._change(self._waits.report())
        self._change(self._shared.deadlocks.report(self._config.store.admin, self._shared.group))

    def _report_trouble(self) -> None:
        self._change(self.troubles.report())

    def _try_newer(self) -> None:
        """Makes keys due that wait for a newer worker. In a rolling release, an old worker may park an event after the last
        new one has started."""
        if time.monotonic() >= self._newer_at:
            if not self._newer_at or (self._news is not None and self._news.has_parked):
                self._ask(self._inbox.wake_schema(self.number))
                self._busy = self._unmeasured = True
            self._newer_at = time.monotonic() + _NEWER_S

    def _note_topics(self) -> None:
        broker, topic_ids = self._membership or ("", self._noted)
        if topic_ids == self._noted:
            return
        connection = self._connection
        connection.begin()
        anew = run(self._inbox.reads(self.number, broker, topic_ids), connection)
        connection.commit()
        self._noted = topic_ids
        for topic in anew:
            _log.error(
                "topic_made_anew",
                consumer=self._shared.group,
                topic=topic,
                effect="unhandled events of the old topic are lost; the new topic is read from its start",
            )

    def _record_application(self) -> None:
        if self._membership is not None and self._owes_application:
            self.compare_applications(self._change(self._inbox.works_for(self.number, self.application, process_name())))

    def _take_counts(self) -> bool:
        with self._monitor as in_flight:
            counts = in_flight.counts.take()
        if counts:
            self.troubles.moved()
        self._processed += counts["processed"]
        self._unstored += counts
        return bool(counts)

    def _report(self) -> None:
        if self.owes_report:
            self._change(self._inbox.consumed(self.number, self._processed, joined=self._membership is not None))
            self.reported()
        if self._unstored and (self.leaves or time.monotonic() - self._stored_at >= _HOURLY_COUNTS_S):
            self._store_counts()

    def _store_counts(self) -> None:
        with self._monitor as in_flight:
            seen = in_flight.counts.types()
        for kind, types in seen:
            self._change(self._inbox.saw(self.number, kind, types))
            with self._monitor as in_flight:
                in_flight.counts.types_written(kind, types)
        if cannot_verify(self._config.consumer):
            self._change(note_no_inbox(self._config.store.admin, self.number, self._config.consumer.topics))
        counts, self._unstored, self._stored_at = self._unstored, Counter(), time.monotonic()
        handled = sum(counts[outcome.value] for outcome in (Outcome.PROCESSED, Outcome.PARKED, Outcome.DEAD))
        self._change(
            self._inbox.add_hourly_counts(
                self.number,
                int(self._shared.clock.now_s() // 3600),
                handled=handled,
                copies=counts["copies"],
                redelivered=counts["redelivered"],
            )
        )

    def _lease(self) -> None:
        """Plans a job's next run, and leases keys whose retry is due."""
        config = self._config
        now = time.monotonic()
        was_busy = self._busy
        self._ask(self._patience.extend())
        with self._monitor as in_flight:
            room, self._busy = in_flight.room_for_keys(), bool(in_flight.duties().leases)
        # A version that closes a gap makes a key due without a word to this thread.
        has_gaps = config.consumer.sequenced and self._lease_at < math.inf
        must_plan = self._must_plan()
        if not (was_busy or has_gaps or must_plan or now >= self._lease_at):
            return
        if was_busy or now >= self._lease_at:  # until the next look knows better
            self._lease_at = min(now + _IDLE_S, self._lease_at if self._lease_at > now else math.inf)
        if room <= 0:
            return
        if must_plan:
            plan(config, self._connection)
        due = self._ask(
            self._inbox.lease_due(self.number, config.worker, lease_s=config.lease_s, most=room, claim_s=config.claim_s)
        )
        self._busy = self._busy or bool(due)
        with self._monitor as in_flight:
            for lease in due:
                in_flight.take_in_key(lease)

    def _must_plan(self) -> bool:
        schedule = self._config.consumer.schedule
        news = self._news
        if schedule is None or news is None or not news.planned_s:
            return schedule is not None
        is_held = news.has_parked and news.due_s is None
        return not is_held and schedule.after(news.planned_s) <= self._shared.clock.now_s()

    def _measure(self) -> None:
        """Pauses the consumer while its parked messages reach the limit. They are still retried, which makes room again."""
        began = time.monotonic()
        if began < self._measure_at or not (self._unmeasured or self._full or (self._news is not None and self._news.full)):
            return
        parked = self._ask(self._inbox.measure(self.number, self._room.messages))
        full = self._room.is_full(parked.messages, parked.bytes, was_full=parked.full)
        if full != parked.full:
            self._change(self._inbox.set_full(self.number, full))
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
        self._unmeasured = False
        self._measure_at = ended + max(_REPORT_S, _MEASURE_SHARE * (ended - began))
