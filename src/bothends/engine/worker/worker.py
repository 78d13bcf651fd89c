"""Reads one consumer's messages as a member of its group, and acknowledges those whose transaction was committed.

The thread that polls owns the subscription: the worker's own poll thread, or the host's shared one (``reader.py``). Neither may
wait for a handler or for the database, so that the worker stays in its group whatever those do. (``delivery_limit.py`` is the
exception, for queues that have no group.) A partition is paused while too many of its records are in flight.

    poll ─▶ in flight ─▶ handler thread (one per key at a time) ─▶ transaction ─▶ COMMIT answered ─▶ acknowledge
"""

from __future__ import annotations

import asyncio
import math
import random
import threading
import time
import uuid
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial

from bothends.base.events import queue_of
from bothends.base.registry import ConfluentRegistryClient
from bothends.base.system.processes import this_process
from bothends.base.system.wakeup import RelayNotifier, database_of
from bothends.base.versions import chain
from bothends.brokers.contract import Broker, Partition, StartAt, Subscription, SupportsPerTopicBalancing, queues_for
from bothends.brokers.log.broker import RecordsBroker
from bothends.brokers.time_limit import stopping_when
from bothends.core.capacity import ParkedMessageLimits
from bothends.core.connection_loans import THREADS
from bothends.core.stop_times import STOP_TIMEOUT_S, rollback_s
from bothends.core.thread_context import Suspension
from bothends.engine.handling.running.middleware import check_middleware
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.delivery import read_envelope
from bothends.engine.handling.transactions.hooks import ConsumerPolicy
from bothends.engine.handling.transactions.pause_reader import OperatorPauseReader
from bothends.engine.handling.transactions.writer_schemas import without_schema
from bothends.engine.worker.delivery_limit import park_endangered
from bothends.engine.worker.fetch_limits import SOON_S
from bothends.engine.worker.hooks import WorkerFeatureHooks
from bothends.engine.worker.host import WorkerHost
from bothends.engine.worker.in_flight import InFlightTracker, WorkerPhase
from bothends.engine.worker.in_flight_lock import InFlightTrackerLock
from bothends.engine.worker.joint_start import JointStart, StartingWorker
from bothends.engine.worker.load_reporter import ConsumerGroupBusyNotifier
from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.engine.worker.registration import ConsumerRegistrationResult, check_configuration, claim_group, register
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.slots import HandlerRunScheduler
from bothends.engine.worker.subscription_extras import SubscriptionExtraMethods, extras_of
from bothends.engine.worker.suspect_isolation import PROCESS, CrashSuspectIsolation
from bothends.engine.worker.work import DispatchKey
from bothends.errors import Blame, ConfigError, PositionLost, PublishError, StoreUnavailable
from bothends.message import Record
from bothends.service import Consumer
from bothends.stores import Store, schema
from bothends.stores.faults import fault_of
from bothends.stores.rows import queue_key
from bothends.stores.troubles import ServerErrorHealthReporter, note_stop
from bothends.telemetry import logs, outages

DEFAULT_PARKING_LIMIT = ParkedMessageLimits()
_PARTITION_AWAY = frozenset({"no_leader", "unknown_partition"})
"""Error reasons that are attributed to a topic, but also occur while one node of the broker restarts."""
REVOKE_S = 2.0
"""Seconds for which the worker keeps a revoked partition, so that its running batches can finish and be acknowledged. Slower
batches finish without the partition."""
_IDLE_POLL_S, _BUSY_POLL_S = 0.1, 0.01
_QUIET_SHARE = 0.2
"""A poll cannot be interrupted when a full partition has capacity again. So while a partition is full, a poll lasts only this
share of the time since the last records arrived, within the two limits above."""
_IDLE_SLEEP_S = 1.0
"""The maximum seconds that an idle poll thread sleeps, if its subscription can wake it."""
_START_AGAIN_S = 0.5
_FINISHING_SHARE = 0.1
"""The share of the stop timeout in which messages that were already taken from a queue may still begin."""
_log = logs.get("worker")


class Worker:
    """Consumes the messages of one consumer.

    ``loop`` executes coroutine handlers. ``member`` is this worker's name for brokers with static membership. ``observe``
    receives the notifications of ``engine/worker/events.py``. With ``by_message``, emitted events are written only to
    PostgreSQL's write-ahead log. With ``adopt``, the worker takes over a consumer group that is recorded for another database.
    ``room`` is the limit for parked messages. ``services`` are the names of the application's services, so that a renamed
    service is detected. ``host`` is shared with the process's other workers on this store; without it the worker has its own.
    Workers with the same ``joint_start`` start together, and must have the same store and broker.

    For ``timed`` see ``BatchSizer``, for ``retire_process`` see ``AbandonedThreadWatcher``, and for ``succeeds`` see
    ``note_start``. ``runtime_dir`` has the sockets of the relays that a handler's commit wakes. ``features`` is the module
    ``features/wiring.py``.
    """

    loop_count = 0
    """A counter that keeps growing as long as the worker's poll thread is not stuck."""
    idle_loop_count = 0
    """A counter that grows while this worker is reading and finds nothing to do. The verifier reads it, and
    ``active_registration`` too."""
    active_registration: ConsumerRegistrationResult | None = None
    """The consumer's registration. Set once the worker has joined its group."""
    has_handed_over = False
    """Whether the worker is stopping, and another process may already join the group under its name."""
    needs_poll = False
    """Whether the worker must poll again without waiting."""
    on_wake: Callable[[], None] | None = None
    _has_started = False
    _registration: ConsumerRegistrationResult
    """Set in ``_start_threads``, like the next four attributes."""
    _shared: WorkerSharedState
    _maintenance: ConsumerMaintenance
    _slots: HandlerRunScheduler
    _load_reporter: ConsumerGroupBusyNotifier

    def __init__(
        self,
        consumer: Consumer,
        store: Store,
        broker: Broker,
        *,
        features: WorkerFeatureHooks,
        prefix: str = "",
        member: str | None = None,
        lease_s: float = 4.0,
        loop: asyncio.AbstractEventLoop | None = None,
        resources: object = None,
        observe: Callable[[object], None] | None = None,
        isolation: CrashSuspectIsolation = PROCESS,
        retire_process: Callable[[], bool] | None = None,
        by_message: bool = False,
        adopt: bool = False,
        room: ParkedMessageLimits = DEFAULT_PARKING_LIMIT,
        transaction_s: float = 0.05,
        connections: int | None = None,
        registry_url: str | None = None,
        services: Sequence[str] | None = None,
        timed: Callable[[str, float, bool, str | None], None] | None = None,
        host: WorkerHost | None = None,
        succeeds: bool = False,
        joint_start: JointStart | None = None,
        runtime_dir: str | None = None,
    ) -> None:
        self._is_retiring = False
        self._has_stop_timeout_begun = False
        self.consumer = consumer
        self._features = features
        self._policy = features.policy_of(consumer)
        self.store = store
        self.broker = broker
        self.host = host or WorkerHost(store)
        self.host.register_lease(lease_s)
        self.group = prefix + consumer.name
        self._prefix = prefix
        self._member = member
        self._lease_s = lease_s
        self._retire_process = retire_process
        self.by_message = by_message
        self._start = StartingWorker(store, self.group, joint_start)
        self._relays = RelayNotifier(database_of(store.url, store.schema), runtime_dir)
        self._register = partial(
            register,
            prefix=prefix,
            adopt=adopt,
            services=services,
            connect=self.host.connect,
            succeeds=succeeds,
            features=features,
            start=self._start,
        )
        self._batch_sizer = BatchSizer(transaction_s, timed=timed, timeout_s=consumer.timeout_s)
        self._broker_id = ""
        self._topic_ids: dict[str, str] = {}
        self._registry = _make_registry(consumer, registry_url)
        self._start_at = StartAt()
        self._loop = loop
        self._resources = resources
        self._isolation = isolation
        self._observe = observe or (lambda _: None)
        self._parking_limit = room
        self._connections = connections
        reads_queues = any(queues_for(broker, topic) is not None for topic in consumer.topics)
        self._must_finish_taken_records = reads_queues or self._policy.acknowledges_first
        slot_count = consumer.concurrency or (THREADS if store.dialect.many_writers else 1)
        self._in_flight = _make_in_flight(consumer, self._policy, broker, slot_count, transaction_s, reads_queues)
        self.in_flight_lock = InFlightTrackerLock(self._in_flight, self.host.lock)
        self._has_key_function = consumer.format is not None and consumer.format.key is not None
        self._stop = threading.Event()
        self._subscription: Subscription | None = None
        self._extras = SubscriptionExtraMethods()
        self._fetched_at = 0.0
        self._denied_until: float | None = None
        """The time at which the broker's latest denial of access counts as over. An assignment does not show that, because a
        member that may not read is still given partitions."""

    def run(self, stop: threading.Event, ready: threading.Event, *, stop_timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Consumes until ``stop`` is set. Runs that have begun then have ``stop_timeout_s`` seconds to finish, and are rolled
        back after that (``core/stop_times.py``).

        Raises ConfigError for a configuration that can never work, and PositionLost if the topic no longer has the stored
        position. Any error is stored for ``health`` before it is raised.
        """
        with closing(self.consume(stop, ready, stop_timeout_s=stop_timeout_s)) as suspensions:
            for suspend in suspensions:
                suspend((resumed := threading.Event()).set)
                resumed.wait()

    def consume(self, stop: threading.Event, ready: threading.Event, *, stop_timeout_s: float) -> Generator[Suspension]:
        """Like ``run``, but a generator that yields whenever the worker needs no thread of its own. Any thread may resume
        it."""
        self._stop = stop
        try:
            yield from self._register_and_consume(ready, stop_timeout_s)
        except Exception as error:
            self._start.leave()
            note_stop(self.store, self.group, error, self.host.connect_briefly)
            raise

    def _register_and_consume(self, ready: threading.Event, stop_timeout_s: float) -> Iterator[Suspension]:
        check_configuration(self.consumer, self.broker, self._registry, has_loop=self._loop is not None)
        attempt = partial(self._register, self.consumer, self.store, self.broker, go_on=self._count_loop_and_continue)
        registration = self._retry_until_servers_answer(attempt, self.store.url)
        if registration is None:
            self._start.leave()
            return
        self._start_threads(registration)
        try:
            if not self._policy.reads_broker:  # the maintenance thread plans its runs
                self._maintenance.note_joined("", {})
                self._end_start(ready)
                yield partial(self.host.get_reader(None).add, self, None)
                self._raise_error_of_other_threads()
                return
            self._retry_until_servers_answer(self._subscribe, self.broker.url, self.store.url)
            self._end_start(ready)
            has_slept = False
            while self._count_loop_and_continue():
                with stopping_when(self._is_stopping):
                    self._poll_once(waits=not has_slept)
                subscription = self._extras.shareable
                # Hand the subscription to the shared poll thread, until this worker needs its own thread again. A key function
                # is user code that may block, so such a consumer keeps its own thread.
                if subscription is not None and not self._has_key_function and (poller := subscription.poller()) is not None:
                    yield partial(self.host.get_reader(poller).add, self, subscription)
                    has_slept = True
                else:
                    with stopping_when(self._is_stopping):
                        has_slept = self._extras.rest(_IDLE_SLEEP_S, self._must_wake_up, is_idle=self._in_flight.is_idle())
            stop_timeout_s -= self._finish_taken_queue_messages(stop_timeout_s)
        except Exception:
            self._maintenance.stall_detector.note_worker_failed()
            raise
        finally:
            self._shut_down(stop_timeout_s)

    def count_progress(self) -> int:
        """Returns a number that keeps changing as long as the worker is not stuck. A starting worker takes turns with the
        others, so their progress counts too. Health probes call it."""
        return self.loop_count + (0 if self._has_started else self._start.joint.progress)

    def problem(self) -> str | None:
        """Returns why this worker takes no messages although it runs, or None. Any thread may call it."""
        return self._slots.abandoned_threads.problem if hasattr(self, "_slots") else None

    def has_unfinished_runs(self) -> bool:
        """Returns whether a stop has cut off a handler, or the thread of a timed-out handler is still running."""
        return hasattr(self, "_slots") and self._slots.has_unfinished_runs()

    def retire(self) -> None:
        """Stops the worker like the ``stop`` event, except that ``stop_timeout_s`` begins only when ``begin_stop_timeout`` is
        called. Any thread may call both methods."""
        self._is_retiring = True
        if not self._must_finish_taken_records:
            with self.in_flight_lock as in_flight:
                in_flight.stop()

    def begin_stop_timeout(self) -> None:
        self._has_stop_timeout_begun = True

    def needs_partitions(self) -> bool:
        """Returns whether this worker must stay in its group until its last run has ended. That is so without an inbox, and
        if records are acknowledged before they run."""
        return bool(self.consumer.topics) and (self._policy.acknowledges_first or not self.consumer.inbox)

    def _is_stopping(self) -> bool:
        return self._is_retiring or self._stop.is_set()

    def _count_loop_and_continue(self) -> bool:
        self.loop_count += 1
        return not self._is_stopping()

    # Starting

    def _retry_until_servers_answer[T](self, action: Callable[[], T], *used: str) -> T | None:
        """Calls ``action`` until the database and the broker are available for it, and returns its result. Returns None if the
        worker stops first. On success, records that any outage of the URLs in ``used`` is over."""
        refusals = ServerErrorHealthReporter(self.store, self.group, self.group, "the start of a worker", self.host.connect)
        while self._count_loop_and_continue():
            try:
                result = action()
                refusals.succeeded()
                for url in used:
                    outages.back(url, self.group)
                return result
            except Exception as error:
                self._start.leave()
                broker_away = isinstance(error, PublishError) and (
                    error.blame is Blame.BROKER or error.reason in _PARTITION_AWAY
                )
                if not broker_away and not isinstance(error, StoreUnavailable) and fault_of(error) is None:
                    raise
                # A database error may only mean that the tables are missing or of another release. Waiting would not fix that.
                if misfit := schema.schema_mismatch_error(self.store, error, self.host.connect):
                    raise misfit from error
                self.host.clock.note_error(error)
                refusals.failed(self.broker.url if broker_away else self.store.url, error)
                self._stop.wait(_START_AGAIN_S)
        return None

    def _end_start(self, ready: threading.Event) -> None:
        self._start.leave()
        self._has_started = True
        ready.set()

    def _start_threads(self, registration: ConsumerRegistrationResult) -> None:
        row = registration.row
        inherited = registration.inherited
        clock = self.host.clock
        clock.set(registration.now_s + time.monotonic() - registration.read_at)
        config = self._features.configure_consumer(
            self.consumer if inherited is None else inherited.consumer,
            row.id,
            row.group,
            self.store,
            worker=this_process(self.store.dialect.has_server),
            lease_s=self._lease_s,
            now=clock.now,
            random=random.random,
            is_stopping=lambda: self._in_flight.phase is not WorkerPhase.RUNNING,
        )
        pause_reader = OperatorPauseReader(self.store, row.id, self._apply_operator_pause)
        config = replace(
            config,
            watch=clock.watch_for_silence,
            by_message=self.by_message,
            former_id_name=None if inherited is None else inherited.id_name(row.group),
            prefix=self._prefix,
            batch_sizer=self._batch_sizer,
            registry=self._registry,
            pipeline=self.store.dialect.pipelines,
            on_queues=not self.broker.features.positions,
            recovered=registration.recovered,
            former_types=registration.former_types,
            pause_reader=pause_reader,
            wake_relays=self._relays.notify,
        )
        check_middleware(config)
        self._registration = registration
        self._shared = WorkerSharedState(
            config, self.group, self.in_flight_lock, self._isolation, self._loop, self._resources, self._observe, self.host
        )
        self._slots = HandlerRunScheduler(self._shared, self._retire_process, self.request_poll)
        self._load_reporter = ConsumerGroupBusyNotifier(self._shared)
        planner = self._features.make_planner(config, clock.now_s)
        self._maintenance = ConsumerMaintenance(self._shared, self._parking_limit, planner)
        pause_reader.note(row.paused, time.monotonic())
        self.host.add_worker(self._maintenance)
        self._slots.start(self._connections)

    def _apply_operator_pause(self, paused: bool, read_at_s: float) -> None:
        with self.in_flight_lock as in_flight:
            in_flight.note_operator_pause(paused, read_at_s)

    def _subscribe(self) -> None:
        self._broker_id, self._start_at = claim_group(
            self._registration, self.consumer, self.store, self.broker, self.host.connect, self._start
        )
        self._join_group()
        self.active_registration = self._registration

    def _join_group(self) -> None:
        consumer = self.consumer
        group = self._shared.config.group
        database = self._registration.database
        reads_queues = not self.broker.features.positions or any(map(queue_of, consumer.topics))
        self._maintenance.stall_detector.reads_queues = reads_queues
        if (queues := queues_for(self.broker, consumer.topics[0])) is not None:
            self._subscription = queues.subscribe(
                group,
                consumer.topics,
                ordered=consumer.ordered,
                database=database,
                assigned=self._on_partitions_assigned,
                revoked=self._on_partitions_revoked,
            )
        else:
            subscribe: Callable[..., Subscription] = self.broker.subscribe
            if consumer.reads_bands and isinstance(self.broker, SupportsPerTopicBalancing):
                subscribe = partial(self.broker.subscribe_by_topic, usual=consumer.bands[1])
            self._subscription = subscribe(
                group,
                consumer.topics,
                start=self._start_at,
                member=self._member,
                assigned=self._on_partitions_assigned,
                revoked=self._on_partitions_revoked,
                at_most_once=self._policy.acknowledges_first,
                database=database,
            )
        extras = self._extras = extras_of(self._subscription)
        if extras.membership is not None and self.store.dialect.has_server and not self.needs_partitions():
            self._load_reporter.report_to(extras.membership)
        self.on_wake = extras.wake
        self._note_topic_ids()

    def _note_topic_ids(self) -> None:
        if self._subscription is not None:
            topic_ids = self._subscription.topic_ids()
            if recreated := {topic for topic, id in topic_ids.items() if self._topic_ids.get(topic, id) != id}:
                with self.in_flight_lock as in_flight:
                    in_flight.note_topics_recreated(recreated)
            self._topic_ids |= topic_ids
            self._start_at = replace(self._start_at, known=self._start_at.known.union(topic_ids))
            self._maintenance.note_joined(self._broker_id, topic_ids)

    # Working

    def _poll_once(self, *, waits: bool = True) -> None:
        subscription = self._subscription
        assert subscription is not None
        self._raise_error_of_other_threads()
        max_records = self.prepare_poll()
        with self.in_flight_lock as in_flight:
            must_rejoin = in_flight.take_rejoin_request()
            quiet_s = time.monotonic() - self._fetched_at if in_flight.has_full_partition() else math.inf
        if must_rejoin:
            _log.info("database_restarted", consumer=self.group, effect="the worker continues from the stored positions")
            self._rejoin_group()
            return
        try:
            timeout_s = min(max(_BUSY_POLL_S, _QUIET_SHARE * quiet_s), _IDLE_POLL_S) if waits else 0.0
            records = subscription.poll(max_records, timeout_s)
        except PublishError as error:
            self._rejoin_after_error(error)
            return
        if self._denied_until is not None and time.monotonic() > self._denied_until:
            self._denied_until = None
            outages.back(self.broker.url, self.group)
        if endangered := self._extras.select_endangered(records):
            parked = park_endangered(self._shared, self._adapt_records(endangered))
            subscription.ack(sorted(parked))
            if not (records := [record for record in records if record.origin not in parked]):
                return
        self.take_records(records)
        if records:
            self._extras.note_fetched(records, self.in_flight_lock, self._maintenance.stall_detector)

    def prepare_poll(self) -> int:
        """Acknowledges finished records, and pauses or resumes partitions. Returns how many records the next poll may fetch."""
        # Reset the flag before reading the state, so that a request that arrives meanwhile causes another poll.
        self.needs_poll = False
        if (subscription := self._subscription) is None:
            return 0
        for_one_thread = self._extras.must_spare_keys()
        with self.in_flight_lock as in_flight:
            settled = in_flight.acknowledge()
            pause, resume = in_flight.choose_partitions_to_pause_and_resume()
            max_records = in_flight.count_records_to_fetch(now_s := time.monotonic(), for_one_thread=for_one_thread)
            limits = self._extras.choose_topic_limits(in_flight, now_s, for_one_thread=for_one_thread)
        # Call the subscription only after releasing the lock, which all consumers of the host share.
        if settled:
            subscription.ack(settled)
        if pause:
            subscription.pause(pause)
        if resume:
            subscription.resume(resume)
        if limits:
            self._extras.limit_topics(limits)
        return max_records

    def take_records(self, records: list[Record]) -> None:
        if records:
            self._queue_records(records)
        elif not self.needs_poll:
            # Otherwise records may have been left for the next poll, and the empty result does not mean idle.
            self._note_idle()

    def may_stay_with_reader(self) -> bool:
        subscription = self._extras.shareable
        has_trouble = self._in_flight.must_rejoin or self._shared.error is not None
        return self._count_loop_and_continue() and not has_trouble and (subscription is None or bool(subscription.poller()))

    def fail(self, error: BaseException) -> None:
        self._shared.fail(error)

    def request_poll(self) -> None:
        self.needs_poll = True
        if (on_wake := self.on_wake) is not None:
            on_wake()

    def _must_wake_up(self) -> bool:
        """Returns whether the sleeping poll thread must wake up: to stop, to poll, to acknowledge, or to raise the error of
        another thread. Called regularly during the sleep."""
        has_work = self.needs_poll or self._in_flight.has_settled() or self._shared.error is not None
        return not self._count_loop_and_continue() or has_work

    def _note_idle(self) -> None:
        """Records an empty poll. It counts as progress if nothing is running either. A worker without partitions proves nothing
        by an empty poll, so only its stall detection starts over."""
        with self.in_flight_lock as in_flight:
            if not in_flight.is_idle():
                return
            is_between = in_flight.prefetch is not None and in_flight.prefetch.expects_more(time.monotonic())
            if in_flight.is_reading() and not is_between:
                self.idle_loop_count += 1
            reads = bool(in_flight.partitions) or not self._policy.reads_broker
        if reads and not is_between:
            self._maintenance.stall_detector.note_idle()
        else:
            self._maintenance.stall_detector.reset_stall_clock()

    def _adapt_records(self, records: list[Record]) -> list[Record]:
        inherited = self._registration.inherited
        return records if inherited is None else list(map(inherited.adapt_record, records))

    def _queue_records(self, records: list[Record]) -> None:
        records = self._adapt_records(records)
        # Compute the keys before taking the lock, because a format's key function is user code.
        keys = list(map(self._ordering_key_of, records))
        with self.in_flight_lock as in_flight:
            in_flight.take_in(records, keys)
        self._fetched_at = time.monotonic()

    def _ordering_key_of(self, record: Record) -> DispatchKey | None:
        consumer = self._shared.config.consumer
        key = record.key
        if consumer.format is not None and consumer.format.key is not None:
            message = read_envelope(consumer, without_schema(record)).message
            key = key if message is None else message.key
        return None if key is None else (record.origin.topic, queue_key(key))

    def _raise_error_of_other_threads(self) -> None:
        if self._shared.error is not None:
            raise self._shared.error

    def _rejoin_after_error(self, error: PublishError) -> None:
        """Rejoins the group after the broker has declared this member dead, or the client has broken. Messages in flight are
        delivered again, to any member."""
        if error.reason == "fenced" and self._member is not None:
            # Another process uses the same member name. Unless this one changes its name, the two would keep evicting each
            # other from the group.
            taken, self._member = self._member, f"{self._member}-{uuid.uuid4().hex[:8]}"
            _log.warning("member_name_taken", consumer=self.group, member=taken, goes_on_as=self._member)
        else:
            outages.lost(self.broker.url, self.group, error)
            self._denied_until = time.monotonic() + outages.SILENT_S if error.reason == "denied" else None
        self._rejoin_group()

    def _rejoin_group(self) -> None:
        with self.in_flight_lock as in_flight:
            in_flight.revoke()
        assert self._subscription is not None
        try:
            self._subscription.close()
        except PublishError as closing:
            _log.debug("subscription_not_closed", error=closing)
        time.sleep(_START_AGAIN_S)
        self._join_group()

    # Rebalances

    def _on_partitions_assigned(self, partitions: Sequence[Partition]) -> None:
        if self._denied_until is None:
            outages.back(self.broker.url, self.group)
        with self.in_flight_lock as in_flight:
            in_flight.assign(partitions)
            in_flight.counts.note_assigned(partitions, for_long_runs=self._load_reporter.is_any_worker_busy())
        # Pause the new partitions right away if necessary. This callback runs inside a poll, which would otherwise deliver
        # records to a paused consumer.
        self.prepare_poll()
        self._note_topic_ids()
        # The new records cannot run until the maintenance thread has read the other workers' start markers.
        self._shared.wake_maintenance()

    def _on_partitions_revoked(self, partitions: Sequence[Partition], lost: bool) -> None:
        gone = set(partitions)
        until_s = time.monotonic() + (0.0 if self._in_flight.leaves_work_to_others else REVOKE_S)
        with self.in_flight_lock as in_flight:
            in_flight.drop_waiting_records(gone)
        # Give the running batches a moment to finish, and acknowledge them while the partitions are still assigned. The next
        # owner then need not read them again. That is impossible if the partitions are already lost.
        if not lost and self._subscription is not None:
            while self._has_records_in_flight(gone) and time.monotonic() < until_s:
                time.sleep(_BUSY_POLL_S)
            self._acknowledge_settled(self._subscription)
        with self.in_flight_lock as in_flight:
            in_flight.revoke(partitions)

    def _acknowledge_settled(self, subscription: Subscription) -> None:
        with self.in_flight_lock as in_flight:
            settled = in_flight.acknowledge()
        if settled:
            subscription.ack(settled)

    def _has_records_in_flight(self, partitions: set[Partition] | None = None) -> bool:
        with self.in_flight_lock as in_flight:
            return in_flight.phase is not WorkerPhase.HALTED and in_flight.has_records(partitions)

    # Stopping

    def _finish_taken_queue_messages(self, stop_timeout_s: float) -> float:
        """Stops fetching from queues, and handles the messages that were already fetched, as long as handlers are quick. Giving
        a message back would use up one of its deliveries. Returns the seconds that this took."""
        subscription = self._subscription
        began_s = time.monotonic()
        if (prefetch := self._in_flight.prefetch) is None or not self._extras.stop_taking():
            return 0.0
        most_s = _FINISHING_SHARE * stop_timeout_s
        while self._subscription is subscription:
            with self.in_flight_lock as in_flight:
                if time.monotonic() - began_s >= min(most_s, prefetch.time_to_finish_taken_s()):
                    break
                was_empty = not len(in_flight)
            self._poll_once()
            with self.in_flight_lock as in_flight:
                if was_empty and not len(in_flight):
                    break
        return min(most_s, time.monotonic() - began_s)

    def _shut_down(self, stop_timeout_s: float) -> None:
        """Shuts the worker down, and completes every step even if an earlier one fails. The host may keep running, and would
        otherwise report this worker as alive."""
        with ExitStack() as at_last:
            # The callbacks run in reverse order. The worker leaves the host last, because the host renews its leases until its
            # handlers have ended.
            at_last.callback(self.host.remove_worker, self._maintenance)
            at_last.callback(self._load_reporter.report_to, None)
            at_last.callback(self._leave_group)
            at_last.callback(self._abort_running_handlers, stop_timeout_s)
            self._wait_for_running_handlers(stop_timeout_s)

    def _wait_for_running_handlers(self, stop_timeout_s: float) -> None:
        """Lets running batches finish. Messages that no thread has begun are left to the other members of the group."""
        halt_at_s = math.inf
        leave_at_s = time.monotonic() + (0.0 if self._is_retiring else REVOKE_S)

        def has_time() -> bool:
            nonlocal halt_at_s
            self.loop_count += 1
            if self._has_stop_timeout_begun or not self._is_retiring:
                halt_at_s = min(halt_at_s, time.monotonic() + stop_timeout_s)
            return time.monotonic() < halt_at_s and not self._slots.has_only_given_up_runs()

        has_time()
        with self.in_flight_lock as in_flight:
            in_flight.pause("stopping", True)
        while self._policy.acknowledges_first and self._has_records_in_flight() and not self.problem() and has_time():
            # These records are already acknowledged, so they would be lost unless this worker runs them.
            self._queue_records(self._poll_to_stay_in_group())
            time.sleep(_BUSY_POLL_S)
        with self.in_flight_lock as in_flight:
            in_flight.stop()
        while not self._slots.have_ended.wait(2 * _BUSY_POLL_S) and has_time():
            self._poll_to_stay_in_group()
            if time.monotonic() >= leave_at_s:
                self._hand_over_to_other_workers()

    def _abort_running_handlers(self, stop_timeout_s: float) -> None:
        self._slots.halt()
        self._slots.have_ended.wait(rollback_s(stop_timeout_s))
        self._slots.close()

    def _hand_over_to_other_workers(self) -> None:
        """Lets other workers continue with all keys except those of the runs that are still going on.

        With a log broker, the worker leaves its group, unless a run needs its partition. A queue would only deliver the running
        messages again, so the worker keeps those and gives back the others.
        """
        subscription = self._subscription
        with self.in_flight_lock as in_flight:
            needs_partitions = in_flight.needs_partitions()
            settled = in_flight.acknowledge()
            running = [item.record.origin for work in in_flight.unsettled_work() for item in work.items]
            # A retiring worker's last maintenance round, which releases the leased keys, may be a long way off.
            if self._is_retiring:
                in_flight.drop_waiting_keys()
        if subscription is not None and settled:
            subscription.ack(settled)
        has_given_back = self._extras.keep_only(running)
        if not has_given_back and not needs_partitions:
            self._leave_group()
        self.has_handed_over = self._subscription is None or has_given_back

    def _poll_to_stay_in_group(self) -> list[Record]:
        """Polls, so that this worker stays in the group while the last batches run. Returns records that still come."""
        subscription = self._subscription
        if subscription is None:
            return []
        self.prepare_poll()
        try:
            return subscription.poll(1, 0.0)
        except (PublishError, PositionLost, ConfigError) as error:
            _log.debug("last_polls_failed", error=error)
            return []

    def _leave_group(self) -> None:
        subscription, self._subscription = self._subscription, None
        self._extras = SubscriptionExtraMethods()
        if subscription is not None:
            self._acknowledge_settled(subscription)
            subscription.close()


def _make_registry(consumer: Consumer, url: str | None) -> ConfluentRegistryClient | None:
    """Returns a schema registry if the consumer's events need one, or can use the one at ``url``."""
    codecs = {event.codec for handler in consumer.handlers.values() for event in chain(handler.event, "up")} - {None}
    return ConfluentRegistryClient(url) if "avro" in codecs or (codecs and url) else None


def _make_in_flight(
    consumer: Consumer, policy: ConsumerPolicy, broker: Broker, slots: int, transaction_s: float, reads_queues: bool
) -> InFlightTracker:
    stores_positions = isinstance(broker, RecordsBroker) and not any(map(queue_of, consumer.topics))
    return InFlightTracker(
        slots,
        consumer.batch_max,
        acknowledged_first=policy.acknowledges_first,
        coroutines=consumer.is_async,
        positions_in_database=stores_positions and not policy.acknowledges_first,
        soon_s=max(SOON_S, transaction_s) if reads_queues else None,
        bands=consumer.bands if consumer.reads_bands else (),
    )
