"""Runs the search over a saga's states under the check's guards, and turns its outcome into a report."""

import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import islice
from typing import Any

from bothends.core.display import amount
from bothends.core.error_texts import describe_error
from bothends.core.redaction import Redactor
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.reports import Finding, Report
from bothends.explorer.findings.stories import FindingStoryLine
from bothends.explorer.rehearsal import SandboxedPreRun, as_reason
from bothends.features.sagas.search import SagaCheckResult, SagaFlaw, search_from_row, search_from_samples
from bothends.service.sagas.definition import SagaDefinition
from bothends.service.sagas.machine import IncomingStepReplySignal, SagaEventSignal
from bothends.service.sagas.saga import Saga
from bothends.stores.sagas.instance import EncodedSagaValue
from bothends.stores.sagas.instance_rows import SagaRow
from bothends.testing.clients import watched
from bothends.testing.guard import SideEffectGuardForTests, SourceLocation, is_user_file
from bothends.testing.kernel.guard import KERNEL

_CAUSES = {
    "raises": FindingCause.SAGA_RAISES,
    "never_ends": FindingCause.SAGA_NEVER_ENDS,
    "undo": FindingCause.SAGA_UNDO,
    "impure": FindingCause.SAGA_IMPURE,
    "invariant": FindingCause.SAGA_INVARIANT,
}
_NOT_TRIED = (
    "values other than those in the samples",
    "StepFailed reasons other than handler_error and no_reply",
    "the receivers of its commands",
    "a compensation that fails",
)
_VERBS = {"do": "sends", "undo": "sends the compensation", "emit": "emits"}
_ROWS_AT_ONCE = 100


def explore_saga(saga: Saga[Any]) -> Report:
    """Runs the handlers of ``saga`` on its samples, in every order of replies, failures, timeouts and events, as
    ``bothends check`` does. It needs no server. Raises ConfigError for a wrong declaration."""
    return check_samples(saga.definition)


def check_samples(saga: SagaDefinition) -> Report:
    saga.check()
    guard = SideEffectGuardForTests()
    with _refusing(guard):
        outcome = search_from_samples(saga)
    names = Counter(type(event).__qualname__ for group in saga.samples for event in group.messages)
    outcome.notes.add(f"samples: {', '.join(f'{count} of {name}' for name, count in names.items()) or 'none'}")
    if not outcome.flaws and (unused := saga.handlers.keys() - outcome.handled):
        outcome.notes.add(f"never handled in any order of messages: {', '.join(sorted(cls.__qualname__ for cls in unused))}")
    return _build_report(saga, outcome, [_as_finding(saga, flaw) for flaw in outcome.flaws.values()], guard)


def check_rows(saga: SagaDefinition, rows: Iterable[SagaRow], redactor: Redactor, advance: Callable[[int], object]) -> Report:
    """Checks a saga from the state of each stored instance in ``rows`` that has started. ``rows`` is read outside of the guard,
    and ``advance`` is called with the size of each finished page."""
    saga.check()
    guard = SideEffectGuardForTests()
    total = SagaCheckResult()
    findings: dict[str, tuple[str, Finding]] = {}
    counts: Counter[str] = Counter()
    searched = 0
    started = (row for row in rows if row.record.instance.stage != "unstarted")
    while page := list(islice(started, _ROWS_AT_ONCE)):
        with _refusing(guard):
            outcomes = [search_from_row(saga, row) for row in page]
        for row, outcome in zip(page, outcomes, strict=True):
            total.states += outcome.states
            total.moves += outcome.moves
            total.gaps |= outcome.gaps
            total.notes |= outcome.notes
            total.is_complete &= outcome.is_complete
            counts.update(outcome.flaws.keys())
            for text, flaw in outcome.flaws.items():
                if text not in findings:
                    findings[text] = row.key, _as_finding(saga, flaw, shows_content=not redactor)
        searched += len(page)
        advance(len(page))
    total.notes.add(f"searched from {amount(searched, 'open instance')}")
    counted = []
    for text, (key, finding) in findings.items():
        reach = f"this can happen to {amount(counts[text], 'open instance')}, such as {key!r}"
        counted.append(replace(finding, ending=(*finding.ending, reach)))
    return _build_report(saga, total, counted, guard)


@contextmanager
def _refusing(guard: SideEffectGuardForTests) -> Iterator[None]:
    with watched(guard), KERNEL.beneath(guard), guard.up():
        guard.begin()
        try:
            yield
        finally:
            guard.end()


def _build_report(
    saga: SagaDefinition, outcome: SagaCheckResult, findings: list[Finding], guard: SideEffectGuardForTests
) -> Report:
    unchecked = [replace(as_reason(attempt), advice=FindingCause.SAGA_IMPURE.remedy) for attempt in guard.attempts]
    for gap in sorted(outcome.gaps):
        what, _, advice = gap.partition("; ")
        unchecked.append(Finding(FindingCause.SAGA_UNPROVEN, saga.name, (), None, (), (what,), advice=advice))
    report = Report(
        name=saga.name,
        boundaries=0,
        runs=outcome.moves,
        failed=len(findings),
        findings=tuple(findings),
        depth=1,
        seed=0,
        complete=outcome.is_complete,
        notes=tuple(sorted(outcome.notes)),
        not_tried=_NOT_TRIED,
        unchecked=tuple(unchecked),
        states=outcome.states,
    )
    return SandboxedPreRun(is_wanted=False).with_guard(report)


def _as_finding(saga: SagaDefinition, flaw: SagaFlaw, *, shows_content: bool = True) -> Finding:
    ending = [flaw.text]
    instance = flaw.visit.node.instance
    if flaw.kind == "invariant" and instance.state is not None:
        done = ", ".join(step.name for step in instance.steps if step.status == "done")
        state = _describe(instance.state, shows_content)
        ending.append(f"{instance.stage} with {state}; done and not compensated: {done or 'none'}")
    where = None
    if flaw.error is not None:
        if shows_content:
            ending.append(describe_error(flaw.error))
        for frame, line in traceback.walk_tb(flaw.error.__traceback__):
            if is_user_file(frame.f_code.co_filename):
                where = SourceLocation(frame.f_code.co_filename, line, frame.f_code.co_name)
    return Finding(_CAUSES[flaw.kind], saga.name, (), where, tuple(_build_story(saga, flaw, shows_content)), tuple(ending))


def _describe(packed: EncodedSagaValue, shows_content: bool) -> str:
    return f"{packed.type} {packed.body.decode(errors='replace'):.200}" if shows_content else packed.type


def _build_story(saga: SagaDefinition, flaw: SagaFlaw, shows_content: bool) -> Iterator[FindingStoryLine]:
    for visit in reversed(list(flaw.visit.path())):
        instance = visit.node.instance
        if visit.move is None or visit.before is None:
            if instance.stage != "unstarted":
                yield FindingStoryLine(saga.name, f"is stored in phase {instance.phase}")
            continue
        text = visit.move.text
        if shows_content and isinstance(signal := visit.move.signal, SagaEventSignal | IncomingStepReplySignal):
            text = text.replace(type(signal.value).__qualname__, f"{signal.value!r:.200}")
        yield FindingStoryLine("outside", text)
        if visit.change is not None:
            before = visit.before.node.instance
            acts = [f"{_VERBS[sent.role]} {_describe(sent.message, shows_content)}" for sent in visit.change.outgoing]
            acts += [f"expects {' or '.join(wait.types)}" for wait in instance.waits if wait not in before.waits]
            if instance.stage not in ("running", before.stage):
                acts.insert(0, "finishes" if instance.stage == "finished" else "aborts")
            if acts or visit.change.handled:
                yield FindingStoryLine(saga.name, ", ".join(acts) or "sends nothing")
