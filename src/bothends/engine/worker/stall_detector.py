"""Detects a *stall*, in which a worker is alive but makes no progress, and its other problems. Stores them for ``health`` while
they last."""

import math
import time
import uuid

from bothends.base.codecs.requests import deadline_after_s
from bothends.base.config.urls import mask
from bothends.brokers.contract import DatabaseId, QueueState
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.errors import StoreUnavailable
from bothends.message import Record
from bothends.stores import Store, fetched_ages, troubles, warnings
from bothends.stores.consumers import STALLED_S, clear_starts, seen
from bothends.stores.faults import DatabaseErrorKind, fault_of, is_refusal
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs, outages

_OUTAGE_S = 15.0
"""Seconds for which a server must be unusable for this worker before that is stored as a problem."""
_RENEW_S = 10.0
_STEADY_S = 5.0
"""Seconds for which a new worker must make progress before the recorded stop of an earlier worker is cleared. A worker that
stops again at its first record does not get that far."""
_MOVED_S = 86_400.0
"""Seconds for which the warning about a changed database address is shown."""
_log = logs.get("worker")


def note_start(store: Store, consumer: int, name: str, database: DatabaseId, *, succeeds: bool = False) -> Steps[None]:
    """Records a worker's start, because a worker that is killed again and again never lives long enough to report a problem.
    With ``succeeds``, the worker replaces a process that made way for it, which does not count as a restart.

    Also warns if the last start found the same database at another address: a snapshot of a server cannot be distinguished from
    a failover.
    """
    if not succeeds:
        yield from store.inbox.saw(consumer, "start", [uuid.uuid4().hex])
    id_prefix = f"{database.id} "
    before = next(iter((yield from seen(store.admin, "address", consumer))), "")
    if before.startswith(id_prefix) and before != id_prefix + database.name:
        warning = HealthProblem(
            "group_used_from_another_address",
            f"its database was at {before.removeprefix(id_prefix)}, and is now at {database.name}",
            "if one database server is a snapshot of the other, run `bothends consumers detach` on the copy",
        )
        yield from warnings.note(store.admin, name, warning, _MOVED_S)
    yield from store.inbox.saw(consumer, "address", [id_prefix + database.name])


class StallDetector:
    """Detects that a worker makes no progress or cannot use a server, and stores that problem for ``health``. Only the
    maintenance thread may use this, except where a method says otherwise."""

    def __init__(self, shared: WorkerSharedState) -> None:
        self._shared = shared
        self._texts = shared.config.store.admin
        self._reporter = uuid.uuid4().hex
        self.outage_reporter = f"{shared.group} maintenance"
        """The name under which the maintenance thread reports outages."""
        self._progress_at = time.monotonic()
        self._first_progress_at = math.inf
        self._stored_trouble: HealthProblem | None = None
        self._renew_at = 0.0
        self._stops_cleared = self._has_worker_failed = False
        self.reads_queues = False
        """Whether the worker reads from queues. Set by the poll thread before it reports any progress."""
        self._old_backlog_trouble: HealthProblem | None = None
        """The problem to report while a queue's backlog is too old. Set and cleared by the poll thread."""
        self._fetched_age: fetched_ages.MessageAge | None = None
        """The age of the message that was fetched last from a queue, if it was old. Set and cleared by the poll thread."""
        self._age_stored_at: float | None = None
        self._duty_failure: tuple[float, float, Exception] | None = None
        """The times of the first and the latest failure of the maintenance duties, and the latest error."""

    def note_progress(self) -> None:
        """Notes that messages were finished, or that there was nothing to do. The poll thread may call it too."""
        self._progress_at = time.monotonic()
        self._first_progress_at = min(self._first_progress_at, self._progress_at)

    def note_queue_message_age(self, record: Record, queue: QueueState) -> None:
        """Notes the age of a fetched message, and checks it against its queue's retention. Most brokers report the age of the
        oldest message only to their monitoring service. The poll thread calls this."""
        age_s = time.time() - record.timestamp_ms / 1000 if record.timestamp_ms > 0 else None
        self._old_backlog_trouble = troubles.backlog_old(queue.name, age_s, queue.keep_s)
        if age_s is None or age_s <= fetched_ages.OLD_S:
            self._fetched_age = None
        else:
            deadline_s = deadline_after_s(record.headers, record.timestamp_ms / 1000)
            self._fetched_age = fetched_ages.MessageAge(record.origin.topic, age_s, deadline_s)

    def note_idle(self) -> None:
        """Notes that there was nothing to do. The poll thread calls it."""
        self._old_backlog_trouble = self._fetched_age = None
        self.note_progress()

    def reset_stall_clock(self) -> None:
        """Restarts the measurement of the time without progress, because the worker had no reason or no means to finish
        anything until now. The poll thread may call it too."""
        self._progress_at = time.monotonic()

    def note_worker_failed(self) -> None:
        """Notes that the worker stops with an error. The poll thread calls it."""
        self._has_worker_failed = True

    def note_duty_failed(self, error: Exception) -> float:
        """Records a failure of this consumer's own maintenance duties, while the poll of all consumers still succeeds. Returns
        for how many seconds the duties have been failing."""
        now = time.monotonic()
        self._duty_failure = now if self._duty_failure is None else self._duty_failure[0], now, error
        return now - self._duty_failure[0]

    def note_duties_done(self) -> None:
        self._duty_failure = None

    def has_report(self) -> bool:
        """Returns whether ``store_current_trouble`` may have something to write."""
        owes_writes = self._stored_trouble is not None or not self._stops_cleared
        has_age = self._fetched_age is not None or self._age_stored_at is not None
        return owes_writes or has_age or self._find_current_trouble() is not None

    def store_current_trouble(self) -> Steps[None]:
        now = time.monotonic()
        trouble = self._find_current_trouble()
        if trouble is None:
            yield from self._clear_troubles(stops=self._progress_at - self._first_progress_at >= _STEADY_S)
        elif self._stored_trouble is None or now >= self._renew_at:
            # Remember it before writing. A write that gets no answer may have succeeded, and must be cleared later.
            self._stored_trouble = trouble
            yield from troubles.note(self._texts, self._shared.group, self._reporter, trouble)
            self._renew_at = now + _RENEW_S
        yield from self._store_fetched_age(now)

    def clear_at_stop(self) -> Steps[None]:
        yield from self._clear_troubles(stops=self._first_progress_at < math.inf)

    def _store_fetched_age(self, now: float) -> Steps[None]:
        if (age := self._fetched_age) is None:
            if self._age_stored_at is not None:
                yield from fetched_ages.clear(self._texts, self._shared.config.number)
                self._age_stored_at = None
        elif self._age_stored_at is None or now >= self._age_stored_at + _RENEW_S:
            self._age_stored_at = now
            yield from fetched_ages.write(self._texts, self._shared.config.number, age)

    def _clear_troubles(self, *, stops: bool) -> Steps[None]:
        if self._stored_trouble is not None:
            yield from troubles.clear(self._texts, self._shared.group, self._reporter)
            self._stored_trouble = None
        if stops and not (self._stops_cleared or self._has_worker_failed):
            yield from troubles.clear_stops(self._texts, self._shared.group)
            # With a log, the age of the next record shows whether a consumer is idle or stuck. A queue has no such sign.
            if self.reads_queues:
                yield from clear_starts(self._texts, self._shared.config.number)
            self._stops_cleared = True

    def _find_current_trouble(self) -> HealthProblem | None:
        config = self._shared.config
        outage = outages.lasting({self._shared.group, config.group}, _OUTAGE_S) or self._find_lasting_failure()
        if outage is not None:
            url, error = outage
            return HealthProblem(
                "worker_cut_off",
                f"a worker cannot use {mask(url)}: {troubles.safe_error_text(error)}",
                "see `refused` or `outage_lasts` in its log, and check the URL, the permissions and the network of that "
                "process",
            )
        still_s = time.monotonic() - self._progress_at
        if still_s <= STALLED_S + config.consumer.timeout_s:
            return self._old_backlog_trouble
        return HealthProblem(
            "stalled",
            f"a worker is alive, but for {still_s:.0f} s it has neither finished a message nor been idle",
            "check in the database whether it is waiting for a lock, in its log whether it can reach the broker, and in "
            "`bothends status` whether a crash suspect runs exclusively",
        )

    def _find_lasting_failure(self) -> tuple[str, object] | None:
        """Returns the URL and error of a lasting failure, or None. It is a failure of a maintenance duty, without which neither
        retries nor jobs run, or of the thread that renews the group membership. A database that was unavailable or locked as a
        whole is left out, because that could be stored only once it is over."""
        outage = outages.lasting({f"{self._shared.config.group} groups"}, _OUTAGE_S)
        if outage is not None and isinstance(outage[1], Exception) and is_refusal(outage[1]):
            return outage
        if self._duty_failure is not None and self._duty_failure[1] - self._duty_failure[0] > _OUTAGE_S:
            return self._shared.config.store.url, self._duty_failure[2]
        outage = outages.lasting({self.outage_reporter}, _OUTAGE_S)
        if outage is None or not isinstance(error := outage[1], Exception) or isinstance(error, StoreUnavailable):
            return None
        return outage if fault_of(error) in (None, DatabaseErrorKind.OTHER) else None
