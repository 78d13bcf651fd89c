"""Saves the final state of a run as tables of text, and compares two of them.

The users' tables, published events, outside calls, dead letters and waiting keys are all such tables. Values that differ
between two undisturbed runs are masked. So a row with a random id counts, but its id does not. Constants in such a column are
compared all the same (``DeterministicValueFinder``).

In values that differ from run to run, it compares what stays the same: how far ahead a date is, how long lists are, and
constants, such as an old value, a default, or a count within JSON.
"""

from __future__ import annotations

import ast
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from datetime import date, timedelta
from decimal import Decimal
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from bothends.base.codecs.cloudevents import from_record
from bothends.base.codecs.requests import is_reply_topic
from bothends.core.display import amount
from bothends.errors import Undecodable
from bothends.explorer.world.boundaries import Plan
from bothends.stores import Store
from bothends.stores.steps import Sql, Steps
from bothends.testing.clock import table
from bothends.testing.stand_ins import DuplicateCallCountMode, RecordedExternalCall

if TYPE_CHECKING:
    from bothends.explorer.world.brokers import FaultyBroker

ROWS_MAX = 10_000
"""Largest number of rows of one table that are compared."""
DEAD, WAITING, ERRORS = "dead letters", "waiting keys", "errors"
KEY, NO_KEY = "idempotency key", "none"
TOUCHED = re.compile(
    r"(updated|modified|changed|accessed|seen|heartbeat|last_?(update|login|used|active|activity|access))(_?(at|on|time|date))?$",
    re.IGNORECASE,
)
"""Matches the names of columns that only say when a row was last touched. Code may rightly go on if it cannot write one."""

Row = tuple[str, ...]
MASKED = "‹varies›"
_FRACTION = re.compile(r"-?\d+\.\d{3,}(e[-+]\d+)?")
_KEYS = "keys"
_DATE = re.compile(r"(?:'|datetime\.date(?:time)?\()(\d{4})(?:-|, )(\d\d?)(?:-|, )(\d\d?)(?!\d)")
_CALENDAR = timedelta(days=3)
"""How far a weekend or the length of a month moves a date."""


@dataclass(slots=True)
class CheckerStateSnapshot:
    """The state of the system before or after a run, as tables of text. ``rows`` has each table's rows, including duplicates,
    and ``columns`` its column names."""

    rows: dict[str, list[Row]] = field(default_factory=dict)
    columns: dict[str, tuple[str, ...]] = field(default_factory=dict)
    given_out: set[tuple[str, int]] = field(default_factory=set)
    """(table, column) of numbers that the database generates."""
    rowids: set[tuple[str, int]] = field(default_factory=set)
    """(table, column) of numbers that SQLite generates unless the code gives them."""
    refers: dict[tuple[str, int], tuple[str, int]] = field(default_factory=dict)
    """Maps each foreign key column that refers to generated numbers to the column that it refers to."""
    days: tuple[date, date] = (date.min, date.min)
    """The simulated dates on which the run began and ended."""

    def column(self, name: str, place: int) -> ColumnValuesAfterRun:
        return ColumnValuesAfterRun(_values(self, name, place), *self.days)

    def put(self, name: str, columns: Sequence[str], rows: Iterable[Row]) -> None:
        self.columns[name] = tuple(columns)
        self.rows[name] = list(rows)

    def values_added_to(self, start: CheckerStateSnapshot) -> dict[str, set[str]]:
        """Returns the names of the database's tables that have each value which ``start`` has nowhere."""
        old = {value for rows in start.rows.values() for row in rows for value in row}
        holders: dict[str, set[str]] = {}
        for name in (name for name in self.rows if not name.startswith(("call ", "event "))):
            for value in {value for row in self.rows[name] for value in row} - old:
                holders.setdefault(value, set()).add(name.rpartition(".")[2].lower())
        return holders

    def leave_out(self, name: str) -> bool:
        """Excludes ``name`` from comparison: removes that table or outside call, or blanks that ``table.column``. Returns
        whether the name exists."""
        if any(self.rows.pop(whole, None) is not None for whole in (name, f"call {name}")):
            return True
        table, _, column = name.rpartition(".")
        if column not in self.columns.get(table, ()):
            return False
        place = self.columns[table].index(column)
        self.rows[table] = [(*row[:place], "‹ignored›", *row[place + 1 :]) for row in self.rows.get(table, ())]
        return True


class TableDifference(NamedTuple):
    """The missing and the additional rows of one table, compared with the undisturbed run."""

    table: str
    columns: tuple[str, ...]
    missing: tuple[Row, ...]
    surplus: tuple[Row, ...]


class VaryingColumnMasks(NamedTuple):
    """Compares the final states of two runs, and masks the columns whose values differ even without a fault. Columns are given
    as (table, column number)."""

    columns: frozenset[tuple[str, int]]
    varying: frozenset[tuple[str, int]]
    """The masked columns whose values are new on each run. The other masked columns have numbers that the database
    generates."""
    known: Mapping[tuple[str, int], Set[str]]
    """For each masked foreign key column, the values that are still compared, because they refer to rows of the start state."""
    steady: Sequence[tuple[str, int]]
    """The varying columns of the users' tables whose dates and lists are compared roughly."""

    constants: Mapping[tuple[str, int], DeterministicValueFinder]
    """A finder of constant values for each varying column of the users' tables."""
    repeat: Callable[[Plan], CheckerStateSnapshot] | None
    """Repeats the run of a fault plan at another time and with other random numbers, and returns its final state."""

    def apply(self, saved_state: CheckerStateSnapshot, name: str) -> Counter[Row]:
        return self.mask(name, saved_state.rows.get(name, ()))

    def mask(
        self, name: str, rows: Iterable[Row], constants: Mapping[int, Set[ColumnValueOrJsonLeaf]] | None = None
    ) -> Counter[Row]:
        masked = {column: self.known.get((table, column), frozenset()) for table, column in self.columns if table == name}
        return Counter(_mask(row, masked, constants or {}) for row in rows) if masked else Counter(rows)

    def differences(
        self, undisturbed: CheckerStateSnapshot, disturbed: CheckerStateSnapshot, plan: Plan | None = None
    ) -> list[TableDifference]:
        """Returns the rows in which the final states of two runs differ, table by table. Constants in varying columns are
        compared too if ``plan``, the fault plan of the disturbed run, is given."""
        repeat = self.repeat
        again = None if plan is None or repeat is None else cache(lambda: repeat(plan))
        differences = []
        for name in sorted(undisturbed.rows.keys() | disturbed.rows.keys()):
            if undisturbed.rows.get(name) == disturbed.rows.get(name):
                continue
            changes = self._compare_rows(name, undisturbed, disturbed, {}) or self._compare_roughly(
                name, undisturbed, disturbed
            )
            if not changes and again is not None and (constants := self._find_constants(name, undisturbed, disturbed, again)):
                changes = self._compare_rows(name, undisturbed, disturbed, constants)
            differences += changes
        return differences

    def _compare_rows(
        self,
        name: str,
        undisturbed: CheckerStateSnapshot,
        disturbed: CheckerStateSnapshot,
        constants: Mapping[int, Set[ColumnValueOrJsonLeaf]],
    ) -> list[TableDifference]:
        before, after = (self.mask(name, state.rows.get(name, ()), constants) for state in (undisturbed, disturbed))
        if before == after:
            return []
        columns = undisturbed.columns.get(name) or disturbed.columns[name]
        missing = tuple(sorted((before - after).elements()))
        surplus = tuple(sorted((after - before).elements()))
        return [TableDifference(name, columns, missing, surplus)]

    def _compare_roughly(
        self, name: str, undisturbed: CheckerStateSnapshot, disturbed: CheckerStateSnapshot
    ) -> list[TableDifference]:
        return [
            TableDifference(name, (undisturbed.columns[name][place],), (changed[:1],), (changed[1:],))
            for owner, place in self.steady
            if owner == name and (changed := change(undisturbed.column(name, place), disturbed.column(name, place)))
        ]

    def _find_constants(
        self,
        name: str,
        undisturbed: CheckerStateSnapshot,
        disturbed: CheckerStateSnapshot,
        again: Callable[[], CheckerStateSnapshot],
    ) -> dict[int, Set[ColumnValueOrJsonLeaf]]:
        def find(place: int) -> Set[ColumnValueOrJsonLeaf]:
            before, after = (_values(state, name, place) for state in (undisturbed, disturbed))
            return self.constants[name, place].find(before, after, lambda: _values(again(), name, place))

        return {place: parts for owner, place in self.constants if owner == name and (parts := find(place))}


def _mask(row: Row, columns: Mapping[int, Set[str]], constants: Mapping[int, Set[ColumnValueOrJsonLeaf]]) -> Row:
    shown = list(row)
    for column, known in columns.items():
        if column < len(shown) and shown[column] not in ("None", NO_KEY) and shown[column] not in known:
            shown[column] = with_constants(shown[column], constants[column]) if column in constants else MASKED
    return tuple(shown)


def masks_of(
    first: CheckerStateSnapshot,
    second: CheckerStateSnapshot,
    start: CheckerStateSnapshot | None = None,
    repeat: Callable[[Plan], CheckerStateSnapshot] | None = None,
) -> VaryingColumnMasks:
    """Builds the masks for comparing runs. They cover the columns that differ between the undisturbed runs ``first`` and
    ``second``, and those whose numbers the database generates.

    ``repeat`` does a run under the conditions of ``second``, but with faults.
    """
    start = start or CheckerStateSnapshot()
    counted = {rowid for rowid in first.rowids if _counts_on(_values(start, *rowid), _values(first, *rowid))}
    given_out = first.given_out | second.given_out | counted | {key for key, to in first.refers.items() if to in counted}
    varying: set[tuple[str, int]] = set()
    for name in first.rows.keys() & second.rows.keys():
        for column in range(len(first.columns[name])):
            if _values(first, name, column) != _values(second, name, column) and (name, column) not in given_out:
                varying.add((name, column))
    known = {}
    for place, target in first.refers.items():
        ids = set(_values(start, *target))
        a = _values(first, *place)
        b = _values(second, *place)
        if all(a[id] == b[id] for id in ids):  # else chance or the clock chooses the row
            known[place] = ids
    of_users = [key for key in sorted(varying) if not key[0].startswith(("call ", "event "))]
    steady = [key for key in of_users if is_steady(first.column(*key), second.column(*key))]
    constants = {
        (name, place): DeterministicValueFinder(*(_values(state, name, place) for state in (start, first, second)))
        for name, place in of_users
        if not TOUCHED.search(first.columns[name][place])
    }
    return VaryingColumnMasks(frozenset(varying | given_out), frozenset(varying), known, steady, constants, repeat)


def _counts_on(start: Counter[str], end: Counter[str]) -> bool:
    """Returns whether the ids at the ``end`` of a run include the one after the highest id at its ``start``, which suggests
    that SQLite generates them."""
    return bool(start) and str(max(map(int, start)) + 1) in end


def _values(saved_state: CheckerStateSnapshot, name: str, column: int) -> Counter[str]:
    return Counter(row[column] for row in saved_state.rows.get(name, ()) if column < len(row))


def _text(value: Any) -> str:
    if isinstance(value, memoryview):
        value = bytes(value)
    return str(value) if isinstance(value, Decimal) else repr(value)


def quoted(name: str) -> str:
    """Returns a name as an identifier of SQL."""
    return '"' + name.replace('"', '""') + '"'


def texts(row: Iterable[Any]) -> Row:
    """Returns a row's values as text, as saved states hold them."""
    return tuple(map(_text, row))


# The content of a saved state


def letters(saved_state: CheckerStateSnapshot, stores: Sequence[Store]) -> Steps[None]:
    """Adds two tables to ``saved_state``: the open dead letters, and the keys that wait for an operator or for a newer
    worker."""
    dead: list[Row] = []
    waiting: list[Row] = []
    for store in stores:
        consumers = table(store, "consumers")
        result = yield Sql(
            f"select c.name, d.type, d.reason, d.key from {table(store, 'dead_letters')} d join {consumers} c "
            f"on c.id = d.consumer where d.state = 'open' order by d.id limit {ROWS_MAX}"
        )
        dead += (texts(row) for row in result.rows)
        result = yield Sql(
            f"select c.name, h.key, h.state from {table(store, 'blocked_keys')} h join {consumers} c "
            f"on c.id = h.consumer limit {ROWS_MAX}"
        )
        waiting += (texts(row) for row in result.rows)
    saved_state.put(DEAD, ("consumer", "type", "reason", "key"), dead)
    saved_state.put(WAITING, ("consumer", "key", "state"), waiting)


def add_published_events(saved_state: CheckerStateSnapshot, broker: FaultyBroker, topics: Iterable[str]) -> None:
    """Adds the published events to ``saved_state``, with one table per event type and topic. Each event id has one row, with
    its key and fields."""
    rows: dict[str, list[dict[str, str]]] = {}
    seen: set[tuple[object, ...]] = set()
    for topic in topics:
        for record in broker.records(topic):
            try:
                message = from_record(record)
            except Undecodable:
                continue
            request = message.extensions.get("requestid") if is_reply_topic(topic) else None  # each copy gets the reply anew
            mark = (message.source, message.id) if request is None else (message.source, request, message.type, message.body)
            if mark not in seen:
                seen.add(mark)
                fields = {"key": _text(message.key), **_fields(message.body)}
                rows.setdefault(f"event {message.type} on {topic}", []).append(fields)
    for name, events in rows.items():
        columns = list(dict.fromkeys(column for fields in events for column in fields))
        saved_state.put(name, columns, (tuple(fields.get(c, "") for c in columns) for fields in events))


def _fields(body: bytes | None) -> Mapping[str, str]:
    if body is None:
        return {"body": "None"}
    try:
        value = json.loads(body)
    except ValueError:
        return {"body": _text(body)}
    if not isinstance(value, dict):
        return {"body": json.dumps(value)}
    return {str(name): json.dumps(part, sort_keys=True) for name, part in value.items()}


def strings_in_events(saved_state: CheckerStateSnapshot, messages: Sequence[str], label: str) -> tuple[Set[str], Set[str]]:
    """Returns the string values in the published event that reports call ``label`` (such as ``order.paid #2``), and the string
    values in the other events of its type.

    ``messages`` are the labels of all events of that type, in order of publication. Both sets are empty if the event cannot be
    found.
    """
    event = f"event {label.rpartition(' #')[0]} on "
    rows = [row for name, table_rows in saved_state.rows.items() if name.startswith(event) for row in table_rows]
    if len(rows) != len(messages):
        return frozenset(), frozenset()
    strings = {
        message: {_text(json.loads(value)) for value in row[1:] if value.startswith('"')}
        for message, row in zip(messages, rows, strict=True)
    }
    return strings.pop(label), frozenset().union(*strings.values())


def keys_of_once(stores: Sequence[Store]) -> Steps[Set[str]]:
    """Returns the idempotency keys that ``ctx.once`` has generated."""
    keys: set[str] = set()
    for store in stores:
        result = yield Sql(f"select key from {table(store, 'effects')} limit {ROWS_MAX}")
        keys.update(str(row[0]) for row in result.rows)
    return keys


def outside_calls(
    saved_state: CheckerStateSnapshot, calls: Iterable[RecordedExternalCall], once: Set[str] = frozenset()
) -> None:
    """Adds the calls to other systems to ``saved_state``, with one table per port and method.

    Calls with the same idempotency key and arguments count once, others as their ``effect`` says. Calls that only read are left
    out. ``once`` has keys that are certainly idempotency keys.
    """
    counted: dict[object, RecordedExternalCall] = {}
    for number, call in enumerate(calls):
        if call.reads or call.effect is DuplicateCallCountMode.NONE:
            continue
        has_key = call.key is not None and (not call.doubtful or call.key in once)
        honoured = call.effect is DuplicateCallCountMode.ONCE or has_key
        counted[call.target or ((call.name, call.key, call.arguments) if honoured else number)] = call
    rows: dict[str, list[dict[str, str]]] = {}
    for call in counted.values():
        rows.setdefault(f"call {call.name}", []).append({KEY: call.key or NO_KEY, **dict(call.arguments)})
    for name, call_rows in rows.items():
        columns = list(dict.fromkeys(column for fields in call_rows for column in fields))
        saved_state.put(name, columns, (tuple(fields.get(c, "") for c in columns) for fields in call_rows))


class ColumnValueOrJsonLeaf(NamedTuple):
    """A column value, or one element of a JSON value, as text. ``path`` locates it in the JSON, and is empty for the whole
    value."""

    path: str
    text: str

    @property
    def shape(self) -> tuple[str, int, int]:
        day = date_in(self.text)
        return self.path, 0 if _FRACTION.fullmatch(self.text) else len(self.text), day.year if day else 0


class DeterministicValueFinder:
    """Finds the constant values in one column whose values otherwise differ from run to run. It is built from the column's
    values at the start and after two undisturbed runs.

    A constant depends on neither the clock nor chance. So it is there again if the same faults strike at another time and with
    other random numbers. That costs a run, which is only done for a value that is old, or unlike those that are known to vary.
    """

    def __init__(self, start: Counter[str], first: Counter[str], second: Counter[str]) -> None:
        self._replaced = set(_added(first, start))
        self._varying = set(_added(first, second)) | set(_added(second, first))
        self._shapes = {part.shape for part in self._varying}
        self._paths = {part.path for part in _parts_of(first)} & {part.path for part in _parts_of(second)} | {"", _KEYS}
        """The JSON paths that both undisturbed runs have. Other paths may contain keys that vary."""
        self._constant: set[ColumnValueOrJsonLeaf] = set()

    def find(
        self, reference: Counter[str], disturbed: Counter[str], again: Callable[[], Counter[str]]
    ) -> Set[ColumnValueOrJsonLeaf]:
        """Returns the constant values that only the ``disturbed`` run has in this column, and the values of the ``reference``
        run that they replace. ``again`` repeats the disturbed run at another time."""
        added = {part for part in _added(reference, disturbed) if part.path in self._paths} - self._varying
        doubtful = {part for part in added - self._constant if part in self._replaced or part.shape not in self._shapes}
        if doubtful:
            repeated = again()
            self._constant |= doubtful & set(_added(reference, repeated))
            self._constant |= {ColumnValueOrJsonLeaf("", text) for text in (disturbed & repeated) - reference}
            self._shapes |= {part.shape for part in doubtful - self._constant - self._replaced}
        if not (constants := added & self._constant):
            return constants
        paths = {part.path for part in constants}
        constants |= {part for part in _added(disturbed, reference) if part.path in paths} - self._varying
        return constants | {ColumnValueOrJsonLeaf("", text) for text in disturbed - reference} & self._constant


def with_constants(text: str, constants: Set[ColumnValueOrJsonLeaf]) -> str:
    """Returns the masked form of a value in a varying column. Parts of the value that are among ``constants`` stay visible."""
    if ColumnValueOrJsonLeaf("", text) in constants:
        return text
    inside = [f"{part.path}={part.text}" for part in _split(text) if part in constants]
    return f"{MASKED} with {', '.join(inside)}" if inside else MASKED


def _added(before: Counter[str], after: Counter[str]) -> Counter[ColumnValueOrJsonLeaf]:
    return _parts_of(after - before) - _parts_of(before - after)


def _parts_of(values: Counter[str]) -> Counter[ColumnValueOrJsonLeaf]:
    return Counter(part for text in values.elements() for part in _split(text))


def _split(text: str) -> Iterator[ColumnValueOrJsonLeaf]:
    waiting: list[tuple[tuple[str, ...], object]] = [((), value)] if (value := json_in(text)) is not None else []
    if not waiting:
        yield ColumnValueOrJsonLeaf("", text)
    while waiting:
        path, node = waiting.pop()
        if isinstance(node, dict):
            yield ColumnValueOrJsonLeaf(".".join((*path, _KEYS)), repr(sorted(map(str, node))))
            waiting += (((*path, str(key)), part) for key, part in node.items())
        elif isinstance(node, list) and node:
            waiting += ((path or ("item",), part) for part in node)
        else:
            yield ColumnValueOrJsonLeaf(".".join(path), repr(node))


class ColumnValuesAfterRun(NamedTuple):
    """The values of a column after one run, with the days on which that run began and ended."""

    values: Counter[str]
    began: date
    ended: date


def is_steady(first: ColumnValuesAfterRun, second: ColumnValuesAfterRun) -> bool:
    """Returns whether a column's values in two undisturbed runs are roughly alike: dates lie equally far ahead, and JSON lists
    are equally long."""
    later = second.began - first.began
    return all(abs(b - a - later) <= _CALENDAR for a, b in _pairs(date_in, first, second)) and all(
        a == b for a, b in _pairs(_length, first, second)
    )


def change(undisturbed: ColumnValuesAfterRun, disturbed: ColumnValuesAfterRun) -> tuple[str, str] | None:
    """Compares a varying column roughly between two runs. Returns a date or list length of each run if they differ by more than
    the duration of the runs explains, else None."""
    horizon = max(undisturbed.ended, disturbed.ended) + _CALENDAR
    for a, b in _pairs(date_in, undisturbed, disturbed):
        if min(a, b) > horizon and abs(b - a) > horizon - undisturbed.began:
            return str(a), str(b)
    return next(((_items(a), _items(b)) for a, b in _pairs(_length, undisturbed, disturbed) if a != b), None)


def _pairs[T: (date, int)](
    measure: Callable[[str], T | None], first: ColumnValuesAfterRun, second: ColumnValuesAfterRun
) -> Iterator[tuple[T, T]]:
    """Applies ``measure`` to the values that only one of the two runs has, and pairs the results in sorted order. Yields
    nothing if their numbers differ."""
    a, b = (
        sorted(size for size in map(measure, unmatched.elements()) if size is not None)
        for unmatched in (first.values - second.values, second.values - first.values)
    )
    if len(a) == len(b):
        yield from zip(a, b, strict=True)


def date_in(text: str) -> date | None:
    """Returns the day in the text form of a date or datetime value, or None if ``text`` is neither."""
    try:
        return date(*map(int, match.groups())) if (match := _DATE.match(text)) else None
    except ValueError:  # The text only looks like a date.
        return None


def json_in(text: str) -> object:
    """Returns the list or object in a JSON value, which the driver may have decoded. Returns None for any other value."""
    if not text.startswith(("[", "{", "'[", "'{")):
        return None
    try:
        value = ast.literal_eval(text)
        return json.loads(value) if isinstance(value, str) else value
    except ValueError, SyntaxError, RecursionError, MemoryError:  # it is no JSON, or nested too deeply for the parser
        return None


def _length(text: str) -> int | None:
    """Counts the items of all lists in a JSON value."""
    if (value := json_in(text)) is None:
        return None
    count = 0
    waiting = [value]
    while waiting:
        if isinstance(node := waiting.pop(), dict):
            waiting += node.values()
        elif isinstance(node, list):
            count += len(node)
            waiting += node
    return count


def _items(count: int) -> str:
    return f"‹{amount(count, 'item')}›"
