"""``scheduled``: list, show, cancel, run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import typer

from bothends.admin.console import AdminDatabase, AdminSession, actor, console
from bothends.cli.dead import Limit
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import CliUsageError, as_json, ask, copyable, echo, fields, note, progress, table
from bothends.core.display import as_text, duration, indented, parse, shown
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.features.timers import scheduled, scheduled_actions
from bothends.features.timers.scheduled import Page, Places, Scheduled, ScheduledEventFilter, ScheduledEventMatch
from bothends.stores.timers.scheduled_rows import ScheduledEventRow

app = typer.Typer(no_args_is_help=True)

EventId = Annotated[str | None, typer.Argument(metavar="[ID]", help="The ID of the scheduled event.")]
Timer = Annotated[
    str | None, typer.Option("--timer", metavar="NAME", help="Select the timer with this name, instead of an event ID.")
]
Source = Annotated[
    str | None, typer.Option("--source", help="Select the events of this source, instead of the application's own events.")
]
_TIME = "a time with a time zone, or a duration from now such as 2h"
_STATES = {"waiting": None, "in_outbox": "no relay has read it yet", "task_cancelled": "the call is cancelled"}


@app.command("list")
def list_(
    since: Annotated[
        str | None, typer.Option("--since", metavar="TIME", help=f"List entries that are due at or after this time: {_TIME}.")
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", metavar="TIME", help="List entries that are due up to this time.")
    ] = None,
    key: Annotated[str | None, typer.Option("--key", metavar="KEY", help="List entries with this ordering key.")] = None,
    name: Annotated[
        str | None, typer.Option("--name", help="List entries with this event type, task name or timer name.")
    ] = None,
    limit: Limit = 100,
    after: Annotated[
        str | None,
        typer.Option("--after", metavar="NEXT", help="Continue a previous list, from the value that it printed at its end."),
    ] = None,
    source: Source = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List timers and delayed events, the earliest due first."""
    search = ScheduledEventFilter(since, until, None if key is None else parse(key), _storable(name))
    with console(app_) as app_console, progress("searching", None) as advance:
        where = _places(app_console, service, source)
        page = scheduled.page(where, search, limit, after)
        rows = page["scheduled"]
        while page["searched_until"] is not None and len(rows) < limit:
            advance()
            page = scheduled.page(where, search, limit - len(rows), page["next"])
            rows += page["scheduled"]
    if json:
        as_json({"scheduled": rows, "next": page["next"], "notes": page["notes"]})
    else:
        _print_list(rows, page)


def _print_list(rows: list[Scheduled], last: Page) -> None:
    table(
        ("due", "in", "name", "key", "timer", "id", "note"),
        [[row["due_at"], _time_left(row), row["name"], row["key"], row["timer"], row["id"], _note_on(row)] for row in rows],
        empty="no scheduled events match",
    )
    for text in last["notes"]:
        note(text)
    if last["next"] is not None:
        note(f"the list stops at --limit; to continue, add --after {last['next']}")


def _note_on(row: Scheduled) -> str | None:
    return _STATES[row["state"]] if row["error"] is None else f"could not fire: {row['error'][:200]}"


def _time_left(row: Scheduled) -> str | None:
    return duration(row["due_in_s"]) if row["due_in_s"] > 0 else f"due for {duration(-row['due_in_s'])}"


@app.command()
def show(
    event_id: EventId = None,
    timer: Timer = None,
    source: Source = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """Show one timer or delayed event, with its headers and body."""
    with console(app_) as app_console:
        event = _find(_places(app_console, service, source), event_id, timer)
        if event is None:
            raise OperatorTargetNotFound(
                f"{timer or event_id!r} is not scheduled; `bothends scheduled list` shows the scheduled events"
            )
        [row] = scheduled.described([event])
        body, headers = scheduled.content_of(event)
    pairs = [[name, as_text(value) or shown(value)] for name, value in headers]
    if json:
        as_json({**row, "headers": pairs, "body": _text_of(body)})
        return
    fields({**row, "due_in_s": None, "version": None, "due_in": _time_left(row), "headers": pairs})
    if body is not None:
        echo(f"\n{indented(body) or _text_of(body)}")


def _text_of(body: bytes | None) -> str | None:
    try:
        return None if body is None else body.decode()
    except UnicodeDecodeError:
        return shown(body)


@app.command()
def cancel(
    event_id: EventId = None,
    timer: Timer = None,
    source: Source = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Cancel a timer or delayed event before it is published.

    Exits with status 1 if it is too late to cancel the event, or if the event has changed or is no longer scheduled.
    """
    who = actor(by, reason)
    with console(app_) as app_console:
        event = _find(_places(app_console, service, source), event_id, timer)
        outcome = _steer(event, "Cancel {} permanently?", scheduled_actions.cancel_all, who, yes=yes)
    _report(event, event_id, timer, outcome, app_, json=json)


@app.command()
def run(
    event_id: EventId = None,
    timer: Timer = None,
    source: Source = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Fire a timer or publish a delayed event now.

    Exits with status 1 if the event is already due, has changed, or is no longer scheduled.
    """
    who = actor(by, reason)
    with console(app_) as app_console:
        event = _find(_places(app_console, service, source), event_id, timer)
        outcome = _steer(event, "Publish {} now?", scheduled_actions.run_now, who, yes=yes)
    _report(event, event_id, timer, outcome, app_, json=json)


def _places(app_console: AdminSession, service: str | None, source: str | None) -> Places:
    return scheduled.places(app_console, app_console.databases(service), service, _storable(source))


def _storable(text: str | None) -> str | None:
    if text is not None and text != text.encode(errors="replace").decode():
        raise CliUsageError(f"{text!r} is not UTF-8, so nothing has that name; copy it from `bothends scheduled list`")
    return text


def _find(where: Places, event_id: str | None, timer: str | None) -> ScheduledEventMatch | None:
    if (event_id is None) == (timer is None):
        raise CliUsageError("pass either one event ID or --timer NAME")
    return scheduled.find(where, _storable(event_id), _storable(timer))


def _steer(
    event: ScheduledEventMatch | None,
    question: str,
    act: Callable[[AdminDatabase, ScheduledEventRow, AuditActor], scheduled_actions.ScheduledEventActionResult],
    who: AuditActor,
    *,
    yes: bool,
) -> scheduled_actions.ScheduledEventActionResult:
    if event is None:
        return scheduled_actions.NOT_SCHEDULED
    [row] = scheduled.described([event])
    of_key = "" if row["key"] is None else f" of key {row['key']!r}"
    ask(question.format(f"{row['name']}{of_key}, which is due at {row['due_at']},"), yes)
    return act(event.database, event.entry, who)


def _report(
    event: ScheduledEventMatch | None,
    event_id: str | None,
    timer: str | None,
    outcome: scheduled_actions.ScheduledEventActionResult,
    app_: str | None,
    *,
    json: bool,
) -> None:
    if event is not None:
        event_id = event.entry.id
        timer = event.entry.timer
    summary = f"{f'event {event_id}' if timer is None else f'timer {timer!r}'} {outcome.said}"
    if json:
        as_json({"id": event_id, "timer": timer, "outcome": outcome.outcome, "said": summary})
    else:
        echo(summary)
        if outcome is scheduled_actions.NOT_SCHEDULED and event_id is not None:
            note(
                copyable(
                    "`bothends trace ID` shows what happened to an event. To select a timer by name, use --timer NAME", app_
                )
            )
    raise typer.Exit(0 if outcome.is_done else 1)
