"""``mute`` and ``unmute``: keep a known problem out of ``health`` and the alerts for a time."""

from typing import Annotated

import typer

from bothends.admin import mutes
from bothends.admin.console import AdminSession, actor, console
from bothends.admin.problems import ProblemWatch
from bothends.admin.status import read
from bothends.cli.options import AppOption, By, Json, Reason, Yes
from bothends.cli.output import as_json, ask, note, say
from bothends.features.wiring import status_hooks

Kind = Annotated[
    str, typer.Argument(metavar="KIND", help="The problem's kind, as `bothends health --json` and alerts show it.")
]
Where = Annotated[
    str, typer.Argument(metavar="WHERE", help="What the problem is about: a consumer, or a name such as 'outbox shop'.")
]


def mute(
    kind: Kind,
    where: Where,
    until: Annotated[
        str, typer.Option("--until", help="When the mute ends: a duration such as 30m, 12h or 3d, or a date or time in UTC.")
    ],
    reason: Annotated[str, typer.Option("--reason", help="Why this problem can wait. The note is shown with the problem.")],
    app: AppOption = None,
    by: By = None,
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Mute one kind of problem for a time.

    A muted problem raises no alert, and does not change the exit status of `bothends health`. You can mute a problem before it
    begins, for example for planned maintenance.
    """
    with console(app) as app_console:
        target = _target(app_console, kind, where)
        end = mutes.until_of(target, until)
        ask(f"Mute {kind} of {target.where} until {end:%Y-%m-%d %H:%M %Z}?", yes)
        mutes.mute(target, end, actor(by, reason))
    if json:
        as_json({"kind": kind, "where": target.where, "until": end.isoformat(), "away": target.away})
    else:
        say(f"{kind} of {target.where} is muted until {end:%Y-%m-%d %H:%M %Z}")


def unmute(
    kind: Kind, where: Where, app: AppOption = None, by: By = None, reason: Reason = "", yes: Yes = False, json: Json = False
) -> None:
    """End a mute early, so that its problem raises alerts again."""
    with console(app) as app_console:
        target = _target(app_console, kind, where)
        ask(f"End the mute of {kind} of {target.where}?", yes)
        ended = mutes.unmute(target, actor(by, reason))
    if json:
        as_json({"kind": kind, "where": target.where, "unmuted": ended, "away": target.away})
    else:
        say(f"{kind} of {target.where} {'is no longer' if ended else 'was not'} muted")


def _target(app_console: AdminSession, kind: str, where: str) -> mutes.MuteTarget:
    numbers = read(app_console, None, status_hooks())
    target = mutes.target(
        app_console, numbers, ProblemWatch(app_console.app, status_hooks()).of_one_reading(numbers), kind, where
    )
    if target.away:
        note(target.describe_away())
    return target
