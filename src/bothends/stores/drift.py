"""Finds columns, indexes and triggers that the migrations created and that the database no longer has.

``migrations/<dialect>/objects.json`` lists them for the newest version, so the check needs no right to create anything. After
adding a migration, run ``python -m tests.stores.objects`` to write these files again.
"""

from __future__ import annotations

import json
from pathlib import Path

from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps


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
