"""Combines the remedies for one function's findings into one recommendation, whose steps fit together.

Remedies that are each right can contradict one another. One transaction around all changes, for example, puts a queued task
before the commit. So the steps are chosen by what is harmed and by what, and they cover each call that they would displace.
"""

import enum
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import zip_longest

from bothends.explorer.files.changes import FILES
from bothends.explorer.findings.attempts import commits_in
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.harms import HarmKind, HarmTriggerKind, ObservedHarm
from bothends.explorer.findings.notes import listed
from bothends.explorer.findings.remedies import choose_remedy
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.stories import relative
from bothends.explorer.findings.traits import RemedySelectionCriteria as Trait
from bothends.explorer.findings.traits import traits_of_call
from bothends.explorer.world.boundaries import FaultBoundary
from bothends.testing.stand_ins import CommitDependentCallKind

_REPEATS = (HarmTriggerKind.REPEAT, HarmTriggerKind.LATE_REPEAT)
_ID_OF_A_REQUEST = (
    "Make the id a hash of the user, the request's content and a random token in a hidden form field or an Idempotency-Key "
    "header, so that other content never counts as a repeat. Add the token to --call. Answer a repeat as a success, and "
    "record no id for a request that you refuse"
)
_ROW_FOR_EACH = (
    ". Give each recipient a row: then a bad address does not delay the other mails, and a crash repeats one mail at most. If "
    "one mail has several recipients, keep them all in its To header"
)
_IF_CAUGHT = ". The error comes from {}. If a library catches it, as Django's cache does, change nothing and accept the harm"
_MORE = (HarmKind.DOUBLED, HarmKind.EXTRA)


class _Step(enum.Enum):
    """A step that several findings may share."""

    TRANSACTION = enum.auto()
    MARK = enum.auto()
    MOVE_CALLS = enum.auto()


class FunctionRecommender:
    """Plans the recommendation for a function that is checked as it is. ``calls`` has the steps of each undisturbed call,
    and ``seen`` those of the findings' stories, in which the code may take other paths."""

    def __init__(
        self, calls: Sequence[Sequence[FaultBoundary]], seen: Sequence[FaultBoundary], traits: Trait, ignored: Sequence[str]
    ) -> None:
        steps = [b for call in calls for b in call]
        self._traits = traits | Trait.OWN | Trait.PLAIN
        self._is_request = any(b.message.startswith("request") for b in steps)
        self._commits = max(([b for b, _ in commits_in(call, {}) if b.call is None] for call in calls), key=len)
        self._is_each_mail_marked = all(map(_marks_each_mail, calls))
        self._follow_ups = [b for b in (*steps, *seen) if b.call and _belongs_after_commit(b) and b.call.name not in ignored]

    def apply_to(self, findings: Sequence[Finding]) -> list[Finding]:
        """Returns the findings with the recommendation. Each one's remedy becomes the step that does most for it. A finding
        whose cause is uncertain is returned unchanged."""
        has_race = any(finding.cause is FindingCause.RACE for finding in findings)
        # On SQLite, the lock belongs to the transaction. Django's needs it even without a race: it fails at once if it writes
        # after a read while another one writes.
        locks = Trait.SQLITE in self._traits and (has_race or Trait.DJANGO in self._traits)
        needs = [list(self._needs_of(finding)) for finding in findings]
        needs = [[] if FindingCause.OTHER.remedy in steps else steps for steps in needs]
        wanted = dict.fromkeys(step for steps in needs for step in steps)
        has_mark = _Step.MARK in wanted
        is_rebuilt = has_mark or _Step.TRANSACTION in wanted or has_race
        calls = self._follow_ups if is_rebuilt or _Step.MOVE_CALLS in wanted else []
        by_row = [b for b in calls if self._needs_row(b, has_mark)]
        later = [b for b in calls if not self._needs_row(b, has_mark)]
        moves = [choose_remedy(FindingCause.BEFORE_COMMIT, self._traits, _named(later))] if later else []
        needs_transaction = has_mark or (is_rebuilt and (locks or len(self._commits) > 1))
        if not is_rebuilt and self._is_unavoidable(by_row, [harm for finding in findings for harm in finding.observed]):
            moves.insert(0, choose_remedy(FindingCause.CALL_WITHOUT_KEY, self._traits | Trait.MAIL, "send_mail"))
        elif by_row:
            moves.insert(0, _write_rows(by_row))
            needs_transaction = True
        texts: dict[_Step | str, list[str]] = {
            _Step.TRANSACTION: [self._transaction(locks)] if needs_transaction else [],
            _Step.MARK: [self._mark()] if has_mark else [],
            **{step: [step] for step in wanted if isinstance(step, str)},
            _Step.MOVE_CALLS: moves,
        }
        plan = tuple(text for step in texts.values() for text in step)
        return [
            replace(finding, advice=next(text for step in steps for text in texts[step]), plan=plan) if steps else finding
            for finding, steps in zip(findings, needs, strict=True)
        ]

    def _needs_of(self, finding: Finding) -> Iterator[_Step | str]:
        """Yields the steps that a finding needs, beginning with that for its worst harm. A text is a remedy of its own."""
        follow_ups = {name for b in self._follow_ups if b.call for name in (_subject(b), f"call {b.call.name}")}
        struck = finding.faults[-1][1] if finding.faults else None
        is_follow_up_struck = struck is not None and struck.call is not None and _subject(struck) in follow_ups
        if finding.cause is FindingCause.RACE:
            is_lock = finding.remedy == choose_remedy(FindingCause.RACE, self._traits)
            yield _Step.TRANSACTION if Trait.SQLITE in self._traits and is_lock else finding.remedy
            return
        if not finding.observed or (finding.cause is FindingCause.SWALLOWED and not is_follow_up_struck):
            yield finding.remedy + (_IF_CAUGHT.format(relative(struck.where)) if struck and struck.where else "")
            return
        for harm in finding.observed:
            is_follow_up = not follow_ups.isdisjoint(harm.tables) and not (FILES in harm.tables and harm.how in _MORE)
            is_row = not all(table.startswith(("call ", "event ", FILES)) for table in harm.tables)
            if finding.cause is FindingCause.ACKNOWLEDGED_FIRST and not (self._is_request and is_follow_up):
                yield finding.remedy
            elif harm.tables == (FILES,) and harm.how in _MORE:
                yield choose_remedy(FindingCause.FILE_TWICE, self._traits)
            elif harm.by in _REPEATS and harm.how is not HarmKind.STUCK and (is_row or is_follow_up):
                yield finding.remedy if finding.cause is FindingCause.STALE else _Step.MARK
            elif is_follow_up or (is_follow_up_struck and finding.cause in _OF_A_FOLLOW_UP):
                yield _Step.MOVE_CALLS
                if is_row and finding.cause is FindingCause.MARKED_EARLY:  # that call was the mark, so another must replace it
                    yield _Step.MARK
            elif not is_row or len(self._commits) < 2 or finding.cause not in _OF_SEVERAL_COMMITS:
                yield finding.remedy
            if is_row and len(self._commits) > 1 and finding.cause in (*_OF_SEVERAL_COMMITS, FindingCause.FAILS_AGAIN):
                yield _Step.TRANSACTION

    def _needs_row(self, b: FaultBoundary, has_mark: bool) -> bool:
        """Returns whether only a row can make a call safe. A retry can repeat an eviction, and also a task, unless a mark stops
        it early or a client has to send it. A repeated mail does harm, and the row that names a deleted file is gone."""
        assert b.call is not None
        if traits_of_call(b.call) is Trait.QUEUE:
            return self._is_request or has_mark
        return b.call.role is not CommitDependentCallKind.EVICTION

    def _is_unavoidable(self, calls: Sequence[FaultBoundary], harms: Sequence[ObservedHarm]) -> bool:
        """Returns whether ``calls`` are mails that are each marked as sent already, so that only a crash can repeat one."""
        are_mails = {traits_of_call(b.call) for b in calls} == {Trait.MAIL}
        is_only_doubled = all(harm.how is HarmKind.DOUBLED for harm in harms if "call send_mail" in harm.tables)
        return are_mails and is_only_doubled and self._is_each_mail_marked

    def _transaction(self, locks: bool) -> str:
        places = listed(relative(b.where) for b in self._commits if b.where is not None)
        today = f"; the code currently commits {len(self._commits)} times, in {places}" if len(self._commits) > 1 else ""
        whole, lock = (choose_remedy(cause, self._traits) for cause in (FindingCause.OTHER_TRANSACTION, FindingCause.RACE))
        if locks and Trait.SQLALCHEMY in self._traits:
            return f"{whole}{today}; {lock}"
        return (lock if locks else whole) + today

    def _mark(self) -> str:
        source = (
            _ID_OF_A_REQUEST
            if self._is_request
            else ("Derive the id from the arguments, so that only a repeat has the same id")
        )
        return (
            f"{choose_remedy(FindingCause.NO_MARK, self._traits)}. {source}. If a repeat is meant to take effect again, change "
            f"nothing yet, and check with --repeat-is-new"
        )


_OF_A_FOLLOW_UP = (
    FindingCause.SWALLOWED,
    FindingCause.TIMEOUT_AS_FAILURE,
    FindingCause.BEFORE_COMMIT,
    FindingCause.MARKED_EARLY,
)
"""Causes that come from the struck call, whatever they harm."""
_OF_SEVERAL_COMMITS = (
    FindingCause.OTHER_TRANSACTION,
    FindingCause.MARKED_EARLY,
    FindingCause.HALF_DONE,
    FindingCause.NO_MARK,
    FindingCause.TASK_LOST,
    FindingCause.CALL_WITHOUT_KEY,
)
"""Causes whose harm to rows, after a crash or an error, is cured by one transaction."""


def _marks_each_mail(steps: Sequence[FaultBoundary]) -> bool:
    """Returns whether each mail is followed by a commit, before the next mail."""
    order = [b for b, _ in commits_in(steps, {}) if b.call is None or traits_of_call(b.call) is Trait.MAIL]
    return all(b.call is None or (after is not None and after.call is None) for b, after in zip_longest(order, order[1:]))


def _belongs_after_commit(b: FaultBoundary) -> bool:
    return b.call is not None and (b.call.role is not None or traits_of_call(b.call) in (Trait.MAIL, Trait.QUEUE))


def _subject(b: FaultBoundary) -> str:
    assert b.call is not None
    return FILES if b.call.name == "file.delete" else f"call {b.call.name}"


def _write_rows(calls: Sequence[FaultBoundary]) -> str:
    for_mails = _ROW_FOR_EACH if any(traits_of_call(b.call) is Trait.MAIL for b in calls) else ""
    for_files = ". Delete a file only if no row refers to it by then" if FILES in map(_subject, calls) else ""
    return choose_remedy(FindingCause.HALF_DONE, Trait.HTTP, _named(calls)) + for_mails + for_files


def _named(calls: Sequence[FaultBoundary]) -> str:
    return listed(f"{b.call.name}{f' ({relative(b.where)})' if b.where else ''}" for b in calls if b.call is not None)
