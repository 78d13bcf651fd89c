"""``check``: runs the crash explorer on a function, or on an application's cases."""

from __future__ import annotations

import contextlib
import io
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TextIO

import typer

from bothends.cli import output
from bothends.cli.options import AppArgument, AppOption, Json

if TYPE_CHECKING:
    from bothends.explorer.findings.reports import Report
    from bothends.explorer.functions.plain_caller import CheckerFunctionCaller


BUDGET = 2_000
COULD_NOT_CHECK = 3
"""The exit status if nothing is found, but something could not be checked."""


def check(
    app: AppArgument = None,
    app_option: AppOption = None,
    cases: Annotated[
        list[str] | None, typer.Option("--case", metavar="NAME", help="Only this case; may be given more than once.")
    ] = None,
    calls: Annotated[
        list[str] | None,
        typer.Option(
            "--call",
            metavar="ARGUMENTS",
            help="For a function, Python: \"Order.objects.get(pk=7), reason='late'\". For a view or an application: 'POST "
            "/pay card=1'. For a command, its command line. May be given more than once.",
        ),
    ] = None,
    answers: Annotated[
        list[str] | None,
        typer.Option(
            "--answer",
            metavar="'URL STATUS BODY'",
            help="What a server answers to a function, with any headers as Name:value before the body. "
            "May be given more than once.",
        ),
    ] = None,
    then: Annotated[
        str | None, typer.Option(metavar="MODULE:FUNCTION", help="Runs an hour after a function's calls, such as a sweeper.")
    ] = None,
    within: Annotated[
        str | None,
        typer.Option(metavar="MODULE:FUNCTION", help="Makes the context of each call, such as 'main:app.app_context()'."),
    ] = None,
    user: Annotated[str | None, typer.Option(metavar="NAME", help="Django's user who is logged in.")] = None,
    ignore: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="A table, column, call or path that may differ: orders.attempts, send_mail. May be given more than once.",
        ),
    ] = None,
    repeat_is_new: Annotated[
        bool, typer.Option("--repeat-is-new", help="Each call of a function is a new request, and may take effect again.")
    ] = False,
    baseline: Annotated[Path | None, typer.Option(metavar="FILE", help="The accepted harms, which are no findings.")] = None,
    accept: Annotated[
        list[str] | None,
        typer.Option(
            metavar="'HARM: REASON'",
            help="Add the harms that begin with these words, or 'all', to the baseline. May be given more than once.",
        ),
    ] = None,
    prune: Annotated[bool, typer.Option("--prune", help="Remove the harms that no longer occur from the baseline.")] = False,
    depth: Annotated[int, typer.Option(min=1, max=2, help="2: pairs of faults as well.")] = 1,
    budget: Annotated[int, typer.Option(min=3, max=10_000_000, help="Runs of each case, at most.")] = BUDGET,
    seed: Annotated[int, typer.Option(help="The same seed gives the same story.")] = 0,
    database: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            help="PostgreSQL: left alone, a scratch database is made on its server. SQLite: overwritten. "
            "[default: the services' own PostgreSQL, else SQLite in memory]",
        ),
    ] = None,
    full: Annotated[bool, typer.Option("--full-story", help="Print every step of a story, and not only 15 lines.")] = False,
    junit: Annotated[Path | None, typer.Option(metavar="FILE", help="Write a JUnit report as well.")] = None,
    html: Annotated[Path | None, typer.Option(metavar="FILE", help="Write a page with the timelines drawn as well.")] = None,
    json: Json = False,
) -> None:
    """Run your code with a crash, an error, a duplicate or a race at every point where there can be one, and compare how it
    ends. What it prints is not shown, since it runs many times.

    APP is code as it is, such as tasks:charge_order, shop.models:Order.pay, manage.py:remind or 'main:create_app()', or an
    application whose cases are marked with @bothends.explorer.case. Exit 1 where something is found, 2 where there is no
    case, and 3 where nothing is found but something could not be checked.
    """
    from bothends.base.config.resolving import app_name
    from bothends.explorer.check_targets import CheckTargetResolver
    from bothends.explorer.databases import abandon_scratch
    from bothends.explorer.files.overlay import abandon_folders
    from bothends.explorer.findings.reports import as_text
    from bothends.explorer.progress import shown_on
    from bothends.explorer.world.interrupts import ending_at_once
    from bothends.testing.kernel.guard import KERNEL

    name = app_name(app or app_option)
    options: dict[str, Any] = {"depth": depth, "budget": budget, "seed": seed, "ignore": ignore or []}
    options["rehearse"] = not _owns_process()
    options |= {"baseline": baseline, "accept": accept or [], "prune": prune}
    names = CheckTargetResolver()
    if (named := names.code(name, calls or [])) is None:
        if calls or answers or then or within or user:
            raise output.CliUsageError(
                f"--call, --answer, --then, --within and --user are for a function; write {name.partition(':')[0]}:NAME"
            )
        if repeat_is_new:
            raise output.CliUsageError("--repeat-is-new is for a function, since no copy of a message is new; leave it out")
        checks = _checks_for_cases(name, cases or [], {**options, "database": database})
    elif cases or database:
        raise output.CliUsageError("a function starts from the database that it connects to; leave out --case and --database")
    else:
        options["repeat_is_new"] = repeat_is_new
        caller = names.caller(named, calls or [], user, within)
        checks = [_check_for_function(caller, answers or [], names.afterwards(then, caller) if then else None, options)]
    reports: list[Report] = []
    if not options["rehearse"]:
        KERNEL.start()
    with ending_at_once(abandon_scratch, abandon_folders):
        for run_check in checks:
            with (
                contextlib.redirect_stdout(io.TextIOWrapper(_DiscardingStream(), "utf-8", "replace")),
                shown_on(_progress_stream(json), name),
            ):
                reports.append(run_check())
            if not json:
                output.say(as_text(reports[-1], full=full))
    if named is not None and baseline is None and not json and any(finding.harms for finding in reports[0].findings):
        output.say("If a harm is intended, see --repeat-is-new, or accept it: --baseline FILE --accept 'HARM: REASON'")
    _write(name, reports, junit, html, json, full)
    raise typer.Exit(exit_status(reports))


def _owns_process() -> bool:
    """Returns whether the process was started for this command, and not by a program that goes on, such as a test."""
    program = Path(getattr(sys.modules["__main__"], "__file__", None) or "")
    is_bothends = program.name == "bothends" or program.parts[-2:] == ("bothends", "__main__.py")
    return is_bothends or sys.argv[1:3] == ["bothends", "check"]  # manage.py


def _progress_stream(json: bool) -> TextIO:
    """Returns the stream for progress output. With ``--json`` and no terminal the output is discarded, because a script may
    join stdout and stderr, or take anything on stderr for an error."""
    return io.StringIO() if json and not sys.stderr.isatty() else sys.stderr


def exit_status(reports: Sequence[Report]) -> int:
    if any(report.findings for report in reports):
        return 1
    return 0 if all(reports) else COULD_NOT_CHECK


def _checks_for_cases(name: str, names: Sequence[str], options: dict[str, Any]) -> list[Callable[[], Report]]:
    from bothends.explorer.check_targets import cases_of
    from bothends.explorer.check_targets import check as explored
    from bothends.explorer.sagas import check_samples
    from bothends.service.application import load

    services = load(name).services
    checks: list[tuple[str, Callable[[], Report]]] = [
        (case.name, partial(next, explored(name, services, [case], **options))) for case in cases_of(name, services)
    ]
    sagas = [consumer.saga for service in services for consumer in service.consumers.values() if consumer.saga is not None]
    return _chosen(checks + [(saga.name, partial(check_samples, saga)) for saga in sagas], names)


def _check_for_function(
    caller: CheckerFunctionCaller, answers: Sequence[str], then: Callable[[], object] | None, options: dict[str, Any]
) -> Callable[[], Report]:
    from bothends.explorer.exploration import explore
    from bothends.explorer.functions.servers import given_answers

    return partial(explore, caller, then=then, stand_ins=given_answers(answers), **options)


class _DiscardingStream(io.BytesIO):
    """A binary stream that discards what is written to it. It replaces stdout while the checked code runs."""

    def write(self, data: Any, /) -> int:
        return len(data)

    def close(self) -> None:
        """Does nothing: the stream stays open, since the checked code may have kept a reference to it."""


def _chosen(checks: Sequence[tuple[str, Callable[[], Report]]], names: Sequence[str]) -> list[Callable[[], Report]]:
    """Returns the checks of the named cases and sagas, or all."""
    by_name = dict(checks)
    if unknown := [name for name in names if name not in by_name]:
        raise output.CliUsageError(f"there is no case {unknown[0]!r}; there is {', '.join(by_name)}")
    return [run_check for name, run_check in checks if not names or name in names]


def _write(name: str, reports: Sequence[Report], junit: Path | None, html: Path | None, json: bool, full: bool) -> None:
    from bothends.explorer.findings.documents import as_dict, as_junit
    from bothends.explorer.findings.reports import total

    if json:
        output.as_json(as_dict(name, reports))
    else:
        output.say(total(name, reports))
    if junit is not None:
        junit.write_text(as_junit(name, reports, full=full), "utf-8")
    if html is not None:
        from bothends.explorer.findings.pages import as_page

        html.write_text(as_page(name, reports, full=full), "utf-8")
