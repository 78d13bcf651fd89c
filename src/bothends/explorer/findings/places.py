"""Counts the places in the code at which a harm occurs, so that accepting one duplicated mail does not also accept a second one
with the same name.

A row cannot be traced to its statement. So the count is that of the different rows or calls that the runs have harmed, but at
most that of the places which write there: a loop is one place, however many rows it has.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from bothends.explorer.databases.saved_states import Row
from bothends.explorer.findings.attempts import subject_named, subjects_of
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.findings.causes import FailedRunEvidence
from bothends.explorer.findings.harms import HarmKind, ObservedHarm
from bothends.explorer.world.lines import Place
from bothends.explorer.world.meetings import COPY
from bothends.explorer.world.recorder import RunRecording


@dataclass(slots=True)
class _HarmedRows:
    """The rows of one table or outside call that suffered the same harm, grouped by the message that the fault hit."""

    consumer: str
    table: str
    rows: dict[str, Counter[Row]] = field(default_factory=dict)

    def count_places(self, undisturbed: RunRecording) -> int:
        """Returns at how many places in the code these rows were written. Messages that pass the same places count once."""
        most: Counter[frozenset[Place]] = Counter()
        for message, rows in self.rows.items():
            places = frozenset(self._find_places(undisturbed, message))
            most[places] = max(most[places], min(rows.total(), len(places)))
        return max(1, min(most.total(), len(frozenset().union(*most))))

    def _find_places(self, undisturbed: RunRecording, message: str) -> Iterator[Place]:
        for number, place in undisturbed.places.items():
            b = undisturbed.boundaries[number]
            is_own = (b.consumer, b.message) == (self.consumer, message)
            if is_own and is_effect(b) and subject_named(self.table) in subjects_of([b]):
                yield place


@dataclass(slots=True)
class HarmLocationCounter:
    """Counts, over all runs, at how many places in the code each harm occurs."""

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
