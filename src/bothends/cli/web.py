"""``web``: serves the dashboard and its JSON API."""

from __future__ import annotations

from typing import Annotated

import typer

from bothends.base.config.resolving import app_name
from bothends.cli.options import AppArgument, AppOption, Json
from bothends.cli.output import as_json
from bothends.service.application import load
from bothends.telemetry import logs


def web(
    app: AppArgument = None,
    app_option: AppOption = None,
    host: Annotated[
        str,
        typer.Option(
            "--host", help="The address to listen on. Any address other than localhost requires the web_tokens setting."
        ),
    ] = "127.0.0.1",
    port: Annotated[
        int, typer.Option("--port", min=0, max=65_535, help="The port to listen on. 0 selects a free port.")
    ] = 8642,
    json: Json = False,
) -> None:
    """Serve the dashboard and its JSON API.

    The command prints the link that opens the dashboard. By default, it listens on port 8642 of 127.0.0.1.
    """
    from bothends.web.server import serve

    loaded = load(app_name(app or app_option))

    def ready(url: str, login_url: str) -> None:
        settings = loaded.settings[loaded.services[0].name]
        logs.setup(settings.log_format, settings.log_level, role="web")
        if json:
            as_json({"url": url, "login_url": login_url})
        else:
            how = (
                "sign in with a token from the web_tokens setting"
                if settings.web_tokens
                else "this link works until the command ends"
            )
            print(f"dashboard of {loaded.name}: {login_url}\n{how}; Ctrl-C stops it", flush=True)

    serve(loaded, host, port, ready)
