"""``outbox``: resends published events that the outbox has kept."""

from __future__ import annotations

from contextlib import ExitStack, closing
from typing import Annotated, Any

import typer

from bothends.admin.console import actor, console
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import as_json, ask, note, progress, say, table
from bothends.core.display import amount
from bothends.features.lost_events import resend_request
from bothends.features.lost_events.resend import RATE, ResendDeliveryOptions, resend

app = typer.Typer(no_args_is_help=True)
_TIME = "a time with a time zone, or a duration before now such as 2h"


@app.callback()
def _group() -> None:
    """Keeps ``resend`` a subcommand, although it is the only one."""


@app.command("resend")
def resend_(
    to: Annotated[
        list[str] | None,
        typer.Option(
            "--for",
            metavar="CONSUMER",
            help="Resend the events for the consumer with this full name. Other consumers drop them. Can be repeated.",
        ),
    ] = None,
    everyone: Annotated[bool, typer.Option("--all-consumers", help="Resend the events for every consumer.")] = False,
    topic: Annotated[str | None, typer.Option("--topic", help="Select events in this topic.")] = None,
    since: Annotated[
        str | None,
        typer.Option("--since", metavar="TIME", help=f"Select events that were published at or after this time: {_TIME}."),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", metavar="TIME", help="Select events that were published up to this time.")
    ] = None,
    keys: Annotated[
        list[str] | None, typer.Option("--key", metavar="KEY", help="Select events with this ordering key. Can be repeated.")
    ] = None,
    ids: Annotated[
        list[str] | None, typer.Option("--id", metavar="ID", help="Select the event with this ID. Can be repeated.")
    ] = None,
    manifests: Annotated[
        str | None,
        typer.Option(
            "--manifests",
            metavar="NUMBERS",
            help="Select the events that these manifests list, such as 5-7,9. Requires --topic.",
        ),
    ] = None,
    source: Annotated[str | None, typer.Option("--source", help="Select the service whose events have this source.")] = None,
    rate: Annotated[float, typer.Option("--rate", help="The maximum number of events to resend per second.")] = RATE,
    first: Annotated[
        bool,
        typer.Option(
            "--first",
            help="Publish the events before those that are waiting in the outbox, ignoring --rate. Stop the relays first.",
        ),
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Count the events, and send nothing.")] = False,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Publish retained events again, with their original IDs.

    This requires Service(outbox_keep=...). A consumer drops the events that are in its inbox, and handles those that it never
    received. By default, an event becomes a dead letter if the consumer may have handled it before, or if newer events with the
    same key have been handled.

    Exits with status 1 if a requested ID, key or manifest is not retained.
    """
    options = ResendDeliveryOptions(resend_request.addressees(to or [], everyone=everyone), rate, first)
    request = resend_request.OperatorResendInput(service, source, topic, since, until, keys or [], ids or [], manifests)
    with console(app_) as app_console, ExitStack() as stack:
        with progress("searching the retained events", None) as searched:
            parts = [
                (database, stack.enter_context(closing(selection)))
                for database, selection in resend_request.find(app_console, request, searched)
            ]
        report = resend_request.report(app_console, [selection for _, selection in parts], options)
        if not json:
            _show(report)
        if not dry_run:
            ask(f"Send {amount(report['events'], 'event')} again, for {', '.join(options.to or ['all consumers'])}?", yes)
            with progress("resending", report["events"]) as sent:
                for database, selection in parts:
                    resend(database.store, database.connection, selection, options, actor(by, reason), sent)
    if json:
        as_json(report | {"dry_run": dry_run})
    else:
        say("nothing was sent" if dry_run else f"{amount(report['events'], 'event')} added to the outbox, for its relays")
    raise typer.Exit(1 if report["not_kept"] else 0)


def _show(report: dict[str, Any]) -> None:
    table(("source", "topic", "events", "manifests"), report["topics"])
    for line in (*report["notes"], *(f"{requested} is not retained" for requested in report["not_kept"])):
        note(line)
