"""Simulates the databases, broker, processes and outside systems of one exploration, until no work is left."""

from __future__ import annotations

import asyncio
import gc
import importlib.util
import inspect
import random
import sys
import uuid
import warnings
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from importlib.machinery import SourceFileLoader
from os.path import dirname
from types import ModuleType
from typing import Any

from bothends.explorer import databases
from bothends.explorer.databases.saved_states import CheckerStateSnapshot
from bothends.explorer.files.functions import FileOverlayPatcher
from bothends.explorer.functions.project import CheckerProjectAdapter
from bothends.explorer.loops.code import StandaloneUserCode, UserConsumerRunner
from bothends.explorer.loops.sqlite import SqliteRedirector, files_of
from bothends.explorer.runs import DAY_S, CheckerRunAbandoned, SimulatedRun, SimulatedRunCheckpoint
from bothends.explorer.world import libraries
from bothends.explorer.world.boundaries import FaultBoundary, FaultPointKind, Plan
from bothends.explorer.world.brokers import FaultyBroker, FaultyBrokerLog
from bothends.explorer.world.clock import EPOCH_S, ClockAdvancingSelector, SimulatedClock, installed
from bothends.explorer.world.frameworks import CheckerOrmAdapter
from bothends.explorer.world.invariants import InvariantViolation, violation_of
from bothends.explorer.world.memory import UserGlobalsSnapshot, modules_of
from bothends.explorer.world.outside import OutsideCallRecorder
from bothends.explorer.world.recorder import EndlessRun, FaultInjectingRunRecorder
from bothends.explorer.world.threads import scheduling
from bothends.explorer.world.workers import is_outage
from bothends.service import Consumer, Service
from bothends.testing.clients import watched
from bothends.testing.databases import memory_url
from bothends.testing.guard import RefusedSideEffect, SideEffectGuardForTests, SourceLocation, is_user_file
from bothends.testing.http import http_answered
from bothends.testing.kernel.guard import KERNEL
from bothends.testing.open_descriptors import open_now
from bothends.testing.patches import replacing
from bothends.testing.stand_ins import WATCHING

_STEPS_MAX = 2_000
"""Boundaries of a function's run. Fewer than a handler's, since it may poll a default stand-in for ever."""
ANOTHER_DAY_S, A_MOMENT_S = 40 * DAY_S + 4_321.0, 7.3
"""Seconds by which a run is moved, to reveal values that depend on the clock."""


@dataclass(frozen=True, slots=True)
class SimulatedRunResult:
    """The result of one simulated run: its recording and its final state."""

    recording: FaultInjectingRunRecorder
    saved_state: CheckerStateSnapshot
    violation: InvariantViolation | None = None
    """The violation that the user's invariant reported."""
    runaway: str | None = None
    """The reason why the run did not end."""


@dataclass(slots=True)
class CheckerSimulation:
    """Runs ``services`` on one database (``url``). ``prepare`` gets a session and creates the start state, once. Each run
    begins with a copy of it.

    Use it as a context manager: within the block, the process uses the exploration's clock.
    """

    services: Sequence[Service]
    prepare: Callable[[Any, databases.ScratchDatabase], None]
    invariant: Callable[[Any], object] | None = None
    url: str | None = None
    seed: int = 0
    modules: Sequence[str] = ()
    own: StandaloneUserCode | None = None
    framework: CheckerOrmAdapter | None = None
    project: CheckerProjectAdapter | None = None
    """Set if code is checked without a case. It is the ``framework`` too."""
    then: Callable[[], object] | None = None
    stand_ins: Sequence[object] = ()
    ignore: Sequence[str] = ()
    """Tables, columns, calls and paths that are not compared."""
    jobs: list[Consumer] = field(default_factory=list)
    """The scheduled jobs that run. ``prepare`` adds them."""
    refused_before: Sequence[RefusedSideEffect] = ()
    """Outside calls that the guard refused in the trial run. A client that was refused there may not try again."""
    start_s: float = EPOCH_S
    clock: SimulatedClock = field(default_factory=SimulatedClock)
    recording: FaultInjectingRunRecorder = field(default_factory=lambda: FaultInjectingRunRecorder({}))
    files: FileOverlayPatcher = field(default_factory=FileOverlayPatcher)

    guard: SideEffectGuardForTests = field(init=False)
    open_before: Sequence[str] = field(init=False, default=())
    """Files and connections that were open before the exploration."""
    start: CheckerStateSnapshot = field(init=False)
    """The state with which each run begins."""
    ignored: set[str] = field(init=False, default_factory=set)
    """The names in ``ignore`` that matched something in some run."""
    littered: dict[str, None] = field(init=False, default_factory=dict)
    """Folders of the user's in which a run has left temporary files."""
    usual: Sequence[FaultBoundary] | None = field(init=False, default=None)
    """The steps of the undisturbed run, once the search has them."""
    detailed: bool = field(init=False, default=False)
    own_run: UserConsumerRunner | None = field(init=False, default=None)
    _own_sqlite: SqliteRedirector | None = field(init=False, default=None)
    _begin: Any = field(init=False, default=None)
    _published: SimulatedRunCheckpoint | None = field(init=False, default=None)
    database: databases.ScratchDatabase = field(init=False)
    memory: UserGlobalsSnapshot = field(init=False)
    _states: list[tuple[Any, dict[str, Any]]] = field(init=False, default_factory=list)
    _runners: dict[bool, asyncio.Runner] = field(init=False, default_factory=dict)
    """Event loops, by whether they serve the second of two simultaneous messages."""
    _chance: random.Random = field(init=False, default_factory=random.Random)
    _files: frozenset[str] = field(init=False, default=frozenset())

    @contextmanager
    def opened(self) -> Iterator[CheckerSimulation]:
        """Creates the tables of bothends and the start state, and keeps a copy of it."""
        user_code = self.own
        project = self.project
        functions = [*self.stand_ins, self.then, *(() if user_code is None else (user_code.function, user_code.written))]
        user_modules = modules_of(self.services, [*self.modules, *(() if user_code is None else user_code.modules)])
        self._files = frozenset(file for module in user_modules if (file := getattr(module, "__file__", None)))
        self._chance.seed(self.seed)
        token = uuid.uuid4().hex[:16]  # made before random numbers are controlled, so that no two explorations share a database
        url = self.url or memory_url()
        self.open_before = open_now()
        libraries.ask_platform()
        if project is not None:
            functions += [self.invariant, *project.roots()]
            self.open_before = [place for place in self.open_before if not project.has_moved(place)]
        if user_code is not None and not databases.is_postgresql(url):
            names = files_of(self.services) if project is None else project.sqlite_names()
            self._own_sqlite = SqliteRedirector(names, url, self, self.open_before)
        self.guard = SideEffectGuardForTests(
            [url], psycopg=not databases.is_postgresql(url), handling=self._handling, strict=True
        )
        self.guard.attempts |= dict.fromkeys(self.refused_before)
        simulated = installed(self.clock, self._chance, user_modules, self.guard.is_own_thread, self._pause)
        with (
            simulated,
            scheduling(self, user_modules),
            _quiet(),
            watched(self.guard),
            KERNEL.beneath(self.guard),
            self.guard.up(),
            databases.opened(self.services, url, self, token) as database,
            self._standing_in(user_modules, database.stores[0].url),
        ):
            self.database = database
            self.memory = UserGlobalsSnapshot(user_modules, self.services, functions)
            with (self.framework or database).session() as session:
                self.prepare(session, database)
            self.memory = UserGlobalsSnapshot(user_modules, self.services, functions)
            self._states = [(port, port.state()) for port in self.memory.ports]
            self.start = database.saved_state((), FaultyBroker(FaultyBrokerLog(self.recording)), ())
            self._begin = database.keep()
            try:
                with (
                    http_answered(self.memory.ports, *(() if project is None else [project.servers.find])),
                    self.memory.replacing(lambda value: None if project is None else project.moved(value)),
                    self._watching_imports(),
                ):
                    yield self
            finally:
                self.recording.over = True
                self.memory.begin()
                for port, state in self._states:
                    port.put(state)
                for runner in self._runners.values():
                    runner.close()

    @contextmanager
    def _standing_in(self, modules: Sequence[ModuleType], url: str) -> Iterator[None]:
        """Replaces the clients that the user's loop, function or framework opens by itself."""
        with ExitStack() as stack:
            if self._own_sqlite is not None:
                stack.enter_context(self._own_sqlite.installed())
            if self.framework is not None:
                stack.enter_context(self.framework.moved_to(url))
            stack.enter_context(libraries.standing_in(lambda: self.recording))
            stack.enter_context(self.files.installed(self.open_before))
            if self.own is not None and importlib.util.find_spec("confluent_kafka") is not None:
                from bothends.explorer.loops.kafka import standing_in

                stack.enter_context(standing_in(self.own, modules, self.guard, lambda: self.own_run))
            yield

    @contextmanager
    def _watching_imports(self) -> Iterator[None]:
        """Patches imports within the block, so that user modules which are first imported during a run are recorded and reset
        too."""
        original = SourceFileLoader.exec_module
        executed: set[tuple[str, str]] = set()

        def exec_module(loader: SourceFileLoader, module: ModuleType) -> None:
            if not is_user_file(loader.path):
                return original(loader, module)
            # A file that is executed again outside ``sys.modules``, as Alembic does with each migration, repeats its changes
            # in each process. They need not outlast a crash, and finding them takes two passes over all recorded memory.
            key = module.__name__, loader.path
            is_repeated = key in executed and sys.modules.get(module.__name__) is not module
            executed.add(key)
            with nullcontext() if is_repeated else self.memory.importing(), self.files.importing():
                original(loader, module)
            if self.project is not None or dirname(loader.path) in map(dirname, self._files):
                self._files |= {loader.path}
                self.memory.add(module)

        with replacing() as put:
            put(SourceFileLoader, "exec_module", exec_module)
            yield

    def end_users_process(self) -> None:
        """Clears the memory of the user's code, and ends its connections."""
        self.memory.forget()
        self.files.end_process()
        self.database.drop_users()
        if self.framework is not None:
            self.framework.forget()
        if self._own_sqlite is not None:
            self._own_sqlite.drop()
        if self.own_run is not None:
            self.own_run.forget()

    def _handling(self) -> tuple[str, SourceLocation | None]:
        return self.recording.consumer, self.recording.handler

    def is_users(self, file: str) -> bool:
        return file in self._files

    def _pause(self) -> None:
        recording = self.recording
        if recording.running and not (self.own is not None and self.own.is_loop):
            recording.arrive(FaultPointKind.PAUSE, "awaits asyncio.sleep", users=True)
            recording.take_turns()

    # One run

    def run(self, plan: Plan, *, detailed: bool = False, noise_s: float = 0.0, afresh: bool = False) -> SimulatedRunResult:
        """Does one run from the start state, with the faults of ``plan``, until no work is left.

        With ``noise_s``, the run starts that many seconds later and has other random numbers, which reveals values that depend
        on them. ``afresh`` removes all traces of earlier runs from the database.
        """
        noise = noise_s > 0
        self.recording.over = True
        self.detailed, self.guard.is_disturbed = detailed, bool(plan)
        self.recording = recording = FaultInjectingRunRecorder(plan, detailed=detailed, is_users=self.is_users)
        if self.project is not None:
            recording.most = _STEPS_MAX
        self._chance.seed(self.seed + (1_000_003 if noise else 0))
        random.seed(self.seed + (1_000_003 if noise else 0))
        self.clock.restart(self.start_s + (0.0 if self.jobs else noise_s), is_noise=noise)
        published = self._published
        if published is not None and (noise or min(plan, default=-1) < len(published.recording.boundaries)):
            published = None
        if published is not None and not self.database.restore(published.copy, afresh=afresh):
            published = self._published = None
        if published is None:
            self.database.restore(self._begin, noise=noise, afresh=afresh)
        if self.framework is not None:
            self.framework.forget()
        self.memory.begin()
        for port, state in self._states:
            port.put(state)
        WATCHING.now = outside = OutsideCallRecorder(recording)
        changes = self.files.start(recording, self.guard, self.ignore, self.ignored)
        run = SimulatedRun(self, recording, outside, published, min(noise_s, A_MOMENT_S))
        if published is not None:
            self._chance.setstate(published.chance)
            random.setstate(published.random)
            self.clock.restart(self.start_s, published.passed_s)
        runaway: str | None = None
        recording.meet, recording.loop = run.meet, self._loop
        try:
            run.play(self._note_published if type(plan) is dict and not plan and not noise else None)
        except EndlessRun as error:
            runaway = str(error)
        except CheckerRunAbandoned:
            pass  # the recording knows that these two messages cannot run at the same time
        except Exception as error:
            if not (plan and is_outage(error)):
                raise
            runaway = (
                "a fault was injected at an unintended point; does the application behave differently from run to run? "
                f"({error})"
            )
        recording.over = True
        run.close()
        WATCHING.now = None
        violation = None if runaway or recording.is_moot else self._ask_invariant()
        self.guard.collect()
        self.files.stop()
        self.littered |= dict.fromkeys(changes.littered())
        saved_state = run.saved_state()
        changes.save(saved_state)
        saved_state.days = self.clock.days()
        self.ignored.update(filter(saved_state.leave_out, self.ignore))
        recording.new_values = {} if plan else saved_state.values_added_to(self.start)
        return SimulatedRunResult(recording, saved_state, violation, runaway)

    def _note_published(self, run: SimulatedRun) -> None:
        """Saves a checkpoint of the undisturbed run after its first events are published. Runs whose faults all come later
        resume from it."""
        copy = self.database.keep()
        if copy is None:
            return
        recording = FaultInjectingRunRecorder({})
        recording.resume(run.recording)
        self._published = SimulatedRunCheckpoint(
            recording, run.log.copy(recording), copy, self.clock.passed_s, self._chance.getstate(), random.getstate()
        )

    def _ask_invariant(self) -> InvariantViolation | None:
        if (invariant := self.invariant) is None:
            return None
        self.recording = FaultInjectingRunRecorder({})  # its connections are not those of a dead process
        with (self.framework or self.database).session() as session:
            return violation_of(invariant, lambda: self.call(invariant, session))

    def call(self, written: Callable[[Any], Any], session: Any) -> Any:
        """Calls the user's case or invariant function, ``written``, with ``session``.

        A coroutine function is awaited. Instead of a SQLAlchemy session it gets an ``AsyncSession`` around it, with the same
        connection and transaction.
        """
        if self.project is not None:  # the code opens its own connections
            answer = written()  # type: ignore[call-arg]
            return self.run_async(answer) if inspect.iscoroutine(answer) else answer
        if not inspect.iscoroutinefunction(written):
            return written(session)
        if hasattr(session, "get_bind"):
            from sqlalchemy.ext.asyncio import AsyncSession

            return self.run_async(written(AsyncSession(sync_session_class=lambda **_: session)))  # type: ignore[arg-type]  # any callable
        return self.run_async(written(session))

    def _make_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.SelectorEventLoop(ClockAdvancingSelector(self.clock))
        loop.set_task_factory(self.guard.make_task)
        return loop

    def _loop(self) -> asyncio.AbstractEventLoop | None:
        runner = self._runners.get(self.recording.is_beside)
        return None if runner is None else runner.get_loop()

    @contextmanager
    def with_another_loop(self) -> Iterator[None]:
        """Surrounds the second of two concurrent messages, and closes its event loop after the block."""
        try:
            yield
        finally:
            if (runner := self._runners.pop(True, None)) is not None:
                runner.close()

    def cancel_the_other_loop(self) -> None:
        """Cancels the tasks of the second of two concurrent messages if it has stalled, for example at an ``asyncio.Lock``,
        which cannot wake another event loop."""
        if self.recording.has_stalled and (runner := self._runners.get(True)) is not None:
            with suppress(RuntimeError):  # it has just ended by itself
                runner.get_loop().call_soon_threadsafe(lambda: [task.cancel() for task in asyncio.all_tasks()])

    def run_async(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        beside = self.recording.beside
        is_beside = beside is not None and beside.is_own_thread()
        if is_beside not in self._runners:
            self._runners[is_beside] = asyncio.Runner(loop_factory=self._make_loop)
        try:
            return self._runners[is_beside].run(coroutine)
        except RuntimeError as error:
            if inspect.getcoroutinestate(coroutine) != inspect.CORO_CREATED:
                raise
            coroutine.close()
            raise RuntimeError(
                "an event loop is already running: call explore() from a plain function, not from a coroutine"
            ) from error


@contextmanager
def _quiet() -> Iterator[None]:
    """Hides SQLAlchemy's warnings about connections of dead processes, which were never returned to their pool."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", message="The garbage collector is trying to clean up")
        yield
        gc.collect()
