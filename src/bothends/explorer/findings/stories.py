"""Describes a failing run as a timeline, its *story*: the actions of each process, the fault, and its consequences."""

from collections import Counter
from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from bothends.explorer.databases.saved_states import MASKED, TOUCHED, Row, TableDifference, date_in
from bothends.explorer.files.changes import DELETED, FILES
from bothends.explorer.findings.attempts import subjects_of
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.world.boundaries import ARRIVALS, RELAY, WORKER, Fault, FaultBoundary, FaultPointKind, Plan
from bothends.explorer.world.meetings import AFTERWARDS, MessageRacePlan, kind_of_message
from bothends.explorer.world.outside import shown
from bothends.explorer.world.recorder import FaultInjectingRunRecorder, RunTimelineEvent
from bothends.explorer.world.statements import describe_statement, is_housekeeping
from bothends.testing.guard import SourceLocation

LINES_MAX = 15
"""Lines of a short story, including the one that says how much is left out."""
_COLUMNS_MAX = 3
_ROWS_MAX = 5
_NEIGHBOURS_MAX = 3
"""Largest number of messages of one consumer that are shown completely."""
_BROKER, _CLOCK = "broker", "clock"


@dataclass(frozen=True, slots=True)
class FindingStoryLine:
    """One line of a finding's timeline: who acts, what happens, and where in the user's code."""

    actor: str
    """``relay``, a consumer, or ``broker``."""
    text: str
    where: SourceLocation | None = None
    kind: str = "step"
    """``step``, ``fault``, ``again`` (a step that is repeated after a fault), or ``outcome``."""
    step: FaultBoundary | None = field(default=None, compare=False, repr=False)


class _StoryWords(NamedTuple):
    """How a story speaks of whoever sends the work, which depends on the kind of code that is checked."""

    sender: str
    process: str = WORKER
    confirms: str = "acknowledges"
    loses: str = "the acknowledgement is lost: the broker delivers again"
    repeats: str = "redelivers the unacknowledged messages"


_WORDS = {
    "request": _StoryWords("client", "server", "answers", "the answer never reaches the client", "repeats the request"),
    "call": _StoryWords("caller", "process", "returns from", "the caller never learns that it has returned", "calls it again"),
    "task": _StoryWords(_BROKER),
    "message": _StoryWords("sender"),
}


_FAULT_TEXTS = {
    Fault.CRASH_BEFORE: "the process dies here, before this is done",
    Fault.CRASH_AFTER: "the process dies here, after this is done",
    Fault.FAILS: "this fails, and did not happen",
    Fault.HAPPENED: "this happens, but its answer is lost: an error is raised",
    Fault.TIMES_OUT: "this times out, and did not happen",
    Fault.STATUS_503: "this is answered with status 503, and did not happen",
    Fault.STATUS_504: "this happens, but a proxy answers with status 504",
    Fault.DUPLICATE: "a duplicate of it arrives",
    Fault.DELAYED_COPY: "a duplicate of it is on its way, and arrives late",
    Fault.UNREADABLE: "its body is neither JSON nor text",
    Fault.TIMER: "the timer commits the offset now, and then the process dies",
    Fault.MEETS: "before it continues, a concurrent run begins",
    Fault.CRASH_MEETS: "the process dies here, after this is done; another run happens before the retry",
    Fault.CRASH_FOR_A_DAY: "the process dies here, after this is done, and is down until the next day",
    Fault.OVERTAKEN: "it is held back, and later versions of its key come first",
    Fault.LATE: "its run begins after midnight, just before the next one",
    Fault.MISSED: "no worker is alive until the next planned time",
    Fault.FIRES_FIRST: "it comes so late that the waiting timers have just fired",
    Fault.REORDER: "it is held back, and messages of other keys come first",
}


def story_of(
    recording: FaultInjectingRunRecorder, plan: Plan, marked: tuple[FaultBoundary, str] | None = None
) -> list[FindingStoryLine]:
    """Returns the timeline of a run that was recorded in detail. Steps that do not concern the messages hit by faults are left
    out. ``marked`` is a step that is wrong even without a fault, with the remark to show for it."""
    about = _relevant_messages(recording, plan)
    about |= {
        (b.consumer, b.message)
        for b in recording.boundaries
        if any((b.consumer, m) in about for m in recording.members(b.message))
    }
    first = next((b.message for b in recording.boundaries if b.kind is FaultPointKind.RECEIVE), "")
    words = _WORDS.get(kind_of_message(first), _StoryWords(_BROKER))
    lines: list[FindingStoryLine] = []
    attempts = _RetriedStepDetector(recording)
    last: tuple[FaultBoundary, int] | None = None
    for item in recording.in_order():
        if not isinstance(item, FaultBoundary):
            attempts.end_if(item.kind in ("starts", "outcome", "raises", "retries", "undone") and not item.beside)
            is_the_end = bool(first) and not any(b.kind in ARRIVALS for b in recording.boundaries[item.after :])
            lines += _of_occurrence(item, about, words, is_the_end)
            continue
        attempts.end_if(item.kind in ARRIVALS and not item.beside)
        step_lines = list(_of_boundary(item, plan, about, attempts.repeats(item), words))
        if marked is not None and item is marked[0]:
            step_lines.append(FindingStoryLine(_actor(item), marked[1], item.where, "fault"))
        if step_lines and lines and step_lines[0].text == lines[-1].text == "writes the inbox row" and item.users:
            # A consumer's first ``inbox.add`` takes two attempts, which are one step for the reader.
            step_lines = step_lines[1:]
        at = last[1] if last is not None and _begins_for(item, last[0]) and len(step_lines) == 1 else len(lines)
        last, lines[at:at] = (item, len(lines)), step_lines
    while lines and lines[-1].actor == _CLOCK:
        lines.pop()
    return lines


def shortened(story: Sequence[FindingStoryLine], harmed: Set[str]) -> list[FindingStoryLine]:
    """Returns a story of at most ``LINES_MAX`` lines. It always has the faults, and prefers the steps that concern the
    ``harmed`` tables and calls, and those that are near a fault."""
    if len(story) <= LINES_MAX:
        return list(story)
    weights = _weigh(story, harmed)
    faults = [n for n, line in enumerate(story) if line.kind == "fault"] or [len(story)]
    ranked = sorted(range(len(story)), key=lambda n: (-weights[n], min(abs(n - fault) for fault in faults)))
    kept = [story[n] for n in sorted(ranked[: LINES_MAX - 1]) if weights[n]]
    return [*kept, FindingStoryLine("", f"({len(kept)} of {len(story)} lines; --full-story prints all, as does pytest -vv)")]


def _weigh(story: Sequence[FindingStoryLine], harmed: Set[str]) -> list[int]:
    """Returns how much each line tells, from 0 to 5. Of like steps in one attempt, only the first write and the last read
    count, since the code's decisions rest on that read."""
    weights = [0] * len(story)
    attempts: Counter[str] = Counter()
    writing: set[tuple[str, int]] = set()
    told: Counter[tuple[str, str]] = Counter()
    chosen: dict[tuple[object, ...], tuple[int, int]] = {}
    for n, line in enumerate(story):
        step = line.step
        told[line.actor, line.text] += 1
        attempts[line.actor] += step is not None and step.kind in ARRIVALS
        attempt = line.actor, attempts[line.actor]
        if step is None or step.kind in ARRIVALS:
            weights[n] = 3 if told[line.actor, line.text] <= 2 else 0
        elif attempts[line.actor] > 3 or step.kind is FaultPointKind.BEGIN:
            continue
        elif step.users and step.kind in (FaultPointKind.SQL, FaultPointKind.CALL):
            subjects = subjects_of([step])
            if is_effect(step) or step.call is not None:
                chosen.setdefault((attempt, subjects, step.call and step.call.name), (n, 4 if subjects & harmed else 2))
                chosen.pop((attempt, "read", frozenset()), None)
                writing.add(attempt)
            elif subjects & harmed or attempt not in writing:  # an unrelated read may explain an early return
                chosen[attempt, "read", subjects & harmed] = n, 3 if subjects & harmed else 1
        else:
            chosen[attempt, line.text] = n, 3 if step.kind is FaultPointKind.COMMIT else 2 if step.users else 1
    for n, weight in chosen.values():
        weights[n] = weight
    weights[-1] = 4
    for n in (n for n, line in enumerate(story) if line.kind == "fault"):
        weights[max(n - 1, 0)] = weights[n] = 5
    return weights


class _RetriedStepDetector:
    """Detects the steps that an earlier attempt has already made, as opposed to those that a loop repeats within one
    attempt."""

    def __init__(self, recording: FaultInjectingRunRecorder) -> None:
        self._recording = recording
        self._earlier: set[tuple[str, str, str]] = set()
        self._present: set[tuple[str, str, str]] = set()

    def end_if(self, ends: bool) -> None:
        if ends:
            self._earlier |= self._present

    def repeats(self, b: FaultBoundary) -> bool:
        steps = {(b.consumer, message, b.text) for message in self._recording.members(b.message)}
        self._present |= steps
        return b.users and not steps.isdisjoint(self._earlier)


def _begins_for(begin: FaultBoundary, statement: FaultBoundary) -> bool:
    """Returns whether psycopg sends this BEGIN on behalf of the statement, which is recorded first."""
    is_pair = begin.kind is FaultPointKind.BEGIN and statement.kind is FaultPointKind.SQL and begin.users and statement.users
    return is_pair and begin.where == statement.where and not statement.durable


def _relevant_messages(recording: FaultInjectingRunRecorder, plan: Plan) -> set[tuple[str, str]]:
    """Returns the (consumer, message) pairs that a run's timeline shows: those hit by a fault, the other message of a race, and
    those with more than one outcome."""
    about = {(b.consumer, message) for b in recording.applied if b.message for message in recording.members(b.message)}
    about |= {(occurrence.consumer, occurrence.message) for occurrence in recording.noted("raises")}
    about |= {(b.consumer, b.message) for b in recording.boundaries if b.beside}
    about |= {(b.consumer, b.message) for b in recording.boundaries if b.message == AFTERWARDS and recording.applied}
    if isinstance(plan, MessageRacePlan):
        about.add(plan.other)
    if recording.last_fault in (Fault.REORDER, Fault.OVERTAKEN, Fault.DELAYED_COPY, Fault.FIRES_FIRST):  # and the later ones
        about |= {(b.consumer, b.message) for b in recording.boundaries[recording.applied[-1].number :] if b.kind in ARRIVALS}
    if not about and not recording.noted("outcome"):
        return {(b.consumer, b.message) for b in recording.boundaries if b.users}
    seen: set[tuple[str, str]] = set()
    for occurrence in recording.occurrences:
        if occurrence.kind == "outcome":
            pair = (occurrence.consumer, occurrence.message)
            if pair in seen:
                about.add(pair)
            seen.add(pair)
    neighbours = {pair for pair in seen if pair[0] in {consumer for consumer, _ in about}}
    return (about | neighbours if len(neighbours) <= _NEIGHBOURS_MAX else about) or seen


def _of_boundary(
    boundary: FaultBoundary, plan: Plan, about: set[tuple[str, str]], repeated: bool, words: _StoryWords
) -> Iterator[FindingStoryLine]:
    fault = plan.get(boundary.number)
    actor = _actor(boundary)
    text = f"{words.confirms} {boundary.text}" if boundary.kind is FaultPointKind.ACK else _text(boundary)
    is_struck = fault is not None and (fault is not Fault.MEETS or text != "updates internal tables")
    if text is not None and (is_struck or _is_shown(boundary, about)):
        yield FindingStoryLine(actor, text, boundary.where, "again" if repeated else "step", boundary)
    if fault is not None:
        yield FindingStoryLine(actor, _FAULT_TEXTS.get(fault, words.loses), boundary.where, "fault")


def _actor(item: FaultBoundary | RunTimelineEvent) -> str:
    return (item.consumer or item.process) + (" (2nd)" if item.beside else "")


def _is_shown(boundary: FaultBoundary, about: set[tuple[str, str]]) -> bool:
    if boundary.kind is FaultPointKind.DUE:
        return any(consumer == boundary.consumer for consumer, _ in about)
    if boundary.kind is FaultPointKind.PUBLISH and not boundary.users:
        return any(message in boundary.text for _, message in about)
    if boundary.process == RELAY or (boundary.consumer, boundary.message) not in about:
        return False
    if boundary.kind in (
        FaultPointKind.DELIVER,
        FaultPointKind.RECEIVE,
        FaultPointKind.COMMIT,
        FaultPointKind.ACK,
        FaultPointKind.CALL,
        FaultPointKind.BEGIN,
    ):
        return True
    if boundary.users and is_housekeeping(boundary.text):
        return False
    if boundary.users:
        return _text(boundary) not in ("updates internal tables", "registers the consumer", "checks the inbox")
    return describe_statement(boundary.text, users=False) in _SHOWN_STATEMENTS


_SHOWN_STATEMENTS = frozenset(
    {
        "writes the inbox row",
        "parks the message",
        "writes a dead letter",
        "records the start of the external call",
        "stores the result of the external call",
        "records the outcome of the external call",
    }
)


def _text(boundary: FaultBoundary) -> str | None:
    kind = boundary.kind
    if kind is FaultPointKind.PUBLISH:
        return f"publishes {boundary.text}"
    if kind is FaultPointKind.STORE:
        return f"stores the offset of {boundary.text}, for the timer to commit"
    if kind in ARRIVALS:
        return f"gets {boundary.text}"
    if kind is FaultPointKind.CALL:
        return f"calls {boundary.text}"
    if kind is FaultPointKind.DUE:
        return f"is due: it is {boundary.text}"
    return describe_statement(boundary.text, users=boundary.users)


def _of_occurrence(
    occurrence: RunTimelineEvent, about: set[tuple[str, str]], words: _StoryWords, is_the_end: bool
) -> Iterator[FindingStoryLine]:
    process = words.process if occurrence.process == WORKER else occurrence.process
    if occurrence.kind == "starts":
        yield FindingStoryLine(process, "starts again, with nothing in memory")
        if occurrence.process != RELAY:
            yield FindingStoryLine(words.sender, "sends nothing again" if is_the_end else words.repeats)
    elif occurrence.kind == "outcome" and (occurrence.consumer, occurrence.message) in about:
        yield FindingStoryLine(_actor(occurrence), f"{occurrence.message}: {occurrence.text}", None, "outcome")
    elif occurrence.kind == "raises":
        yield FindingStoryLine(_actor(occurrence), f"raises {occurrence.text}", None, "outcome")
    elif occurrence.kind in ("tells", "deadlock", "retries") and (occurrence.consumer, occurrence.message) in about:
        yield FindingStoryLine(_actor(occurrence), occurrence.text)
    elif occurrence.kind == "passes":
        yield FindingStoryLine(occurrence.consumer or _CLOCK, occurrence.text)
    elif occurrence.kind == "forgets":
        yield FindingStoryLine(process, f"what was in memory is lost: {occurrence.text}")
    elif occurrence.kind == "waits":
        yield FindingStoryLine(_actor(occurrence), occurrence.text)


def line_at(recording: FaultInjectingRunRecorder, struck: FaultBoundary | None, consumer: str) -> SourceLocation | None:
    """Returns the user's source line at the boundary ``struck`` by the fault, else the consumer's last line before it, else the
    first after it."""
    if struck is not None and struck.where is not None:
        return struck.where
    steps = [b for b in recording.boundaries if b.where is not None and b.consumer == consumer]
    if struck is not None:
        steps = [b for b in steps if b.message == struck.message] or steps
    before = [b for b in steps if struck is None or b.number <= struck.number]
    chosen = before[-1:] or steps[:1]
    return chosen[0].where if chosen else None


# Endings


def describe(difference: TableDifference, other: str = "") -> list[str]:
    """Describes a table difference in lines such as ``stock: units is 6 instead of 8``. If either run may be the right one,
    ``other`` names the run that is compared with."""
    changes = "{} is {} here, and {} " + other if other else "{} is {} instead of {}"
    lacks, has = (f"only {other}", "only here") if other else ("missing", "one too many")
    missing = difference.missing
    surplus = difference.surplus
    if difference.table == FILES:
        return _describe_files(difference)
    if pairs := _changed_rows(missing, surplus):
        return [_change(difference, changes, *pair) for pair in pairs]
    lines = [f"{difference.table}: {lacks} {_row(difference.columns, row)}" for row in missing[:_ROWS_MAX]]
    lines += [f"{difference.table}: {has} {_row(difference.columns, row)}" for row in surplus[:_ROWS_MAX]]
    left = len(missing) + len(surplus) - len(lines)
    return [*lines, f"{difference.table}: ... and {left} more rows"] if left > 0 else lines


def _describe_files(difference: TableDifference) -> list[str]:
    expected, actual = ({row[0]: row[1:] for row in rows} for rows in (difference.missing, difference.surplus))
    lines = []
    for path in sorted(expected | actual):
        should, does = expected.get(path), actual.get(path)
        if should and should[0] == DELETED:
            state = "was not deleted"
        elif does and does[0] == DELETED:
            state = "was deleted, and should be there"
        elif should and does:
            state = f"has {does[1]} lines instead of {should[1]}" if does[1] != should[1] else "has different content"
        else:
            state = "is missing" if should else "is one too many"
        lines.append(f"the file {shown('path', path)} {state}")
    return lines[:_ROWS_MAX] + [f"... and {len(lines) - _ROWS_MAX} more files"] * (len(lines) > _ROWS_MAX)


def _changed_rows(missing: Sequence[Row], surplus: Sequence[Row]) -> list[tuple[Row, Row]]:
    """Pairs each missing row with the most similar additional one, if a few rows have only changed."""
    if not 0 < len(missing) == len(surplus) <= _ROWS_MAX:
        return []
    left = list(surplus)
    pairs = []
    for old in missing:
        alike, new = max((sum(a == b != MASKED for a, b in zip(old, row, strict=False)), row) for row in left)
        if not alike and len(missing) > 1:
            return []
        left.remove(new)
        pairs.append((old, new))
    return pairs


def _change(difference: TableDifference, changes: str, old: Row, new: Row) -> str:
    values = list(zip(difference.columns, old, new, strict=False))
    same = [f"{name}={shown(name, before)}" for name, before, after in values if before == after != MASKED]
    values.sort(key=lambda value: MASKED in value or bool(date_in(value[1]) or TOUCHED.search(value[0])))  # times come last
    changed = [changes.format(name, shown(name, now), shown(name, before)) for name, before, now in values if before != now]
    if len(changed) > _COLUMNS_MAX + 1:
        changed[_COLUMNS_MAX:] = [f"and {len(changed) - _COLUMNS_MAX} more columns differ"]
    return f"{difference.table}{' (' + ', '.join(same[:3]) + ')' if same else ''}: {', '.join(changed)}"


def _row(columns: Sequence[str], row: Row) -> str:
    return "(" + ", ".join(f"{name}={shown(name, value)}" for name, value in zip(columns, row, strict=False)) + ")"


def relative(where: SourceLocation) -> str:
    """Formats a source location as ``shop.py:34``. The path is relative to the working directory, or just the file name if it
    is not below that."""
    path = Path(where.file)
    try:
        path = path.relative_to(Path.cwd())
    except ValueError:
        path = Path(path.name)
    return f"{path}:{where.line}"
