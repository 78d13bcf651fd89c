"""``missing``: lists the events that were published and never arrived, and gives them up."""

from __future__ import annotations

from functools import partial
from typing import Annotated

import typer

from bothends.admin.console import actor, console
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import as_json, ask, columns_for_rows, echo, say, table, with_app
from bothends.core.display import amount
from bothends.features.lost_events import missing_events

app = typer.Typer(no_args_is_help=True)


@app.command("list")
def list_(
    consumer: Annotated[str | None, typer.Option("--consumer", help="Only this consumer.")] = None,
    limit: Annotated[int, typer.Option("--limit", min=1, max=1_000_000, help="Most events of each consumer.")] = 100,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List the events that a broker has confirmed and a consumer has not received, with the commands that send them again."""
    with console(app_) as app_console:
        report = missing_events.overview(app_console, consumer, service, limit)
        sources = {declared.source for declared in app_console.app.chosen(None)}
    if json:
        as_json(report)
        return
    nothing = "no event is known to be missing" + ("" if report["verified"] else "; but no manifest has come yet")
    columns = columns_for_rows(report["events"], "consumer", "topic", "source", "id", "name", "published")
    table(columns, report["events"], empty=nothing)
    if report["missing"] > len(report["events"]):
        say(f"{len(report['events'])} of {report['missing']}; --limit shows more")
    if report["manifests_missing"]:
        say(f"{amount(report['manifests_missing'], 'manifest')} never came, so more events may be missing")
    if forgotten := sum(verified["forgotten"] for verified in report["verified"]):
        say(f"a restored producer has forgotten the manifests of {forgotten} of them; repair all others, then dismiss")
    if report["repairs"]:
        say("to send them again, run in the application that publishes them:")
    for command in report["repairs"]:
        echo(f"  {with_app(command, app_, sources)}")


@app.command("dismiss")
def dismiss_(
    consumer: Annotated[str, typer.Argument(metavar="CONSUMER", help="service.consumer")],
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Give up a consumer's missing events and manifests, and expect no more manifests of sources that have been silent for ten
    minutes. For what is no longer kept, or was repaired in another way."""
    with console(app_) as app_console:
        service, name = app_console.consumer(consumer)
        database = app_console.database(service)
        ask(f"Give up what {name} is missing? It will not be reported again.", yes)
        counts = database.transact(partial(missing_events.dismiss, database.store.admin, name, actor(by, reason)))
    if json:
        as_json({"consumer": name, **counts})
    else:
        say(
            f"dismissed: {amount(counts['events'], 'event')}, {amount(counts['manifests'], 'manifest')}, "
            f"{amount(counts['silent_sources'], 'silent source')}"
        )
