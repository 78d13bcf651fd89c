"""``consumers drop``: drops a consumer's waiting messages whose handling has not begun."""

from __future__ import annotations

from collections import Counter
from typing import Annotated

import typer

from bothends.admin.console import actor, console
from bothends.admin.consumers import of_worker
from bothends.admin.keys import receiver_of
from bothends.cli.options import AppOption, By, Json, Reason, Yes
from bothends.cli.output import as_json, ask, progress, say, table
from bothends.core.display import amount
from bothends.features.limits.dropping import WHY_LEFT, ParkedMessageDropper


def drop_(
    consumer: Annotated[str, typer.Argument(metavar="CONSUMER", help="service.consumer")],
    value: Annotated[
        str | None, typer.Option("--value", help="Only messages with this value of by= in a Limit or Retry.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only print what would be dropped and left.")] = False,
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Drop the messages that wait in the database and have not begun, such as a backlog behind a limit or an outage. Their
    callers are told. Messages that have begun and the undos of sagas stay, and are listed. Workers may keep running."""
    with console(app_) as app_console:
        service, name = of_worker(app_console, consumer)
        drop = ParkedMessageDropper(app_console.database(service), name, receiver := receiver_of(app_console, name), value)
        with progress("searching", drop.parked) as advance:
            report = drop.dry_run(advance)
        matched = Counter(use.limit for use in drop.matches.elements())
        if report.dropped and not dry_run:
            where = "".join(f", {count} by {limit}" for limit, count in matched.items()) if len(matched) > 1 else ""
            ask(f"Drop {amount(report.dropped, 'message')} of {name} for good{where}?", yes)
            with progress("dropping", drop.parked) as advance:
                report = drop.run(report, actor(by, reason), advance)
        can_reset = not json and app_console.has_positions(service) and bool(receiver and receiver.declared.topics)
    if json:
        as_json({"consumer": name, **vars(report), "matched": matched, "dry_run": dry_run})
        return
    callers = f", with {amount(report.answered, 'failure reply', 'failure replies')}" if report.answered else ""
    say(f"{name}: {amount(report.dropped, 'message')} {'would be dropped' if dry_run else 'dropped'}{callers}")
    if value is not None and not matched:
        say(f"none of the {amount(drop.parked, 'waiting message')} has this value for the by= of a Limit or Retry")
    for why, count in report.left.items():
        say(f"{count} left ({why}): {WHY_LEFT[why]}")
    if report.listed:
        table(("why", "key", "id", "type"), report.listed)
    reset = ". To skip all of them, stop the workers and run `bothends consumers reset --to latest`" if can_reset else ""
    say(f"messages that are still in the broker are not dropped: run this command again once workers have fetched them{reset}")
