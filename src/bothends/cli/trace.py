"""``trace``: prints the story of one event, or of the events of one key."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Annotated

import typer

from bothends.admin.console import AdminSession, console
from bothends.admin.story import FOLLOWED_MAX, StorySearch
from bothends.admin.story_lines import (
    INCOMPLETE,
    NOT_STORED,
    StoryLine,
    event_line,
    name_of,
    next_time,
    unfinished,
    with_unfinished,
)
from bothends.admin.trace import Entry, LogSearch
from bothends.cli.options import AppOption, Json, ServiceOption
from bothends.cli.output import CliUsageError, as_json, copyable, echo, note, progress, say, with_app
from bothends.core.display import parse

SHOWN_MAX = 20
"""Largest number of a key's events that are shown, and of unfinished work that is listed."""
_ERROR_MAX = 300
_TIME_WIDTH = len("2026-01-01 00:00:00Z")


def trace(
    event_id: Annotated[str | None, typer.Argument(metavar="[ID]", help="The ID of an event or a Celery task.")] = None,
    key: Annotated[str | None, typer.Option("--key", help="Trace the events with this key, such as an order number.")] = None,
    newest: Annotated[
        int, typer.Option("--newest", min=1, help="How many of the newest records to read from each partition.")
    ] = 10_000,
    app: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """Show what happened to one event, or to the events of a key.

    The command follows every event that these caused, through sagas and across the application's services. It lists unfinished
    work first, with its error and its next attempt. Failed attempts of a message that later succeeded are not stored.
    """
    if (event_id is None) == (key is None):
        raise CliUsageError("trace needs either one event ID or --key KEY")
    with console(app) as app_console:
        search = StorySearch(app_console, service)
        with progress("reading topics", None) as advance:
            log = LogSearch(newest, advance)
            events = [] if key is None else search.find_key(parse(key), log)
            ids = [event.id for event in events[-SHOWN_MAX if json else 0 :]] if event_id is None else [event_id]
            search.follow(ids, log)
        # A program cannot tell that a list is incomplete, so it gets only the error.
        if search.errors and (json or not search.searched):
            raise search.errors[0]
        if json and event_id is not None:
            as_json(with_unfinished(search.tree(event_id)["trace"]))
        elif json:
            as_json([{**e._asdict(), "trace": with_unfinished(search.tree(e.id)["trace"])} for e in events[-SHOWN_MAX:]])
            if len(events) > SHOWN_MAX:
                note(f"these are the latest {SHOWN_MAX} of at least {len(events)} events")
        elif roots := [tree for tree in map(search.tree, search.roots()) if tree["trace"]]:
            _say_story(roots, max(0, len(events) - FOLLOWED_MAX), app, is_complete=not search.notes)
        elif search.errors:
            say(INCOMPLETE)
        else:
            _say_nothing_found(app_console, event_id, key, newest)
    searched = "; ".join(f"{', '.join(found['services'])} ({found['database']})" for found in search.searched)
    (note if json else echo)(f"Searched the databases of: {searched}")
    for text in search.notes:
        note(copyable(text, app))
    if search.errors:
        raise search.errors[0]


def _say_nothing_found(app_console: AdminSession, event_id: str | None, key: str | None, newest: int) -> None:
    if key is not None:
        say(
            f"no event with key {key} was found in the outbox, the parked messages, the dead letters, the sagas, or the newest "
            f"{newest} records of each partition; raise --newest to search further back"
        )
        return
    say(f"no record of event {event_id} was found: it was never added, or it has been purged")
    if any(declared.outbox_keep is not None for declared in app_console.app.services):
        say(
            "the event may also have been lost in transit: `bothends missing list` shows lost events, and "
            "`bothends outbox resend --id ID --all-consumers --dry-run` searches the retained events"
        )


def _say_story(roots: Sequence[Entry], not_followed: int, app: str | None, *, is_complete: bool) -> None:
    work = unfinished(roots)
    say("Unfinished:" if work else "No unfinished work was found." if is_complete else INCOMPLETE)
    for event, line in work[:SHOWN_MAX]:
        echo(f"  {_heading(event)}")
        echo(f"    {line.title} {line.text}")
        if line.error:
            echo(f"    error: {_first_line(line.error)}")
        if planned := next_time(line):
            echo(f"    {planned[0]}: {_moment(planned[1])}")
        echo(f"    see: {with_app(line.command, app)}")
    if len(work) > SHOWN_MAX:
        say(f"  and {len(work) - SHOWN_MAX} more")
    say("\nHistory:")
    for root in roots[-SHOWN_MAX:]:
        _say_line(event_line(root), 0)
    if earlier := not_followed + max(0, len(roots) - SHOWN_MAX):
        say(copyable(f"and at least {earlier} earlier events; `bothends trace ID` shows a single event", app))
    say(f"\n{NOT_STORED}")


def _say_line(line: StoryLine, depth: int) -> None:
    text = f"{line.title} {_heading(line.entry) if 'trace' in line.entry else line.text}".lstrip()
    echo(f"  {_moment(line.entry['at']):{_TIME_WIDTH}}  {'|  ' * depth}{text}")
    if line.error:
        echo(f"  {'':{_TIME_WIDTH}}  {'|  ' * depth}  {_first_line(line.error)}")
    for below in line.below:
        _say_line(below, depth + 1)


def _heading(event: Entry) -> str:
    key = "" if event["key"] is None else f"  key={event['key']}"
    return f"{name_of(event)}{key}  id={event['id']}"


def _first_line(error: str) -> str:
    line = error.partition("\n")[0][:_ERROR_MAX]
    return line if line == error else f"{line} ..."


def _moment(text: str | None) -> str:
    """Formats a time to the second. A sender can put any text into an event's time, and such text is left out."""
    try:
        return f"{datetime.fromisoformat(text or '').astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"
    except ValueError, OverflowError:
        return ""
