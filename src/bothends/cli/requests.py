"""``requests``: list, show."""

from typing import Annotated, Any

import typer

from bothends.admin.console import console
from bothends.cli.dead import Limit
from bothends.cli.options import AppOption, Json, ServiceOption
from bothends.cli.output import as_json, fields, note_cut, table
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.features.requests.operations import requests

app = typer.Typer(no_args_is_help=True)
_LISTED = ("id", "source", "type", "state", "asked_at", "late", "duplicates")


@app.command("list")
def list_(limit: Limit = 100, app_: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """List the latest requests of each service."""
    rows = [{name: row[name] for name in _LISTED} for row in _read(app_, service, None, limit)]
    if json:
        as_json(rows)
    else:
        table([name.replace("_", " ") for name in _LISTED], rows, empty="no requests")


@app.command()
def show(
    id: Annotated[str, typer.Argument(metavar="ID", help="The request's ID.")],
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """Show one request and its reply.

    This works even if the caller has timed out or crashed.
    """
    rows = _read(app_, service, id, 1)
    if not rows:
        raise OperatorTargetNotFound(
            f"there is no request {id}: it was never sent, or was purged; `bothends requests list` shows the latest requests"
        )
    if json:
        as_json(rows)
        return
    for row in rows:
        fields(row)


def _read(app_: str | None, service: str | None, id: str | None, limit: int) -> list[dict[str, Any]]:
    with console(app_) as app_console:
        askers = (caller for caller in app_console.app.chosen(service) if caller.replies is not None)
        callers = dict.fromkeys((app_console.database(caller), caller.source) for caller in askers)
        lists = [database.ask(requests(database.store.admin, source, id=id, limit=limit)) for database, source in callers]
    if id is None:
        note_cut(lists, limit)
    return [row for caller_rows in lists for row in caller_rows]
