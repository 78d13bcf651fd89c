"""Recognises which tables of bothends a database has, by their columns and by what ``meta`` says. Also finds the columns,
indexes and triggers that the migrations created and that the database no longer has.

The version number alone is not enough: the first release numbered its migrations 1 to 5, and today's begin again at 1.

``migrations/<dialect>/columns.json`` lists for each version the tables whose columns differ from the version before. Anything
that users have added is ignored.

``migrations/<dialect>/objects.json`` lists all objects of the newest version, so the check needs no right to create anything.
After adding a migration, run ``python -m tests.stores.objects`` to write these files again.
"""

import json
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from bothends.stores import meta
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps

Columns = Mapping[str, frozenset[str]]
"""The names of the columns, by table."""

_FIRST_LINE_VERSION, _STAMPED = 5, 6
"""The second release mistook the first release's version 5 for its own, and wrote 6 over it. So does a script whose errors are
ignored, which then goes on with the later migrations."""
_FAULTS_SHOWN = 3


class DetectedSchemaState(NamedTuple):
    """The state of bothends's tables in a database: their version, and how they differ from what that version should have."""

    version: int
    """The schema version that ``meta`` records; 0 if there is no record."""
    latest: int
    """The version that this package needs."""
    oldest_code: int = 1
    """A package may run on these tables if the version that it needs is at least this."""
    first_line: bool = False
    """True if the tables are those of the first release."""
    faults: tuple[str, ...] = ()
    """How the tables differ from what the migrations up to ``version`` create."""

    @property
    def start(self) -> int:
        """The version from which migrations continue. The tables of the first release are first converted to version 1."""
        return 1 if self.first_line else self.version

    @property
    def stray(self) -> range:
        """The numbers of the migrations that were wrongly run on the tables of the first release, and must be undone before
        these are converted."""
        return range(_STAMPED + 1, self.version + 1) if self.first_line else range(0)

    def refusal(self) -> str | None:
        """Returns why this package must neither use nor migrate the tables, as the end of a sentence about the database."""
        if self.oldest_code > self.latest:
            return (
                f"has schema version {self.version}, which needs a bothends release that supports schema version "
                f"{self.oldest_code}, but this release supports up to {self.latest}; upgrade bothends"
            )
        if not self.faults:
            return None
        more = len(self.faults) - _FAULTS_SHOWN
        faults = ", ".join(self.faults[:_FAULTS_SHOWN]) + (f", and {more} more" if more > 0 else "")
        if not self.version:
            return (
                f"has no schema version, but {faults}; give bothends a schema or database of its own, or restore its table meta"
            )
        return (
            f"has tables with an unexpected structure: their schema version is {self.version}, but {faults}; undo the change "
            "(`bothends schema sql` prints the original statements), or finish the migrations with the release that began them"
        )

    def problem(self) -> str | None:
        """Returns why this package cannot run on the tables as they are, as the end of a sentence about the database; None if
        it can."""
        if (refusal := self.refusal()) or self.start >= self.latest:
            return refusal
        has = (
            "the tables of the first release"
            if self.first_line
            else f"schema version {self.version}"
            if self.version
            else "no bothends tables"
        )
        return f"has {has}, and this package needs version {self.latest}; run `bothends schema apply`"


def columns_file(dialect: str, *, first_line: bool = False) -> Path:
    return Path(__file__).parent / "migrations" / dialect / ("first_line/columns.json" if first_line else "columns.json")


@lru_cache(maxsize=8)
def _known(dialect: str, *, first_line: bool = False) -> Mapping[int, Columns]:
    """Returns the expected columns of each table, by schema version, from ``columns.json``. A table listed without columns was
    dropped."""
    file = columns_file(dialect, first_line=first_line)
    known: dict[int, Columns] = {}
    tables: dict[str, frozenset[str]] = {}
    for version, changed in (json.loads(file.read_text("utf-8")) if file.exists() else {}).items():
        tables |= {table: frozenset(names.split()) for table, names in changed.items()}
        known[int(version)] = {table: names for table, names in tables.items() if names}
    return known


def is_own_table(name: str) -> bool:
    """Returns whether some version has a table or a numbered partition of this name, without its schema or prefix."""
    table = name.rstrip("0123456789").removesuffix("_")
    dialects = (folder.name for folder in (Path(__file__).parent / "migrations").iterdir())
    return table == "left_positions" or any(table in tables for dialect in dialects for tables in _known(dialect).values())


def tables_absent_from_first_release(dialect: str) -> frozenset[str]:
    """Returns the tables that later migrations expect but that the first release lacks, so that changes to them failed if those
    migrations were run on its tables."""
    return frozenset(_known(dialect)[_STAMPED].keys() - _known(dialect, first_line=True)[_FIRST_LINE_VERSION].keys())


def shape_of(admin: AdminSteps, latest: int) -> Steps[DetectedSchemaState]:
    """Reads the version and state of bothends's tables, for a package that needs schema version ``latest``. Writes nothing."""
    shape = yield from _read(admin, latest)
    # Read again before reporting faults: a migration may have committed between two statements.
    return (yield from _read(admin, latest)) if shape.faults else shape


def _read(admin: AdminSteps, latest: int) -> Steps[DetectedSchemaState]:
    columns = yield from admin.columns()
    stamps: dict[str, str] = {}
    if (yield admin.exists()).rows[0][0] and {"name", "value"} <= columns.get(_short(admin, "meta"), frozenset()):
        read = yield admin.sql(
            f"select name, value from {{s}}.meta where name in ('{meta.SCHEMA_VERSION}', '{meta.OLDEST_CODE}')"
        )
        stamps = dict(read.rows)
    if odd := [name for name, value in stamps.items() if not (str(value).isdecimal() and len(str(value)) < 10)]:
        return DetectedSchemaState(0, latest, faults=(f"the row {odd[0]} of the table meta is not a number",))
    version = int(stamps.get(meta.SCHEMA_VERSION, 0))
    oldest_code = int(stamps.get(meta.OLDEST_CODE, 1))
    known = _known(admin.dialect.name)
    first_line = _FIRST_LINE_VERSION <= version <= latest and "drainer" in columns.get(_short(admin, "blocked_keys"), ())
    expected = _known(admin.dialect.name, first_line=True)[5] if first_line else known.get(min(version, latest), {})
    faults = [f"{table} is missing" for table in expected if table not in columns]
    faults += [
        f"{table} has no column {name}"
        for table, names in expected.items()
        if table in columns
        for name in sorted(names - columns[table])
    ]
    stray = known[version].keys() - known[_STAMPED] if first_line and version in known else set()
    others = columns.keys() - expected - stray
    faults += [f"a table {table} already exists" for table in known.get(latest, {}) if table in others]
    return DetectedSchemaState(version, latest, oldest_code, first_line and not faults, tuple(faults))


def _short(admin: AdminSteps, table: str) -> str:
    return table if admin.dialect.has_schemas else admin.table(table)


def expected_file(admin: AdminSteps) -> Path:
    return Path(__file__).parent / "migrations" / admin.dialect.name / "objects.json"


def present(admin: AdminSteps) -> Steps[dict[str, list[str]]]:
    """Returns the parts of each table, sequence and function in the database, sorted."""
    parts: dict[str, list[str]] = {}
    for name, part in sorted(set((yield admin.objects()).rows)):
        parts.setdefault(name, []).append(part)
    return parts


def missing(admin: AdminSteps) -> Steps[list[str]]:
    """Returns a line of text for each database object that the migrations created and that is now missing or incomplete.
    Objects that were added are not reported."""
    expected: dict[str, list[str]] = json.loads(expected_file(admin).read_text("utf-8"))
    actual = yield from present(admin)
    lines = []
    for name, parts in expected.items():
        if name not in actual:
            lines.append(f"{name} is missing")
        elif absent := [part for part in parts if part not in actual[name]]:
            lines.append(f"{name} was changed: expected {', '.join(absent)}")
    return lines
