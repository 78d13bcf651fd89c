"""``limits``: list, set, reset."""

from __future__ import annotations

from typing import Annotated

import typer

from bothends.admin.console import actor, console
from bothends.admin.status_types import LimitStatus, LimitWait
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import as_json, ask, say, table
from bothends.core.display import amount, duration
from bothends.core.limits import RateAndConcurrencyBounds
from bothends.features.limits import operations

app = typer.Typer(no_args_is_help=True)

Name = Annotated[str, typer.Argument(metavar="LIMIT", help="The limit's name.")]


@app.command("list")
def list_(app_: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """List the limits, their current values and the waiting keys."""
    with console(app_) as app_console:
        rows = [row for database in app_console.databases(service) for row in operations.list_limits(app_console, database)]
    if json:
        as_json(rows)
        return
    table(("limit", "in force", "by", "declared", "consumers"), [_line(row) for row in rows], empty="no limit is declared")
    for row in rows:
        for wait in row["waits"]:
            say(describe_wait(wait))


def _line(row: LimitStatus) -> list[str | None]:
    origin = " (set by an operator)" if row["overridden"] else ""
    in_force = RateAndConcurrencyBounds(row["rate"], row["running"]).describe() + origin
    declared = RateAndConcurrencyBounds(row["declared_rate"], row["declared_running"]).describe() or "not in this application"
    return [row["limit"], in_force, row["by"], declared, ", ".join(row["consumers"])]


def describe_wait(wait: LimitWait) -> str:
    """Returns one line that says how many keys of a consumer wait for a limit, and for how long."""
    most = ", ".join(f"{wait_queue['value']} ({wait_queue['keys']})" for wait_queue in wait["longest"])
    return (
        f"{wait['consumer']}: {amount(wait['keys'], 'key waits', 'keys wait')} for the limit {wait['limit']}, the oldest for "
        f"{duration(wait['oldest_age_s'])}" + (f"; longest wait queues: {most}" if most else "")
    )


@app.command("set")
def set_(
    limit: Name,
    rate: Annotated[
        str | None, typer.Option("--rate", metavar="RATE", help="The maximum rate, such as 100/s, 5/10s or 1000/h.")
    ] = None,
    running: Annotated[int | None, typer.Option("--running", help="The maximum number of concurrent handler calls.")] = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Override a limit's rate or concurrency.

    All workers apply the new values within a second or two. The override survives deployments, until you run `bothends limits
    reset`.
    """
    _change(limit, RateAndConcurrencyBounds(rate, running), app_, service, by, reason, yes, json)


@app.command("reset")
def reset_(
    limit: Name,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Restore the values that the code declares for a limit."""
    _change(limit, None, app_, service, by, reason, yes, json)


def _change(
    limit: str,
    bounds: RateAndConcurrencyBounds | None,
    app_: str | None,
    service: str | None,
    by: str | None,
    reason: str,
    yes: bool,
    json: bool,
) -> None:
    with console(app_) as app_console:
        databases = operations.find_databases(app_console, service, limit, bounds)
        wanted = "its declared values" if bounds is None else bounds.describe()
        ask(f"Set the limit {limit} to {wanted}?", yes)
        changed = operations.change_everywhere(databases, limit, bounds, actor(by, reason))
    if json:
        as_json({"limit": limit, "changed": changed})
    else:
        say(f"the limit {limit} is set to {wanted}" + ("" if changed else " already"))
