"""``running``: lists the handlers, tasks and jobs that are running now."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.admin.console import console
from bothends.admin.running import longest_first, runs, which
from bothends.admin.status_types import ConsumerStatus, Run
from bothends.cli.dead import ConsumerOption, Limit
from bothends.cli.options import AppArgument, AppOption, Json, ServiceOption
from bothends.cli.output import app_options, as_json, duration, note, say, table


def running(
    app: AppArgument = None,
    app_option: AppOption = None,
    consumer: ConsumerOption = None,
    limit: Limit = 100,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List the handlers, tasks and jobs that run now, the longest running first."""
    with console(app or app_option) as app_console:
        places = app_console.places(consumer, service)
        rows = longest_first([row for database, name in places for row in runs(app_console, database, name, service)])
    if len(rows) > limit:
        note(f"these are the {limit} longest of {len(rows)} runs; a higher --limit shows more")
    if json:
        as_json(rows[:limit])
    else:
        _print(rows[:limit])


def print_long_runs(consumers: Sequence[ConsumerStatus], app: str | None) -> None:
    """Prints the table of long-running handlers for the ``status`` command, or nothing if there are none."""
    if rows := longest_first([row for consumer in consumers for row in consumer["long_runs"]]):
        say()
        _print(rows)
        if (count := sum(consumer["running"] for consumer in consumers)) > len(rows):
            say(f"{count} runs in all: bothends running{app_options(app)}")


def _print(rows: Sequence[Run]) -> None:
    table(
        ("running for", "consumer", "name", "key", "attempt", "message", "worker"),
        [
            [
                duration(row["age_s"]),
                row["consumer"],
                "not known" if row["name"] is None else row["name"],
                row["key"],
                row["attempt"],
                which(row),
                row["worker"] + ("" if row["worker_alive"] else " (may have died)"),
            ]
            for row in rows
        ],
        empty="nothing runs",
    )
