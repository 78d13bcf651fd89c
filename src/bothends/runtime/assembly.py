"""Builds the relays and workers that a process runs, from an application's declarations and settings."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

from bothends.admin.purge import retentions_sharing_tables
from bothends.admin.topics import declared, needs_broker, partitions_of
from bothends.base.codecs.manifests import group_for
from bothends.base.config.resolving import need_broker, need_database, need_source
from bothends.base.config.settings import Settings
from bothends.base.config.urls import mask, mask_and_locate
from bothends.base.registry import ConfluentRegistryClient
from bothends.base.system.executors import in_own_thread
from bothends.base.system.runtime_dir import GroupMemberNumberLock, directory
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, queues_for
from bothends.brokers.database import DatabaseBroker
from bothends.brokers.second_broker import SecondBroker
from bothends.core.capacity import ParkedMessageLimits
from bothends.core.thread_context import empty_context
from bothends.engine.relay import Relay
from bothends.engine.relay.events import TopicBecameUnavailable
from bothends.engine.relay.settings import RelaySettings
from bothends.errors import ConfigError
from bothends.features import wiring
from bothends.features.timers.firing import DebeziumTimerLoop
from bothends.runtime.child_link import ChildStatusReport
from bothends.runtime.counters import MessageCountLogger
from bothends.runtime.meter import MetricsRecorder
from bothends.runtime.probes import HealthProbes
from bothends.runtime.purger import RetentionPurger
from bothends.runtime.replacement import WorkerProcessRecycler
from bothends.runtime.threads import ComponentThreadGroup, RelayOrWorkerRunHandle
from bothends.runtime.topic_maker import StartupTopicCreator
from bothends.service import Consumer, Service
from bothends.service.application import LoadedApplication, OutboxWithServices
from bothends.service.lifespans import call_lifespan
from bothends.service.verifiable import manifest_topics
from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.engine.worker import Worker
    from bothends.engine.worker.host import WorkerHost
    from bothends.engine.worker.joint_start import JointStart


_log = logs.get("assembly")
_TOPICS_MAX = 10_000
"""Largest number of missing topics that one relay creates."""


class RelayAndWorkerBuilder:
    """Builds the relays, workers and helper threads of one process.

    The running event loop also runs the coroutines of asynchronous handlers and lifespans. ``changed`` is set when a relay or
    worker is ready or has ended. ``replacement`` must be None unless there is a supervisor that can start a new process.
    """

    def __init__(
        self,
        app: LoadedApplication,
        changed: asyncio.Event,
        meter: MetricsRecorder | None = None,
        probes: HealthProbes | None = None,
        replacement: WorkerProcessRecycler | None = None,
    ) -> None:
        self._replacement = replacement
        self._purging: dict[str, RetentionPurger] = {}
        self._meter = meter
        self._probes = probes
        self._app, self._loop, self._changed = app, asyncio.get_running_loop(), changed
        self._brokers: dict[str, Broker] = {}
        self._stores: dict[tuple[str, str], Store] = {}
        self._hosts: dict[tuple[str, str], WorkerHost] = {}
        self._joint_starts: dict[tuple[int, str | None], JointStart] = {}
        self._feature_threads = wiring.FeatureThreadFactory()
        counts_s = [settings.log_counts_s for settings in app.settings.values() if settings.log_counts_s]
        self._counts_s = min(counts_s, default=0.0)
        self._counters = MessageCountLogger(self._counts_s)
        steps = [
            (url, partial(self._create_declared, service))
            for service in app.services
            if app.settings[service.name].create_topics and (url := app.settings[service.name].broker_url)
        ]
        self._topics = StartupTopicCreator(steps) if steps else None

    @contextlib.asynccontextmanager
    async def threads(self, assignment: Mapping[str, Any]) -> AsyncIterator[ComponentThreadGroup]:
        """Builds the threads for one assignment, and keeps the services' lifespans entered until the block ends.

        ``assignment`` has the keys ``role`` (``relay``, ``work`` or ``both``), ``service``, ``consumers``, ``member``,
        ``purges``, ``adopt``, ``handover`` and ``stop_timeout_s``. Raises ConfigError for an assignment that can never run, for
        instance without a consumer or a URL.
        """
        components: list[RelayOrWorkerRunHandle] = []
        describes: dict[str, Any] = {}
        purged: dict[Service, list[Consumer]] = {}
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self._close)
            if assignment["role"] in ("relay", "both"):
                outboxes = self._app.outboxes(assignment.get("service"))
                components += [self._relay(outbox, assignment) for outbox in outboxes]
                components += [
                    RelayOrWorkerRunHandle(f"{second.name} calls {service.name}", second.run, helps=True)
                    for outbox in outboxes
                    for service in outbox.services
                    if (second := service.second_broker) is not None
                ]
                purged |= {service: [] for outbox in outboxes for service in outbox.services}
                describes["outboxes"] = [outbox.name for outbox in outboxes]
            if assignment["role"] in ("work", "both"):
                await in_own_thread(self._app.preload)
                consumers = self._app.consumers(assignment.get("service"), assignment.get("consumers") or ())
                runtime_dir = directory(self._app.settings[consumers[0].service.name].runtime_dir)
                groups = [self._group(consumer) for consumer in consumers]
                membership = GroupMemberNumberLock(groups, runtime_dir, index=assignment.get("member"))
                stack.callback(membership.release)
                resources = await self._lifespans(stack, consumers)
                for consumer in consumers:
                    components += self._worker(consumer, membership.index, resources.get(consumer.service.name), assignment)
                components += self._debezium_timers(consumers)
                components.append(RelayOrWorkerRunHandle("membership", membership.run, helps=True))
                if self._replacement is not None:
                    watch = partial(self._replacement.run, partial(self._hand_over, membership))
                    components.append(RelayOrWorkerRunHandle("replacement", watch, helps=True))
                if assignment.get("purges", True):
                    for consumer in consumers:
                        purged.setdefault(consumer.service, []).append(consumer)
                describes |= {"consumers": groups, "member": membership.index}
            await in_own_thread(self._check_schemas)  # before a broker is used: an embedded log would upgrade itself
            components += self._purgers(purged, (assignment.get("handover") or {}).get("purge_at", {}))
            if self._counts_s:
                components.append(RelayOrWorkerRunHandle("counters", self._counters.run, helps=True))
            stack.callback(self._counters.flush)
            if self._topics is not None:
                components.append(RelayOrWorkerRunHandle("topics", self._topics.run, helps=True))
            threads = ComponentThreadGroup(components, self._tell, describes)
            if self._probes is not None:
                self._probes.event_loop(self._loop)
                # Keep probing after a replacement has set the stop event: the process can still get stuck in its last runs.
                stack.enter_context(self._probes.running(threading.Event() if self._replacement else threads.stop_event))
            yield threads

    def _hand_over(self, membership: GroupMemberNumberLock) -> dict[str, object]:
        """Frees the group member number for the process that replaces this one, and returns the state that it takes over."""
        membership.release()
        return {"purge_at": {name: purger.due_at for name, purger in self._purging.items()}}

    def report(self, threads: ComponentThreadGroup) -> ChildStatusReport:
        """Returns the next report for the supervisor: new metric values, and liveness and readiness problems. Thread-safe."""
        assert self._meter is not None
        assert self._probes is not None
        unready = [
            f"{component.name} {'has stopped: see the log' if component.ended else 'is starting'}"
            for component in threads.components
            if (component.error is not None or not component.may_end) and (component.ended or not component.ready.is_set())
        ]
        return ChildStatusReport(list(self._meter.read(reset=True).items()), self._probes.dead, self._probes.away() + unready)

    def _observe(self, record: object) -> None:
        self._counters.observe(record)
        if self._meter is not None:
            self._meter.observe(record)

    def _component(
        self, name: str, loop: Relay | Worker, assignment: Mapping[str, Any], broker_of: Settings | None
    ) -> RelayOrWorkerRunHandle:
        run = loop.run if isinstance(loop, Relay) else loop.consume
        component = RelayOrWorkerRunHandle(name, partial(run, stop_timeout_s=float(assignment["stop_timeout_s"])))
        topics = self._topics if broker_of is not None else None  # jobs need no topic
        if topics is not None:
            component.run = topics.before(component.run)
        if self._probes is not None:
            count: Callable[[], int] = (lambda: loop.loop_count) if isinstance(loop, Relay) else loop.count_progress
            self._probes.loops[name] = lambda: None if component.ended or (topics and not topics.made.is_set()) else count()
            if broker_of is not None:
                self._probes.broker(broker_of.service, need_broker(broker_of), self._shared_broker(broker_of))
        return component

    def _tell(self) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed: the process is ending
            self._loop.call_soon_threadsafe(self._changed.set)

    def _close(self) -> None:
        for broker in self._brokers.values():
            broker.close()

    def broker(self, settings: Settings) -> Broker:
        url = need_broker(settings)
        if url not in self._brokers:
            self._brokers[url] = open_broker(url)
        return self._brokers[url]

    def store(self, settings: Settings, schema: str) -> Store:
        key = (need_database(settings), schema)
        if key not in self._stores:
            self._stores[key] = open_store(*key)
            if self._probes is not None:
                self._probes.database(settings.service, self._stores[key], partial(self._connect_briefly, key))
        return self._stores[key]

    def _shared_broker(self, settings: Settings) -> Broker | None:
        """Returns the workers' broker client for sharing if the broker is a database, whose connections are scarce, otherwise
        None. With any other broker, the probes and the verifier open their own clients, so that their waits delay nobody."""
        broker = self.broker(settings)
        return broker if isinstance(broker, DatabaseBroker) else None

    def _connect_briefly(self, key: tuple[str, str], *, name: str = "bothends") -> Connection:
        return self._hosts[key].connect_briefly(name=name) if key in self._hosts else self._stores[key].connect(name=name)

    def host(self, settings: Settings, schema: str) -> WorkerHost:
        from bothends.engine.worker.host import WorkerHost

        key = (need_database(settings), schema)
        if key not in self._hosts:
            self._hosts[key] = WorkerHost(self.store(settings, schema))
        return self._hosts[key]

    def _relay(self, outbox: OutboxWithServices, assignment: Mapping[str, Any]) -> RelayOrWorkerRunHandle:
        publishing = [
            self._app.settings[service.name]
            for service in outbox.services
            if self._app.settings[service.name].broker_url or needs_broker(service)
        ]
        second_brokers = [service.second_broker for service in outbox.services if service.second_broker is not None]
        if len(second_brokers) > 1:
            raise ConfigError(f"the services {outbox.name} share one outbox, so only one of them can have a Celery application")
        second = next(iter(second_brokers), None)
        if not publishing and second is None:
            _log.info("no_broker", outbox=outbox.name, effect="jobs still run; added events wait in the outbox")
            return RelayOrWorkerRunHandle(f"relay {outbox.name}", _idle)
        settings = publishing[0] if publishing else outbox.settings
        urls = set(map(need_broker, publishing))
        if len(urls) > 1:
            shown = ", ".join(sorted(map(mask, urls)))
            raise ConfigError(f"the services {outbox.name} share one outbox but name different brokers: {shown}")
        registries = {self._app.settings[service.name].registry_url for service in outbox.services} - {None}
        if len(registries) > 1:
            raise ConfigError(
                f"the services {outbox.name} share one outbox but differ in registry_url; give them the same value"
            )
        # A broker in memory has no topics. So if a service without a broker adds an event after all, the relay holds it.
        broker = self.broker(settings) if publishing else open_broker("memory://no-broker")
        relay = Relay(
            self.store(settings, outbox.schema),
            broker,
            name=f"{socket.gethostname()}-{outbox.name}",
            settings=RelaySettings(
                policies={service.source: service.publish for service in outbox.services},
                keeps=_keeps(outbox.services),
                lease_s=settings.lease_s,
                renew_s=settings.lease_s / 4,
                batch_max=min(settings.relay_batch_max, second.batch_max) if second else settings.relay_batch_max,
                source=outbox.source,
                wal_budget_mb=settings.wal_budget_mb,
                poll_busy_s=settings.poll_busy_s,
                poll_idle_s=settings.poll_idle_s,
                adopt=bool(assignment.get("adopt")),
                count_topics=self._meter is not None,
                runtime_dir=settings.runtime_dir,
                second_broker=second,
                has_own_broker=bool(publishing),
                registry=ConfluentRegistryClient(next(iter(registries), None)),
            ),
            observe=self._observer(broker, settings, second) if publishing else self._observe,
            hooks=wiring.relay_hooks,
        )
        if self._meter is not None:
            self._meter.relay([topic for service in outbox.services for topic in declared(service)])
        return self._component(f"relay {outbox.name}", relay, assignment, settings if publishing else None)

    def _observer(self, broker: Broker, settings: Settings, second: SecondBroker | None) -> Callable[[object], None]:
        """Returns the relay's ``observe`` callback. With ``create_topics`` (for development) the callback also creates the
        topics that the relay finds missing, since some topics are named only in a call of ``add``."""
        requested: set[str] = set()

        def create(topic: str) -> None:
            try:
                if second is None or not second.has_topic(topic):
                    _create_topic(broker, topic, settings)
            except Exception as error:
                requested.discard(topic)
                _log.warning("topic_not_created", topic=topic, error=error)

        def observe(record: object) -> None:
            if isinstance(record, TopicBecameUnavailable) and record.topic not in requested and len(requested) < _TOPICS_MAX:
                requested.add(record.topic)
                threading.Thread(
                    target=create, args=(record.topic,), name="bothends-topic", daemon=True, **empty_context()
                ).start()
            self._observe(record)

        return observe if settings.create_topics else self._observe

    def _worker(
        self, consumer: Consumer, index: int, resources: Any, assignment: Mapping[str, Any]
    ) -> list[RelayOrWorkerRunHandle]:
        """Returns the components for one consumer: its worker, and the helper threads that it needs and the process does not
        have yet."""
        from bothends.engine.worker import Worker
        from bothends.engine.worker.joint_start import JointStart

        settings = self._app.settings[consumer.service.name]
        by_message = need_source(settings) == "message"
        store = self.store(settings, consumer.service.schema)
        # A consumer that never calls its broker, such as a job, needs no URL.
        broker = self.broker(settings).grouped(store) if consumer.reads_broker else open_broker("memory://jobs")
        servers = id(store), settings.broker_url if consumer.reads_broker else None
        timed = None if self._meter is None else self._meter.worker(self._group(consumer), consumer)
        if self._replacement is not None:
            timed = self._replacement.counting(self._group(consumer), timed)
        worker = Worker(
            consumer,
            store,
            broker,
            prefix=settings.group_prefix,
            member=f"{socket.gethostname()}-{index}",
            lease_s=settings.lease_s,
            loop=self._loop,
            resources=resources,
            observe=self._observe,
            by_message=by_message,
            runtime_dir=settings.runtime_dir,
            retire_process=None if self._replacement is None else self._replacement.retire_for_stuck_thread,
            registry_url=settings.registry_url,
            adopt=bool(assignment.get("adopt")),
            room=ParkedMessageLimits(settings.parked_max, settings.parked_max_mb * 1024**2),
            transaction_s=wiring.choose_transaction_s(consumer, store, settings.transaction_s),
            connections=settings.connections,
            services=[service.name for service in self._app.services],
            timed=timed,
            succeeds=assignment.get("handover") is not None,
            features=wiring,
            host=self.host(settings, consumer.service.schema),
            joint_start=self._joint_starts.setdefault(servers, JointStart()),
        )
        broker_of = settings if consumer.reads_broker else None
        component = self._component(f"worker {worker.group}", worker, assignment, broker_of)
        component.problem = worker.problem
        if self._replacement is not None:
            self._replacement.add(worker, component)
        if not consumer.reads_broker:
            return [component]
        url = need_broker(settings)
        open_own = None if self._shared_broker(settings) else partial(open_broker, url)
        threads = self._feature_threads.add(worker, url, open_own, create_queues=settings.create_topics)
        helpers = [
            RelayOrWorkerRunHandle(name, helper.run, helps=True, join_timeout_s=helper.join_timeout_s)
            for name, helper in threads.items()
        ]
        return [component, *helpers]

    def _debezium_timers(self, consumers: Sequence[Consumer]) -> list[RelayOrWorkerRunHandle]:
        """Returns a component that fires timers for each outbox of these consumers that Debezium publishes."""
        by_host: dict[WorkerHost, RelayOrWorkerRunHandle] = {}
        for service in dict.fromkeys(consumer.service for consumer in consumers if consumer.service.debezium):
            settings = self._app.settings[service.name]
            host = self.host(settings, service.schema)
            timers = DebeziumTimerLoop(host.store, host.connect_briefly, settings.lease_s)
            by_host.setdefault(host, RelayOrWorkerRunHandle(f"timers {service.name}", timers.run, helps=True))
        return list(by_host.values())

    def _purgers(
        self, purged: Mapping[Service, Sequence[Consumer]], due_at: Mapping[str, float]
    ) -> list[RelayOrWorkerRunHandle]:
        components = []
        for service, consumers in purged.items():
            settings = self._app.settings[service.name]
            uses_broker = any(consumer.topics for consumer in consumers) or settings.broker_url in self._brokers
            broker = self.broker(settings) if uses_broker else None
            store = self.store(settings, service.schema)
            host = self._hosts.get((need_database(settings), service.schema))
            retentions = retentions_sharing_tables(self._app, service)
            purger = RetentionPurger(store, broker, consumers, settings, retentions, host.connect if host else None)
            purger.check()
            purger.due_at, self._purging[service.name] = due_at.get(service.name), purger
            if settings.purge_interval_s > 0:
                components.append(RelayOrWorkerRunHandle(f"purger {service.name}", purger.run, helps=True))
        return components

    def _group(self, consumer: Consumer) -> str:
        """Returns the consumer's full name, which its consumer group, its rows and its log lines have."""
        return self._app.settings[consumer.service.name].group_prefix + consumer.name

    async def _lifespans(self, stack: contextlib.AsyncExitStack, consumers: Sequence[Consumer]) -> dict[str, Any]:
        """Enters each service's lifespan once per process, an asynchronous one on the event loop. Returns what they yield."""
        resources: dict[str, Any] = {}
        for service in dict.fromkeys(consumer.service for consumer in consumers):
            if service.lifespan is not None:
                resources[service.name] = await stack.enter_async_context(call_lifespan(service.lifespan, in_thread=True))
        return resources

    def _check_schemas(self) -> None:
        """Raises ConfigError if this package cannot run on the tables. A database that cannot be reached is not checked here:
        workers and relays wait for it, and check it then."""
        from bothends.stores.schema import shape

        for store in self._stores.values():
            try:
                tables = shape(store)
            except Exception as error:
                _log.debug("schema_not_checked", exc_info=error)
                continue
            if problem := tables.problem():
                raise ConfigError(f"{mask_and_locate(store.url)} {problem}")

    def _create_declared(self, service: Service, broker: Broker) -> None:
        for topic in declared(service):
            _create_topic(broker, topic, self._app.settings[service.name])
        for consumer in service.consumers.values():
            if not consumer.aliases:  # else it may have a queue under its first name
                _create_queues(broker, self._group(consumer), consumer.topics)
                if not broker.features.positions:
                    existing_topics = [topic for topic in manifest_topics(consumer) if broker.topic(topic).state == "ok"]
                    _create_queues(broker, group_for(self._group(consumer)), existing_topics)


def _keeps(services: Sequence[Service]) -> dict[str, float | None]:
    """Returns, by source, the seconds for which published events are kept in the outbox. If services share a source, the
    longest time applies."""
    return {
        service.source: max(
            (other.outbox_keep.total_seconds() for other in services if other.source == service.source and other.outbox_keep),
            default=None,
        )
        for service in services
    }


def _idle(stop: threading.Event, ready: threading.Event) -> None:
    ready.set()
    stop.wait()


def _create_topic(broker: Broker, topic: str, settings: Settings) -> None:
    if broker.create_topic(topic, partitions := partitions_of(topic, settings.partitions)):
        _log.info("topic_created", topic=topic, partitions=partitions)


def _create_queues(broker: Broker, group: str, topics: Sequence[str]) -> None:
    for topic in topics:
        if (queues := queues_for(broker, topic)) is not None and queues.create(group, topic):
            _log.info("queue_created", consumer=group, topic=topic)


def prepare(app: LoadedApplication) -> None:
    """Imports the modules that relays and workers of ``app`` will need. No I/O. Services without a URL are allowed."""
    wiring.import_features()
    for service in app.services:
        settings = app.settings[service.name]
        if settings.broker_url:
            open_broker(settings.broker_url).close()
        if settings.database_url:
            store = open_store(settings.database_url, service.schema)
            _ = store.relay  # imports the driver
            store.guard_class(is_async=False)  # a worker connects with it before its first message
            if store.dialect.has_log:
                import_module("bothends.engine.relay.wal.source")
