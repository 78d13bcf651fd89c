"""Names what a run has harmed, how, and by what: ``orders.paid lost by a crash``.

A harm is the identity of a finding. It has no line or value in it, so it stays the same while unrelated code changes.
"""

from __future__ import annotations

import enum
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import NamedTuple

from bothends.explorer.databases.saved_states import (
    DEAD,
    ERRORS,
    MASKED,
    WAITING,
    CheckerStateSnapshot,
    Row,
    TableDifference,
    VaryingColumnMasks,
)
from bothends.explorer.world.outside import shown
from bothends.telemetry.logs import one_line

WORK, INVARIANT = "the work", "the invariant"
"""The names of what is harmed if that is not a table, a call or an event."""
_REFUSAL = "a refusal"
"""What is missing if two calls succeed, although only one of them may."""
_OUTSIDE = ("call ", "event ")
_NUMBER = re.compile(r"-?\d+(\.\d+)?")


class HarmKind(enum.StrEnum):
    """The way in which a table, call or event is harmed: the "lost" in ``orders.paid lost by a crash``."""

    LOST = "lost"
    DOUBLED = "doubled"
    EXTRA = "added"
    """The undisturbed run makes no such row or call."""
    DIFFERENT = "different"
    UNDONE = "left undone"
    """An attempt ended before this work, and its other effects remain beside those of the next attempt."""
    EARLY = "ahead of the commit"
    STUCK = "stuck"
    DEADLOCKED = "deadlocked"
    BROKEN = "broken"


class HarmTriggerKind(enum.StrEnum):
    """What triggers a harm: the "a crash" in ``orders.paid lost by a crash``."""

    NOTHING = ""
    REPEAT = "a repeat"
    LATE_REPEAT = "a late repeat"
    CRASH = "a crash"
    ERROR = "an error"
    SWALLOWED = "a swallowed error"
    RACE = "a race"
    DELAY = "a delay"
    REUSED_KEY = "a reused key"
    OUTAGE = "a long outage"
    CRASH_AND_RACE = "a crash and a race"
    PAIR = "two faults"

    @property
    def is_compound(self) -> bool:
        """Whether this trigger combines a simpler fault with something more. It then harms at least what that fault does."""
        return self in (HarmTriggerKind.OUTAGE, HarmTriggerKind.CRASH_AND_RACE, HarmTriggerKind.PAIR)


_HARM = re.compile(rf"\S.* ({'|'.join(HarmKind)})( by ({'|'.join(filter(None, HarmTriggerKind))}))?( in \d+ places)?")


def is_harm(text: str) -> bool:
    """Returns whether ``text`` has the form of a harm, such as ``orders.paid lost by a crash``."""
    return _HARM.fullmatch(text) is not None


class ObservedHarm(NamedTuple):
    """What a run has harmed, how, and by which trigger, as in ``orders.paid lost by a crash``.

    ``tables`` has one table name of the saved state, or all tables that an attempt has left undone. ``column`` is empty if
    whole rows are harmed. A harm that occurs at n places in the code exists n times, with ``places`` from 1 to n.
    """

    tables: tuple[str, ...]
    column: str
    how: HarmKind
    by: HarmTriggerKind = HarmTriggerKind.NOTHING
    places: int = 1

    def __str__(self) -> str:
        what = ", ".join(map(_without_secrets, self.tables))
        if self.column:
            what += f" ({self.column})" if what.startswith(_OUTSIDE) else f".{self.column}"
        by = f" by {self.by}" if self.by else ""
        places = f" in {self.places} places" if self.places > 1 else ""
        return one_line(f"{what} {self.how}{by}{places}")

    @property
    def effect(self) -> ObservedHarm:
        """This harm without its trigger and its number of places."""
        return self._replace(by=HarmTriggerKind.NOTHING, places=1)

    @property
    def subject(self) -> tuple[tuple[str, ...], str]:
        return self.tables, self.column

    @property
    def rank(self) -> int:
        """The severity of the harm, with 0 for the worst. What has reached another system comes first, since no update takes it
        back."""
        if self.how is HarmKind.BROKEN:
            return 2
        if self.tables[0] in (DEAD, WAITING, ERRORS) or self.how not in (HarmKind.DOUBLED, HarmKind.EXTRA, HarmKind.DIFFERENT):
            return 1
        if self.how is HarmKind.DIFFERENT:
            return 3
        return 0 if self.tables[0].startswith(_OUTSIDE) else 4

    @property
    def spellings(self) -> list[str]:
        """The texts that accept this harm in a baseline: its own, and for a column those of its whole row."""
        rows = [self._replace(column="*", how=how) for how in (self.how, HarmKind.LOST)] if self.column else []
        return [str(harm) for harm in (self, *rows)]

    def covers(self, other: ObservedHarm) -> bool:
        """Returns whether a finding that shows this harm shows ``other`` too. For example, a lost row includes the loss of its
        columns."""
        if self.how is other.how is HarmKind.UNDONE:
            return set(other.tables) <= set(self.tables)
        is_part = (
            self.how is HarmKind.LOST and other.how in (HarmKind.LOST, HarmKind.DIFFERENT) and self.column in ("", other.column)
        )
        return self.tables == other.tables and (is_part or self.effect == other.effect)


def by_row(harms: Iterable[ObservedHarm]) -> set[ObservedHarm]:
    """Replaces the harms of several columns of one table by one harm, such as ``orders.* lost by a race``."""
    groups: dict[ObservedHarm, list[ObservedHarm]] = {}
    for harm in harms:
        groups.setdefault(harm._replace(column="*", how=HarmKind.LOST) if harm.column else harm, []).append(harm)
    return {
        group[0] if len(group) == 1 else row._replace(how=min(group, key=lambda harm: harm.rank).how)
        for row, group in groups.items()
    }


def _without_secrets(name: str) -> str:
    """Hides tokens in the URL path of an outside call's name, since the baseline file is committed to version control."""
    server, slash, path = name.partition("/")
    return server + slash + shown("path", path) if path else name


class HarmClassifier(NamedTuple):
    """Classifies the differences between a run and the ``reference`` run as harms. ``start`` is the state with which each run
    begins."""

    start: CheckerStateSnapshot
    reference: CheckerStateSnapshot
    masks: VaryingColumnMasks

    def harms(self, differences: Iterable[TableDifference]) -> set[ObservedHarm]:
        harms = set()
        for difference in differences:
            if difference.missing == ((_REFUSAL,),):  # whichever of two calls it was
                harms.add(ObservedHarm((_REFUSAL,), "", HarmKind.LOST))
            else:
                harms |= {ObservedHarm((difference.table,), column, how) for column, how in self._changes(difference)}
        return harms

    def _changes(self, difference: TableDifference) -> Iterator[tuple[str, HarmKind]]:
        """Yields each harmed column of ``difference`` with the kind of harm. The name is empty for whole rows. Harms do not
        cancel out: a mail that is sent twice does not make up for one that is lost."""
        table = difference.table
        before = self.masks.apply(self.start, table)
        usual = self.masks.apply(self.reference, table)
        missing = list(difference.missing)
        surplus = list(difference.surplus)
        if table.startswith(_OUTSIDE) and any(row in usual for row in surplus):
            yield "", HarmKind.DOUBLED
            surplus = [row for row in surplus if row not in usual]
        if len(missing) > len(surplus):
            yield "", HarmKind.LOST
        elif len(surplus) > len(missing):
            is_undeleted = not Counter(surplus) - (before - usual)
            yield "", HarmKind.LOST if is_undeleted else HarmKind.DOUBLED if usual - before else HarmKind.EXTRA
        if not missing or not surplus:
            return
        changed = False
        for place, name in enumerate(difference.columns):
            expected = _column(missing, place)
            actual = _column(surplus, place)
            if expected - actual and actual - expected:
                changed = True
                is_short = self._falls_short(table, name, expected - actual, actual - expected)
                yield name, HarmKind.LOST if is_short else HarmKind.DIFFERENT
        if not changed:  # the same values, in other rows
            yield "", HarmKind.DIFFERENT

    def _falls_short(self, table: str, name: str, expected: Counter[str], actual: Counter[str]) -> bool:
        """Returns whether an update of the column ``name`` was lost: it still has its start values, or its numbers have changed
        by only a part of the expected amount."""
        if expected.keys() == {MASKED} and not any(MASKED in value for value in actual):  # the run's own value is not there
            return True
        columns = self.start.columns.get(table, ())
        if name not in columns or columns != self.reference.columns.get(table):
            return False
        before = _column(self.masks.apply(self.start, table).elements(), columns.index(name))
        usual = _column(self.masks.apply(self.reference, table).elements(), columns.index(name))
        if not actual - (before - usual):
            return True
        steps = _change(before - usual, usual - before)
        error = _change(expected, actual)
        return steps is not None and error is not None and steps * error < 0 and abs(error) <= abs(steps)


def _column(rows: Iterable[Row], place: int) -> Counter[str]:
    return Counter(row[place] for row in rows if place < len(row))


def _change(old: Counter[str], new: Counter[str]) -> Decimal | None:
    """Returns the sum of the ``new`` values minus that of the ``old``, or None unless both are equally many numbers."""
    if old.total() != new.total() or not all(map(_NUMBER.fullmatch, old + new)):
        return None
    return sum(map(Decimal, new.elements()), Decimal()) - sum(map(Decimal, old.elements()), Decimal())
