"""``relay``, ``work`` and ``run``: start a supervisor and its children."""

import contextlib
import os
from types import SimpleNamespace
from typing import Annotated, Any, Literal

import typer

from bothends.base.config.resolving import app_name, resolve
from bothends.cli.options import AppArgument, AppOption, ServiceOption, duration_option
from bothends.runtime.child_link import CANNOT, WORKS, SpareProcess, spawn
from bothends.runtime.supervisor import ChildProcessAssignment, Supervisor
from bothends.telemetry import logs

PROCESSES_MAX = 64
_PLACEHOLDER_SERVICE = SimpleNamespace(name="supervisor", database=None, broker=None, relay_source=None)
"""A placeholder for a service without settings in code, used to resolve the supervisor's settings. Importing ``Service`` would
delay the start of the children."""

Consumers = Annotated[
    str, typer.Option("--consumers", help="Run only these consumers, separated by commas: stock,inventory.audit.")
]
Processes = Annotated[int, typer.Option("--processes", min=1, max=PROCESSES_MAX, help="The number of worker processes.")]
Member = Annotated[
    int | None,
    typer.Option(
        "--member",
        min=0,
        max=9999,
        help="The member number of the first worker process on this host, counting from 0. Kafka uses it to recognise a "
        "process after a restart (static membership).",
    ),
]
CreateTopics = Annotated[bool, typer.Option("--create-topics", help="Create missing topics (for development).")]
StopTimeout = Annotated[float | None, duration_option("--stop-timeout", "The time limit for a graceful shutdown", 0, 86_400)]
Adopt = Annotated[
    bool,
    typer.Option(
        "--adopt",
        help="After a move or a restore, confirm that the outbox now publishes to this broker, or that the consumer "
        "groups now belong to this database.",
    ),
]
DatabaseUrl = Annotated[str | None, typer.Option("--database", help="The database URL. Overrides the configured URL.")]
BrokerUrl = Annotated[str | None, typer.Option("--broker", help="The broker URL. Overrides the configured URL.")]
Source = Annotated[
    Literal["auto", "poll", "wal", "message"] | None,
    typer.Option(
        "--source",
        help="How relays read events. `poll`: query the outbox table. `wal`: read its rows from PostgreSQL's write-ahead "
        "log. `message`: read events that are written only to that log. `auto`: `wal` if possible, otherwise `poll`.",
    ),
]
MetricsPort = Annotated[
    int | None, typer.Option("--metrics-port", min=0, max=65535, help="Serve /metrics, /livez and /readyz on this port.")
]
JsonLogs = Annotated[bool, typer.Option("--json", help="Write the log output as JSON lines.")]


def relay(
    context: typer.Context,
    app: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    source: Source = None,
    adopt: Adopt = False,
    create_topics: CreateTopics = False,
    stop_timeout: StopTimeout = None,
    database: DatabaseUrl = None,
    broker: BrokerUrl = None,
    json: JsonLogs = False,
    metrics_port: MetricsPort = None,
) -> None:
    """Publish events from the outbox to the broker.

    You can run any number of relays. They share the work.
    """
    flags = _flags(create_topics, stop_timeout, database, broker, json, metrics_port, source)
    _supervise(context.obj, app or app_option, flags, service=service, relays=True, workers=0, adopt=adopt)


def work(
    context: typer.Context,
    app: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    consumers: Consumers = "",
    processes: Processes = 1,
    member: Member = None,
    adopt: Adopt = False,
    create_topics: CreateTopics = False,
    stop_timeout: StopTimeout = None,
    database: DatabaseUrl = None,
    broker: BrokerUrl = None,
    json: JsonLogs = False,
    metrics_port: MetricsPort = None,
) -> None:
    """Run workers that handle the consumers' events."""
    flags = _flags(create_topics, stop_timeout, database, broker, json, metrics_port)
    _supervise(
        context.obj,
        app or app_option,
        flags,
        service=service,
        relays=False,
        workers=processes,
        consumers=consumers,
        member=member,
        adopt=adopt,
    )


def run(
    context: typer.Context,
    app: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    consumers: Consumers = "",
    processes: Processes = 1,
    member: Member = None,
    source: Source = None,
    adopt: Adopt = False,
    create_topics: CreateTopics = False,
    stop_timeout: StopTimeout = None,
    database: DatabaseUrl = None,
    broker: BrokerUrl = None,
    json: JsonLogs = False,
    metrics_port: MetricsPort = None,
) -> None:
    """Run a relay and workers together."""
    flags = _flags(create_topics, stop_timeout, database, broker, json, metrics_port, source)
    _supervise(
        context.obj,
        app or app_option,
        flags,
        service=service,
        relays=True,
        workers=processes,
        consumers=consumers,
        member=member,
        adopt=adopt,
    )


def _flags(
    create_topics: bool,
    stop_timeout: float | None,
    database: str | None,
    broker: str | None,
    json: bool,
    metrics_port: int | None,
    source: str | None = None,
) -> dict[str, Any]:
    return {
        "create_topics": create_topics or None,
        "stop_timeout_s": stop_timeout,
        "database_url": database,
        "broker_url": broker,
        "log_format": "json" if json else None,
        "relay_source": source,
        "metrics_port": metrics_port,
    }


def _supervise(
    early: list[SpareProcess],
    app: str | None,
    flags: dict[str, Any],
    *,
    service: str | None,
    relays: bool,
    workers: int,
    consumers: str = "",
    member: int | None = None,
    adopt: bool = False,
) -> None:
    name = app_name(app)
    settings = resolve(_PLACEHOLDER_SERVICE, {**flags, "database_url": None, "broker_url": None})
    first = member if member is not None else settings.member
    chosen = [c for c in consumers.split(",") if c]
    common = {
        "app": name,
        "service": service,
        "flags": flags,
        "log_format": settings.log_format,
        "log_level": settings.log_level,
        "stop_timeout_s": settings.stop_timeout_s,
        "adopt": adopt,
        "metrics": settings.metrics_port is not None,
        "stuck_s": settings.stuck_s,
    }
    assignments = [ChildProcessAssignment("relay", {**common, "role": "relay"})] if relays else []
    for n in range(workers):
        number = None if first is None else first + n
        payload = {**common, "role": "work", "consumers": chosen, "purges": n == 0, "member": number}
        assignments.append(ChildProcessAssignment(f"work-{n}", payload))
    check = {"service": service, "relays": relays, "workers": workers > 0, "consumers": chosen}
    handles = _prepare(early, assignments, name, flags, check)
    logs.setup(settings.log_format, settings.log_level, role="supervisor", pid=os.getpid())
    if workers and not handles:
        from bothends.service.application import warn_without_handlers

        assignments = assignments[:1]  # `run` for an application that only produces events
        warn_without_handlers(name)
    supervisor = Supervisor(assignments, stop_timeout_s=settings.stop_timeout_s, early=early, spares=settings.spares)
    if settings.metrics_port is None:
        raise typer.Exit(supervisor.run())
    from bothends.telemetry.port import serving

    with serving(settings.metrics_host, settings.metrics_port, supervisor.metrics, supervisor.dead, supervisor.unready):
        raise typer.Exit(supervisor.run())


def _prepare(
    early: list[SpareProcess],
    assignments: list[ChildProcessAssignment],
    name: str,
    flags: dict[str, Any],
    check: dict[str, Any],
) -> bool:
    """Makes the first child processes import the application, and returns whether it has any work for workers.

    One child checks the configuration. If that child finds an error, this process loads the application itself, so that the
    error is printed once and not by each child.
    """
    with contextlib.suppress(OSError):  # out of memory or process ids: the supervisor tries again, and logs it
        while len(early) < len(assignments):
            early.insert(0, spawn(assignments[0].module))
    for assignment, spare in zip(assignments, reversed(early), strict=False):
        spare.prepare({**assignment.payload, "check": check})
    answer = early[-1].answer() if early else CANNOT
    if answer == CANNOT:
        from bothends.service.application import load

        return load(name, flags).check(**check)
    return answer == WORKS
