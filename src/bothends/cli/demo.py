"""``bothends demo``: runs an example shop built on bothends, kills its processes, and audits the result."""

from __future__ import annotations

import signal
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

if TYPE_CHECKING:
    from bothends.demo.run import DemoOptions


EVENTS = 1_000
"""Number of generated orders if no file is given: enough for some seconds of work."""


def demo(
    more: Annotated[
        list[Path] | None,
        typer.Argument(metavar="[FILE]...", help="Additional order files, after the file given with --orders."),
    ] = None,
    orders: Annotated[
        Path | None,
        typer.Option(
            help="A CSV file of orders with the columns of the UCI Online Retail data set. It can be gzipped, separated by "
            "commas, semicolons or tabs, and must be encoded in UTF-8."
        ),
    ] = None,
    events: Annotated[
        int | None,
        typer.Option(min=1, max=10_000_000, help=f"The number of orders to generate if there is no file.  [default: {EVENTS}]"),
    ] = None,
    faults: Annotated[
        Literal["none", "crash", "acks", "outage", "all", "loss"],
        typer.Option(
            help="The faults to inject. `crash`: killed processes. `acks`: lost acknowledgements. `outage`: an unavailable "
            "broker and database. `all`: these three. `loss`: the broker loses confirmed events, the consumers report "
            "them, and they are resent."
        ),
    ] = "crash",
    database: Annotated[
        str | None, typer.Option(metavar="URL", help="Use this PostgreSQL server.  [default: SQLite files]")
    ] = None,
    broker: Annotated[
        str | None, typer.Option(metavar="URL", help="Use this broker, such as Kafka.  [default: the embedded broker]")
    ] = None,
    source: Annotated[
        Literal["auto", "poll", "wal", "message"],
        typer.Option(
            help="How relays read events. `poll`: query the outbox table. `wal`: read its rows from PostgreSQL's write-ahead "
            "log. `message`: read events that are written only to that log. `auto`: `wal` if possible, otherwise `poll`."
        ),
    ] = "auto",
    export: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Write the consumers' totals to this CSV file, as product,units,revenue."),
    ] = None,
    seed: Annotated[int, typer.Option(help="The random seed for the generated orders and the timing of faults.")] = 1,
    keep: Annotated[bool, typer.Option("--keep", help="Keep the files, schemas and topics afterwards.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as JSON on the last line of stdout.")] = False,
    trouble: Annotated[
        bool, typer.Option("--trouble", help="Run a shop with failures for you to repair, instead of the audit.")
    ] = False,
    web: Annotated[bool, typer.Option("--web", help="Like --trouble, and also serve the dashboard.")] = False,
    port: Annotated[int, typer.Option(min=0, max=65_535, help="The dashboard's port. 0 selects a free port.")] = 8642,
) -> None:
    """Run an example shop, kill its processes, and audit the result.

    The audit checks that no event was lost, duplicated or reordered. Exits with status 0 only if the audit finds no problem.
    """
    if trouble or web:
        if any((more, orders, events, database, broker, export, keep, as_json, faults != "crash", source != "auto")):
            raise typer.BadParameter("this option can be combined only with --web, --port and --seed", param_hint="--trouble")
        from bothends.demo.trouble import run

        run(port if web else None, seed, partial(print, flush=True))
        return
    from bothends.demo.producer import DemoOrderSource
    from bothends.demo.run import DemoOptions

    files = [*([orders] if orders else []), *(more or [])]
    if source in ("wal", "message") and database is None:
        raise typer.BadParameter(
            f"relays can read only PostgreSQL's write-ahead log; add --database postgresql://... for {source}",
            param_hint="--source",
        )
    if files and events is not None:
        raise typer.BadParameter(
            "this option cannot be combined with order files, which determine the number of orders", param_hint="--events"
        )
    if more and not orders:
        raise typer.BadParameter("pass the first file as --orders FILE", param_hint="FILE")
    database = _server_url(database, "--database", "postgresql")
    broker = _server_url(broker, "--broker", "kafka")
    _audited(
        as_json,
        DemoOptions(
            DemoOrderSource([str(file.resolve()) for file in files], seed, events or EVENTS),
            faults,
            database,
            broker,
            export.resolve() if export else None,
            keep,
            source,
        ),
    )


def _audited(as_json: bool, options: DemoOptions) -> None:
    from bothends.demo.orders import InvalidOrders
    from bothends.demo.report import DemoProgressDisplay
    from bothends.demo.run import run_demo
    from bothends.errors import BothendsError

    # SIGTERM has the effect of Ctrl-C: processes are stopped, schemas and topics removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with DemoProgressDisplay(as_json=as_json) as report:
        try:
            result = run_demo(options, report)
        except InvalidOrders as error:
            raise typer.BadParameter(str(error), param_hint="--orders") from error
        except (BothendsError, OSError, RuntimeError, ValueError) as error:
            report.note(f"the demo could not be run: {error}")
            raise typer.Exit(1) from error
        report.show(result)
    raise typer.Exit(0 if result.ok else 1)


def _server_url(url: str | None, option: str, example: str) -> str | None:
    """Returns the URL with a normalised scheme. Raises BadParameter if it is invalid, or names a file or memory instead of a
    server."""
    from bothends.base.config.urls import normal_broker, normal_database
    from bothends.errors import ConfigError

    if url is None:
        return None
    try:
        normal = normal_database(url) if option == "--database" else normal_broker(url)
    except ConfigError as error:
        raise typer.BadParameter(str(error), param_hint=option) from error
    if normal.partition(":")[0] in ("sqlite", "embedded", "memory"):
        raise typer.BadParameter(
            f"use the URL of a server, such as {example}://..., or omit the option to use local files", param_hint=option
        )
    return normal
