"""``sagas``: list, show, abort, resolve, check."""

from __future__ import annotations

from itertools import islice
from typing import Annotated, cast

import typer

from bothends.admin.console import actor, console
from bothends.cli import output
from bothends.cli.check import exit_status
from bothends.cli.dead import Limit
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.core.display import amount
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.features.sagas.ended_instances import EndedInstanceFilter, Outcome
from bothends.features.sagas.instances import SagaInstanceAdmin, chosen
from bothends.service.sagas.definition import AbortRequested

app = typer.Typer(no_args_is_help=True)

Name = Annotated[str, typer.Argument(metavar="SAGA", help="The saga's name.")]
AnyName = Annotated[str | None, typer.Argument(metavar="[SAGA]", help="The saga's name. Defaults to all sagas.")]
Key = Annotated[str, typer.Argument(metavar="KEY", help="The instance's key.")]
_TIME = "a time with a time zone, or a duration before now such as 2h"


@app.command("list")
def list_(
    saga: AnyName = None,
    stuck: Annotated[
        bool, typer.Option("--stuck", help="List only the instances that `bothends health` reports as stuck.")
    ] = False,
    all_: Annotated[bool, typer.Option("--all", help="Also list closed instances.")] = False,
    status: Annotated[
        str | None, typer.Option("--status", help="List the instances that have ended in this way: finished or aborted.")
    ] = None,
    since: Annotated[
        str | None,
        typer.Option("--since", metavar="TIME", help=f"List the instances that ended at or after this time: {_TIME}."),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", metavar="TIME", help="List the instances that ended before this time.")
    ] = None,
    limit: Limit = 100,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List the open saga instances, sorted by key.

    With --status, --since or --until, list the instances that have ended instead, the latest first.
    """
    if status not in (None, "finished", "aborted"):
        raise output.CliUsageError("--status accepts only the values finished and aborted")
    wanted = EndedInstanceFilter(cast("Outcome | None", status), since, until)
    has_ended = wanted != EndedInstanceFilter()
    if stuck and has_ended:
        raise output.CliUsageError("--stuck cannot be combined with --status, --since or --until; run two commands")
    lists = []
    with console(app_) as app_console:
        for instances in chosen(app_console, saga, service):
            if has_ended:
                found, is_complete = instances.ended(wanted, limit)
                if not is_complete:
                    output.note(f"{instances.name} has too many such instances to search, so some may be missing")
            else:
                found = list(islice(instances.rows("stuck" if stuck else "all" if all_ else "open"), limit))
            lists.append([instances.summary(row) for row in found])
    output.note_cut(lists, limit)
    rows = [row for saga_rows in lists for row in saga_rows]
    if json:
        output.as_json(rows)
        return
    columns = ("saga", "key", "status", "waits for", "started at", "due at", "trouble")
    if has_ended:
        columns = ("saga", "key", "status", "ended by", "started at", "ended at", "trouble")
    output.table(columns, [row | {"waits_for": ", ".join(row["waits_for"])} for row in rows], empty="no instances")


@app.command()
def show(saga: Name, key: Key, app_: AppOption = None, json: Json = False) -> None:
    """Show one instance with its state, steps and timeline."""
    with console(app_) as app_console:
        instance = SagaInstanceAdmin(app_console, saga).details(key)
    if json:
        output.as_json(instance)
        return
    steps = instance.pop("steps")
    timeline = [entry | {"sent": ", ".join(entry["sent"] + entry["emitted"])} for entry in instance.pop("timeline")]
    output.fields(instance | {"waits_for": ", ".join(instance["waits_for"])})
    output.say()
    output.table(("step", "status", "given up", "trouble", "message id"), steps, empty="no steps")
    output.say()
    output.table(("at", "what", "sent", "note"), timeline)


@app.command()
def abort(
    saga: Name,
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", help="The instances' keys.")],
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Abort saga instances and compensate their steps.

    An instance that has not started is dropped, together with its events. Exits with status 1 if any instance cannot be
    aborted.
    """
    rows: list[dict[str, str | None]] = []
    with console(app_) as app_console:
        instances = SagaInstanceAdmin(app_console, saga)
        if AbortRequested not in instances.definition.handlers:
            output.note("the saga has no handler for AbortRequested, so no event will notify other services of the abort")
        output.ask(f"Abort {amount(len(keys), 'instance')} of {instances.name}?", yes)
        for key in keys:
            try:
                rows.append({"key": key, "status": instances.abort(key, actor(by, reason)), "refused": None})
            except (OperatorTargetNotFound, OperatorCommandRefused) as error:
                rows.append({"key": key, "status": None, "refused": str(error)})
    if json:
        output.as_json(rows)
    else:
        output.table(("key", "status", "refused"), rows)
    raise typer.Exit(int(any(row["refused"] for row in rows)))


@app.command()
def resolve(
    saga: Name,
    key: Key,
    step: Annotated[str, typer.Argument(metavar="STEP", help="The step's name, as `bothends sagas show` prints it.")],
    done: Annotated[bool, typer.Option("--done/--not-done", help="Whether the step's command took effect.")],
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Record the outcome of a step that will never get a reply.

    The saga gives up on the step, and compensates it if you pass --done. If the saga is waiting for a compensation, carry out
    the compensation manually and pass --done. If the step is reported as late_success, reverse or accept its effect and pass
    --done.
    """
    with console(app_) as app_console:
        instances = SagaInstanceAdmin(app_console, saga)
        output.note(
            "this does not cancel the step's command; discard its dead letter first, or the command can still take effect"
        )
        output.ask(f"Record that {step!r} of {key!r} is {'done' if done else 'not done'}?", yes)
        status = instances.resolve(key, step, actor(by, reason), is_done=done)
    if json:
        output.as_json({"key": key, "status": status})
    else:
        output.echo(f"{key} is {status}")


@app.command()
def check(saga: AnyName = None, app_: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """Check the current saga code against the open instances.

    The check explores every state that each open instance can reach, and does not change any data. Exits with status 1 if there
    are findings, and with status 3 if there are none but the check is incomplete.
    """
    from bothends.explorer.findings.documents import as_dict
    from bothends.explorer.sagas import check_rows

    with console(app_) as app_console, output.progress("instances", None) as bar:
        name = app_console.app.name
        reports = [
            check_rows(instances.definition, instances.rows("open"), app_console.app.redactor, bar)
            for instances in chosen(app_console, saga, service)
        ]
    if json:
        output.as_json(as_dict(name, reports))
    else:
        output.echo("\n".join(map(str, reports)) or "no saga is declared")
    raise typer.Exit(exit_status(reports))
