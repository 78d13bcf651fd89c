"""Reads one consumer's messages as a member of its group, and acknowledges those whose transaction was committed.

    poll ─▶ in flight ─▶ worker thread (one per key at a time) ─▶ transaction ─▶ COMMIT answered ─▶ acknowledge

The poll thread must never wait for a handler or for the database, so that the worker stays in its group whatever they do. A
partition is paused while too many of its records are in flight.
"""

from __future__ import annotations

import asyncio
import os
import random
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any, TypeVar

from bothends.admin.consumers import as_carried
from bothends.brokers.contract import Broker, DatabaseId, Partition, StartAt, Subscription
from bothends.config.urls import address_of, mask
from bothends.core.capacity import Room
from bothends.deprecated.retry_mode import asks_to_block
from bothends.errors import Blame, ConfigError, PositionLost, PublishError, StoreUnavailable
from bothends.events import queue_of
from bothends.handling.running.isolation import PROCESS, Isolation
from bothends.handling.running.middleware import check_middleware
from bothends.handling.running.sessions import check_factory
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.delivery import log_fields, read
from bothends.handling.transactions.pace import Pace
from bothends.handling.transactions.schemas import without_schema
from bothends.message import Record
from bothends.registry import Registry
from bothends.service import Consumer
from bothends.stores import Store, schema
from bothends.stores.carried_over import Carried
from bothends.stores.consumers import recorded
from bothends.stores.faults import fault_of
from bothends.stores.inbox_types import RegisteredConsumer
from bothends.stores.rows import queue_key
from bothends.stores.steps import run
from bothends.system.processes import this_process
from bothends.telemetry import logs, outages
from bothends.versions import chain
from bothends.worker.carrying_over import CarryOver
from bothends.worker.database_clock import DatabaseClock
from bothends.worker.handler_thread import HandlerThread
from bothends.worker.in_flight import DispatchKey, InFlight
from bothends.worker.maintenance import Maintenance
from bothends.worker.renaming import row_of
from bothends.worker.shared_state import SharedState

__all__ = ["ABANDONED_MAX", "EXIT_STUCK", "Worker"]

T = TypeVar("T")

ROOM = Room()
THREADS = 4
"""Worker threads if ``concurrency`` is not given; 1 on SQLite, which has one writer at a time."""
ABANDONED_MAX = 4
"""The process exits, to be started again, when this many abandoned threads of one consumer are stuck."""
_ENDS_WITHIN_S = 5.0
"""Seconds that an abandoned thread gets to end before it counts as stuck. One that waits for the database ends at once."""
_ENDING_MAX = 32
"""The process also exits when it has this many more abandoned threads than working ones. Short timeouts add them quickly."""
_PARTITION_AWAY = frozenset({"no_leader", "unknown_partition"})
"""Reasons that blame a topic while one node of the broker restarts."""
EXIT_STUCK = 76
REVOKE_S = 2.0
"""Seconds for which batches of a revoked partition may still finish."""
_IDLE_POLL_S, _BUSY_POLL_S = 0.1, 0.01
_START_AGAIN_S = 0.5
_PING_S = 5.0
_log = logs.get("worker")


class Worker:
    """Consumes the messages of one consumer.

    ``loop`` runs coroutine handlers. ``member`` is this worker's name for brokers with static membership. ``observe``
    gets the records of ``worker/events.py``. With ``by_message`` emitted events go into PostgreSQL's write-ahead log
    alone. With ``adopt`` the worker takes over a consumer group that is recorded for another database. ``room`` limits
    the parked messages. ``services`` names those of the application, so that a renamed one is noticed.
    For ``timed`` see ``Pace``.
    """

    def __init__(
        self, consumer: Consumer, store: Store, broker: Broker, *, prefix: str = "", member: str | None = None,
        lease_s: float = 4.0, loop: asyncio.AbstractEventLoop | None = None, resources: Any = None,
        observe: Callable[[object], None] | None = None, isolation: Isolation = PROCESS,
        exit: Callable[[int], Any] = os._exit, by_message: bool = False, adopt: bool = False, room: Room = ROOM,
        transaction_s: float = 0.05, registry_url: str | None = None, services: Sequence[str] | None = None,
        timed: Callable[[str, float, bool], None] | None = None,
    ) -> None:
        self.turns = 0
        """Grows as long as the poll thread is not stuck."""
        self.consumer, self.store, self.broker = consumer, store, broker
        self.group = prefix + consumer.name
        self._prefix, self._member, self._lease_s = prefix, member, lease_s
        self._exit, self._by_message, self._adopt = exit, by_message, adopt
        self._transaction_s, self._services, self._timed = transaction_s, services, timed
        self._database: DatabaseId | None = None
        self._broker_id = ""
        self._carried: Carried | None = None
        avro = any(event.codec == "avro" for handler in consumer.handlers.values() for event in chain(handler.event, "up"))
        self._registry = Registry(registry_url) if avro else None
        self._start_at = StartAt()
        self._loop, self._resources, self._isolation, self._observe = loop, resources, isolation, observe or (lambda _: None)
        self._room = room
        self._thread_count = consumer.concurrency or (THREADS if store.dialect.many_writers else 1)
        self._clock = DatabaseClock(lease_s / 2)
        self.in_flight = InFlight(
            self._thread_count, consumer.batch_max, self._key_of, acknowledged_first=consumer.at_most_once)
        self._shared: SharedState  # set in ``_start``, like the next one
        self._maintenance: Maintenance
        self._threads: list[HandlerThread] = []
        self._subscription: Subscription | None = None
        self._abandoned: dict[HandlerThread, float] = {}
        """Abandoned threads that have not ended, with the time from which each counts as stuck (monotonic seconds)."""

    def run(self, stop: threading.Event, ready: threading.Event, *, stop_timeout_s: float = 20.0) -> None:
        """Consumes until ``stop`` is set, then commits or releases the messages in flight, at most ``stop_timeout_s``
        seconds later.

        Raises ConfigError for a configuration that can never work, PositionLost if the topic no longer has the stored
        position.
        """
        self._check()
        registered = self._when_there(partial(self._register, stop), stop, self.store.url)
        if registered is None:
            return
        self._start(registered)
        try:
            if self.consumer.schedule is not None:  # a job needs no broker: the maintenance thread brings its runs
                self._maintenance.joined("", {})
                ready.set()
                while not stop.wait(_IDLE_POLL_S):
                    self.turns += 1
                    self._raise_errors()
                    self._replace_stuck()
                return
            self._when_there(partial(self._subscribe, registered), stop, self.broker.url, self.store.url)
            ready.set()
            while not stop.is_set():
                self.turns += 1
                self._turn()
        finally:
            self._drain(stop_timeout_s)

    # Starting

    def _check(self) -> None:
        consumer = self.consumer
        if not consumer.handlers:
            raise ConfigError(f"consumer {consumer.name} has no handler; is its module named in include=?")
        if consumer.is_async and self._loop is None:
            raise ConfigError(f"consumer {consumer.name} has coroutine handlers; give the worker the event loop they run on")
        if consumer.dead_letter_topic in consumer.topics:
            raise ConfigError(f"consumer {consumer.name} reads its own dead letters; give dead_letter_topic= another topic")
        if not self.broker.features.queues and any(queue_of(topic) is not None for topic in consumer.topics):
            raise ConfigError(f"consumer {consumer.name} reads {', '.join(consumer.topics)}, and bothends reads no queues at "
                              f"{mask(self.broker.url)}, only at RabbitMQ (amqp://)")
        if self._registry is not None and not self._registry.url:
            raise ConfigError(f"consumer {consumer.name} reads Avro, which needs a schema registry; set BOTHENDS_REGISTRY_URL")
        check_factory(consumer)
        consumer.check_versions()
        if asks_to_block(consumer.retry):
            _log.warning("retry_mode_ignored", consumer=consumer.name, mode="block",
                         effect="a failed message holds only its own key, not its partition",
                         do="give messages that must stay in order the same key, and remove mode=")

    def _when_there(self, action: Callable[[], T], stop: threading.Event, *used: str) -> T | None:
        """Calls ``action`` until database and broker answer it. Returns None if ``stop`` is set before. An outage of the URLs
        ``used`` is then over."""
        while not stop.is_set():
            self.turns += 1
            try:
                done = action()
                for url in used:
                    outages.back(url, self.group)
                return done
            except Exception as error:
                broker_away = isinstance(error, PublishError) and (
                    error.blame is Blame.BROKER or error.reason in _PARTITION_AWAY)
                if not broker_away and not isinstance(error, StoreUnavailable) and fault_of(error) is None:
                    raise
                if misfit := schema.misfit(self.store, error):
                    raise misfit from error
                outages.lost(self.broker.url if broker_away else self.store.url, self.group, error)
                stop.wait(_START_AGAIN_S)
        return None

    def _register(self, stop: threading.Event) -> RegisteredConsumer | None:
        """Returns None if ``stop`` is set while the consumer is taken over from an earlier release."""
        consumer, inbox = self.consumer, self.store.inbox
        start = consumer.start.isoformat() if isinstance(consumer.start, datetime) else consumer.start
        connection = self.store.connect(name=f"bothends {consumer.name} start")
        try:
            schema.need(self.store, connection=connection)
            self._database = DatabaseId(run(inbox.database(), connection), address_of(self.store.url))
            find = partial(row_of, consumer, self._prefix, self._database.id, services=self._services)
            known = find(run(recorded(self.store.admin.table), connection))
            group = self.group if known is None else known.group_for(self.group, self._database.id, adopt=self._adopt)
            if consumer.topics and (self._adopt or known is None or not known.topics or group != known.group):
                # Before anything is recorded, since the group may be taken.
                self.broker.claim(group, self._database, adopt=self._adopt)
            if known is not None:  # before its topics are recorded: until then ``status`` counts the lag of retry topics
                carry_over = CarryOver(consumer, self.group, known, self.store, connection, self.broker)
                for _ in carry_over.steps():
                    self.turns += 1
                    if stop.is_set():
                        return None
                self._carried = carry_over.note
            connection.begin()
            run(self.store.markers.lock_consumer(consumer.name), connection)
            registered: RegisteredConsumer = run(inbox.register(
                name=self.group, service=consumer.service.name, owner=consumer.owner or "", start_at=start,
                topics=self.consumer.topics, former=consumer.former_names(self._prefix, own=True),
                database=self._database.id, adopt=self._adopt, find=find,
            ), connection)
            connection.commit()
            run(inbox.wake_schema(registered.id), connection)
            self._clock.set(run(inbox.consumed(registered.id, 0), connection).now_s)
        finally:
            connection.rollback()
            connection.close()
        return registered

    def _start(self, registered: RegisteredConsumer) -> None:
        config = ConsumerConfig(
            as_carried(self.consumer, self._carried), registered.id, registered.group, self.store, this_process(),
            self._lease_s, self._clock.now, random.random, watch=self._clock.watch, by_message=self._by_message,
            carried=self._carried,
            pace=Pace(self._transaction_s, timed=self._timed), registry=self._registry, pipeline=self.store.dialect.has_server,
        )
        check_middleware(config)
        self._shared = SharedState(
            config, self.group, self.in_flight, self._clock, self._isolation, self._loop, self._resources, self._observe)
        self._threads = [HandlerThread(self._shared, index) for index in range(self._thread_count)]
        self._maintenance = Maintenance(self._shared, lambda: self._threads, self._room)
        self.in_flight.halt("paused", registered.paused)
        self._clock.start(self._shared.halted)
        for thread in self._threads:
            thread.start()
        self._maintenance.start()

    def _subscribe(self, registered: RegisteredConsumer) -> None:
        self.broker.ping(_PING_S)  # a client subscribes to a broker that is away without an error
        at: Any = registered.start_at
        if at not in ("earliest", "latest"):
            at = datetime.fromisoformat(at)
        assert self._database is not None
        self.broker.claim(registered.group, self._database)
        self._broker_id = self.broker.cluster_id()
        if registered.processed and not registered.first:
            lags = self.broker.lag(registered.group, self.consumer.topics)
            if lags and all(lag.position < 0 for lag in lags):
                # Deleting a topic deletes its positions. If it is still the same topic, the reason for their loss is unknown.
                before, now = registered.topic_ids, self.broker.topic_ids(self.consumer.topics)
                other_broker = registered.broker not in ("", self._broker_id)
                for lag in lags:
                    if other_broker or not before or before.get(lag.topic) == now.get(lag.topic):
                        raise PositionLost(lag.topic, lag.partition, position=-1, low=lag.low, high=lag.high)
        self._start_at = StartAt(at, frozenset(() if registered.first else registered.topic_ids))
        self._join()

    def _join(self) -> None:
        self._subscription = self.broker.subscribe(
            self._shared.config.group, self.consumer.topics, start=self._start_at, member=self._member, assigned=self._assigned,
            revoked=self._revoked, at_most_once=self.consumer.at_most_once, database=self._database,
        )
        self._tell_membership()

    def _tell_membership(self) -> None:
        if self._subscription is not None:
            topic_ids = self._subscription.topic_ids()
            self._start_at = replace(self._start_at, known=self._start_at.known.union(topic_ids))
            self._maintenance.joined(self._broker_id, topic_ids)

    # Working

    def _turn(self) -> None:
        subscription = self._subscription
        assert subscription is not None
        self._raise_errors()
        self._acknowledge(subscription)
        self._replace_stuck()
        self._balance(subscription)
        try:
            records = subscription.poll(self.in_flight.room(), _BUSY_POLL_S if self.in_flight else _IDLE_POLL_S)
        except PublishError as error:
            self._begin_anew(error)
            return
        if records:
            self._take_in(records)

    def _take_in(self, records: list[Record]) -> None:
        self.in_flight.take_in(records if self._carried is None else list(map(self._carried.as_then, records)))

    def _key_of(self, record: Record) -> DispatchKey | None:
        consumer, key = self._shared.config.consumer, record.key
        if consumer.format is not None and consumer.format.key is not None:
            message = read(consumer, without_schema(record)).message
            key = key if message is None else message.key
        return None if key is None else (record.origin.topic, queue_key(key))

    def _raise_errors(self) -> None:
        for error in (*(thread.error for thread in self._threads), self._maintenance.error):
            if error is not None:
                raise error

    def _acknowledge(self, subscription: Subscription) -> None:
        if positions := self.in_flight.acknowledge():
            subscription.ack(positions)

    def _balance(self, subscription: Subscription) -> None:
        pause, resume = self.in_flight.balance()
        if pause:
            subscription.pause(pause)
        if resume:
            subscription.resume(resume)

    def _replace_stuck(self) -> None:
        for index, thread in enumerate(self._threads):
            if (culprits := thread.overdue()) is None:
                continue
            fields = log_fields(self.group, culprits)  # before the run is counted as failed
            if (successor := thread.replace(culprits)) is None:
                continue
            self._abandoned[thread] = time.monotonic() + _ENDS_WITHIN_S
            _log.error("handler_abandoned", **fields, timeout_s=self.consumer.timeout_s, abandoned=len(self._abandoned))
            self._threads[index] = successor
            successor.start()
        if self._abandoned:
            self._exit_if_stuck()

    def _exit_if_stuck(self) -> None:
        """Python cannot end a thread, so only a new process frees what stuck handlers hold."""
        self._abandoned = {thread: stuck_at for thread, stuck_at in self._abandoned.items() if not thread.join(0)}
        now = time.monotonic()
        stuck = sum(stuck_at <= now for stuck_at in self._abandoned.values())
        if stuck >= ABANDONED_MAX or len(self._abandoned) >= self._thread_count + _ENDING_MAX:
            _log.critical("too_many_handlers_stuck", abandoned=len(self._abandoned), effect="this process restarts",
                          do="give the handlers' calls to other systems timeouts of their own")
            self._abandoned = {}
            self._exit(EXIT_STUCK)

    def _begin_anew(self, error: PublishError) -> None:
        """Joins the group again after the broker took this member for dead, or the client broke. Messages in flight are
        delivered again, to any member."""
        if error.reason == "fenced" and self._member is not None:
            # Another process has this name. Each would throw the other one out of the group, again and again.
            taken, self._member = self._member, f"{self._member}-{uuid.uuid4().hex[:8]}"
            _log.warning("member_name_taken", consumer=self.group, member=taken, goes_on_as=self._member)
        else:
            outages.lost(self.broker.url, self.group, error)
        self.in_flight.expire()
        assert self._subscription is not None
        try:
            self._subscription.close()
        except PublishError as closing:
            _log.debug("subscription_not_closed", error=closing)
        self._shared.stopping.wait(_START_AGAIN_S)
        self._join()

    # Rebalances

    def _assigned(self, partitions: Sequence[Partition]) -> None:
        outages.back(self.broker.url, self.group)
        self.in_flight.assign(partitions)
        if self._subscription is not None:  # at once, or this very poll would bring records to a paused consumer
            self._balance(self._subscription)
        self._tell_membership()
        self._shared.wake.set()

    def _revoked(self, partitions: Sequence[Partition], lost: bool) -> None:
        self.in_flight.give_up(set(partitions))
        if not lost:
            self._finish_batches(set(partitions), time.monotonic() + REVOKE_S)
            if self._subscription is not None:
                self._acknowledge(self._subscription)
        self.in_flight.expire(partitions)

    def _finish_batches(self, gone: set[Partition], deadline: float) -> None:
        while time.monotonic() < deadline:
            if all(self._threads[index].abandoned for index in self.in_flight.busy(gone)) or self._shared.halted.wait(0.01):
                return

    # Stopping

    def _drain(self, stop_timeout_s: float) -> None:
        """Lets running batches finish. Messages that no thread has begun are left to the other members of the group."""
        deadline = time.monotonic() + stop_timeout_s
        reserve_s = min(2.0, stop_timeout_s / 4)
        if self.consumer.at_most_once:
            while self.in_flight.busy() and time.monotonic() < deadline - reserve_s:
                self._keep_membership()
                self._shared.halted.wait(0.01)
        self._shared.stopping.set()
        self.in_flight.give_up()
        self.in_flight.wake()
        while any(not thread.join(0.02) for thread in self._threads) and time.monotonic() < deadline - reserve_s:
            self._keep_membership()
        self._shared.halted.set()
        for thread in self._threads:
            if not thread.join(0.0):
                thread.give_up()
        for thread in self._threads:
            thread.join(max(0.0, deadline - time.monotonic()))
        self._leave_group()
        self._maintenance.stop(1.0, [marker for thread in self._threads if (marker := thread.open_run()) is not None])

    def _keep_membership(self) -> None:
        """Keeps this worker in the group while the last batches run. Takes in nothing new."""
        subscription = self._subscription
        if subscription is None:
            return
        self._acknowledge(subscription)
        self._replace_stuck()
        self.in_flight.halt("stopping", True)
        self._balance(subscription)
        try:
            records = subscription.poll(1, 0.0)  # records that still come are not acknowledged, so they are delivered again
            if self.consumer.at_most_once and not self._shared.stopping.is_set():
                self._take_in(records)
        except (PublishError, PositionLost) as error:
            _log.debug("last_polls_failed", error=error)

    def _leave_group(self) -> None:
        subscription, self._subscription = self._subscription, None
        if subscription is not None:
            self._acknowledge(subscription)
            subscription.close()
