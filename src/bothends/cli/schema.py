"""``schema``: applies migrations, and shows their status and SQL."""

from typing import Annotated

import typer

from bothends.admin import schema as operations
from bothends.base.config.resolving import app_name
from bothends.base.config.urls import mask
from bothends.cli.options import AppArgument, AppOption, Json, ServiceOption
from bothends.cli.output import CliUsageError, as_json, ask, note, progress, say, table
from bothends.service.application import load
from bothends.stores import schema

app = typer.Typer(no_args_is_help=True)


@app.command("apply")
def apply_(
    app_: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
    to: Annotated[
        int | None, typer.Option("--to", min=0, help="The version to upgrade or downgrade to. Defaults to the newest.")
    ] = None,
    yes: Annotated[
        bool,
        typer.Option(
            "--yes", help="Do not ask for confirmation before a downgrade. Required for a downgrade if there is no terminal."
        ),
    ] = False,
) -> None:
    """Create or upgrade the bothends tables in each database.

    It is safe to run this command in several processes at the same time.

    A downgrade with --to drops tables and their rows. The command first shows what would be lost, and asks for confirmation.
    """
    schemas = operations.tables_of(load(app_name(app_ or app_option)), service)
    for notice in operations.not_rolling([tables.store for tables in schemas], to):
        note(notice)
    if to is not None and not yes and (lost := operations.losses([tables.store for tables in schemas], to)):
        ask(f"{' '.join(lost)} Continue?", yes=False)  # once for all databases, before any is changed
    rows = []
    for tables in schemas:  # print each result at once, since the next migration may be refused
        with progress(f"migrating the tables of {tables.service}", None):
            rows.append(row := operations.apply(tables, to))
        unchanged = "a later release has migrated the tables, and this release can use them" if row["newer"] else "up to date"
        if not json:
            say(f"{row['service']}: {', '.join(row['applied']) or unchanged} ({row['database']})")
        if not json and row["slot"]:
            say(f"{row['service']}: the replication slot {row['slot']} retains messages from now on")
    if json:
        as_json(rows)


@app.command("status")
def status_(app_: AppArgument = None, app_option: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """Show the version of the bothends tables in each database.

    Exits with status 1 if the installed release of bothends cannot use the tables in one of the databases.
    """
    rows = []
    for tables in operations.tables_of(load(app_name(app_ or app_option)), service):
        shape = schema.shape(tables.store)
        rows.append(
            {
                "service": tables.service,
                "database": mask(tables.store.url),
                **schema.status(tables.store)._asdict(),
                "ok": shape.problem() is None,
                "oldest_code": shape.oldest_code,
                "problem": shape.problem(),
            }
        )
    if json:
        as_json(rows)
    else:
        lines = [row | {"pending": ", ".join(row["pending"])} for row in rows]
        table(("service", "version", "latest", "pending", "database"), lines)
        for row in rows:
            if row["problem"]:
                note(f"{row['database']} {row['problem']}")
    raise typer.Exit(0 if all(row["ok"] for row in rows) else 1)


@app.command("sql")
def sql_(
    app_: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    grants: Annotated[
        str,
        typer.Option(
            "--grants",
            help="Also print GRANT statements, given as app=ROLE,relay=ROLE. The app role adds events, and the relay role "
            "runs relays and workers.",
        ),
    ] = "",
    since: Annotated[
        int,
        typer.Option("--since", min=0, help="Print only the migrations after this version, which the database already has."),
    ] = 0,
    first_line: Annotated[
        bool,
        typer.Option(
            "--first-line", help="Migrate from the tables of the first bothends release, regardless of the recorded version."
        ),
    ] = False,
) -> None:
    """Print the migrations as SQL, to review or apply yourself."""
    roles = _roles(grants)
    for name, store, _ in operations.tables_of(load(app_name(app_ or app_option)), service):
        print(f"-- service {name}, {store.dialect.name}")
        print(schema.script(store, since=since, first_line=first_line))
        if store.dialect.has_server:
            for role, what in roles:
                print(schema.grants(store.schema, role, "add" if what == "app" else "run"))


def _roles(text: str) -> list[tuple[str, str]]:
    roles = []
    for part in filter(None, text.split(",")):
        what, _, role = part.partition("=")
        if what not in ("app", "relay", "work") or not role:
            raise CliUsageError("--grants takes app=ROLE, relay=ROLE and work=ROLE, separated by commas")
        roles.append((role, what))
    return roles
