"""Collects the harms of all runs of a search, and chooses the few findings that show them all.

Each cause in each consumer gets one finding: the run with the worst harm, then with the most harms, then the shortest. A harm
that none of them shows gets a further finding. Harms that the baseline accepts are removed from a run first, so that they
displace no finding.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from dataclasses import dataclass, field, replace

from bothends.explorer.databases.saved_states import Row
from bothends.explorer.findings.attempts import subject_named, subjects_of
from bothends.explorer.findings.baseline import AcceptedHarmsBaseline
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.findings.candidates import OF_CALLS, FindingCandidate
from bothends.explorer.findings.causes import FailedRunEvidence, FindingCause, cause_of
from bothends.explorer.findings.damage import FailedRunDamage, narrowed
from bothends.explorer.findings.harms import HarmKind, HarmTriggerKind, ObservedHarm, by_row
from bothends.explorer.findings.reports import UNCHECKED, Finding
from bothends.explorer.findings.standalone_causes import standalone_cause_of
from bothends.explorer.loops.code import StandaloneUserCode
from bothends.explorer.world.meetings import COPY, MessageRacePlan
from bothends.explorer.world.recorder import FaultInjectingRunRecorder, Place

FINDINGS_MAX = 20


@dataclass(slots=True)
class _HarmedRows:
    """The rows of one table or outside call that suffered the same harm, grouped by the message that the fault hit."""

    consumer: str
    table: str
    rows: dict[str, Counter[Row]] = field(default_factory=dict)

    def count_places(self, undisturbed: FaultInjectingRunRecorder) -> int:
        """Returns at how many places in the code these rows were written. Messages that pass the same places count once."""
        most: Counter[frozenset[Place]] = Counter()
        for message, rows in self.rows.items():
            places = frozenset(self._find_places(undisturbed, message))
            most[places] = max(most[places], min(rows.total(), len(places)))
        return max(1, min(most.total(), len(frozenset().union(*most))))

    def _find_places(self, undisturbed: FaultInjectingRunRecorder, message: str) -> Iterator[Place]:
        for number, place in undisturbed.places.items():
            b = undisturbed.boundaries[number]
            is_own = (b.consumer, b.message) == (self.consumer, message)
            if is_own and is_effect(b) and subject_named(self.table) in subjects_of([b]):
                yield place


@dataclass(slots=True)
class CodeSitesPerHarmCounter:
    """Counts, over all runs, at how many places in the code each harm occurs.

    So accepting one duplicated mail does not also accept a second one with the same name.

    A row cannot be traced to its statement. So the count is that of the different rows or calls that the runs have harmed, but
    at most that of the places which write there: a loop is one place, however many rows it has.
    """

    _harmed: dict[tuple[str, ObservedHarm, str], _HarmedRows] = field(default_factory=dict)
    _counts: dict[tuple[str, ObservedHarm], int] = field(default_factory=dict)

    def note(self, evidence: FailedRunEvidence, harm: ObservedHarm) -> set[ObservedHarm]:
        """Records the rows in which a run shows ``harm``. Returns a copy of the harm for each further place in the code that
        they reveal."""
        if harm.column or evidence.struck is None:
            return set()
        consumer = evidence.consumer
        undisturbed = evidence.trials.undisturbed
        message = evidence.struck.message.removeprefix(COPY)
        tables = [self._harmed.setdefault((consumer, harm, table), _HarmedRows(consumer, table)) for table in harm.tables]
        is_new = False
        for harmed in tables:
            known = harmed.rows.get(message, Counter())
            harmed.rows[message] = known | _rows_with(harm, evidence, harmed.table)
            is_new |= harmed.rows[message] != known
        if not is_new:
            return set()
        before = self._counts.get((consumer, harm), 1)
        self._counts[consumer, harm] = count = 1 + sum(harmed.count_places(undisturbed.recording) - 1 for harmed in tables)
        return {harm._replace(places=places) for places in range(before + 1, count + 1)}


def _rows_with(harm: ObservedHarm, evidence: FailedRunEvidence, table: str) -> Counter[Row]:
    """Returns the rows of ``table`` that show ``harm`` in a failing run. A row that several attempts have added counts once."""
    rows: Counter[Row] = Counter()
    for difference in evidence.verdict.differences:
        if difference.table == table:
            is_surplus = harm.how in (HarmKind.DOUBLED, HarmKind.EXTRA) or not difference.missing
            rows.update(difference.surplus if is_surplus else difference.missing)
    usual = evidence.masks.apply(evidence.trials.undisturbed.saved_state, table)
    return Counter({row: min(count, usual[row] or 1) for row, count in rows.items()})


@dataclass(slots=True)
class _ReportedFinding:
    """A finding that was chosen for the report, with the harms that its timeline ``shows``, and all the ``harms`` and ``runs``
    that it represents."""

    finding: Finding
    shows: Set[ObservedHarm]
    found: FindingCandidate | None = None
    harms: set[ObservedHarm] = field(default_factory=set)
    runs: int = 0


@dataclass(slots=True)
class FindingCollector:
    """Collects the harms of failing runs, and turns them into a short list of findings. With ``repeat_is_new``, what a repeated
    call doubles or changes is not a harm."""

    baseline: AcceptedHarmsBaseline
    own: StandaloneUserCode | None
    repeat_is_new: bool
    notes: list[str] = field(default_factory=list)
    """Notes for the report about what ``findings`` has left out."""
    _found: dict[tuple[object, ...], FindingCandidate] = field(default_factory=dict)
    _places: CodeSitesPerHarmCounter = field(default_factory=CodeSitesPerHarmCounter)
    _by_simple_faults: set[ObservedHarm] = field(default_factory=set)
    _without_faults: list[tuple[Finding, ObservedHarm]] = field(default_factory=list)

    def note(self, damages: Iterable[FailedRunDamage]) -> bool:
        """Records the harms of one run. Returns whether any of them is not accepted by the baseline."""
        is_wrong = False
        for damage in damages:
            evidence = damage.evidence
            if evidence.verdict.runaway is not None and (cause := self._cause_of(evidence)) in UNCHECKED:
                self._keep(FindingCandidate(evidence, cause, frozenset(damage.harms), set()))
                return True
            is_wrong |= self._note(damage)
        return is_wrong

    def note_without_fault(self, finding: Finding, harm: ObservedHarm) -> None:
        if not self.baseline.accept(finding.consumer, harm):
            self._without_faults.append((finding, harm))

    def _note(self, damage: FailedRunDamage) -> bool:
        evidence = damage.evidence
        consumer = evidence.consumer
        harms = {harm for harm in damage.harms if self._counts(harm)}
        self._by_simple_faults |= {harm.effect for harm in harms if not harm.by.is_compound}
        harms |= {further for harm in harms for further in self._places.note(evidence, harm)}
        harms = {harm for harm in harms if not self.baseline.accept(consumer, harm)}
        if evidence.ending.recording.noted("differs"):  # baselines of 0.3 have an error page as a swallowed error
            harms -= {harm for harm in harms if self.baseline.accept(consumer, harm._replace(by=HarmTriggerKind.SWALLOWED))}
        if not harms:
            return False
        if harms != damage.harms:
            evidence = narrowed(evidence, harms)
        cause = damage.cause or self._cause_of(evidence)
        is_minor = all(harm.by.is_compound for harm in harms) or self._is_explained(evidence)
        shows = frozenset(harm.effect for harm in harms)
        self._keep(FindingCandidate(evidence, cause, shows, harms, is_minor, frozenset(damage.follows)))
        return True

    def _counts(self, harm: ObservedHarm) -> bool:
        if harm.by.is_compound:
            return harm.effect not in self._by_simple_faults
        return not (self.repeat_is_new and harm.by is HarmTriggerKind.REPEAT) or harm.how in (HarmKind.STUCK, HarmKind.BROKEN)

    def _cause_of(self, evidence: FailedRunEvidence) -> FindingCause:
        if self.own is not None and evidence.consumer == self.own.name:
            return standalone_cause_of(evidence, self.own)
        return cause_of(evidence)

    def _is_explained(self, evidence: FailedRunEvidence) -> bool:
        """Returns whether the remedy of another finding fixes this run too. That holds for a race with the same result as a
        call without an idempotency key, and for a duplicate from the relay at consumers that already have a finding."""
        known = self._found.values()
        if isinstance(evidence.plan, MessageRacePlan):
            return any(candidate.evidence.verdict == evidence.verdict and candidate.cause in OF_CALLS for candidate in known)
        if evidence.struck is None or evidence.struck.consumer:
            return False
        repeated = {consumer for consumer, _ in evidence.repeated} or ({evidence.consumer} & {evidence.own})
        return bool(repeated) and repeated <= {candidate.evidence.consumer for candidate in known}

    def _keep(self, fresh: FindingCandidate) -> None:
        key = (fresh.cause, fresh.evidence.consumer, fresh.shows, fresh.is_minor, fresh.follows)
        if (known := self._found.setdefault(key, fresh)) is not fresh:
            shorter = min(known, fresh, key=_preference)
            self._found[key] = replace(shorter, harms=known.harms | fresh.harms, runs=known.runs + 1)

    def findings(self, tell: Callable[[FindingCandidate], Finding | None]) -> list[Finding]:
        """Returns the findings to report, the worst first. ``tell`` reruns a candidate and builds its finding, or returns None
        if the run does not fail a second time."""
        pool = list(self._found.values())
        stories: dict[FindingCandidate, Finding | None] = {}
        while unconfirmed := [candidate for candidate in _choose(pool)[:FINDINGS_MAX] if candidate not in stories]:
            stories |= {candidate: tell(candidate) for candidate in unconfirmed}
            pool = [candidate for candidate in pool if stories.get(candidate, True)]
        if not all(stories.values()):
            self.notes.append("a difference that could not be reproduced from a fresh start is left out")
        chosen = _choose(pool)
        reported = [
            _ReportedFinding(story, candidate.shows, candidate)
            for candidate in chosen[:FINDINGS_MAX]
            if (story := stories[candidate]) is not None
        ]
        _assign_to_findings(pool, reported)
        self._add_those_without_faults(reported)
        reported.sort(key=lambda entry: _worst(entry.shows))
        if (left := len(reported[FINDINGS_MAX:]) + len(chosen[FINDINGS_MAX:])) > 0:
            self.notes.append(f"only the {FINDINGS_MAX} worst findings are shown, and {left} more are left out")
        return [
            replace(entry.finding, runs=max(entry.runs, 1), harms=tuple(map(str, harms)), observed=tuple(harms))
            for entry in reported[:FINDINGS_MAX]
            for harms in [_by_rank(by_row(entry.harms))]
        ]

    def _add_those_without_faults(self, reported: list[_ReportedFinding]) -> None:
        for finding, harm in self._without_faults:
            for entry in reported:
                if (entry.finding.cause, entry.finding.consumer) != (finding.cause, finding.consumer):
                    continue
                calls = {other.tables for other in (*entry.shows, *entry.harms) if other.tables[0].startswith("call ")}
                if not calls or harm.tables in calls:
                    entry.harms.add(harm)
                    break
            else:
                reported.append(_ReportedFinding(finding, {harm}, harms={harm}))


def _by_rank(harms: Iterable[ObservedHarm]) -> list[ObservedHarm]:
    return sorted(harms, key=lambda harm: (harm.rank, harm))


def _worst(harms: Iterable[ObservedHarm]) -> int:
    return min(harm.rank for harm in harms)


def _choose(pool: Sequence[FindingCandidate]) -> list[FindingCandidate]:
    """Chooses the candidates that become findings, so that each harm is shown by one of them. The worst comes first."""
    reported = {harm for candidate in pool for harm in candidate.harms}
    pool = [candidate for candidate in pool if not candidate.follows & reported]
    groups: dict[tuple[FindingCause, str], list[FindingCandidate]] = {}
    for candidate in pool:
        if not candidate.is_minor:
            groups.setdefault((candidate.cause, candidate.evidence.consumer), []).append(candidate)
    best = [min(group, key=_preference) for group in groups.values()]
    chosen = [candidate for candidate in best if not candidate.follows_from(best)]
    unshown = {
        candidate: _without(candidate.shows, chosen) for candidate in pool if not any(map(candidate.is_same_mistake, chosen))
    }

    def urgency(candidate: FindingCandidate) -> tuple[object, ...]:
        return _worst(unshown[candidate]), -len(unshown[candidate]), candidate.is_minor, candidate.length

    while unshown := {candidate: harms for candidate, harms in unshown.items() if harms}:
        chosen.append(min(unshown, key=urgency))
        unshown = {candidate: _without(harms, chosen[-1:]) for candidate, harms in unshown.items()}
    return sorted(chosen, key=lambda candidate: _worst(candidate.shows))


def _preference(candidate: FindingCandidate) -> tuple[object, ...]:
    return candidate.is_misleading, _worst(candidate.shows), -len(candidate.shows), candidate.length


def _without(harms: Set[ObservedHarm], chosen: Sequence[FindingCandidate]) -> set[ObservedHarm]:
    return {harm for harm in harms if not any(shown.covers(harm) for candidate in chosen for shown in candidate.shows)}


def _assign_to_findings(pool: Sequence[FindingCandidate], reported: Sequence[_ReportedFinding]) -> None:
    """Adds the harms and the run count of each candidate in ``pool`` to the reported finding that represents it."""
    for candidate in pool:
        for harm in candidate.harms:
            if (holder := _representative(reported, candidate, harm)) is not None:
                holder.harms.add(harm)
        holder = _representative(reported, candidate, _by_rank(candidate.shows)[0])
        if holder is not None and (not candidate.follows or holder.finding.cause is candidate.cause):
            holder.runs += candidate.runs


def _representative(
    reported: Sequence[_ReportedFinding], candidate: FindingCandidate, harm: ObservedHarm
) -> _ReportedFinding | None:
    """Returns the reported finding that represents a candidate's ``harm``: one for the same mistake, else one that shows the
    harm, else one that the candidate follows from. A finding of the same consumer and cause is preferred."""
    showing = [entry for entry in reported if entry.found is not None and candidate.is_same_mistake(entry.found)]
    showing = showing or [entry for entry in reported if any(shown.covers(harm) for shown in entry.shows)]
    showing = showing or [
        entry for entry in reported if any(shown.covers(other) for shown in entry.shows for other in candidate.follows)
    ]
    consumer = candidate.evidence.consumer
    return max(
        showing, key=lambda entry: (entry.finding.consumer == consumer, entry.finding.cause is candidate.cause), default=None
    )
