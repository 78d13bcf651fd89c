"""Describes a failing run as a timeline, its *story*: the actions of each process, the fault, and its consequences."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from pathlib import Path

from bothends.explorer.databases.saved_states import MASKED, Row, TableDifference
from bothends.explorer.world.boundaries import RELAY, Fault, FaultBoundary, FaultPointKind, Plan
from bothends.explorer.world.meetings import AFTERWARDS, MessageRacePlan
from bothends.explorer.world.outside import shown
from bothends.explorer.world.recorder import FaultInjectingRunRecorder, RunTimelineEvent
from bothends.explorer.world.statements import describe_statement, is_housekeeping, may_write, tables_in
from bothends.testing.guard import SourceLocation

LINES_MAX = 60
_ROWS_MAX = 5
_NEIGHBOURS_MAX = 3
"""Largest number of messages of one consumer that are shown completely."""
_GETS = (FaultPointKind.DELIVER, FaultPointKind.RECEIVE, FaultPointKind.POLL)
_BROKER, _CLOCK = "broker", "clock"
_FOLD_FROM = 4
_TABLES_MAX = 5


@dataclass(frozen=True, slots=True)
class FindingStoryLine:
    """One line of a finding's timeline: who acts, what happens, and where in the user's code."""

    actor: str
    """``relay``, a consumer, or ``broker``."""
    text: str
    where: SourceLocation | None = None
    kind: str = "step"
    """``step``, ``fault``, ``again`` (a step that is repeated after a fault), or ``outcome``."""


_FAULT_TEXTS = {
    Fault.CRASH_BEFORE: "the process dies here, before this is done",
    Fault.CRASH_AFTER: "the process dies here, after this is done",
    Fault.FAILS: "this fails, and did not happen",
    Fault.HAPPENED: "this happens, but its answer is lost: an error is raised",
    Fault.TIMES_OUT: "this times out, and did not happen",
    Fault.STATUS_503: "this is answered with status 503, and did not happen",
    Fault.STATUS_504: "this happens, but a proxy answers with status 504",
    Fault.LOST_ACK: "the acknowledgement is lost: the broker delivers again",
    Fault.DUPLICATE: "a second copy of it comes",
    Fault.DELAYED_COPY: "a second copy of it is on its way, and comes late",
    Fault.UNREADABLE: "its body is neither JSON nor text",
    Fault.TIMER: "the timer commits the offset now, and then the process dies",
    Fault.MEETS: "before it goes on, another worker begins",
    Fault.CRASH_MEETS: "the process dies here, after this is done; another message comes before the retry",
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
    sender = "sender" if any(b.kind is FaultPointKind.RECEIVE for b in recording.boundaries) else _BROKER
    lines: list[FindingStoryLine] = []
    attempts = _RetriedStepDetector(recording)
    folded = folded_reads(recording.boundaries, plan)
    last: tuple[FaultBoundary, int] | None = None
    for item in recording.in_order():
        if not isinstance(item, FaultBoundary):
            attempts.end_if(item.kind in ("starts", "outcome", "raises", "retries", "undone") and not item.beside)
            is_the_end = sender != _BROKER and not any(b.kind in _GETS for b in recording.boundaries[item.after :])
            lines += _of_occurrence(item, about, sender, is_the_end)
            continue
        attempts.end_if(item.kind in _GETS and not item.beside)
        step_lines = list(_of_boundary(item, plan, about, attempts.repeats(item)))
        if step_lines and item.number in folded:
            step_lines = [FindingStoryLine(_actor(item), text)] if (text := folded[item.number]) else []
        if marked is not None and item is marked[0]:
            step_lines.append(FindingStoryLine(_actor(item), marked[1], item.where, "fault"))
        if step_lines and lines and step_lines[0].text == lines[-1].text == "writes the inbox row" and item.users:
            # A consumer's first ``inbox.add`` takes two attempts, which are one step for the reader.
            step_lines = step_lines[1:]
        at = last[1] if last is not None and _begins_for(item, last[0]) and len(step_lines) == 1 else len(lines)
        last, lines[at:at] = (item, len(lines)), step_lines
    while lines and lines[-1].actor == _CLOCK:
        lines.pop()
    lines = _without_equal_attempts(lines)
    if len(lines) > LINES_MAX:
        lines[LINES_MAX // 2 : -(LINES_MAX // 2)] = [FindingStoryLine("", f"... {len(lines) - LINES_MAX} lines ...")]
    return lines


def _without_equal_attempts(lines: list[FindingStoryLine]) -> list[FindingStoryLine]:
    """Shortens a timeline: of three or more consecutive attempts with the same lines, it keeps the first and says how many
    follow."""
    ends = [n + 1 for n, line in enumerate(lines) if line.kind == "outcome"]
    kept: list[FindingStoryLine] = []
    for attempt, equal in groupby(lines[start:end] for start, end in pairwise([0, *ends, len(lines)])):
        count = len(list(equal))
        if count < 3:
            kept += attempt * count
        else:
            kept += [*attempt, FindingStoryLine(attempt[-1].actor, f"... {count - 1} more attempts like this ...")]
    return kept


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
        about |= {(b.consumer, b.message) for b in recording.boundaries[recording.applied[-1].number :] if b.kind in _GETS}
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
    boundary: FaultBoundary, plan: Plan, about: set[tuple[str, str]], repeated: bool
) -> Iterator[FindingStoryLine]:
    fault = plan.get(boundary.number)
    actor = _actor(boundary)
    text = _text(boundary)
    is_struck = fault is not None and (fault is not Fault.MEETS or text != "keeps its books")
    if text is not None and (is_struck or _is_shown(boundary, about)):
        yield FindingStoryLine(actor, text, boundary.where, "again" if repeated else "step")
    if fault is not None:
        yield FindingStoryLine(actor, _FAULT_TEXTS[fault], boundary.where, "fault")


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
        return _text(boundary) not in ("keeps its books", "registers the consumer", "asks the inbox")
    return describe_statement(boundary.text, users=False) in _SHOWN_STATEMENTS


_SHOWN_STATEMENTS = frozenset(
    {
        "writes the inbox row",
        "parks the message",
        "writes a dead letter",
        "notes that the outside call begins",
        "keeps the result of the outside call",
        "notes how the outside call ended",
    }
)


def _text(boundary: FaultBoundary) -> str | None:
    kind = boundary.kind
    if kind is FaultPointKind.PUBLISH:
        return f"publishes {boundary.text}"
    if kind is FaultPointKind.STORE:
        return f"stores the offset of {boundary.text}, for the timer to commit"
    if kind in _GETS:
        return f"gets {boundary.text}"
    if kind is FaultPointKind.ACK:
        return f"acknowledges {boundary.text}"
    if kind is FaultPointKind.CALL:
        return f"calls {boundary.text}"
    if kind is FaultPointKind.DUE:
        return f"is due: it is {boundary.text}"
    return describe_statement(boundary.text, users=boundary.users)


def _of_occurrence(
    occurrence: RunTimelineEvent, about: set[tuple[str, str]], sender: str, is_the_end: bool
) -> Iterator[FindingStoryLine]:
    if occurrence.kind == "starts":
        yield FindingStoryLine(occurrence.process, "starts again, with nothing in memory", None, "step")
        if occurrence.process != RELAY:
            yield FindingStoryLine(sender, "sends nothing again" if is_the_end else "delivers again what was not acknowledged")
    elif occurrence.kind == "outcome" and (occurrence.consumer, occurrence.message) in about:
        yield FindingStoryLine(_actor(occurrence), f"{occurrence.message}: {occurrence.text}", None, "outcome")
    elif occurrence.kind == "raises":
        yield FindingStoryLine(_actor(occurrence), f"raises {occurrence.text}", None, "outcome")
    elif occurrence.kind in ("tells", "deadlock", "retries") and (occurrence.consumer, occurrence.message) in about:
        yield FindingStoryLine(_actor(occurrence), occurrence.text)
    elif occurrence.kind == "passes":
        yield FindingStoryLine(occurrence.consumer or _CLOCK, occurrence.text)
    elif occurrence.kind == "forgets":
        yield FindingStoryLine(occurrence.process, f"what was in memory is lost: {occurrence.text}")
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
    if pairs := _changed_rows(missing, surplus):
        return [_change(difference, changes, *pair) for pair in pairs]
    lines = [f"{difference.table}: {lacks} {_row(difference.columns, row)}" for row in missing[:_ROWS_MAX]]
    lines += [f"{difference.table}: {has} {_row(difference.columns, row)}" for row in surplus[:_ROWS_MAX]]
    left = len(missing) + len(surplus) - len(lines)
    return [*lines, f"{difference.table}: ... and {left} more rows"] if left > 0 else lines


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
    changed = [
        changes.format(name, shown(name, after), shown(name, before)) for name, before, after in values if before != after
    ]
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


def folded_reads(boundaries: Sequence[FaultBoundary], plan: Plan) -> dict[int, str | None]:
    """Returns the boundary numbers of the SELECT statements that a finding's timeline leaves out. The first of each folded
    sequence maps to a summary, the others to None.

    The last read of a sequence stays, and so does the last read of each table that the run writes, since the code's decisions
    rest on these.

    Folding long sequences of reads, such as those of a login or of an ORM's lazy loading, shortens the timeline.
    """
    visible = [b for b in boundaries if b.number in plan or not is_housekeeping(b.text)]
    statements = [b.text for b in visible if b.users and b.kind is FaultPointKind.SQL]
    written = {name for text in statements if may_write(text) for name in tables_in(text)}
    folded: dict[int, str | None] = {}
    for (is_read, _), group in groupby(visible, lambda b: (_is_read(b) and b.number not in plan, b.beside)):
        reads = list(group) if is_read else []
        kept = {name: b.number for b in reads for name in tables_in(b.text) & written}
        hidden = [b for b in reads[:-1] if b.number not in kept.values()]
        if len(hidden) >= _FOLD_FROM:
            folded |= dict.fromkeys(b.number for b in hidden)
            folded[hidden[0].number] = _describe_reads(hidden)
    return folded


def _is_read(b: FaultBoundary) -> bool:
    return (
        b.users
        and b.kind is FaultPointKind.SQL
        and describe_statement(b.text, users=True).lower().startswith("select")
        and not may_write(b.text)
    )


def _describe_reads(reads: Sequence[FaultBoundary]) -> str:
    tables = list(dict.fromkeys(name for b in reads for name in sorted(tables_in(b.text))))
    names = ", ".join([*tables[:_TABLES_MAX], *(["…"] if len(tables) > _TABLES_MAX else [])])
    return f"... {len(reads)} reads{' of ' + names if names else ''} ..."
