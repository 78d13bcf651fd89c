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
        list[str] | None, typer.Option("--case", metavar="NAME", help="Check only this case. Can be repeated.")
    ] = None,
    calls: Annotated[
        list[str] | None,
        typer.Option(
            "--call",
            metavar="ARGUMENTS",
            help='How to call the checked code. For a function, its arguments in Python: "Order.objects.get(pk=7), '
            "reason='late'\". For a view or a web application, a request: 'POST /pay card=1'. For a command, its command "
            "line. Can be repeated.",
        ),
    ] = None,
    answers: Annotated[
        list[str] | None,
        typer.Option(
            "--answer",
            metavar="'URL STATUS BODY'",
            help="The response that the checked function receives for an HTTP request to this URL. Write any headers as "
            "Name:value before the body. Can be repeated.",
        ),
    ] = None,
    then: Annotated[
        str | None,
        typer.Option(
            metavar="MODULE:FUNCTION",
            help="A function to run one simulated hour after the checked calls, such as a periodic cleanup task.",
        ),
    ] = None,
    within: Annotated[
        str | None,
        typer.Option(
            metavar="MODULE:FUNCTION",
            help="A function that returns the context manager in which each call runs, such as 'main:app.app_context()'.",
        ),
    ] = None,
    user: Annotated[str | None, typer.Option(metavar="NAME", help="Send the requests as this logged-in Django user.")] = None,
    ignore: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Ignore differences in this table, column, external call or path, such as orders.attempts or send_mail. Can "
            "be repeated.",
        ),
    ] = None,
    repeat_is_new: Annotated[
        bool,
        typer.Option(
            "--repeat-is-new", help="Treat each repeated call of the function as a new request that may take effect again."
        ),
    ] = False,
    baseline: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="A file of accepted harms (wrong outcomes), which are not reported as findings."),
    ] = None,
    accept: Annotated[
        list[str] | None,
        typer.Option(
            metavar="'HARM: REASON'",
            help="Add the harms that begin with these words to the baseline. 'all' matches every harm. Can be repeated.",
        ),
    ] = None,
    prune: Annotated[bool, typer.Option("--prune", help="Remove the harms that no longer occur from the baseline.")] = False,
    depth: Annotated[int, typer.Option(min=1, max=2, help="1 injects one fault per run. 2 also injects pairs of faults.")] = 1,
    budget: Annotated[int, typer.Option(min=3, max=10_000_000, help="The maximum number of runs for each case.")] = BUDGET,
    seed: Annotated[int, typer.Option(help="The random seed. The same seed reproduces the same timeline.")] = 0,
    database: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            help="The database for the cases. A PostgreSQL database is not changed: the check creates a scratch database on "
            "the same server. A SQLite database is overwritten. [default: the services' PostgreSQL server if they use "
            "one, otherwise SQLite in memory]",
        ),
    ] = None,
    full: Annotated[
        bool, typer.Option("--full-story", help="Print every step of a finding's timeline, instead of at most 15 lines.")
    ] = False,
    junit: Annotated[Path | None, typer.Option(metavar="FILE", help="Also write a JUnit report to this file.")] = None,
    html: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Also write an HTML report with timeline diagrams to this file.")
    ] = None,
    json: Json = False,
) -> None:
    """Test your code against crashes, errors, duplicates and races.

    The check injects a fault at every point where one can occur, and compares each outcome with that of a run without faults.
    Your code runs many times, so its own output is hidden.

    APP is either existing code, such as tasks:charge_order, shop.models:Order.pay, manage.py:remind or 'main:create_app()', or
    a bothends application with cases that are marked with @bothends.explorer.case.

    Exits with status 1 if there are findings, 2 if there is no case to check, and 3 if there are no findings but something
    could not be checked.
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
                "--call, --answer, --then, --within and --user apply only when a function is checked; name the function "
                f"as {name.partition(':')[0]}:NAME"
            )
        if repeat_is_new:
            raise output.CliUsageError(
                "--repeat-is-new applies only to a function, because a duplicate message is never a new request; omit the "
                "option"
            )
        checks = _checks_for_cases(name, cases or [], {**options, "database": database})
    elif cases or database:
        raise output.CliUsageError("a function is checked against the database that it connects to; omit --case and --database")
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
        raise output.CliUsageError(f"there is no case {unknown[0]!r}; choose one of: {', '.join(by_name)}")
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
