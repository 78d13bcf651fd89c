"""Plays one run: relay, workers, jobs and the user's own code take steps, die and start again, until no work is left."""

from __future__ import annotations

import inspect
import math
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from itertools import count
from typing import Any, Protocol

from bothends.explorer.databases import ScratchDatabase
from bothends.explorer.databases.connections import DbSimulationStateProtocol
from bothends.explorer.databases.redrive import redrive_dead
from bothends.explorer.databases.saved_states import ERRORS, CheckerStateSnapshot, texts
from bothends.explorer.loops.code import StandaloneUserCode, TaskDeliverySimulator, UserConsumerRunner
from bothends.explorer.loops.loop import UserKafkaLoopRunner
from bothends.explorer.timers import SimulatedTimerDriver
from bothends.explorer.world.boundaries import RELAY, WORKER, Crash, Fault, FaultBoundary
from bothends.explorer.world.brokers import FaultyBroker, FaultyBrokerLog
from bothends.explorer.world.jobs import SimulatedJobSchedule
from bothends.explorer.world.meetings import (
    AFTERWARDS,
    ConsumerMessagePair,
    FixedDeliveryOrderPlan,
    FreshMemoryPerAttemptPlan,
    MessageRacePlan,
)
from bothends.explorer.world.memory import UserGlobalsSnapshot
from bothends.explorer.world.outside import OutsideCallRecorder
from bothends.explorer.world.queues import RequeuingPlan, TasksEnqueuedAfterFault, due_s, is_queued_at_once
from bothends.explorer.world.recorder import EndlessRun, FaultInjectingRunRecorder
from bothends.explorer.world.workers import SimulatedConsumer, SimulatedRelay, defined_at
from bothends.features.jobs.planning import plan as plan_job
from bothends.service import Consumer, Service
from bothends.service.lifespans import call_lifespan
from bothends.stores import Store
from bothends.testing.clock import seconds_to_next_retry

ROUNDS_MAX = 200
"""Largest number of rounds of publishing and delivering in one run."""
_ROUNDS_PER_TIMER = 5
"""Further rounds for each timer that has fired."""
_ROUNDS_PER_DELAY = 5
"""Rounds from one delayed event of a chain to the next, at most."""
ENDLESS_DELAYS = "delayed events keep coming, and the check handles each of them: a handler emits the next event with delay="
DEATHS_MAX = 20
DAY_S = 86_400.0
_AFTERWARDS_S = 3_600.0
_REQUEUED_S = 3_600.0
"""Seconds between the runs of a task that queues itself, so that a task which stops at a deadline reaches it."""
_RESTART_S = 4.0
"""Seconds until a process without leases is back. A request that is signed with its time must still be valid then."""


class CheckerRunContextProtocol(DbSimulationStateProtocol, Protocol):
    """The parts of a simulation that all of its runs share: the services, the database, the user's code and its memory."""

    services: Sequence[Service]
    jobs: list[Consumer]
    own: StandaloneUserCode | None
    own_run: UserConsumerRunner | None
    then: Callable[[], object] | None
    database: ScratchDatabase
    memory: UserGlobalsSnapshot
    detailed: bool
    usual: Sequence[FaultBoundary] | None
    ignore: Sequence[str]

    def end_users_process(self) -> None: ...

    def with_another_loop(self) -> AbstractContextManager[None]: ...

    def cancel_the_other_loop(self) -> None: ...


class CheckerRunAbandoned(BaseException):
    """Raised to abandon a simulated run without a result, as when two messages cannot run concurrently."""


@dataclass(frozen=True, slots=True)
class SimulatedRunCheckpoint:
    """A checkpoint of a run after the relay's first pass, when only the database and the broker hold data. Later runs can
    resume from it."""

    recording: FaultInjectingRunRecorder
    log: FaultyBrokerLog
    copy: Any
    passed_s: float
    chance: Any
    random: Any


class SimulatedRun:
    """One simulated run: it lets the relay and the worker take steps, and restarts them after injected crashes."""

    def __init__(
        self,
        simulation: CheckerRunContextProtocol,
        recording: FaultInjectingRunRecorder,
        outside: OutsideCallRecorder,
        published: SimulatedRunCheckpoint | None,
        late_s: float,
    ) -> None:
        self._simulation = simulation
        self.recording = recording
        self._outside = outside
        self._clock = simulation.clock
        self._database = simulation.database
        self.log = FaultyBrokerLog(recording) if published is None else published.log.copy(recording)
        self._broker = FaultyBroker(self.log)
        self._resumed = published is not None
        if published is not None:
            recording.resume(published.recording)
        self._intakes: list[SimulatedConsumer] = []
        self._lifespans: list[AbstractAsyncContextManager[Any]] = []
        self._lives = self._deaths = 0
        self._delays = 0
        """How often the clock has moved to a delayed event."""
        self._redriven = False
        plan = recording.plan
        self._order = deque(plan.order if isinstance(plan, FixedDeliveryOrderPlan) else ())
        """Messages that are delivered ahead of their turn."""
        self._errors: list[tuple[str, str]] = []
        races_usual_task = isinstance(plan, MessageRacePlan) and plan.task is not None and not plan.is_of_follow_up
        usual = None if races_usual_task else simulation.usual
        self._follow_ups = None if usual is None else TasksEnqueuedAfterFault(outside, usual, simulation.ignore)
        self._follow_before_s = math.inf if simulation.then is None else _AFTERWARDS_S
        jobs = () if isinstance(plan, FixedDeliveryOrderPlan) and not plan.jobs else simulation.jobs
        self._timetable = SimulatedJobSchedule(jobs, recording, self._clock, self._plan_job, late_s)
        self._timers = SimulatedTimerDriver(self._database, self._clock, recording)
        recording.passed_s = lambda: simulation.clock.passed_s
        recording.fire_timers = self._timers.fire_all
        if isinstance(plan, FreshMemoryPerAttemptPlan):
            recording.between_attempts = simulation.memory.forget
        self._consumers = [
            consumer
            for service in simulation.services
            for consumer in service.consumers.values()
            if consumer.handlers and (consumer.schedule is None or consumer in simulation.jobs)
        ]
        for consumer in self._consumers:
            for topic in consumer.topics:
                self._broker.create_topic(topic, 1)
        if (own := simulation.own) is not None:
            changed = simulation.memory.changed if simulation.detailed else list
            if own.is_loop:
                simulation.own_run = UserKafkaLoopRunner(own, simulation, changed, self._broker)
            else:
                simulation.own_run = TaskDeliverySimulator(own, simulation, changed)

    def play(self, published: Callable[[SimulatedRun], None] | None) -> None:
        """Runs relay and worker until no work is left. Calls ``published`` after the relay's first pass. Raises EndlessRun and
        CheckerRunAbandoned."""
        self._settle(published)
        plan = self.recording.plan
        then = self._simulation.then
        if isinstance(plan, MessageRacePlan) and plan.task is not None and self.recording.beside is None:
            self._living(WORKER, lambda: self._run_task(plan))
        if isinstance(plan, RequeuingPlan):
            plan.queued_again = self._run_requeued(plan)
        if then is None or isinstance(plan, RequeuingPlan):
            return
        if self._follow_ups is not None and self._follow_ups.let_pass(_AFTERWARDS_S):
            # The function of ``then`` is periodic, so it also runs after the last follow-up task.
            self.recording.sweeps = 2
        elif isinstance(plan, MessageRacePlan | FixedDeliveryOrderPlan):
            self.recording.sweeps = plan.sweeps
        for _ in range(self.recording.sweeps):
            self._clock.forward(_AFTERWARDS_S)
            self._living(
                WORKER, lambda: self._run_aside(ConsumerMessagePair(getattr(then, "__name__", "then"), AFTERWARDS), then)
            )
            self._follow_before_s = math.inf
            self._settle(None)

    def _settle(self, published: Callable[[SimulatedRun], None] | None) -> None:
        self._timers.begin_generations()
        for round in count():
            if round >= ROUNDS_MAX + _ROUNDS_PER_TIMER * self._timers.fired_count:
                if self._delays * _ROUNDS_PER_DELAY >= round:
                    raise EndlessRun(ENDLESS_DELAYS)
                raise EndlessRun(f"messages are still being handled after {round} rounds: do two consumers trigger each other?")
            resumed = round == 0 and self._resumed
            moved = resumed or self._living(RELAY, self._relay)
            if round == 0 and moved and published is not None:
                published(self)
            moved = self._living(WORKER, self._run_own) or moved
            moved = self._living(WORKER, self._work) or moved
            if moved or self._follow_up() or self._wait():
                continue
            if self._living(WORKER, self._release) or self._redrive() or self._timers.fire_next():
                continue
            self._timers.begin_generations()
            if not self._living(WORKER, self._timetable.advance):
                return

    def _living(self, process: str, do: Callable[[], bool]) -> bool:
        """Calls ``do`` in the simulated ``process``, and again after each crash. Returns whether it did any work or crashed."""
        died = False
        while True:
            self.recording.process = process
            try:
                return do() or died
            except BaseException as error:
                # A dead process may raise other errors than Crash, for example from its closed driver. They count as the crash.
                if self.recording.is_moot:
                    raise CheckerRunAbandoned from None
                if not (isinstance(error, Crash) or (self.recording.dead and isinstance(error, Exception))):
                    raise
                died = True
                self._deaths += 1
                if self._deaths > DEATHS_MAX:
                    raise EndlessRun("the process dies again and again") from None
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
        is_late = self._deaths == 1 and recording.last_fault is Fault.CRASH_FOR_A_DAY
        recording.note("starts", "starts again")
        has_leases = process == RELAY or bool(self._consumers)
        self._clock.forward((self._database.lease_s if has_leases else _RESTART_S) + (DAY_S if is_late else 1.0))
        if self._deaths == 1 and recording.last_fault is Fault.CRASH_MEETS:
            assert isinstance(recording.plan, MessageRacePlan)
            self._order.append(recording.plan.other)

    def meet(self) -> None:
        """Handles the second of two concurrent messages, as another worker would."""
        plan = self.recording.plan
        runner = self._simulation.own_run
        assert isinstance(plan, MessageRacePlan)
        if changed := self._simulation.memory.changed():
            self.recording.note("shares", ", ".join(changed[:3]))
        with self._simulation.with_another_loop():
            if plan.task is not None:
                self._run_task(plan)
            elif isinstance(runner, TaskDeliverySimulator) and plan.other.consumer == runner.code.name:
                runner.deliver_beside(plan.other.message)
            else:
                intake = next(intake for intake in self._intakes if intake.consumer.name == plan.other.consumer)
                intake.deliver_beside(plan.other.message)

    def _run_task(self, plan: MessageRacePlan) -> bool:
        step = self.recording.boundaries[plan.task or 0]
        user_code = self._simulation.own
        if step.call is None or (task := step.call.task) is None:
            return False
        if self._follow_ups is not None:
            self._follow_ups.drop_call(step)
            self._clock.forward(due_s(self.recording, step) - self._clock.passed_s)
            task = task if user_code is None else user_code.in_context(task)
        return self._run_aside(plan.other, task)

    def _run_requeued(self, plan: RequeuingPlan) -> FaultBoundary | None:
        """Runs the task of ``plan`` again and again. Returns the step at which its last run has queued it, or None as soon as a
        run does not."""
        recording = self.recording
        user_code = self._simulation.own
        steps_per_run = recording.most
        step = next(
            (b for b in recording.boundaries if b.call and b.call.name == plan.name and is_queued_at_once(b.call)), None
        )
        for _ in range(plan.runs):
            if user_code is None or step is None or (queued := step.call) is None or queued.task is None:
                return None
            self._clock.forward(_REQUEUED_S)
            first = len(recording.boundaries)
            recording.most = first + steps_per_run
            recording.consumer, recording.message = name = ConsumerMessagePair(step.consumer, step.message)
            recording.note("retries", f"the queued task {plan.name.removesuffix('.delay')} runs")
            self._living(WORKER, partial(self._run_aside, name, user_code.in_context(queued.task)))
            self._simulation.end_users_process()
            steps = plan.last_steps = recording.boundaries[first:]
            step = next((b for b in steps if b.call is not None and b.call == queued and is_queued_at_once(b.call)), None)
        return step

    def _follow_up(self) -> bool:
        """Runs the tasks that only a disturbed run queues, and returns whether there were any."""
        recording = self.recording
        user_code = self._simulation.own
        if self._follow_ups is None or not (queued := self._follow_ups.take(self._follow_before_s)):
            return False
        recording.follow_ups_from = recording.follow_ups_from or len(recording.boundaries)
        began_s = self._clock.passed_s
        for delay_s, step in queued:
            assert step.call is not None
            assert step.call.task is not None
            self._clock.forward(max(began_s + delay_s - self._clock.passed_s, 0.0))
            recording.consumer, recording.message = name = ConsumerMessagePair(step.consumer, step.message)
            recording.note("retries", f"the queued task {step.call.name.removesuffix('.delay')} runs")
            steps = len(recording.boundaries)
            task = step.call.task if user_code is None else user_code.in_context(step.call.task)
            self._living(WORKER, partial(self._run_aside, name, task))
            if len(recording.boundaries) > steps:  # else its body may be in another service
                self._follow_ups.drop_call(step)
            if user_code is not None:
                self._simulation.end_users_process()
        return True

    def _run_aside(self, name: ConsumerMessagePair, function: Callable[[], object]) -> bool:
        """Runs a ``function`` of the user's that is not disturbed itself, such as a queued task. An error that it raises
        becomes part of the run's result."""
        recording = self.recording
        guard = self._simulation.guard
        recording.consumer, recording.message = name
        recording.handler = defined_at(function)
        recording.running = True
        guard.begin()
        try:
            if inspect.iscoroutine(result := function()):
                self._simulation.run_async(result)
        except (Exception, SystemExit) as error:
            recording.note_error(error)
            self._errors.append((name.consumer, type(error).__name__))
        finally:
            guard.end()
            recording.running = False
        return True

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
        SimulatedRelay(store, self._broker, publish, self._clock).relay(lambda: database.due(store) == 0)
        return True

    # The worker

    def _run_own(self) -> bool:
        runner = self._simulation.own_run
        recording = self.recording
        if runner is None:
            return False
        recording.consumer = runner.code.name
        recording.message = ""
        if isinstance(runner, TaskDeliverySimulator) and self._order and self._order[0].consumer == runner.code.name:
            runner.prefer(self._order.popleft().message)
        if moved := runner.work():
            self._simulation.end_users_process()
        recording.revive()
        return moved

    def _work(self) -> bool:
        self._start()
        moved = False
        while self._order:
            consumer, message = self._order[0]
            if any(intake.consumer.name == consumer and intake.deliver(message) for intake in self._intakes):
                moved = True
            elif moved:
                return True  # it may be in an outbox
            self._order.popleft()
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
        for consumer in self._consumers:
            self._intakes.append(
                SimulatedConsumer(
                    consumer,
                    self._database.store_of(consumer.service),
                    self._broker,
                    self.recording,
                    self._clock,
                    self._lives,
                    lease_s=self._database.lease_s,
                    resources=resources[consumer.service.name],
                    run_async=simulation.run_async,
                    guard=simulation.guard,
                    changed=simulation.memory.changed if simulation.detailed else lambda: (),
                )
            )

    def _enter(self, service: Service) -> Any:
        if service.lifespan is None:
            return None
        lifespan = call_lifespan(service.lifespan)
        self._lifespans.append(lifespan)
        return self._simulation.run_async(lifespan.__aenter__())

    def _release(self) -> bool:
        return any([intake.release() for intake in self._intakes])

    # Time, and what an operator does

    def _wait(self) -> bool:
        """Advances the simulated clock to the next retry or delayed event. Returns whether there is one."""
        waits: list[float | None] = []
        delays: list[float] = []
        for store in self._database.stores:
            numbers = [intake.plan.number for intake in self._intakes if intake.store is store]
            waits.append(self._database.ask(seconds_to_next_retry(store, numbers)))
            if (delayed_s := self._database.next_delayed_s(store)) is not None:
                timer_s = self._timers.next_due_s()
                if timer_s is None or delayed_s <= timer_s:
                    delays.append(delayed_s)
        due = [wait for wait in waits if wait is not None] + delays
        if not due:
            return False
        if min(due) in delays:
            self._delays += 1
        # If work is already due but was not done, a dead process holds its lease. Advance by a second until that expires.
        by_s = min(due) + 0.01 if min(due) > 0.02 else 1.0
        self._clock.forward(by_s)
        if by_s >= 60:
            self.recording.consumer = self.recording.message = ""
            self.recording.note("passes", f"{timedelta(seconds=round(by_s))} passes, until a delayed event or a retry is due")
        return True

    def _plan_job(self, job: Consumer, now_s: int) -> None:
        plan_job(next(intake.plan for intake in self._intakes if intake.consumer is job), self._database.anchor, now_s)

    def _redrive(self) -> bool:
        """Redrives messages that a fault or a gap has turned into dead letters, once per run."""
        if self._redriven or not (self.recording.applied or any(consumer.sequenced for consumer in self._consumers)):
            return False
        self._redriven = True
        if redriven := redrive_dead(self._database, disturbed=bool(self.recording.applied)):
            self.recording.consumer = "operator"
            self.recording.note("passes", "redrives the dead letters")
        return redriven

    # The end

    def saved_state(self) -> CheckerStateSnapshot:
        saved_state = self._database.saved_state(self._consumers, self._broker, self._outside.calls)
        saved_state.rows.pop("django_session", None)  # a client that got no answer has no cookie, and begins another
        saved_state.put(ERRORS, ("in", "error"), map(texts, self._errors))
        if self._simulation.own_run is not None:
            self._simulation.own_run.save(saved_state)
        return saved_state

    def close(self) -> None:
        if self.recording.beside is not None:
            self._simulation.cancel_the_other_loop()
            self.recording.beside.end()
        for intake in self._intakes:
            intake.clean_up()
        self._intakes.clear()
        self._lifespans.clear()
        if self._simulation.own is not None:
            self._simulation.end_users_process()
        for process in (RELAY, WORKER):
            self._database.end(process, self._simulation.run_async, died=False)
