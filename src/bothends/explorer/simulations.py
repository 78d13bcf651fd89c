"""Simulates the databases, broker, processes and outside systems of one exploration, until no work is left."""

from __future__ import annotations

import asyncio
import gc
import importlib.util
import inspect
import random
import threading
import uuid
import warnings
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any

from bothends.errors import ConfigError
from bothends.explorer import databases
from bothends.explorer.databases.redriving import redrive_dead
from bothends.explorer.databases.saved_states import SavedState
from bothends.explorer.loops.code import Calls, OwnCode, OwnRun
from bothends.explorer.loops.loop import Loop
from bothends.explorer.loops.sqlite import OwnSqlite
from bothends.explorer.world.boundaries import RELAY, WORKER, Crash, Plan
from bothends.explorer.world.brokers import ExploredBroker, ExploredLog
from bothends.explorer.world.clock import EPOCH_S, Clock, installed
from bothends.explorer.world.frameworks import Framework
from bothends.explorer.world.meetings import Meeting
from bothends.explorer.world.memory import Memory, modules_of
from bothends.explorer.world.outside import OutsideWorld
from bothends.explorer.world.recording import Recording, Runaway
from bothends.explorer.world.workers import ExploredIntake, Relaying, Waits, is_outage
from bothends.service import Service
from bothends.stores import Store
from bothends.testing.clients import watched
from bothends.testing.clock import seconds_to_next_retry
from bothends.testing.databases import memory_url
from bothends.testing.guard import OutsideGuard, Where
from bothends.testing.http import http_answered
from bothends.testing.opened import open_now
from bothends.testing.stand_ins import WATCHING

__all__ = ["ROUNDS_MAX", "Ending", "Simulation"]

ROUNDS_MAX = 200
"""Largest number of rounds of publishing and delivering in one run."""
DEATHS_MAX = 20
MEETING_S = 5.0
"""Real seconds for the second of two simultaneous messages. It takes longer if it waits for a lock outside of the database."""
_DAY_S = 86_400.0
_NOISE_S = 40 * _DAY_S + 4_321.0


@dataclass(frozen=True, slots=True)
class Ending:
    """The result of a run."""

    recording: Recording
    saved_state: SavedState
    violation: str | None = None
    """The violation that the user's invariant reported."""
    runaway: str | None = None
    """The reason why the run did not end."""


@dataclass(slots=True)
class Simulation:
    """Runs ``services`` on one database (``url``). ``prepare`` gets a session and creates the start state, once. Each run
    begins with a copy of it.

    Use it as a context manager: within the block, the process uses the exploration's clock.
    """

    services: Sequence[Service]
    prepare: Callable[[Any, databases.ExploredDatabase], None]
    invariant: Callable[[Any], object] | None = None
    url: str | None = None
    seed: int = 0
    modules: Sequence[str] = ()
    own: OwnCode | None = None
    framework: Framework | None = None
    clock: Clock = field(default_factory=Clock)
    recording: Recording = field(default_factory=lambda: Recording({}))

    guard: OutsideGuard = field(init=False)
    open_before: Sequence[str] = field(init=False, default=())
    """Files and connections that were open before the exploration."""
    detailed: bool = field(init=False, default=False)
    own_run: OwnRun | None = field(init=False, default=None)
    _own_sqlite: OwnSqlite | None = field(init=False, default=None)
    _begin: Any = field(init=False, default=None)
    _published: _Published | None = field(init=False, default=None)
    _database: databases.ExploredDatabase = field(init=False)
    memory: Memory = field(init=False)
    _states: list[tuple[Any, dict[str, Any]]] = field(init=False, default_factory=list)
    _runner: asyncio.Runner | None = field(init=False, default=None)
    _chance: random.Random = field(init=False, default_factory=random.Random)
    _files: frozenset[str] = field(init=False, default=frozenset())

    @contextmanager
    def opened(self) -> Iterator[Simulation]:
        """Creates the tables of bothends and the start state, and keeps a copy of it."""
        functions = [] if self.own is None else [self.own.function, self.own.written]
        named = [one.__module__ for one in functions[1:]]
        found = modules_of(self.services, [*self.modules, *named])
        self._files = frozenset(file for module in found if (file := getattr(module, "__file__", None)))
        self._chance.seed(self.seed)
        token = uuid.uuid4().hex[:16]  # made before random numbers are controlled, so that no two explorations share a database
        url = self.url or memory_url()
        self.open_before = open_now()
        if self.own is not None and not databases.is_postgresql(url):
            self._own_sqlite = OwnSqlite(self.services, url, self, self.open_before)
        self.guard = OutsideGuard([url], psycopg=not databases.is_postgresql(url), handling=self._handling)
        simulated = installed(self.clock, self._chance, found, self.guard.is_own_thread)
        with simulated, _quiet(), watched(self.guard), self.guard.up(), databases.opened(
            self.services, url, self, token
        ) as database, self._standing_in(found, database.stores[0].url):
            self._database = database
            self.memory = Memory(found, self.services, functions)
            with (self.framework or database).session() as session:
                self.prepare(session, database)
            self.memory = Memory(found, self.services, functions)
            self._states = [(port, port.state()) for port in self.memory.ports]
            self._begin = database.keep()
            try:
                with http_answered(self.memory.ports):
                    yield self
            finally:
                self.recording.over = True
                self.memory.begin()
                for port, state in self._states:
                    port.put(state)
                if self._runner is not None:
                    self._runner.close()

    @contextmanager
    def _standing_in(self, modules: Sequence[ModuleType], url: str) -> Iterator[None]:
        """Replaces the clients that the user's loop, function or framework opens by itself."""
        with ExitStack() as stack:
            if self.framework is not None:
                stack.enter_context(self.framework.moved_to(url))
            if self._own_sqlite is not None:
                stack.enter_context(self._own_sqlite.installed())
            if self.own is not None and importlib.util.find_spec("confluent_kafka") is not None:
                from bothends.explorer.loops.kafka import standing_in

                stack.enter_context(standing_in(self.own, modules, self.guard, lambda: self.own_run))
            yield

    def end_users_process(self) -> None:
        """Clears the memory of the user's code, and ends its connections."""
        self.memory.forget()
        self._database.drop_users()
        if self.framework is not None:
            self.framework.forget()
        if self._own_sqlite is not None:
            self._own_sqlite.drop()
        if self.own_run is not None:
            self.own_run.forget()

    def _handling(self) -> tuple[str, Where | None]:
        return self.recording.consumer, self.recording.handler

    def is_users(self, file: str) -> bool:
        return file in self._files

    # One run

    def run(self, plan: Plan, *, detailed: bool = False, noise: bool = False, afresh: bool = False) -> Ending:
        """Does a run from the start state, with the faults of ``plan``, until no work is left.

        ``noise`` uses another date and other random numbers, which reveals values that depend on them. ``afresh`` removes
        all traces of earlier runs from the database.
        """
        self.recording.over = True
        self.detailed = detailed
        self.recording = recording = Recording(plan, detailed=detailed, is_users=self.is_users)
        self._chance.seed(self.seed + (1_000_003 if noise else 0))
        random.seed(self.seed + (1_000_003 if noise else 0))
        self.clock.restart(EPOCH_S + (_NOISE_S if noise else 0.0))
        published = self._published
        if published is not None and (noise or min(plan, default=-1) < len(published.recording.boundaries)):
            published = None
        if published is not None and not self._database.restore(published.copy, afresh=afresh):
            published = self._published = None
        if published is None:
            self._database.restore(self._begin, noise=noise, afresh=afresh)
        if self.framework is not None:
            self.framework.forget()
        self.memory.begin()
        for port, state in self._states:
            port.put(state)
        WATCHING.now = outside = OutsideWorld(recording)
        run = _Run(self, recording, outside, published)
        if published is not None:
            self._chance.setstate(published.chance)
            random.setstate(published.random)
            self.clock.restart(EPOCH_S, published.passed_s)
        runaway: str | None = None
        recording.meet = run.meet
        try:
            run.play(self._note_published if not plan and not noise else None)
        except Runaway as error:
            runaway = str(error)
        except Waits:
            pass  # the recording knows that these two messages cannot run at the same time
        except Exception as error:
            if not (plan and is_outage(error)):
                raise
            runaway = f"a fault struck where it was not meant to; does the application decide something by itself? ({error})"
        recording.over = True
        run.close()
        WATCHING.now = None
        violation = None if runaway else self._ask_invariant()
        return Ending(recording, run.saved_state(), violation, runaway)

    def _note_published(self, run: _Run) -> None:
        """Saves the state after the first events are published, if nothing was disturbed. Runs that are only disturbed
        later begin there."""
        copy = self._database.keep()
        if copy is None:
            return
        recording = Recording({})
        recording.resume(run.recording)
        self._published = _Published(
            recording, run.log.copy(recording), copy, self.clock.passed_s, self._chance.getstate(), random.getstate(),
        )

    def _ask_invariant(self) -> str | None:
        if self.invariant is None:
            return None
        with (self.framework or self._database).session() as session:
            try:
                answer = self.call(self.invariant, session)
            except AssertionError as error:
                return str(error) or "the invariant's assertion failed"
        return "the invariant is false" if answer is False else None

    def call(self, written: Callable[[Any], Any], session: Any) -> Any:
        """Calls a case or an invariant.

        A coroutine function is awaited. Instead of a SQLAlchemy session it gets an ``AsyncSession`` around it, with the
        same connection and transaction.
        """
        if not inspect.iscoroutinefunction(written):
            return written(session)
        if hasattr(session, "get_bind"):
            from sqlalchemy.ext.asyncio import AsyncSession

            return self.run_async(written(AsyncSession(sync_session_class=lambda **_: session)))  # type: ignore[arg-type]  # any callable
        return self.run_async(written(session))

    def run_async(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        if self._runner is None:
            self._runner = asyncio.Runner(loop_factory=self.guard.make_loop)
        try:
            return self._runner.run(coroutine)
        except RuntimeError as error:
            if inspect.getcoroutinestate(coroutine) != inspect.CORO_CREATED:
                raise
            coroutine.close()
            raise RuntimeError("a loop is running here: explore() is called from a plain function, not a coroutine") from error


@contextmanager
def _quiet() -> Iterator[None]:
    """Hides SQLAlchemy's warnings about connections of dead processes, which were never returned to their pool."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", message="The garbage collector is trying to clean up")
        yield
        gc.collect()


@dataclass(frozen=True, slots=True)
class _Published:
    """The state of a run after the relay's first pass, when only the database and the broker hold data."""

    recording: Recording
    log: ExploredLog
    copy: Any
    passed_s: float
    chance: Any
    random: Any


class _Run:
    """The processes of one run and their crashes."""

    def __init__(
        self, simulation: Simulation, recording: Recording, outside: OutsideWorld, published: _Published | None,
    ) -> None:
        self._simulation, self.recording, self._outside = simulation, recording, outside
        self._clock, self._database = simulation.clock, simulation._database
        self.log = ExploredLog(recording) if published is None else published.log.copy(recording)
        self._broker = ExploredBroker(self.log)
        self._resumed = published is not None
        if published is not None:
            recording.resume(published.recording)
        self._intakes: list[ExploredIntake] = []
        self._lifespans: list[AbstractAsyncContextManager[Any]] = []
        self._lives = self._deaths = 0
        self._redriven = False
        self._beside: threading.Thread | None = None
        self._consumers = [
            consumer for service in simulation.services for consumer in service.consumers.values()
            if consumer.handlers and consumer.schedule is None
        ]
        for consumer in self._consumers:
            for topic in consumer.topics:
                self._broker.create_topic(topic, 1)
        if (own := simulation.own) is not None:
            changed = simulation.memory.changed if simulation.detailed else list
            simulation.own_run = (
                Loop(own, simulation, changed, self._broker) if own.is_loop else Calls(own, simulation, changed))

    def play(self, published: Callable[[_Run], None] | None) -> None:
        """Runs until no work is left. Calls ``published`` after the relay's first pass."""
        for round in range(ROUNDS_MAX):
            resumed = round == 0 and self._resumed
            moved = resumed or self._living(RELAY, self._relay)
            if round == 0 and published is not None:
                published(self)
            moved = self._living(WORKER, self._run_own) or moved
            moved = self._living(WORKER, self._work) or moved
            if moved or self._wait():
                continue
            if not self._living(WORKER, self._release) and not self._redrive():
                return
        raise Runaway(f"nothing comes to rest in {ROUNDS_MAX} rounds: do two consumers answer each other?")

    def _living(self, process: str, do: Callable[[], bool]) -> bool:
        """Calls ``do`` in a process. If the process dies, starts a new one and calls it again."""
        died = False
        while True:
            self.recording.process = process
            try:
                return do() or died
            except BaseException as error:
                # Errors of a dead process, for example of its closed driver, also belong to its death.
                if self.recording.is_moot:
                    raise Waits from None
                if not (isinstance(error, Crash) or (self.recording.dead and isinstance(error, Exception))):
                    raise
                died = True
                self._deaths += 1
                if self._deaths > DEATHS_MAX:
                    raise Runaway("the process dies again and again") from None
                self._clean_up(process)

    def _clean_up(self, process: str) -> None:
        """Cleans up after a dead process, as the operating system would: ends its connections, clears its memory, and lets
        its leases expire."""
        recording = self.recording
        recording.running = False
        if process == WORKER:
            for intake in self._intakes:
                intake.clean_up()
            self._intakes.clear()
            self._lifespans.clear()
            if lost := self._simulation.memory.changed():
                recording.note("forgets", ", ".join(lost[:3]))
            self._simulation.end_users_process()
        self._database.end(process, self._simulation.run_async, died=True)
        recording.revive()
        recording.note("starts", "starts again")
        self._clock.forward(self._database.lease_s + 1.0)

    def meet(self) -> None:
        """Handles the second of two simultaneous messages completely, in a thread, as another worker would. If it has to
        wait for the first one, the run ends."""
        plan, recording = self.recording.plan, self.recording
        assert isinstance(plan, Meeting)
        intake = next(one for one in self._intakes if one.consumer.name == plan.other.consumer)
        here = recording.consumer, recording.message, recording.running, recording.handler
        recording.running, recording.handler = False, None
        errors: list[BaseException] = []

        def handle() -> None:
            try:
                intake.deliver_beside(plan.other.message)
            except BaseException as error:
                errors.append(error)

        self._beside = threading.Thread(target=handle, name="bothends-beside", daemon=True)
        self._beside.start()
        self._beside.join(MEETING_S)
        if self._beside.is_alive() or any(isinstance(error, Waits) for error in errors):
            recording.is_moot = recording.over = True
            raise Crash
        if errors:
            raise errors[0]
        recording.consumer, recording.message, recording.running, recording.handler = here

    # The relay

    def _relay(self) -> bool:
        return any([self._relay_from(store) for store in self._database.stores])

    def _relay_from(self, store: Store) -> bool:
        database = self._database
        if database.due(store) == 0:
            return False
        for topic in database.topics(store):
            self._broker.create_topic(topic, 1)
        publish = next(service.publish for service in self._simulation.services if database.store_of(service) is store)
        Relaying(store, self._broker, publish, self._clock).relay(lambda: database.due(store) == 0)
        return True

    # The worker

    def _run_own(self) -> bool:
        own, recording = self._simulation.own_run, self.recording
        if own is None:
            return False
        recording.consumer, recording.message = own.code.name, ""
        if moved := own.work():
            self._simulation.end_users_process()
        recording.revive()
        return moved

    def _work(self) -> bool:
        self._start()
        moved = False
        for intake in self._intakes:
            while intake.deliver_one():
                moved = True
            moved = intake.retry() or moved
        return moved

    def _start(self) -> None:
        if self._intakes or not self._consumers:
            return
        self._lives += 1
        simulation = self._simulation
        resources = {service.name: self._enter(service) for service in simulation.services}
        made: list[ExploredIntake] = self._intakes
        for consumer in self._consumers:
            made.append(ExploredIntake(
                consumer, self._database.store_of(consumer.service), self._broker, self.recording, self._clock, self._lives,
                lease_s=self._database.lease_s, resources=resources[consumer.service.name], run_async=simulation.run_async,
                guard=simulation.guard, changed=simulation.memory.changed if simulation.detailed else lambda: (),
            ))
        if len(made) != len(self._consumers):
            raise ConfigError("the worker did not start all of its consumers")

    def _enter(self, service: Service) -> Any:
        if service.lifespan is None:
            return None
        lifespan = service.lifespan()
        self._lifespans.append(lifespan)
        return self._simulation.run_async(lifespan.__aenter__())

    def _release(self) -> bool:
        return any([intake.release() for intake in self._intakes])

    # Time, and what an operator does

    def _wait(self) -> bool:
        """Moves the clock to the next retry. Returns whether there is one."""
        waits: list[float | None] = []
        for store in self._database.stores:
            numbers = [intake.plan.number for intake in self._intakes if intake.store is store]
            waits.append(self._database.ask(seconds_to_next_retry(store, numbers)))
            waits.append(self._database.next_delayed_s(store))
        due = [wait for wait in waits if wait is not None]
        if not due:
            return False
        # Work that is due but not done is leased by a dead process.
        by_s = min(due) + 0.01 if min(due) > 0.02 else 1.0
        self._clock.forward(by_s)
        return True

    def _redrive(self) -> bool:
        """Redrives messages that a fault or a gap has turned into dead letters, once per run."""
        if self._redriven or not (self.recording.applied or any(consumer.sequenced for consumer in self._consumers)):
            return False
        self._redriven = True
        return redrive_dead(self._database, disturbed=bool(self.recording.applied))

    # The end

    def saved_state(self) -> SavedState:
        saved_state = self._database.saved_state(self._consumers, self._broker, self._outside.calls)
        if self._simulation.own_run is not None:
            self._simulation.own_run.save(saved_state)
        return saved_state

    def close(self) -> None:
        if self._beside is not None:
            self._beside.join(MEETING_S)  # it waited for a lock of the first message, which is free now
        for intake in self._intakes:
            intake.clean_up()
        self._intakes.clear()
        self._lifespans.clear()
        if self._simulation.own is not None:
            self._simulation.end_users_process()
        for process in (RELAY, WORKER):
            self._database.end(process, self._simulation.run_async, died=False)

