"""``metrics``: prints or serves the gauges of databases and brokers."""

import math
import os
import signal
import threading
from functools import partial
from typing import Annotated

import typer

from bothends.admin.console import console
from bothends.admin.metrics import DatabaseMetrics, gauges
from bothends.admin.status import read
from bothends.cli.options import AppArgument, AppOption, Json, ServiceOption
from bothends.cli.output import as_json, copyable, note
from bothends.features.wiring import status_hooks
from bothends.service.application import LoadedApplication
from bothends.telemetry import logs
from bothends.telemetry.metrics import OF_DATABASES, text

Port = Annotated[int | None, typer.Option("--port", min=0, max=65535, help="Serve /metrics on this port, and send alerts.")]
Host = Annotated[
    str | None, typer.Option("--host", help="The address to listen on. Defaults to the metrics_host setting, or 127.0.0.1.")
]


def metrics(
    app: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    port: Port = None,
    host: Host = None,
    json: Json = False,
) -> None:
    """Print or serve Prometheus metrics.

    The metrics include backlogs, consumer lag and dead letters. They are read from the databases and brokers, so they are
    available even if no relay or worker is running.
    """
    with console(app or app_option, {"metrics_host": host, "log_format": "json" if json else None}) as app_console:
        if port is not None:
            _serve(app_console.app, app or app_option, service, port)
            return
        numbers = read(app_console, service, status_hooks())
        values = gauges(app_console, numbers, status_hooks())
    for problem in numbers["problems"]:
        note(problem)
    if json:
        as_json(
            [
                {
                    "name": f"bothends_{name}",
                    "labels": dict(zip(OF_DATABASES[name].labels.split(), labels, strict=True)),
                    "value": value if math.isfinite(value) else None,
                }
                for (name, *labels), (value,) in sorted(values.items())
            ]
        )
    else:
        print(text(values), end="")


def _serve(app: LoadedApplication, app_option: str | None, service: str | None, port: int) -> None:
    """Serves the metrics and sends alerts until SIGTERM or SIGINT. The process stays ready while a database is unreachable,
    since it must report that outage."""
    from bothends.admin.alerts import LOOK_S, AlertMonitor
    from bothends.telemetry.port import serving

    settings = app.settings[app.chosen(service)[0].name]
    logs.setup(settings.log_format, settings.log_level, role="metrics", pid=os.getpid())
    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    figures = DatabaseMetrics(app, status_hooks(), service)
    sources = {declared.source for declared in app.services}
    alerts = AlertMonitor(app, status_hooks(), service, reword=partial(copyable, app=app_option, sources=sources))
    with serving(settings.metrics_host, port, lambda: figures.text() + text(alerts.gauges())):
        while not stop.is_set():
            alerts.look(figures.numbers())
            alerts.send(stop.wait)
            stop.wait(LOOK_S)
