"""The findings of an exploration, and their text for a terminal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from bothends.core.display import amount, plural
from bothends.explorer.findings.baseline_file import BaselineFileEntry
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.harms import HarmKind, ObservedHarm
from bothends.explorer.findings.stories import FindingStoryLine, relative, shortened
from bothends.explorer.world.boundaries import Fault, FaultBoundary
from bothends.telemetry.logs import one_line
from bothends.testing.guard import SourceLocation

UNCHECKED = frozenset(
    {
        FindingCause.FAILS,
        FindingCause.NOTHING_RAN,
        FindingCause.NO_END,
        FindingCause.REAL_CALL,
        FindingCause.REAL_WRITE,
        FindingCause.TOO_MANY_ROWS,
        FindingCause.LASTING_THREAD,
        FindingCause.SAGA_UNPROVEN,
    }
)
"""The causes that say nothing about the code's safety. They keep the check from a verdict, and are never findings."""

_NOT_SEEN = (
    "other callers of these lines, and whether a server honours an idempotency key. A recommendation is advice, not a patch: "
    "change a shared helper only if the change also suits its other callers"
)
_MARKS = {"step": " ", "fault": "✗", "again": "↻", "outcome": "="}
_TEXT_WIDTH = 76


@dataclass(frozen=True, slots=True)
class Finding:
    """One way in which the handlers are not safe, with its shortest timeline in ``story``.

    In ``Report.unchecked`` it is a reason why the check could not judge the code, and its ``remedy`` lets the check continue.

    ``cause`` is the likely reason, ``consumer`` the consumer whose handler ran, and ``faults`` the injected faults.
    """

    cause: FindingCause
    consumer: str
    faults: tuple[tuple[Fault, FaultBoundary], ...]
    """Empty if the run is wrong even without faults."""
    where: SourceLocation | None
    """The line of the user's code at the fault point, or the last line before it."""
    story: tuple[FindingStoryLine, ...]
    ending: tuple[str, ...]
    """The differences at the end, one per line."""
    runs: int = 1
    """How many runs failed in this way."""
    advice: str = ""
    """Advice for this finding, if it is more specific than the cause's remedy."""
    harms: tuple[str, ...] = ()
    """What is harmed, how and by what, the worst first: ``orders.paid lost by a crash``. A baseline accepts these."""
    observed: tuple[ObservedHarm, ...] = field(default=(), compare=False, repr=False)
    """The same harms as objects."""
    harmed: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    """The tables and calls that differ at the end of the timeline."""

    @property
    def title(self) -> str:
        """The consumer and the cause, in one line."""
        whose = f"{self.consumer}: " if self.consumer else ""
        return f"{whose}{self.cause.meaning}"

    @property
    def remedy(self) -> str:
        """General advice on how to deal with the cause."""
        return self.advice or self.cause.remedy


class Recommendation(NamedTuple):
    """The advice for one function or consumer. ``steps`` has the distinct remedies of the ``findings`` with these numbers,
    which count from 1. Each stands by itself."""

    consumer: str
    findings: tuple[int, ...]
    steps: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Report:
    """The result of an exploration. It is true in a condition if ``findings`` and ``unchecked`` are both empty;
    ``str(report)`` describes them.

    ``name`` is that of the case, ``runs`` counts all runs, ``failed`` those that ended wrong. ``depth`` and ``seed`` repeat the
    exploration. ``notes`` say what could not be judged, ``not_tried`` where a bug may remain although nothing was found.
    """

    name: str
    boundaries: int
    """Number of fault points in the run without faults."""
    runs: int
    failed: int
    findings: tuple[Finding, ...]
    depth: int
    seed: int
    complete: bool
    """Whether the budget was enough for every fault (at depth 2: every pair)."""
    notes: tuple[str, ...] = ()
    not_tried: tuple[str, ...] = ()
    unchecked: tuple[Finding, ...] = ()
    """Why the code, or a path through it, could not be checked: a refused call or write, code that fails or does nothing
    without any fault, a run without end, or too many rows. These say nothing about its safety."""
    accepted: tuple[BaselineFileEntry, ...] = ()
    """The entries of the baseline, with those of their ``harms`` that have occurred. They are not findings."""
    stale: tuple[BaselineFileEntry, ...] = ()
    """The entries of the baseline, with those of their ``harms`` that no longer occur."""
    guard: Literal["kernel", "python"] = "python"
    """Which sandbox isolated the code. The kernel sandbox covers every library, the Python sandbox only supported libraries."""
    guard_reason: str = ""
    """Why the kernel sandbox was not in use."""
    states: int | None = None
    """For a saga, the number of states that were visited."""

    @property
    def ok(self) -> bool:
        """Whether the code could be checked, and there are no findings."""
        return not self.findings and not self.unchecked

    @property
    def recommendations(self) -> tuple[Recommendation, ...]:
        """One recommendation for each function or consumer, unless the causes of all its findings are uncertain."""
        chosen: dict[str, Recommendation] = {}
        for number, finding in enumerate(self.findings, 1):
            if finding.cause is not FindingCause.OTHER:
                _, numbers, steps = chosen.get(finding.consumer, ("", (), ()))
                steps = tuple(dict.fromkeys((*steps, finding.remedy)))
                chosen[finding.consumer] = Recommendation(finding.consumer, (*numbers, number), steps)
        return tuple(chosen.values())

    def __bool__(self) -> bool:
        return self.ok

    def __str__(self) -> str:
        return as_text(self)


def as_text(report: Report, *, full: bool = False) -> str:
    """Returns a report for a terminal. With ``full``, no story is shortened."""
    return "\n".join([*_lines(report, full), f"  {guard_line(report)}" if report.ok else f"\n{guard_line(report)}"])


def guard_line(report: Report) -> str:
    if report.guard == "kernel":
        return "sandbox: in use, enforced by the kernel"
    why = f" ({report.guard_reason})" if report.guard_reason else ""
    return f"sandbox: Python only, so a C library may have reached real systems{why}"


def summary(report: Report) -> str:
    """Returns the one-line summary of a report, such as ``shop: 0 findings (54 fault points, 98 runs)``."""
    outcome = amount(len(report.findings), "finding")
    if report.unchecked:
        outcome = f"{outcome}, and could not check everything" if report.findings else "could not check"
    if report.accepted:
        outcome += f", {len(report.accepted)} accepted"
    how = f"{report.boundaries} fault points, {report.runs} runs, depth {report.depth}, seed {report.seed}"
    if report.states is not None:
        how = f"a saga: {amount(report.states, 'state')}, {amount(report.runs, 'run')}"
    cut = "" if report.complete else "; the budget was used up before everything was tried"
    return f"{report.name}: {outcome} ({how}){cut}"


def total(name: str, reports: Sequence[Report]) -> str:
    """Returns the last line of ``bothends check``, with the totals of all reports. It does not say "0 findings" if something
    could not be checked."""
    findings = sum(len(report.findings) for report in reports)
    unchecked = sum(bool(report.unchecked) for report in reports)
    cases = amount(len(reports), "case")
    results = [f"{amount(findings, 'finding')} in {cases}"] if findings or not unchecked else []
    if unchecked:
        results.append(f"could not check {unchecked} of {cases}")
    if accepted := sum(len(report.accepted) for report in reports):
        results.append(f"{accepted} accepted")
    work = f"{sum(report.boundaries for report in reports)} fault points, {sum(report.runs for report in reports)} runs"
    return f"{name}: {', '.join(results)}, {work}"


def reference_of(cause: FindingCause) -> str:
    """Returns the section of the manual that explains ``cause`` and its other remedies."""
    return f"bothends' docs/reference/causes.md#{cause.name.lower()}"


def baseline_lines(report: Report) -> Iterator[str]:
    """Yields a report's text lines about the baseline: one for each accepted entry, and one for each stale harm."""
    for entry in report.accepted:
        yield f"accepted: {'; '.join(entry.harms)} ({one_line(entry.reason)})"
    for entry in report.stale:
        for harm in entry.harms:
            yield f"stale: {harm} no longer occurs in {entry.code}; remove it from the baseline with --prune"


def story_to_show(finding: Finding, full: bool) -> Sequence[FindingStoryLine]:
    return finding.story if full else shortened(finding.story, finding.harmed)


def harms_to_show(finding: Finding, full: bool) -> Sequence[str]:
    """Returns a finding's harms. Unless ``full``, work that is left undone is counted if another harm names all of it too."""
    undone = [harm for harm in finding.observed if harm.how is HarmKind.UNDONE and not full]
    parts = {str(part) for part in undone if any(set(part.tables) < set(whole.tables) for whole in undone)}
    shown = [harm for harm in finding.harms if harm not in parts]
    return shown + [f"{len(parts)} more, where only part of this work is missing (--full-story prints all)"] * bool(parts)


def advice_of(report: Report) -> Iterator[tuple[str, str]]:
    """Yields a heading and a text for what the check has not seen, and for each distinct remedy of the findings."""
    numbers: dict[str, list[str]] = {}
    for number, finding in enumerate(report.findings, 1):
        numbers.setdefault(finding.remedy, []).append(str(number))
    if numbers and report.states is None:
        yield "not seen", _NOT_SEEN
    for remedy, findings in numbers.items():
        which = f" for {plural(len(findings), 'finding')} {', '.join(findings)}" if len(report.findings) > 1 else ""
        yield f"{'no ' * (remedy == FindingCause.OTHER.remedy)}recommendation{which}", remedy


def _lines(report: Report, full: bool) -> Iterator[str]:
    yield summary(report)
    for note in report.notes:
        yield f"  note: {note}"
    for line in baseline_lines(report):
        yield f"  {line}"
    if report.ok:
        yield f"  not tried: {'; '.join(report.not_tried)}"
    for number, finding in enumerate(report.findings, 1):
        yield ""
        yield from _finding(finding, number, len(report.findings), full)
    for heading, text in advice_of(report):
        yield f"\n{heading}: {text}"
    for reason in report.unchecked:
        yield ""
        yield f"could not check: {reason.title}"
        yield from _evidence(reason, full)
        yield f"  to check it: {reason.remedy}"
        yield f"  more: {reference_of(reason.cause)}"


def _finding(finding: Finding, number: int, count: int, full: bool) -> Iterator[str]:
    yield f"finding {number} of {count}: {finding.title}"
    yield from _evidence(finding, full)
    for harm in harms_to_show(finding, full):
        yield f"  harm: {harm}"
    yield f"  more: {reference_of(finding.cause)}"
    if finding.runs > 1:
        yield f"  ({finding.runs} runs end like this; this is the shortest)"


def _evidence(finding: Finding, full: bool) -> Iterator[str]:
    if finding.where is not None:
        yield f"  at {relative(finding.where)}, in {finding.where.function}"
    if story := story_to_show(finding, full):
        yield ""
    width = max((len(line.actor) for line in story), default=0)
    actor = None
    for line in story:
        yield _line(line, width, shown=line.actor != actor)
        actor = line.actor
    yield ""
    for ended in finding.ending:
        yield f"  in the end: {ended}"


def _line(line: FindingStoryLine, width: int, *, shown: bool) -> str:
    actor = line.actor if shown else ""
    text = f"  {actor:<{width}}  {_MARKS[line.kind]} {line.text}"
    return f"{text:<{width + _TEXT_WIDTH}}  {relative(line.where)}" if line.where and line.kind != "fault" else text
