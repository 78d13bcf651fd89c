"""``trace``: prints the history of one event, or the events of one key."""

from typing import Annotated, Any

import typer

from bothends.admin.console import console
from bothends.admin.trace import of_event, of_key
from bothends.cli.options import AppOption, Json, ServiceOption
from bothends.cli.output import CliUsageError, as_json, copyable, echo, note, progress, say
from bothends.compat import json_fields
from bothends.core.display import parse

SHOWN_MAX = 20
"""Largest number of a key's events that are shown. The latest are chosen."""


def trace(
    event_id: Annotated[str | None, typer.Argument(metavar="[ID]", help="The event's ID.")] = None,
    key: Annotated[str | None, typer.Option("--key", help="Trace the events with this key, such as an order number.")] = None,
    newest: Annotated[
        int, typer.Option("--newest", min=1, help="With --key, how many of the newest records to read from each partition.")
    ] = 10_000,
    app: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """Show the history of one event, or of the events of a key.

    The history is in time order. It covers the outbox, inboxes, retries, dead letters, external calls, and any further events
    that the event caused.
    """
    if (event_id is None) == (key is None):
        raise CliUsageError("trace needs either one event ID or --key KEY")
    with console(app) as app_console:
        if event_id is not None:
            rows = of_event(app_console, service, event_id)
            if json:
                as_json(json_fields.of_trace(rows))
            elif rows:
                _say(rows)
            else:
                say(f"no record of event {event_id} was found: it was never added, or it has been purged")
                if any(declared.outbox_keep is not None for declared in app_console.app.services):
                    say(
                        "the event may also have been lost in transit: `bothends missing list` shows lost events, and "
                        "`bothends outbox resend --id ID --all-consumers --dry-run` searches the retained events"
                    )
            return
        assert key is not None
        with progress("reading topics", None) as advance:
            events = of_key(app_console, service, parse(key), newest, advance=advance, note=note)
        shown = [{**event._asdict(), "trace": of_event(app_console, service, event.id)} for event in events[-SHOWN_MAX:]]
    if json:
        as_json(shown)
        if len(events) > len(shown):
            note(f"these are the latest {SHOWN_MAX} of at least {len(events)} events")
        return
    for traced in shown:
        say(f"{traced['type']}  {traced['id']}  ({traced['where']})")
        _say(traced["trace"], "  ")
    if len(events) > len(shown):
        say(copyable(f"and at least {len(events) - len(shown)} earlier events; `bothends trace ID` shows a single event", app))
    if not events:
        say(
            f"no event with key {key} was found in the outbox, the parked messages, the dead letters, or the newest {newest} "
            "records of each partition; raise --newest to search further back"
        )


def _say(rows: list[dict[str, Any]], indent: str = "") -> None:
    for row in rows:
        echo(
            f"{indent}{row.get('at') or '':27}  {row['service']}: {row['where']}  "
            + "  ".join(
                f"{name}={value}"
                for name, value in row.items()
                if name not in ("service", "where", "at") and value not in (None, "")
            )
        )
