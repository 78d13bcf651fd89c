"""Finds a task that queues itself again without end: at once, with the same arguments, and in every run."""

from collections import Counter
from collections.abc import Callable, Sequence

from bothends.explorer.databases.saved_states import CheckerStateSnapshot
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.harms import HarmKind, ObservedHarm
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.stories import story_of
from bothends.explorer.simulations import CheckerSimulation, SimulatedRunResult
from bothends.explorer.world.boundaries import FaultBoundary, FaultPointKind
from bothends.explorer.world.queues import RequeuingPlan, is_queued_at_once
from bothends.explorer.world.recorder import FaultInjectingRunRecorder

RUNS_IN_A_ROW = 128
"""How often a task must queue itself in a row. It is more than a usual limit on attempts, such as 100."""


def endless_task(
    simulation: CheckerSimulation,
    undisturbed: FaultInjectingRunRecorder,
    run: Callable[[RequeuingPlan], SimulatedRunResult],
    may_run: Callable[[], bool],
) -> tuple[Finding, ObservedHarm] | None:
    """Returns a finding and its harm if the checked task never stops queuing itself. ``run`` does one more run, if the budget
    says that it ``may_run``.

    No run can prove "never", so a task is spared if it may be waiting for someone else, or is still working through rows.
    """
    step = next((b for b in undisturbed.boundaries if _queues_itself(simulation, b)), None)
    if step is None or step.call is None or _only_reads_rows(undisturbed.boundaries, step):
        return None
    plans = [RequeuingPlan(step.call.name, runs) for runs in (1, RUNS_IN_A_ROW // 2, RUNS_IN_A_ROW)]
    endings = []
    for plan in plans:
        if not may_run():
            return None
        endings.append(run(plan))
        if plan.queued_again is None or _reads_an_answer(simulation, plan.last_steps, plan.queued_again):
            return None
    short, half, whole = endings
    if _rows_changed(simulation.start, whole.saved_state) > _rows_changed(simulation.start, half.saved_state):
        return None
    assert plans[0].queued_again is not None
    story = story_of(short.recording, {}, marked=(plans[0].queued_again, "the same task is queued again, without a delay"))
    ended = f"{step.text} is still queued after {RUNS_IN_A_ROW} runs in a row"
    finding = Finding(FindingCause.QUEUES_ITSELF, step.consumer, (), step.where, tuple(story), (ended,))
    return finding, ObservedHarm((f"call {step.call.name}",), "", HarmKind.STUCK)


def _queues_itself(simulation: CheckerSimulation, b: FaultBoundary) -> bool:
    if (code := simulation.own) is None or b.call is None or not is_queued_at_once(b.call):
        return False
    names = (code.name, str(getattr(code.function, "name", "")).rpartition(".")[2])  # a Celery task may have another name
    is_ignored = b.call.name in simulation.ignore or f"call {b.call.name}" in simulation.ignore
    return b.call.name.removesuffix(".delay") in names and not is_ignored


def _other_steps(run: Sequence[FaultBoundary], queuing: FaultBoundary) -> list[FaultBoundary]:
    """Returns what else the task has done in the run in which it has queued itself."""
    return [b for b in run if b.users and b.message == queuing.message and b.call != queuing.call]


def _only_reads_rows(run: Sequence[FaultBoundary], queuing: FaultBoundary) -> bool:
    """Returns whether this run of the task reads the database and does no work, so that it may be waiting for a row."""
    steps = _other_steps(run, queuing)
    return any(b.kind is FaultPointKind.SQL for b in steps) and not any(map(is_effect, steps))


def _reads_an_answer(simulation: CheckerSimulation, run: Sequence[FaultBoundary], queuing: FaultBoundary) -> bool:
    """Returns whether this run of the task reads another system's answer, which never changes in a check."""
    reads_answers = simulation.project is not None and bool(simulation.project.servers.asked)
    calls = [b.call for b in _other_steps(run, queuing) if b.call is not None and not b.call.name.startswith("cache.")]
    return any(call.reads or (call.scope and reads_answers) for call in calls)


def _rows_changed(start: CheckerStateSnapshot, end: CheckerStateSnapshot) -> int:
    """Returns how many of the sample rows were updated or deleted."""
    return sum((Counter(rows) - Counter(end.rows.get(table, ()))).total() for table, rows in start.rows.items())
