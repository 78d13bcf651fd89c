"""Reads the manifests of all consumers of a process on one thread, and compares them with their inboxes.

Until a producer sends manifests, the thread only asks the broker now and then whether they exist, and runs no SQL. Manifests
that have arrived are compared even if their topic is gone. The thread never stops a worker: ``health`` reports if it makes no
progress.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from bothends.base.codecs import manifests
from bothends.brokers.contract import Broker, queues_for
from bothends.engine.worker.worker import Worker
from bothends.errors import PublishError
from bothends.features.lost_events.inbox_comparison import REPORTED_S
from bothends.features.lost_events.manifest_reader import EventManifestReader
from bothends.stores.connection import Connection
from bothends.stores.steps import run
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs

ROUND_S, QUIET_S = 2.0, 75.0
"""Seconds between two comparisons, and the minimum time to wait on queues before an absent event counts as missing."""
LOOK_S, LOOK_MAX_S = 2.0, 30.0
"""Seconds between two checks whether the broker has manifests: at first, and at most."""
_CHECKED_S, _POLL_S, _CLOSE_S = 10.0, 0.2, 2.0
_REST_EACH_S, _REST_MAX_S = 0.025, 0.8
"""The pause in seconds between two polls of all subscriptions: for each additional subscription, and at most. Regular polls
keep the subscriptions in their consumer groups."""
_OPEN_ROUNDS = 5
"""Rounds between two checks for manifests that other processes have stored."""
_YOUNG_LOG_S, _YOUNG_QUEUE_S = 3_600.0, 60.0
"""A new subscription is sure to receive all manifests from this many seconds before it began: on a log, and on queues."""
_log = logs.get("worker")


class DeliveryVerifier:
    """Runs the thread that detects lost events by comparing manifests with inboxes, for ``worker`` and the workers added later.
    All must have the same host and broker. ``open_broker`` returns a separate broker client, which the verifier closes; without
    it the workers' client is used. With ``create``, the verifier creates its own queues."""

    def __init__(self, worker: Worker, open_broker: Callable[[], Broker] | None = None, *, create: bool = False) -> None:
        self._host = worker.host
        self._store = worker.store
        self._workers_broker = worker.broker
        self._open_broker = open_broker
        self._readers = [EventManifestReader(worker, create=create)]
        self._own_broker: Broker | None = None
        self._open_connection: Connection | None = None
        self._states: dict[str, tuple[float, str | PublishError]] = {}
        """By topic, when the broker was last asked, and its answer."""
        self._checked_at = self._open_at = 0.0
        self._store_at = math.inf
        self._has_more = False
        """Whether the last polls may have left manifests with the broker."""

    def add(self, worker: Worker, *, create: bool = False) -> None:
        """Adds another worker whose events are to be verified. Must be called before ``run``."""
        self._readers.append(EventManifestReader(worker, create=create))

    def join_timeout_s(self) -> float:
        """Returns how long a shutdown should wait for ``run`` to return, since an unresponsive broker can block it."""
        return _CLOSE_S if self._active_readers() else _POLL_S

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        for reader in self._readers:
            reader.schedule_look(LOOK_S)
        try:
            while not stop.wait(self._pause_s()):
                now = time.monotonic()
                for reader in self._readers:
                    if now >= reader.look_at and not stop.is_set():
                        with self._restart_on_error([reader]):
                            self._look_for_manifests(reader, now)
                if self._active_readers():
                    self._read_and_compare(stop)
                else:
                    self._disconnect()
        finally:
            self._close()

    def _pause_s(self) -> float:
        """Returns the seconds to sleep before the next loop iteration. With subscriptions the pause is short, since the last
        poll waits too."""
        serving = self._active_readers()
        if subscribed := sum(bool(reader.topics) for reader in serving):
            is_busy = self._has_more or any(reader.must_compare() for reader in serving)
            return 0.0 if is_busy else min(_REST_MAX_S, _REST_EACH_S * (subscribed - 1))
        waits_s = [ROUND_S] if serving else []
        waits_s += [reader.look_at - time.monotonic() for reader in self._readers]
        return max(0.0, min(waits_s))

    def _active_readers(self) -> list[EventManifestReader]:
        return [reader for reader in self._readers if reader.serves]

    @contextmanager
    def _restart_on_error(self, readers: Sequence[EventManifestReader]) -> Iterator[None]:
        """Catches an error in the block, closes ``readers`` and schedules their restart. The other readers continue."""
        try:
            yield
        except Exception as error:
            self._disconnect()
            for reader in readers:
                reader.schedule_look(LOOK_S if reader.serves else min(2 * reader.wait_s, LOOK_MAX_S))
                reader.note_failure(error)

    def _get_broker(self) -> Broker:
        if self._open_broker is None:
            return self._workers_broker
        self._own_broker = self._own_broker or self._open_broker()
        return self._own_broker.grouped(self._store)

    def _get_connection(self) -> Connection:
        self._open_connection = self._open_connection or self._host.connect(name="bothends manifests")
        return self._open_connection

    def _disconnect(self) -> None:
        connection, self._open_connection = self._open_connection, None
        if connection is not None:
            connection.close()

    def _close(self) -> None:
        for reader in self._readers:
            reader.close()
        self._disconnect()
        if self._own_broker is not None:
            self._own_broker.close()

    # Looking for manifests

    def _look_for_manifests(self, reader: EventManifestReader, now: float) -> None:
        if not reader.is_registered():
            reader.schedule_look(LOOK_S, now)
            return
        broker = self._get_broker()
        topics = [topic for topic in reader.listed_by if self._can_subscribe(broker, reader, topic)]
        reader.has_looked = True
        if topics != reader.topics or (reader.has_open and not reader.serves):
            young_s = _YOUNG_LOG_S if broker.features.positions else _YOUNG_QUEUE_S
            reader.begin(broker, topics, young_s=young_s, reported_s=REPORTED_S, quiet_s=QUIET_S)
        reader.schedule_look(LOOK_MAX_S if reader.serves else min(2 * reader.wait_s, LOOK_MAX_S), now)

    def _can_subscribe(self, broker: Broker, reader: EventManifestReader, topic: str) -> bool:
        """Returns whether the reader can subscribe to a manifest topic, and creates its queue if that is allowed. A queue may
        outlive its topic, so the first check always looks for the queue. If there was none, later checks look for it only while
        the topic exists."""
        state = partial(self._fetch_topic_state, broker, topic, reader.wait_s / 2)
        if (queues := queues_for(broker, topic)) is None:
            return state() in ("ok", "no_leader")
        try:
            if reader.has_looked and topic not in reader.found and state() == "missing":
                return False
        except PublishError as error:  # A consumer does not need the permission to ask for a topic.
            _log.debug("manifests_not_read", consumer=reader.name, error=error)
        group = manifests.group_for(reader.group)
        if queues.state(group, topic) is not None or (reader.creates and state() == "ok" and queues.create(group, topic)):
            reader.found.add(topic)
            return True
        reader.found.discard(topic)
        return False

    def _fetch_topic_state(self, broker: Broker, topic: str, fresh_s: float) -> str:
        """Returns a topic's state at the broker. The answer or the error is cached for ``fresh_s`` seconds, and shared by all
        consumers."""
        asked_at, state = self._states.get(topic, (-math.inf, ""))
        if time.monotonic() - asked_at > fresh_s:
            try:
                state = broker.topic(topic).state
            except PublishError as error:
                state = error
            self._states[topic] = time.monotonic(), state
        if isinstance(state, PublishError):
            raise state.with_traceback(None)
        return state

    # Reading and comparing

    def _read_and_compare(self, stop: threading.Event) -> None:
        """Polls all subscriptions for manifests, stores them, and runs the comparisons that are due. Only the last poll may
        block, because on queues quiet time is counted only between rounds that follow each other closely."""
        subscribed = [reader for reader in self._active_readers() if reader.topics]
        self._has_more = False
        for reader in subscribed:
            with self._restart_on_error([reader]):
                reader.poll(_POLL_S if reader is subscribed[-1] and not self._has_more else 0.0)
                if reader.fetched and (len(subscribed) == 1 or reader.small_manifests() is None):
                    reader.receive(self._get_connection())
                    self._has_more = True
        self._receive_together()
        for reader in self._active_readers():
            if reader.must_compare() and not stop.is_set():
                with self._restart_on_error([reader]):
                    reader.compare(self._get_connection(), ROUND_S)
        if assigned := [reader for reader in self._active_readers() if reader.is_assigned]:
            with self._restart_on_error(assigned):
                self._sync_with_database(assigned)

    def _receive_together(self) -> None:
        """Stores the small manifests of all readers once they have waited for a round. Those whose events have all arrived are
        stored together, in one transaction."""
        waiting = [reader for reader in self._readers if reader.fetched]
        self._store_at = min(self._store_at, time.monotonic() + ROUND_S) if waiting else math.inf
        if time.monotonic() < self._store_at:
            return
        self._store_at = math.inf
        received = {}
        for reader in waiting:
            with self._restart_on_error([reader]):
                if (complete := reader.complete_manifests(self._get_connection())) is not None:
                    received[reader.consumer_id] = complete
        stored = set[int]()
        with self._restart_on_error(waiting):
            stored = in_transaction(self._get_connection(), partial(self._store.hosts.receive_heartbeats, received))
        for reader in waiting:
            with self._restart_on_error([reader]):
                if reader.consumer_id in stored:
                    reader.acknowledge()
                elif reader.fetched:
                    reader.receive(self._get_connection())

    def _sync_with_database(self, readers: Sequence[EventManifestReader]) -> None:
        """Records in the database that these readers are receiving manifests, and checks for open manifests that other
        processes have stored."""
        hosts = self._store.hosts
        now = time.monotonic()
        if now >= self._checked_at or not all(reader.is_checked for reader in readers):
            self._checked_at = now + _CHECKED_S
            for full in {reader.is_full for reader in readers}:
                read = {reader.consumer_id: reader.listed_topics() for reader in readers if reader.is_full is full}
                run(hosts.checked(read, listens=not full), self._get_connection())
            for reader in readers:
                reader.is_checked = True
        if now >= self._open_at:
            self._open_at = now + _OPEN_ROUNDS * ROUND_S
            consumer_ids = run(hosts.with_open_manifests([reader.consumer_id for reader in readers]), self._get_connection())
            for reader in readers:
                reader.has_open = reader.has_open or reader.consumer_id in consumer_ids
