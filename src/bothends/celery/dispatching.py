"""Sends the due calls of the table of calls to Celery's broker, on a thread of each relay. Each call is retried by itself."""

import random
import threading
import time
from collections import defaultdict, deque
from collections.abc import Sequence
from functools import partial
from typing import Any

from bothends.celery import failures
from bothends.celery.calls import REVOKED_HEADERS, decode_call, publish_arguments
from bothends.celery.database import CeleryDatabase, is_database_error
from bothends.celery.losses import LossCheck
from bothends.celery.publishing import KombuChannel, Outcomes, Publishes, Rejection
from bothends.celery.routes import skip_native_delay
from bothends.core.backoff import Backoff, BrokerCircuitBreaker
from bothends.core.error_texts import describe_error
from bothends.stores.celery_calls import rows, sending
from bothends.stores.celery_calls.rows import CallRow
from bothends.stores.celery_calls.sending import NewCall
from bothends.stores.steps import Steps
from bothends.telemetry import logs

BATCH_MAX = 200
"""On Redis, kombu needs a round trip for each message."""
_SEND_LEASE_S = 10.0
"""Seconds after which another relay sends a call that this one has leased. Workers drop the second message."""
_POLL_S = 1.0
"""How often the table is read for redrives, and for calls that other relays have added."""
_HELD_PAUSE_S = 0.1
_HANDED_MAX = 4
_HOLD_MAX = 2_000
_REFUSALS_MAX = 6
_RETRIES = Backoff(0.5, 30.0)
_WARN_EVERY_S = 60.0
_log = logs.get("celery")


class CallDispatcher:
    """Sends the calls of one Celery application. The relay's thread calls ``add``, and another thread calls ``run``."""

    def __init__(self, app: Any, database: CeleryDatabase) -> None:
        self._app = app
        self._database = database
        self._channel: KombuChannel | None = None
        self._outage = BrokerCircuitBreaker()
        self._handed: deque[list[CallRow]] = deque()
        """Batches that ``add`` has leased, so that a new call is sent without another query."""
        self._wake = threading.Event()
        self._is_running = False
        self._has_backlog = False
        """True while due calls wait in the table, which new calls must not overtake."""
        self._read_at = 0.0
        self._warn_at: dict[str, float] = {}

    def add(self, calls: Sequence[NewCall]) -> None:
        """Stores calls from the outbox. Raises the database's errors."""
        if not calls:
            return
        direct = [call.row for call in calls if call.eta_s is None]
        is_free = self._is_running and not (self._outage.open or self._has_backlog) and len(self._handed) < _HANDED_MAX
        add = partial(sending.add, self._database.store, calls, _SEND_LEASE_S if is_free else 0.0)
        added = self._database.transact(add, is_one_statement=len(direct) == len(calls))
        if is_free and (batch := [row for row in direct if row.id in added]):
            self._handed.append(batch)
        if not is_free or len(direct) < len(calls):
            self._has_backlog, self._read_at = not is_free, 0.0
        self._wake.set()

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        """Sends calls and checks for lost ones until ``stop`` is set. Outages of the database or the broker do not end it."""
        check = LossCheck(self._app, self._database, self._queue_length)
        self._is_running = True
        ready.set()
        try:
            while not stop.is_set() or self._handed:
                self._wake.clear()
                try:
                    self._work(check)
                except Exception as error:
                    if not is_database_error(error):
                        raise
                    check.restart()
                    self._read_at = time.monotonic() + _POLL_S
                    if self._is_new_warning("database"):
                        _log.warning("calls_not_sent", error=error, effect="they wait in the database, and are tried again")
                    stop.wait(_POLL_S)
                if not self._handed:
                    self._wake.wait(min(self._read_at - time.monotonic(), _POLL_S / 4))
        finally:
            self._is_running = False
            self._disconnect()
            self._database.close()

    def _work(self, check: LossCheck) -> None:
        if self._handed:
            self._send(self._handed.popleft())
        if time.monotonic() >= self._read_at and not (self._handed and self._has_backlog):
            self._read_at = time.monotonic() + _POLL_S
            wait_s = self._send_due()
            self._has_backlog = wait_s is None
            self._read_at = min(self._read_at, time.monotonic() + (wait_s or 0.0))
        if check.run_due_part():
            self._wake.set()

    def _send_due(self) -> float | None:
        """Sends one batch each of the waiting and the held calls. Returns the seconds until more may be due, or None if waiting
        calls are due already."""
        database = self._database
        due_s = database.transact(partial(sending.next_due_s, database.store), is_read_only=True)
        states = [state for state, left_s in due_s.items() if left_s <= 0]
        if not states:
            return min(due_s.values(), default=_POLL_S)
        if not self._connect():  # a relay that is cut off leases nothing, so the others send the calls
            held = "waiting" in states and database.transact(
                partial(sending.hold_due, database.store, self._outage.reason, _HOLD_MAX), is_one_statement=True
            )
            return None if held == _HOLD_MAX else _POLL_S
        wait_s: float | None = _HELD_PAUSE_S
        for state in states:
            batch = database.transact(
                partial(sending.lease, database.store, state, BATCH_MAX, _SEND_LEASE_S), is_one_statement=True
            )
            if self._send(batch) and state == "held":
                wait_s = wait_s and 0.0
            elif batch and state == "waiting":
                wait_s = None
        return wait_s

    def _send(self, batch: Sequence[CallRow]) -> bool:
        """Publishes leased calls and stores the outcomes. Returns whether the broker has accepted any."""
        outcomes = self._publish({call.id: _publishes_of(call) for call in batch})
        database = self._database
        if sent := [id for id, rejection in outcomes.items() if rejection is None]:
            database.transact(partial(sending.mark_sent, database.store, sent), is_one_statement=True)
        is_refused = any(rejection and rejection.is_refusal for rejection in outcomes.values())
        if is_refused or (self._channel is not None and self._channel.has_met_error):
            self._disconnect()  # the next connection declares its queues again
        if rejected := [call for call in batch if outcomes.get(call.id, call) is not None]:
            database.transact(partial(self._store_rejections, rejected, outcomes))
        return bool(sent)

    def _publish(self, calls: dict[str, Publishes]) -> Outcomes:
        """Returns the outcomes that are known. Calls without one have met an outage."""
        outcomes: Outcomes = {}
        while len(outcomes) < len(calls):
            is_new = self._channel is None
            if not self._connect():
                break
            try:
                assert self._channel is not None
                self._channel.publish(calls, outcomes)
            except Exception as error:  # each kombu transport has errors of its own
                self._disconnect()
                if is_new:  # an old connection may only have been closed while it was idle
                    # One call may be the cause. So the first waits for its retry, and the others are due again at once.
                    for id in [id for id in calls if id not in outcomes][:1]:
                        outcomes[id] = Rejection(describe_error(error), False)
                    break
        return outcomes

    def _store_rejections(self, calls: Sequence[CallRow], outcomes: Outcomes) -> Steps[None]:
        store = self._database.store
        alike: dict[tuple[Rejection, float], list[str]] = defaultdict(list)
        for call in calls:
            if (rejection := outcomes.get(call.id)) is None:
                text = self._outage.reason or "the connection to Celery's broker was lost"
                alike[Rejection(text, False), 0.0].append(call.id)
            elif not rejection.is_refusal or call.refusals + 1 < _REFUSALS_MAX:
                text = f"Celery's broker did not accept the call: {rejection.text}"
                alike[rejection._replace(text=text), _RETRIES.after(call.attempts + 1)].append(call.id)
            elif (row := (yield from rows.lock(store, call.id))) is not None and row.state in ("waiting", "held"):
                error = failures.CallRefused(rejection.text + rejection.detail)
                yield from failures.store_unfinished(self._app, self._database, row, error)
        for (rejection, pause_s), ids in alike.items():
            yield from sending.hold(store, ids, rejection.text, pause_s, is_refusal=rejection.is_refusal)

    def _connect(self) -> bool:
        """Returns whether there is a connection to the broker. During an outage, it tries only now and then."""
        if self._channel is None and time.monotonic() >= self._outage.probe_at:
            try:
                self._channel, self._outage = KombuChannel(self._app), BrokerCircuitBreaker()
            except Exception as error:  # each kombu transport has errors of its own
                reason = f"Celery's broker cannot be reached: {describe_error(error)}"
                self._outage.fail(time.monotonic(), random.random(), reason)
                if self._is_new_warning("broker"):
                    _log.warning("calls_not_sent", error=error, effect="they wait in the database, and are tried again")
        return self._channel is not None

    def _queue_length(self, queue: str) -> int | None:
        try:
            return self._channel.queue_length(queue) if self._connect() and self._channel else None
        except Exception as error:  # each kombu transport has errors of its own
            _log.debug("queue_not_read", queue=queue, error=error)
            self._disconnect()
            return None

    def _disconnect(self) -> None:
        channel, self._channel = self._channel, None
        try:
            if channel is not None:
                channel.close()
        except Exception as error:
            _log.debug("connection_not_closed", error=error)

    def _is_new_warning(self, cause: str) -> bool:
        if is_new := time.monotonic() >= self._warn_at.get(cause, 0.0):
            self._warn_at[cause] = time.monotonic() + _WARN_EVERY_S
        return is_new


def _publishes_of(call: CallRow) -> Publishes:
    publishes = publish_arguments(decode_call(call.message or b""))
    skip_native_delay(publishes[0])
    if call.revoked:
        publishes[0]["headers"] |= REVOKED_HEADERS
    return publishes
