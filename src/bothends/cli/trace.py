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
    event_id: Annotated[str | None, typer.Argument(metavar="[ID]")] = None,
    key: Annotated[str | None, typer.Option("--key", help="The events of this key, an order's number for instance.")] = None,
    newest: Annotated[int, typer.Option("--newest", min=1, help="With --key: records to read of each partition.")] = 10_000,
    app: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """Show the life of one event, in order of time: outbox, inboxes, retries, dead letters, effects, and the events that it
    caused."""
    if (event_id is None) == (key is None):
        raise CliUsageError("trace takes one event's ID, or --key KEY")
    with console(app) as app_console:
        if event_id is not None:
            rows = of_event(app_console, service, event_id)
            if json:
                as_json(json_fields.of_trace(rows))
            elif rows:
                _say(rows)
            else:
                say(f"nothing is known of {event_id}: it was never added, or it was purged since")
                if any(declared.outbox_keep is not None for declared in app_console.app.services):
                    say(
                        "or it was lost on its way: `bothends missing list` names such events, and `bothends outbox resend "
                        "--id ID --all-consumers --dry-run` searches the kept ones"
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
        say(copyable(f"and at least {len(events) - len(shown)} earlier ones; `bothends trace ID` shows one", app))
    if not events:
        say(
            f"no event of key {key} in the outbox, among parked messages and dead letters, nor among the newest {newest} "
            f"records of each partition; --newest reads further back"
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
