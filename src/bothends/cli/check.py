"""``check``: the crash explorer over an application's cases. Exit 1 where it finds something, 2 where there is no case."""

from __future__ import annotations

import contextlib
import io
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from bothends.cli import output
from bothends.cli.options import AppArgument, AppOption, Json

if TYPE_CHECKING:
    from bothends.explorer.cases import Case
    from bothends.explorer.findings.reports import Report

__all__ = ["check"]

BUDGET = 2_000


def check(
    app: AppArgument = None, app_option: AppOption = None,
    cases: Annotated[
        list[str] | None, typer.Option("--case", metavar="NAME", help="Only this case; may be given more than once.")
    ] = None,
    depth: Annotated[int, typer.Option(min=1, max=2, help="2: pairs of faults as well.")] = 1,
    budget: Annotated[int, typer.Option(min=3, max=10_000_000, help="Runs of each case, at most.")] = BUDGET,
    seed: Annotated[int, typer.Option(help="The same seed gives the same story.")] = 0,
    database: Annotated[
        str | None, typer.Option(
            metavar="URL", help="PostgreSQL: left alone, a scratch database is made on its server. SQLite: overwritten. "
            "[default: the services' own PostgreSQL, else SQLite in memory]")
    ] = None,
    junit: Annotated[Path | None, typer.Option(metavar="FILE", help="Write a JUnit report as well.")] = None,
    html: Annotated[Path | None, typer.Option(metavar="FILE", help="Write a page with the timelines drawn as well.")] = None,
    json: Json = False,
) -> None:
    """Run the handlers of APP with a crash, a duplicate, a reordering or a lost acknowledgement at every point where
    there can be one, and compare how it ends. What handlers print is not shown, since they run many times.

    Its cases are functions marked with @bothends.explorer.case. Exit 1 where something is found, 2 where there is no case.
    """
    from bothends.app import load
    from bothends.config.resolving import app_name
    from bothends.explorer.checking import cases_of
    from bothends.explorer.checking import check as explored
    from bothends.explorer.findings.reports import as_text
    from bothends.explorer.world.interrupting import ending_at_once

    name = app_name(app or app_option)
    loaded = load(name)
    chosen = _chosen(cases_of(name, loaded.services), cases or [])
    reports: list[Report] = []
    both: Literal[1, 2] = 2 if depth == 2 else 1
    with ending_at_once(_abandon):
        for one in chosen:
            with contextlib.redirect_stdout(_Nowhere()):
                [report] = explored(name, loaded.services, [one], depth=both, budget=budget, seed=seed, database=database)
            reports.append(report)
            if not json:
                output.say(as_text(report))
    _write(name, reports, junit, html, json)
    raise typer.Exit(0 if all(reports) else 1)


class _Nowhere(io.TextIOBase):
    def write(self, text: str, /) -> int:
        return len(text)


def _abandon() -> None:
    """Drops the scratch databases that exist."""
    scratch = sys.modules.get("bothends.explorer.databases.postgresql.scratch")
    if scratch is not None:
        scratch.abandon_all()


def _chosen(found: Sequence[Case], names: Sequence[str]) -> list[Case]:
    """Returns the named cases, or all."""
    there = {case.name: case for case in found}
    if unknown := [name for name in names if name not in there]:
        raise output.WrongUse(f"there is no case {unknown[0]!r}; there is {', '.join(there)}")
    return [case for case in found if not names or case.name in names]


def _write(name: str, reports: Sequence[Report], junit: Path | None, html: Path | None, json: bool) -> None:
    from bothends.explorer.findings.documents import as_dict, as_junit

    if json:
        output.as_json(as_dict(name, reports))
    else:
        findings = sum(len(report.findings) for report in reports)
        output.say(
            f"{name}: {findings} finding{'' if findings == 1 else 's'} in {len(reports)} case"
            f"{'' if len(reports) == 1 else 's'}, {sum(report.boundaries for report in reports)} boundaries, "
            f"{sum(report.runs for report in reports)} runs"
        )
    if junit is not None:
        junit.write_text(as_junit(name, reports), "utf-8")
    if html is not None:
        from bothends.explorer.findings.pages import as_page

        html.write_text(as_page(name, reports), "utf-8")
