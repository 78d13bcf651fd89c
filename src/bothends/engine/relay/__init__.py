"""Publishes the events of committed transactions from the outbox to the broker, in order per key."""

from __future__ import annotations

import os
import random
import socket
import threading
import time
from functools import partial

from bothends.base.system.processes import this_process
from bothends.base.system.waiting import while_waiting
from bothends.base.system.wakeup import RelayWakeUpSocket, database_of
from bothends.brokers.contract import Broker
from bothends.core.backoff import Backoff, BrokerCircuitBreaker
from bothends.core.stop_times import STOP_TIMEOUT_S
from bothends.engine.relay.broker_receipts import BrokerReceiptRecorder
from bothends.engine.relay.events import Observe, PublishingPausedNotice, RelayDatabaseUnavailable, RelayLeaseLostNotice
from bothends.engine.relay.hooks import RelayFeatureHooks
from bothends.engine.relay.lease import LeasedRelayLoop, MakeHooks
from bothends.engine.relay.pipeline import RelayFencedOff
from bothends.engine.relay.settings import RelaySettings
from bothends.errors import ConfigError, PublishError, StoreUnavailable
from bothends.stores import Store, restores, schema
from bothends.stores.common.leases import broker_stamp
from bothends.stores.connection import Connection
from bothends.stores.contract import RelaySteps
from bothends.stores.faults import fault_of
from bothends.stores.meta import BROKER, IDENTITY
from bothends.stores.restores import DatabaseRestoreRecord
from bothends.stores.second_broker import mark_for_relay, split_mark
from bothends.stores.steps import SqlExecutor, run
from bothends.stores.transactions import in_transaction
from bothends.stores.troubles import OUTBOX, HealthProblem, ServerErrorHealthReporter, clear_stops, note_stop, safe_error_text
from bothends.telemetry import logs, outages

_log = logs.get("relay")

_FAILURE_BACKOFF = Backoff(0.05, 2.0)


class Relay:
    """Publishes one outbox to one broker. Any number of relays, on any machines, can share an outbox.

    ``observe`` is called in the relay's thread with the records of ``engine/relay/events.py``; it must not block.
    ``hooks`` makes the hooks for each registration; ``wiring.relay_hooks`` gives a relay its features.
    """

    def __init__(
        self,
        store: Store,
        broker: Broker,
        *,
        name: str = "relay",
        settings: RelaySettings | None = None,
        observe: Observe = lambda _: None,
        hooks: MakeHooks = lambda _store, _pipeline: RelayFeatureHooks(),
    ) -> None:
        self._make_hooks = hooks
        self._store = store
        self._broker = broker
        self._name = name
        self._observe = observe
        self._settings = settings or RelaySettings()
        self._receipts = BrokerReceiptRecorder(store, broker)
        self._refusals = ServerErrorHealthReporter(store, OUTBOX, name, "a relay")
        self._cut_off = ServerErrorHealthReporter(store, OUTBOX, name, "a relay")
        """Reports that the broker does not answer while this relay has no registration that could show it."""
        self._previous_id: int | None = None
        """The id of this relay's last registration. None if that registration ended with a clean shutdown."""
        self._has_registered = False
        self.loop_count = 0
        """A counter that keeps growing as long as the relay's thread is not stuck."""

    def _count_iteration(self) -> None:
        self.loop_count += 1

    def run(
        self, stop: threading.Event, ready: threading.Event | None = None, *, stop_timeout_s: float = STOP_TIMEOUT_S
    ) -> None:
        """Publishes until ``stop`` is set, then waits at most ``stop_timeout_s`` seconds for the broker to confirm what
        was sent. Sets ``ready`` when this relay has a lease for the first time.

        Raises ConfigError if the database records another broker for this outbox, or its tables do not fit. Outages of the
        database or the broker don't end the relay: it tries again until they are over.
        """
        wake_up = RelayWakeUpSocket(database_of(self._store.url, self._store.schema), self._settings.runtime_dir)
        try:
            self._publish_until_stopped(stop, stop_timeout_s, wake_up, ready)
        except Exception as error:
            note_stop(self._store, OUTBOX, error)
            raise
        finally:
            wake_up.close()
            self._cut_off.withdraw()

    def _publish_until_stopped(
        self, stop: threading.Event, stop_timeout_s: float, wake_up: RelayWakeUpSocket, ready: threading.Event | None = None
    ) -> None:
        """Registers and publishes until ``stop`` is set. After an outage or a lost lease, backs off and registers again."""
        failures = 0
        while not stop.is_set():
            self._count_iteration()
            began = time.monotonic()
            problem: Exception | None = None
            try:
                self._register_and_publish(stop, stop_timeout_s, wake_up, ready or threading.Event())
                continue
            except RelayFencedOff:
                _log.warning(
                    "relay_fenced",
                    relay=self._previous_id,
                    effect="the relay's lease expired, so other relays took over its lanes; it registers again",
                )
                self._observe(RelayLeaseLostNotice(self._previous_id or 0))
            except Exception as error:
                if not isinstance(error, StoreUnavailable | PublishError) and fault_of(error) is None:
                    raise
                problem = error
            failures = 1 if time.monotonic() - began > 2 * _FAILURE_BACKOFF.cap_s else failures + 1
            if problem is not None:
                self._back_off_after_outage(stop, problem, failures)
            # The lease was lost. Register again at once, but back off if that happens repeatedly.
            elif failures > 1:
                stop.wait(_FAILURE_BACKOFF.after(failures - 1, random.random()))

    def _back_off_after_outage(self, stop: threading.Event, problem: Exception, failures: int) -> None:
        pause_s = _FAILURE_BACKOFF.after(failures, random.random())
        self._refusals.failed(self._broker.url if isinstance(problem, PublishError) else self._store.url, problem)
        if isinstance(problem, PublishError):
            if not problem.lasts:
                what = f"relay {self._name} cannot reach the broker: {safe_error_text(problem)}"
                fix = "check that the broker is running and reachable from that relay's host; the relay retries automatically"
                self._cut_off.report(HealthProblem("relay_trouble", what, fix))
            self._observe(PublishingPausedNotice(problem.reason, failures))
        else:
            self._observe(RelayDatabaseUnavailable(type(problem).__name__, pause_s))
        stop.wait(pause_s)

    def _register_and_publish(
        self, stop: threading.Event, stop_timeout_s: float, wake_up: RelayWakeUpSocket, ready: threading.Event
    ) -> None:
        """Registers, and publishes until ``stop`` is set or the registration is lost."""
        steps = self._store.relay
        connection = self._store.connect(name=f"bothends {self._name}", factory=steps.connection_factory)
        reads_log = self._settings.source != "poll" and self._store.dialect.has_log
        replicate = partial(self._store.replicate, name=f"bothends {self._name} log") if reads_log else None
        lease: LeasedRelayLoop | None = None
        try:
            self._check_tables(connection)
            self._rewind_cursors_if_restored(steps, connection)
            self._check_broker_identity(steps, connection)
            self._cut_off.withdraw()
            run(clear_stops(self._store.admin, OUTBOX), connection)
            executor = steps.executor(connection)
            latest_restores = self._load_restores(steps.executor(connection))
            outage: BrokerCircuitBreaker | None = None
            # After a handover, the relay registers as a standby without asking the broker for its identity again.
            while lease is None or outage is not None:
                relay_id = self._register(steps, executor, source="standby" if reads_log or outage else "poll")
                lease = LeasedRelayLoop(
                    self._store,
                    steps,
                    executor,
                    self._broker,
                    self._settings,
                    self._name,
                    wake_up,
                    self._observe,
                    relay_id,
                    replicate,
                    self._receipts,
                    self._refusals,
                    latest_restores,
                    self._make_hooks,
                    outage,
                )
                self._has_registered = True
                outages.back(self._store.url, self._name)
                with while_waiting(lease.stay_alive):
                    outage = lease.serve(stop, ready, stop_timeout_s, self._count_iteration)
            self._previous_id = None
        except BaseException:
            if lease is not None:
                lease.abandon()
            raise
        finally:
            connection.close()

    def _register(self, steps: RelaySteps, executor: SqlExecutor, *, source: str) -> int:
        """Ends this relay's previous registration, creates a new one and returns its id. The id is remembered at once, so that
        the next registration ends this one whatever fails in between."""
        registering = steps.leases.register(
            name=self._name,
            pid=os.getpid(),
            host=socket.gethostname()[:255],
            lease_s=self._settings.lease_s,
            former=self._previous_id,
            process=this_process(steps.dialect.has_server),
            wants=self._settings.source,
            source=source,
        )
        self._previous_id = run(registering, executor)
        return self._previous_id

    def _check_tables(self, connection: Connection) -> None:
        schema.need(self._store, connection=connection)

    def _rewind_cursors_if_restored(self, steps: RelaySteps, connection: Connection) -> None:
        """Rewinds the outbox cursors if they were stored by another database server: the one before a failover, an upgrade or a
        restore."""
        identity = run(steps.leases.identity(), connection)
        if run(steps.leases.is_current(identity), steps.executor(connection)):
            return
        connection.begin()
        try:
            if run(steps.leases.rewind_all(IDENTITY, identity), connection):
                _log.warning(
                    "database_restored", effect="the relay continues with the events that are unpublished in this database"
                )
            connection.commit()
        finally:
            connection.rollback()

    def _load_restores(self, executor: SqlExecutor) -> list[DatabaseRestoreRecord]:
        """Returns the most recent recorded restores of the database. A restored SQLite file or disk cannot be detected, so it
        is recorded only when the operator sets ``adopt``."""
        if self._settings.adopt and not self._has_registered:
            run(restores.note_if_quiet(self._store.admin), executor)
        return run(restores.recorded(self._store.admin), executor)

    def _check_broker_identity(self, steps: RelaySteps, connection: Connection) -> None:
        """Records the broker of this outbox. Raises ConfigError if another one is on record, unless ``adopt`` is set."""
        second = self._settings.second_broker
        current = broker_stamp(self._broker.url, self._broker.cluster_id()) if self._settings.has_own_broker else ""
        outages.back(self._broker.url, self._name)
        recorded = run(steps.leases.stamp(BROKER, current), steps.executor(connection))
        mark, own_broker = split_mark(recorded)
        if mark and second is None and not self._settings.adopt:
            raise ConfigError(
                f"the outbox in this database has calls for {mark[:-1]}, which this relay cannot publish: start it with an "
                f"application that has the {mark[:-1]} setup, or with --adopt if that setup was removed and no calls are "
                "waiting"
            )
        if not own_broker or (current and not self._is_same_broker(own_broker, current)):
            if own_broker and not self._settings.adopt:
                raise ConfigError(
                    f"the outbox in this database belongs to broker {own_broker}, but this relay publishes to {current}: give "
                    "the right broker URL, or --adopt to move the outbox to this broker"
                )
            own_broker = current
        if second is not None and recorded != f"{second.name}+{own_broker}":
            in_transaction(connection, partial(mark_for_relay, self._store, second.name, own_broker, was_marked=bool(mark)))
        elif second is None and recorded != own_broker:
            run(steps.leases.restamp(BROKER, own_broker), connection)

    def _is_same_broker(self, recorded: str, current: str) -> bool:
        scheme, _, cluster = recorded.partition(":")
        had_id = getattr(self._broker, "had_cluster_id", None)  # RabbitMQ's nodes each have a name of their own
        return recorded == current or (had_id is not None and current.startswith(f"{scheme}:") and had_id(cluster))
