"""Keeps what the runs of a search have harmed, and chooses the few stories that show all of it.

Each cause in each consumer gets one story: the one with the worst harm, then with the most, then the shortest. A harm that
none of them shows gets a further story. What the baseline accepts is taken out of a run first, so it takes no story's place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Set
from dataclasses import dataclass, field, replace

from bothends.explorer.findings.baseline import Baseline
from bothends.explorer.findings.causes import Cause, Evidence, cause_of
from bothends.explorer.findings.damage import Damage, narrowed
from bothends.explorer.findings.found import OF_CALLS, Found
from bothends.explorer.findings.harms import By, Harm, How
from bothends.explorer.findings.own_causes import own_cause_of
from bothends.explorer.findings.places import Places
from bothends.explorer.findings.reports import UNCHECKED, Finding
from bothends.explorer.loops.code import OwnCode
from bothends.explorer.world.meetings import Meeting

__all__ = ["FINDINGS_MAX", "Ledger"]

FINDINGS_MAX = 20


@dataclass(slots=True)
class _Told:
    """A finding, the harms that its story shows, and all that it stands for."""

    finding: Finding
    shows: Set[Harm]
    found: Found | None = None
    harms: set[Harm] = field(default_factory=set)
    runs: int = 0


@dataclass(slots=True)
class Ledger:
    """With ``repeat_is_new``, what a repeat doubles or changes is no harm."""

    baseline: Baseline
    own: OwnCode | None
    repeat_is_new: bool
    notes: list[str] = field(default_factory=list)
    """What ``findings`` has left out."""
    _found: dict[tuple[object, ...], Found] = field(default_factory=dict)
    _places: Places = field(default_factory=Places)
    _by_simple_faults: set[Harm] = field(default_factory=set)
    _without_faults: list[tuple[Finding, Harm]] = field(default_factory=list)

    def note(self, damages: Iterable[Damage]) -> bool:
        """Notes the damage of one run. Returns whether any of it is not accepted."""
        is_wrong = False
        for damage in damages:
            evidence = damage.evidence
            if evidence.verdict.runaway is not None and (cause := self._cause_of(evidence)) in UNCHECKED:
                self._keep(Found(evidence, cause, frozenset(damage.harms), set()))
                return True
            is_wrong |= self._note(damage)
        return is_wrong

    def note_without_fault(self, finding: Finding, harm: Harm) -> None:
        if not self.baseline.accept(finding.consumer, harm):
            self._without_faults.append((finding, harm))

    def _note(self, damage: Damage) -> bool:
        evidence = damage.evidence
        consumer = evidence.consumer
        harms = {harm for harm in damage.harms if self._counts(harm)}
        self._by_simple_faults |= {harm.effect for harm in harms if not harm.by.is_compound}
        harms |= {further for harm in harms for further in self._places.note(evidence, harm)}
        harms = {harm for harm in harms if not self.baseline.accept(consumer, harm)}
        if not harms:
            return False
        if harms != damage.harms:
            evidence = narrowed(evidence, harms)
        cause = damage.cause or self._cause_of(evidence)
        is_minor = all(harm.by.is_compound for harm in harms) or self._is_explained(evidence)
        shows = frozenset(harm.effect for harm in harms)
        self._keep(Found(evidence, cause, shows, harms, is_minor, frozenset(damage.follows)))
        return True

    def _counts(self, harm: Harm) -> bool:
        if harm.by.is_compound:
            return harm.effect not in self._by_simple_faults
        return not (self.repeat_is_new and harm.by is By.REPEAT) or harm.how in (How.STUCK, How.BROKEN)

    def _cause_of(self, evidence: Evidence) -> Cause:
        own = self.own
        return own_cause_of(evidence, own) if own is not None and evidence.consumer == own.name else cause_of(evidence)

    def _is_explained(self, evidence: Evidence) -> bool:
        """Returns whether the remedy of another finding mends this run too: a race that ends as a call without a key does, or
        a copy from the relay at consumers that are known not to bear one."""
        known = self._found.values()
        if isinstance(evidence.plan, Meeting):
            return any(found.evidence.verdict == evidence.verdict and found.cause in OF_CALLS for found in known)
        if evidence.struck is None or evidence.struck.consumer:
            return False
        repeated = {consumer for consumer, _ in evidence.repeated} or ({evidence.consumer} & {evidence.own})
        return bool(repeated) and repeated <= {found.evidence.consumer for found in known}

    def _keep(self, fresh: Found) -> None:
        key = (fresh.cause, fresh.evidence.consumer, fresh.shows, fresh.is_minor, fresh.follows)
        if (found := self._found.setdefault(key, fresh)) is not fresh:
            shorter = min(found, fresh, key=_preference)
            self._found[key] = replace(shorter, harms=found.harms | fresh.harms, runs=found.runs + 1)

    def findings(self, tell: Callable[[Found], Finding | None]) -> list[Finding]:
        """Returns the findings, the worst first. ``tell`` returns None for a run that does not end wrong a second time."""
        pool = list(self._found.values())
        stories: dict[Found, Finding | None] = {}
        while untold := [found for found in _choose(pool)[:FINDINGS_MAX] if found not in stories]:
            stories |= {found: tell(found) for found in untold}
            pool = [found for found in pool if stories.get(found, True)]
        if not all(stories.values()):
            self.notes.append("a difference that did not show again, from a fresh start, is left out")
        chosen = _choose(pool)
        told = [_Told(story, found.shows, found) for found in chosen[:FINDINGS_MAX] if (story := stories[found]) is not None]
        _share_out(pool, told)
        self._add_those_without_faults(told)
        told.sort(key=lambda one: _worst(one.shows))
        if (left := len(told[FINDINGS_MAX:]) + len(chosen[FINDINGS_MAX:])) > 0:
            self.notes.append(f"only the {FINDINGS_MAX} worst findings are shown, and {left} more are left out")
        return [
            replace(one.finding, runs=max(one.runs, 1), harms=tuple(map(str, _by_rank(one.harms))))
            for one in told[:FINDINGS_MAX]
        ]

    def _add_those_without_faults(self, told: list[_Told]) -> None:
        for finding, harm in self._without_faults:
            alike = (one for one in told if (one.finding.cause, one.finding.consumer) == (finding.cause, finding.consumer))
            for one in alike:
                calls = {other.tables for other in (*one.shows, *one.harms) if other.tables[0].startswith("call ")}
                if not calls or harm.tables in calls:
                    one.harms.add(harm)
                    break
            else:
                told.append(_Told(finding, {harm}, harms={harm}))


def _by_rank(harms: Iterable[Harm]) -> list[Harm]:
    return sorted(harms, key=lambda harm: (harm.rank, harm))


def _worst(harms: Iterable[Harm]) -> int:
    return min(harm.rank for harm in harms)


def _choose(pool: Sequence[Found]) -> list[Found]:
    """Returns the runs whose stories are told, the worst first."""
    reported = {harm for found in pool for harm in found.harms}
    pool = [found for found in pool if not found.follows & reported]
    groups: dict[tuple[Cause, str], list[Found]] = {}
    for found in pool:
        if not found.is_minor:
            groups.setdefault((found.cause, found.evidence.consumer), []).append(found)
    best = [min(group, key=_preference) for group in groups.values()]
    chosen = [found for found in best if not found.follows_from(best)]
    unshown = {found: _without(found.shows, chosen) for found in pool if not any(map(found.is_same_mistake, chosen))}
    while unshown := {found: harms for found, harms in unshown.items() if harms}:
        chosen.append(min(unshown, key=lambda one: (_worst(unshown[one]), -len(unshown[one]), one.is_minor, one.length)))
        unshown = {found: _without(harms, chosen[-1:]) for found, harms in unshown.items()}
    return sorted(chosen, key=lambda found: _worst(found.shows))


def _preference(found: Found) -> tuple[object, ...]:
    return found.is_misleading, _worst(found.shows), -len(found.shows), found.length


def _without(harms: Set[Harm], chosen: Sequence[Found]) -> set[Harm]:
    return {harm for harm in harms if not any(shown.covers(harm) for found in chosen for shown in found.shows)}


def _share_out(pool: Sequence[Found], told: Sequence[_Told]) -> None:
    """Gives each harm and each run to the finding that stands for it."""
    for found in pool:
        for harm in found.harms:
            if (holder := _holder(told, found, harm)) is not None:
                holder.harms.add(harm)
        holder = _holder(told, found, _by_rank(found.shows)[0])
        if holder is not None and (not found.follows or holder.finding.cause is found.cause):
            holder.runs += found.runs


def _holder(told: Sequence[_Told], found: Found, harm: Harm) -> _Told | None:
    """Returns the finding of the same mistake, else one whose story shows the harm, else what it follows from: if possible, one
    of the same consumer and cause."""
    showing = [one for one in told if one.found is not None and found.is_same_mistake(one.found)]
    showing = showing or [one for one in told if any(shown.covers(harm) for shown in one.shows)]
    showing = showing or [one for one in told if any(shown.covers(other) for shown in one.shows for other in found.follows)]
    consumer = found.evidence.consumer
    return max(showing, key=lambda one: (one.finding.consumer == consumer, one.finding.cause is found.cause), default=None)
