"""``missing``: lists the events that were published and never arrived, and gives them up."""

from __future__ import annotations

from functools import partial
from typing import Annotated

import typer

from bothends.admin.console import actor, console
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import as_json, ask, columns_for_rows, echo, say, table, with_app
from bothends.core import consequences
from bothends.core.display import amount
from bothends.features.lost_events import missing_events

app = typer.Typer(no_args_is_help=True)


@app.command("list")
def list_(
    consumer: Annotated[str | None, typer.Option("--consumer", help="Show only this consumer.")] = None,
    limit: Annotated[
        int, typer.Option("--limit", min=1, max=1_000_000, help="The maximum number of events to show for each consumer.")
    ] = 100,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List lost events, with the commands that resend them.

    An event is missing if the broker has confirmed it but a consumer has not received it. Consumers detect this from manifests,
    the lists of published events that relays send if the service has outbox_keep.
    """
    with console(app_) as app_console:
        report = missing_events.overview(app_console, consumer, service, limit)
        sources = {declared.source for declared in app_console.app.chosen(None)}
    if json:
        as_json(report)
        return
    nothing = "no event is known to be missing" + (
        "" if report["verified"] else ", but no manifest (list of published events) has arrived yet"
    )
    columns = columns_for_rows(report["events"], "consumer", "topic", "source", "id", "name", "published")
    table(columns, report["events"], empty=nothing)
    if report["missing"] > len(report["events"]):
        say(f"{len(report['events'])} of {report['missing']}; raise --limit to see more")
    if report["manifests_missing"]:
        say(f"{amount(report['manifests_missing'], 'manifest')} never arrived, so more events may be missing")
    if forgotten := sum(verified["forgotten"] for verified in report["verified"]):
        say(
            f"the producer's database was restored and no longer has the manifests for {forgotten} of these events; resend "
            f"all the others, then run `bothends missing dismiss CONSUMER` ({consequences.DISMISS})"
        )
    if report["repairs"]:
        say("to resend the events, run this in the application that publishes them:")
    for command in report["repairs"]:
        echo(f"  {with_app(command, app_, sources)}")


@app.command("dismiss")
def dismiss_(
    consumer: Annotated[str, typer.Argument(metavar="CONSUMER", help="The consumer's name, as service.consumer.")],
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Stop reporting a consumer's missing events and manifests.

    Use this command if the outbox no longer retains the events, or if you have repaired the data in another way. The consumer
    also stops expecting manifests from sources that have not sent any for ten minutes.
    """
    with console(app_) as app_console:
        service, name = app_console.consumer(consumer)
        database = app_console.database(service)
        ask(f"Dismiss the events that {name} is missing? They will not be reported again.", yes)
        counts = database.transact(partial(missing_events.dismiss, database.store.admin, name, actor(by, reason)))
    if json:
        as_json({"consumer": name, **counts})
    else:
        say(
            f"dismissed: {amount(counts['events'], 'event')}, {amount(counts['manifests'], 'manifest')}, "
            f"{amount(counts['silent_sources'], 'inactive source')}"
        )
