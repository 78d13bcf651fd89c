"""Options that many commands have in common."""

from __future__ import annotations

import math
from typing import Annotated, Any

import typer

from bothends.base.config.settings import EXAMPLES, seconds_of

AppArgument = Annotated[str | None, typer.Argument(metavar="APP", hidden=True)]
"""The application as a positional argument. It still works, but help and docs show ``--app``."""
AppOption = Annotated[
    str | None,
    typer.Option(
        "--app",
        metavar="APP",
        help="The application, as module or module:name. Defaults to BOTHENDS_APP, or to the app setting.",
    ),
]
ServiceOption = Annotated[str | None, typer.Option("--service", help="Restrict the command to this service.")]
ConsumerName = Annotated[str, typer.Argument(metavar="CONSUMER", help="The consumer's name, as service.consumer.")]
Json = Annotated[bool, typer.Option("--json", help="Print one JSON document instead of text.")]
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation. Required if there is no terminal.")]
By = Annotated[str | None, typer.Option("--by", help="Your name, for the audit log. Defaults to the operating system user.")]
Reason = Annotated[str, typer.Option("--reason", help="The reason for the change, for the audit log.")]


def duration_option(name: str, help: str, low: float = 0, high: float = math.inf) -> Any:
    """Makes an option whose value is in seconds, from ``low`` to ``high``. It takes a duration, or a number of seconds."""

    def parse(text: str | float) -> float:
        try:
            seconds = float(text if (parsed_s := seconds_of(str(text))) is None else parsed_s)
        except ValueError:
            raise typer.BadParameter(f"{str(text)[:40]!r} is not a duration such as {EXAMPLES}") from None
        if not low <= seconds <= high:
            raise typer.BadParameter(f"{text} is not in the range from {low:g} to {high:g} seconds")
        return seconds

    return typer.Option(name, parser=parse, metavar="DURATION", help=f"{help}, in seconds or as a duration such as 30m.")
