"""``contracts``: keeps the events' schemas in files, and finds changes that would break other services."""

import shlex
from pathlib import Path
from typing import Annotated

import typer

from bothends.admin.console import console
from bothends.admin.contracts import ContractFileCheckResult, compare, find_owed_versions
from bothends.cli.options import AppArgument, AppOption, Json
from bothends.cli.output import as_json, complain, copyable, note, say
from bothends.core.compatibility import SchemaCompatibilityMode
from bothends.errors import ConfigError, StoreUnavailable

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None)

Folder = Annotated[Path, typer.Option("--dir", help="The folder with this application's contract files.")]
CompatOption = Annotated[
    SchemaCompatibilityMode,
    typer.Option(
        "--compat",
        help="The required compatibility. backward: new code can read old messages. forward: old code can read new "
        "messages. full: both.",
    ),
]


@app.command()
def write(
    app: AppArgument = None,
    app_option: AppOption = None,
    folder: Folder = Path("contracts"),
    compat: CompatOption = SchemaCompatibilityMode.FULL,
    json: Json = False,
) -> None:
    """Write a JSON Schema file for each version of each event.

    Nothing is written if a change is incompatible.
    """
    for contract in _outdated(app or app_option, folder, compat, json):
        folder.mkdir(parents=True, exist_ok=True)
        contract.path.write_text(contract.text, encoding="utf-8")


@app.command()
def check(
    app: AppArgument = None,
    app_option: AppOption = None,
    folder: Folder = Path("contracts"),
    compat: CompatOption = SchemaCompatibilityMode.FULL,
    json: Json = False,
) -> None:
    """Compare the event classes with their contract files.

    Exits with status 1 if a change is incompatible or a file is out of date.
    """
    if _outdated(app or app_option, folder, compat, json):
        fix = f"run `bothends contracts write --dir {shlex.quote(str(folder))} --compat {compat}`, and commit the files"
        complain("the changes are compatible, but the files are out of date", copyable(fix, app or app_option))
        raise typer.Exit(1)


def _outdated(name: str | None, folder: Path, compat: SchemaCompatibilityMode, json: bool) -> list[ContractFileCheckResult]:
    """Prints all contracts, and returns those whose files must be written. Exits if a change is incompatible."""
    with console(name) as app_console:
        contracts = compare(app_console.app, folder, compat)
        try:
            contracts += find_owed_versions(app_console, folder)
        except (ConfigError, StoreUnavailable) as error:
            note(f"scheduled events and sagas were not checked for versions that handlers no longer read: {error}")
    if json:
        as_json([{"file": str(contract.path), "state": contract.state, "breaks": contract.breaks} for contract in contracts])
    else:
        for contract in contracts:
            say(f"{contract.path}: {'incompatible' if contract.breaks else contract.state}")
            for phrase in contract.breaks:
                say(f"  {phrase}")
    if any(contract.breaks for contract in contracts):
        complain("a change is incompatible", "keep the old class, and declare the change as a new version with an upcaster")
        raise typer.Exit(1)
    return [contract for contract in contracts if contract.state != "unchanged"]
