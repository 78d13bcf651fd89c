"""Opens services with their databases, a memory broker and their consumers for one test, and reads their dead letters.
``Harness`` and ``Scenario`` use it."""

from __future__ import annotations

import asyncio
import importlib
import json
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.core.on_dead import last_report
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.running.sqlalchemy_orm import FrameworkSessionFactory
from bothends.engine.handling.transactions.commands import Commands
from bothends.engine.handling.transactions.delivery import read
from bothends.errors import ConfigError
from bothends.message import Record, RecordPosition
from bothends.service import Consumer, Service, check_receivers
from bothends.service.lifespans import call_lifespan
from bothends.stores import Store
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Sql, Steps
from bothends.telemetry import logs
from bothends.testing.callers import RefusingRequestCaller, asking_through
from bothends.testing.clients import watched
from bothends.testing.clock import VirtualClock, forget_expired, table
from bothends.testing.consumer_driver import HarnessConsumerDriver
from bothends.testing.databases import HarnessDatabase, Snapshot, memory_name
from bothends.testing.guard import SideEffectGuardForTests, SideEffectKind, resolve_user_imports
from bothends.testing.http import FakeHttpServer, http_answered
from bothends.testing.patches import replacing
from bothends.testing.relay_driver import HarnessRelayDriver
from bothends.testing.unclosed import close_at_exit, mark_closed

_log = logs.get("testing")
_WAYS_OUT = "To allow a server that runs for this test, list it in servers=['host:port']; guard=False allows every action"


def refuse_django(services: Sequence[Service]) -> None:
    """Raises ConfigError for the service of a Django project, whose events and rows are in Django's database."""
    for service in services:
        if service.orm is not None:
            raise ConfigError(
                f"service {service.name} has its events and rows in Django's database, which this kind of test does not use; "
                "test it with bothends.django.testing.Harness"
            )


def _is_loop_running() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class HarnessEnvironment:
    """The environment of one test: its services, with their databases, consumers and relays, a memory broker and a virtual
    clock.

    ``urls`` maps each service's name to its database. ``resources``, also by name, replace lifespans. Handlers may call
    ``servers``; if ``guard`` is false, they may do anything.
    """

    obeys_limits = True

    def __init__(
        self,
        services: Sequence[Service],
        urls: Mapping[str, str],
        resources: Mapping[str, Any] = {},
        servers: Sequence[str | FakeHttpServer] = (),
        *,
        guard: bool = True,
    ) -> None:
        self.services = services
        self._resources = resources
        self._urls = urls
        self._guarded = guard
        self._stand_ins = [server for server in servers if isinstance(server, FakeHttpServer)]
        reachable = [server for server in servers if isinstance(server, str)]
        self._guard = SideEffectGuardForTests([*urls.values(), *self._admit()], reachable=reachable)
        self.broker: Broker = open_broker(f"memory://{memory_name()}")
        self.databases: dict[tuple[str, str], HarnessDatabase] = {}
        self.intakes: list[HarnessConsumerDriver] = []
        self.topics: dict[str, None] = {}
        """Every topic that events are published to, in order of creation."""
        self.clock = VirtualClock()
        self._publishings: list[HarnessRelayDriver] = []
        self._lifespans: list[AbstractAsyncContextManager[Any]] = []
        self._runner: asyncio.Runner | None = None
        self._kept = ExitStack()
        self._is_released = False

    def _admit(self) -> list[str]:
        """Raises ConfigError for services that cannot run here. Returns the URLs of further databases that handlers may use."""
        refuse_django(self.services)
        for service in self.services:
            is_own = (
                isinstance(service.session_factory, FrameworkSessionFactory) and self._urls[service.name] == service.database
            )
            if is_own and service.database in ("sqlite:///", "sqlite:///:memory:"):
                raise ConfigError(
                    f"the harness cannot reach the in-memory database of service {service.name}'s application, so it would "
                    "find no events; configure the application with a file, such as sqlite:///test.db"
                )
        return []

    # Opening and closing

    def open(self) -> None:
        """Opens the databases, lifespans and consumers. If the services are incompatible, closes everything again and raises
        ConfigError."""
        try:
            self._watch()
            with self._refusing():
                entered = {name: self.run(context.__aenter__()) for name, context in self._entering()}
            self._open(entered)
        except BaseException:
            self.close()
            raise

    async def open_async(self) -> None:
        """Does the same as ``open``, on the running event loop."""
        try:
            self._watch()
            with self._refusing():
                entered = {name: await context.__aenter__() for name, context in self._entering()}
            self._open(entered)
        except BaseException:
            await self.close_async()
            raise

    def close_now_or_at_exit(self) -> None:
        """Closes an environment that ``open`` has opened, even if another event loop is running, as can happen during garbage
        collection. The environment's own loop cannot run then, so whatever needs that loop is closed when Python exits."""
        if not _is_loop_running():
            self.close()
        elif self._runner is None:
            self._close()
        else:
            self._release()

    def close(self) -> None:
        if self._is_released and self._runner is None:
            return
        try:
            for intake in self.intakes:
                if isinstance(intake.runner, AsyncHandlerRunner):
                    self.run(intake.runner.close())
            for database in self.databases.values():
                while database.async_sessions:
                    self.run(database.async_sessions.pop().close())
            while self._lifespans:
                self.run(self._lifespans.pop().__aexit__(None, None, None))
        finally:
            self._close()

    async def close_async(self) -> None:
        try:
            for intake in self.intakes:
                if isinstance(intake.runner, AsyncHandlerRunner):
                    await intake.runner.close()
            for database in self.databases.values():
                while database.async_sessions:
                    await database.async_sessions.pop().close()
            while self._lifespans:
                await self._lifespans.pop().__aexit__(None, None, None)
        finally:
            self._close()

    def _watch(self) -> None:
        close_at_exit(self.close)
        if self._stand_ins:
            resolve_user_imports()  # only the HTTP clients that are imported can be routed to stand-ins
        self._kept.enter_context(watched(self._guard))
        self._kept.enter_context(http_answered(self._stand_ins))

    @contextmanager
    def _refusing(self) -> Iterator[None]:
        """Activates the guard while the user's code runs in the block. Raises AssertionError afterwards if the guard refused
        any side effect."""
        if not self._guarded:
            yield
            return
        guard = self._guard
        with guard.up():
            guard.begin()
            try:
                yield
            except Exception as error:
                if guard.attempts:
                    error.add_note(_WAYS_OUT)
                raise
            finally:
                guard.end()
        while guard.unrelated:
            _log.warning(
                "background_action_refused",
                action=guard.unrelated.popitem()[0],
                effect="a library's thread attempted this action while a handler was running; the test continues",
                do="if a handler gives that library work, replace the library in the test",
            )
        refused = [attempt for attempt in guard.attempts if attempt.action is not SideEffectKind.LEFT]
        guard.attempts.clear()
        if refused:
            report = "\n".join(f"{attempt.where}: {attempt.text} was refused: {attempt.advice}" for attempt in refused)
            raise AssertionError(f"{report}\n{_WAYS_OUT}")

    def _entering(self) -> Any:
        """Imports the modules that register handlers, then yields (service name, lifespan) for each lifespan, which the caller
        must enter."""
        for module in dict.fromkeys(name for service in self.services for name in service.include):
            importlib.import_module(module)
        for service in self.services:
            if service.lifespan is not None and service.name not in self._resources:
                lifespan = call_lifespan(service.lifespan)
                yield service.name, lifespan
                self._lifespans.append(lifespan)  # the caller has entered it by now

    def _open(self, resources: Mapping[str, Any]) -> None:
        check_receivers(self.services)
        by_database: dict[tuple[str, str], list[Service]] = {}
        for service in self.services:
            self._kept.enter_context(service.outbox.kept())
            self._kept.enter_context(asking_through(service, RefusingRequestCaller()))
            by_database.setdefault((self._urls[service.name], service.schema), []).append(service)
        for (url, schema), services in by_database.items():
            database = self.databases[(url, schema)] = HarnessDatabase(url, schema)
            database.open()
            policies = {service.source: service.publish for service in services}
            self._publishings.append(HarnessRelayDriver(database, self.broker, policies))
        put = self._kept.enter_context(replacing())
        for service in self.services:
            put(service.inbox, "_store", self.database_of(service).store)
            for consumer in service.consumers.values():
                if consumer.handlers:
                    self._create_topics(consumer.topics)
                    resource = self._resources.get(service.name, resources.get(service.name))
                    intake = HarnessConsumerDriver(
                        consumer, self.database_of(service), self.broker, self.clock, resource, obeys_limits=self.obeys_limits
                    )
                    self.intakes.append(intake)

    def _close(self) -> None:
        mark_closed(self.close)
        self._release()
        if self._runner is not None:
            self._runner.close()
            self._runner = None

    def _release(self) -> None:
        """Restores the services, and closes everything that needs no event loop. Only the first call has an effect."""
        if self._is_released:
            return
        self._is_released = True
        self._kept.close()
        for intake in self.intakes:
            intake.close()
        for topic in self.topics:
            self.broker.delete_topic(topic)
        self.broker.close()
        for database in self.databases.values():
            database.close()

    # Running

    def publish(self) -> bool:
        """Runs the relay of each outbox once. Returns whether there was an event to publish."""
        moved = False
        for publishing in self._publishings:
            self._create_topics(publishing.topics())
            moved = publishing.run() or moved
        return moved

    def carry_out(self, intake: HarnessConsumerDriver, commands: Commands[None]) -> None:
        """Runs a batch or retry of ``intake``'s consumer, given as the engine's commands, in this thread and under the
        guard."""
        with self._refusing():
            if isinstance(intake.runner, AsyncHandlerRunner):
                self.run(intake.runner.drive(commands))
            else:
                intake.runner.drive(commands)

    async def carry_out_async(self, intake: HarnessConsumerDriver, commands: Commands[None]) -> None:
        """Runs the engine's commands on the running event loop. Synchronous handlers run in a thread, as in a worker."""
        if isinstance(intake.runner, AsyncHandlerRunner):
            with self._refusing():
                await intake.runner.drive(commands)
        else:
            await asyncio.to_thread(self.carry_out, intake, commands)

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Runs a coroutine on this environment's own event loop, which stays the same for the whole test."""
        try:
            self.refuse_running_loop()
        except RuntimeError:
            coroutine.close()
            raise
        if self._runner is None:
            self._runner = asyncio.Runner()
        return self._runner.run(coroutine)

    @staticmethod
    def refuse_running_loop() -> None:
        if _is_loop_running():
            raise RuntimeError("an event loop is already running: use `async with Harness(...)` and `await h.settle_async()`")

    def refuse_open_writers(self) -> None:
        for database in self.databases.values():
            database.refuse_open_writers()

    def forward(self, seconds: float) -> None:
        """Moves the virtual clock and the clock of every database forward."""
        self.clock.forwarded_s += seconds
        for database in self.databases.values():
            database.forward(seconds)

    def advance(self, seconds: float) -> None:
        """Moves all clocks forward, including that of scheduled jobs, and deletes the inbox rows that have expired by then."""
        self.refuse_open_writers()
        self.forward(seconds)
        for database in self.databases.values():
            database.run(forget_expired(database.store))
        self.clock.jobs_s += seconds

    def _create_topics(self, topics: Sequence[str]) -> None:
        """Creates topics with one partition, so that all published events have one order."""
        for topic in topics:
            if topic not in self.topics:
                self.broker.create_topic(topic, 1)
                self.topics[topic] = None

    # Reading

    def event_topics(self) -> list[str]:
        """Returns the topics that have events, without those for copies of dead letters."""
        dead = {intake.consumer.dead_letter_topic for intake in self.intakes}
        return [topic for topic in self.topics if topic not in dead]

    def snapshots(self) -> list[Snapshot]:
        """Returns the rows of the users' tables, for each database."""
        return [database.snapshot() for database in self.databases.values()]

    def database_of(self, service: Service | str | None) -> HarnessDatabase:
        """Returns the database of ``service``, a Service or its name. None is allowed if there is only one database."""
        if isinstance(service, str):
            named = {candidate.name: candidate for candidate in self.services}
            if service not in named:
                raise ConfigError(f"this harness has no service {service!r}, only {', '.join(named)}")
            service = named[service]
        if service is not None:
            if not isinstance(service, Service):
                raise TypeError(f"pass the Service or its name, not {service!r}")
            if service not in self.services:
                raise ConfigError(f"service {service.name} is not in this harness")
            return self.databases[(self._urls[service.name], service.schema)]
        if len(self.databases) > 1:
            names = ", ".join(candidate.name for candidate in self.services)
            raise ConfigError(f"there are several databases; pass one of these services: {names}")
        return next(iter(self.databases.values()))

    def intakes_on(self, database: HarnessDatabase) -> list[HarnessConsumerDriver]:
        return [intake for intake in self.intakes if intake.database is database]

    def dead(self) -> list[Dead]:
        """Returns the open dead letters, oldest first in each database."""
        letters: list[Dead] = []
        for database in self.databases.values():
            consumers = {intake.number: intake.consumer for intake in self.intakes_on(database)}
            letters += database.run(dead_of(database.store, consumers))
        return letters


@dataclass(frozen=True, slots=True)
class Dead:
    """One open dead letter. ``reason`` is its short code, ``error`` the last exception, ``attempts`` the number of runs,
    ``message_id`` the event's id."""

    consumer: str
    """``<service>.<consumer>``."""
    reason: str
    error: str = ""
    attempts: int = 0
    message_id: str = ""
    event: Any = None
    """The decoded event; None if it cannot be decoded."""
    on_dead: str = ""
    """What became of its ``on_dead`` call: ``done``, ``done_before``, ``skipped: WHY``, ``failed: ERROR``, or nothing."""


def dead_of(store: Store, consumers: Mapping[int, Consumer]) -> Steps[list[Dead]]:
    """Returns the open dead letters of these consumers (by id), oldest first."""
    consumer_ids = ", ".join(str(int(number)) for number in consumers) or "null"
    result = yield Sql(
        f"select d.consumer, c.name, d.reason, d.error, d.attempts, d.message_id, d.topic, d.record_log, d.record_partition,"
        f" d.record_offset, d.record_key, d.body, d.headers, d.timestamp_ms, d.history"
        f" from {table(store, 'dead_letters')} d"
        f" join {table(store, 'consumers')} c on c.id = d.consumer"
        f" where d.state = 'open' and d.consumer in ({consumer_ids}) order by d.id"
    )
    letters = []
    for row in result.rows:
        number, name, reason, error, attempts, id = row[:6]
        topic, log, partition, offset, key, body, headers, timestamp_ms, history = row[6:]
        if (consumer := consumers.get(number)) is None or consumer.name != name:
            continue
        origin = RecordPosition(topic, partition, offset)
        record = Record(origin, _bytes(key), _bytes(body), unpack_headers(bytes(headers)), timestamp_ms, log)
        letters.append(Dead(name, reason, error, attempts, id, read(consumer, record).event, _describe_on_dead(history)))
    return letters


def _describe_on_dead(history: str) -> str:
    if (report := last_report(json.loads(history))) is None:
        return ""
    return f"{report['state']}: {report['error']}" if "error" in report else report["state"]


def _bytes(value: Any) -> bytes | None:
    return None if value is None else bytes(value)
