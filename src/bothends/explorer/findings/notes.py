"""Says what an exploration could not judge, and what it has not tried."""

import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import PurePosixPath

from bothends.explorer.databases import is_postgresql
from bothends.explorer.databases.saved_states import DEAD
from bothends.explorer.files.changes import KEEPS
from bothends.explorer.findings.attempts import subjects_of
from bothends.explorer.findings.calls import between_commits, is_effect
from bothends.explorer.findings.references import ReferenceRunComparer
from bothends.explorer.simulations import CheckerSimulation, SimulatedRunResult
from bothends.explorer.timers import ENDLESS, GENERATIONS_MAX
from bothends.explorer.world.boundaries import FaultBoundary, FaultPointKind
from bothends.explorer.world.meetings import AFTERWARDS, kind_of_message
from bothends.explorer.world.outside import shown
from bothends.explorer.world.recorder import FaultInjectingRunRecorder, RunTimelineEvent
from bothends.explorer.world.statements import touches_timer
from bothends.service import Consumer
from bothends.testing.stand_ins import DuplicateCallCountMode

NAMES_MAX = 10
_BULK_MIN = 20


def listed(names: Iterable[str]) -> str:
    """Joins the first ``NAMES_MAX`` distinct names with commas, and says how many more there are."""
    different = list(dict.fromkeys(names))
    return ", ".join(different[:NAMES_MAX]) + (f" and {len(different) - NAMES_MAX} more" if len(different) > NAMES_MAX else "")


def notes(simulation: CheckerSimulation, undisturbed: SimulatedRunResult, consumers: Mapping[str, Consumer]) -> Iterator[str]:
    if simulation.project is not None:
        yield from simulation.project.notes(undisturbed.recording)
    if simulation.own is not None and simulation.own.may_be_periodic and simulation.then is None:
        yield "if a schedule starts this task, name it with --then too: its next run may do what this one loses"
    if before := simulation.open_before:
        yield f"opened before the check began, so the check may miss what a handler does with them: {listed(before)}"
    for name in sorted(name for name, consumer in consumers.items() if consumer.at_most_once):
        yield f"{name} acknowledges first (at_most_once): it may lose messages, so no faults are injected into it"
    for name in simulation.memory.lasting:
        yield f"{name} is a generator that was started at import time: its state carries over from run to run"
    calls = [b.call for b in undisturbed.recording.boundaries if b.call is not None]
    if paths := [
        shown("path", path) for call in calls if call.effect is DuplicateCallCountMode.FILE for _, path in call.arguments
    ]:
        yield f"file changes are redirected to a temporary folder: {listed(paths)}"
    if folders := [occurrence.text for occurrence in undisturbed.recording.noted(KEEPS)]:
        yield f"files in these folders are treated as caches or library files, and are not compared: {listed(folders)}"
    if undisturbed.recording.noted("atexit"):
        yield "functions passed to atexit.register do not run, and are not checked"
    keyed = [b for b in undisturbed.recording.boundaries if b.call is not None and b.call.key and not b.call.doubtful]
    messages: dict[object, set[str]] = {}
    for b in keyed:
        messages.setdefault(b.call, set()).update({b.message} - {AFTERWARDS})
    if shared := [b.text for b in keyed if len(messages[b.call]) > 1]:
        yield f"several runs make the same call with the same key, so it takes effect only once: {listed(shared)}"
    yield from _idle_items(simulation, undisturbed.recording)
    yield from _bulk(undisturbed.recording.boundaries, simulation.ignore)
    for row in undisturbed.saved_state.rows.get(DEAD, ()):
        yield f"without faults, {row[1]} ends as a dead letter of {row[0]}: {row[2]}"
    for occurrence in undisturbed.recording.occurrences:
        if occurrence.kind == "outcome" and occurrence.text.startswith("refused") and simulation.project is not None:
            yield f"without faults, {occurrence.message} is {occurrence.text}"
    if raised := [f"{occurrence.message} raises {occurrence.text}" for occurrence in _errors_of_calls(simulation, undisturbed)]:
        yield f"without faults, {listed(raised)}; the call is retried, and what the retry skips is not checked"
    if logged := [occurrence.text for occurrence in undisturbed.recording.noted("logs")]:
        yield f"without faults, the code logs an error: {listed(logged)}"


def _bulk(steps: Sequence[FaultBoundary], ignored: Sequence[str]) -> Iterator[str]:
    """Yields a note if the changes of one folder or table are most of a long run, and the code also changes something else."""
    effects = list(filter(is_effect, steps))
    counts: Counter[str] = Counter()
    for b in effects:
        if b.call is None:
            counts.update(subjects_of([b]))
        elif b.call.effect is DuplicateCallCountMode.FILE:
            counts.update(str(folder) for folder in PurePosixPath(b.call.arguments[0][1]).parents if folder.name)
    bulky = [name for name, count in counts.items() if max(len(steps) / 2, _BULK_MIN) < count < len(effects)]
    if bulky and (name := max(bulky, key=len)) not in ignored:  # the longest is the innermost folder
        hint = f"if it is an index, a cache or a log, add --ignore {shlex.quote(shown('path', name))}"
        yield f"{counts[name]} of {len(steps)} fault points change {shown('path', name)}; {hint}"


def _errors_of_calls(simulation: CheckerSimulation, undisturbed: SimulatedRunResult) -> list[RunTimelineEvent]:
    """Returns the errors that the checked function raised in the undisturbed run, for calls that succeeded in a later
    attempt."""
    recording = undisturbed.recording
    errors = (occurrence for occurrence in recording.noted("raises") if occurrence.message in recording.accepted)
    return [] if simulation.project is None else list(errors)


def _idle_items(simulation: CheckerSimulation, recording: FaultInjectingRunRecorder) -> Iterator[str]:
    """Yields a note for each sample call that changes nothing, and for event types that no handler gets. If that is true of all
    of them, it is reported separately."""
    user_code = simulation.own
    if user_code is not None and user_code.is_plain:
        working = {b.message for b in recording.boundaries if b.users and b.durable}
        working |= {occurrence.message for occurrence in recording.noted("outcome")}
        calls = [user_code.label(number) for number in range(1, len(user_code.messages) + 1)]
        for name in calls if working.intersection(calls) else ():
            if name not in working:
                yield f"without faults, {name} changes nothing, so it has few fault points to try"
    handled = {occurrence.message for occurrence in recording.noted("ran")} | {name for _, name in recording.given_up}
    handled |= {b.message for b in recording.boundaries if b.kind is FaultPointKind.POLL}
    kinds = set(map(kind_of_message, handled))
    if handled and (idle := [kind for kind in simulation.database.given_types if kind not in kinds]):
        yield f"no handler gets {listed(idle)} from the case, so nothing is checked for those events"


def closing_notes(simulation: CheckerSimulation) -> Iterator[str]:
    """Yields the report's notes that are known only after all runs, such as ignored names that matched nothing."""
    if simulation.project is not None:
        yield from simulation.project.caller_notes
    for name in simulation.ignore:
        if name not in simulation.ignored:
            yield f"{name} is ignored, but no table, column, call or file has that name; write it as a finding does"
    if simulation.littered:
        yield f"files that the code leaves in {listed(simulation.littered)} with names generated by tempfile are not compared"
    if unrelated := simulation.guard.unrelated:
        yield (
            f"refused in a library's thread that ran before the check began: {listed(unrelated)}. If a handler gives that "
            "library work, wrap a stand-in for the library in recorded(...)"
        )


def not_tried(
    simulation: CheckerSimulation,
    references: ReferenceRunComparer,
    consumers: Mapping[str, Consumer],
    *,
    depth: int,
    met: int,
    moot: int,
    stalled: bool,
) -> Iterator[str]:
    """Yields descriptions of what the exploration has not tried, for the report.

    ``met`` counts the runs in which two messages were handled concurrently, ``moot`` those in which one had to wait for the
    other. ``stalled`` says that a message waited for something other than the database.
    """
    recording = references.undisturbed.recording
    user_code = simulation.own
    ran = {(occurrence.consumer, occurrence.message.rpartition(" #")[0]) for occurrence in recording.noted("ran")}
    idle = [
        (consumer, kind)
        for consumer in consumers.values()
        if not consumer.built_in
        for kind in consumer.handlers
        if (consumer.name, kind) not in ran
    ]
    if handlers := [f"{kind} at {consumer.name}" for consumer, kind in idle if consumer.schedule is None]:
        yield f"handlers that got no message ({listed(handlers)})"
    if jobs := [consumer.name for consumer, _ in idle if consumer.schedule is not None]:
        yield f"jobs that the case does not return ({listed(jobs)})"
    if simulation.then is not None:
        yield "faults within the --then function, where a crash may repeat a call"
    if simulation.jobs:
        yield "a job at the same time as a handler"
    if user_code is not None and user_code.is_loop:
        yield "two loops at once"
    elif user_code is not None and len(user_code.messages) == 1:
        yield "two different calls at once (add a second call)"
    elif not met and not moot:
        yield "two messages at once (they need different keys or consumers, and a read or a call)"
    if user_code is not None and not user_code.is_loop and len(user_code.messages) > 1:
        yield "calls in another order"
    calls = [b.call for b in recording.boundaries if b.kind is FaultPointKind.CALL and b.call is not None]
    if queued := [call.name for call in calls if call.effect is DuplicateCallCountMode.ONCE]:
        yield f"the receivers of {listed(queued)}, which may get duplicates"
    if any(call.effect not in (DuplicateCallCountMode.ONCE, DuplicateCallCountMode.FILE) for call in calls):
        yield "other responses from external systems, such as a rejection"
    if keyed := [call.name for call in calls if call.key and not call.doubtful and not call.reads]:
        yield f"whether the other system honours the idempotency key of {listed(keyed)}, as the check assumes"
    if open_ := [b.call.name for b in between_commits(recording) if b.call is not None and b.call.task is None]:
        yield f"whether {listed(open_)} comes too early, since there are commits before and after it"
    if any(call.name.endswith(".incr") and call.effect is DuplicateCallCountMode.NONE for call in calls):
        yield "counters in the cache, which a retry increments again"
    if (
        moot
        and any(b.kind is FaultPointKind.SQL for b in recording.boundaries)
        and not is_postgresql(simulation.url or "sqlite://")
    ):
        way = "use --database with" if simulation.project is None else "let the code connect to"
        yield f"races between transactions, which SQLite runs one at a time ({way} PostgreSQL)"
    if stalled:
        yield (
            "concurrent runs behind a lock outside the database, such as a threading.Lock, which does not stop other processes"
        )
    columns = references.undisturbed.saved_state.columns
    if varying := [f"{table}.{columns[table][place]}" for table, place in sorted(references.masks.varying)]:
        yield f"the values of {listed(varying)}, which differ from run to run (an invariant can judge them)"
    if ignored := [name for name in simulation.ignore if name in simulation.ignored]:
        yield f"what is ignored ({listed(ignored)})"
    if endless := [occurrence.text for occurrence in recording.noted(ENDLESS)]:
        yield f"more than {GENERATIONS_MAX} timers in a row, each set by the previous timer ({listed(endless)})"
    if depth == 1:
        yield "two faults in one run (--depth 2)"
    if simulation.invariant is None:
        if any(b.users and touches_timer(b.text) for b in recording.boundaries):
            yield "whether the result is right if a timer fires just before it is cancelled or moved (invariant=)"
        yield "whether the result without faults is right (invariant=)"
    yield "other data"
