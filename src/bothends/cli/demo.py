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
    more: Annotated[list[Path] | None, typer.Argument(metavar="[FILE]...", help="More files of orders.")] = None,
    orders: Annotated[
        Path | None,
        typer.Option(
            help="A CSV file, or the gzip of one, in the columns of UCI's Online Retail: with commas, semicolons or tabs, in "
            "UTF-8 or UTF-16."
        ),
    ] = None,
    events: Annotated[
        int | None, typer.Option(min=1, max=10_000_000, help=f"Orders to make without a file.  [default: {EVENTS}]")
    ] = None,
    faults: Annotated[
        Literal["none", "crash", "acks", "outage", "all", "loss"],
        typer.Option(
            help="Kills; forgotten acknowledgements; a broker and a database that are away; or all three. "
            "`loss`: the broker loses confirmed events, which consumers name and an operator sends again."
        ),
    ] = "crash",
    database: Annotated[str | None, typer.Option(metavar="URL", help="A PostgreSQL server.  [default: SQLite files]")] = None,
    broker: Annotated[str | None, typer.Option(metavar="URL", help="A server, such as Kafka.  [default: a log file]")] = None,
    source: Annotated[
        Literal["auto", "poll", "wal", "message"],
        typer.Option(help="Where relays read: `poll` the table, `wal` the log, `message` what is stored nowhere else."),
    ] = "auto",
    export: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Write product,units,revenue as the consumers hold them.")
    ] = None,
    seed: Annotated[int, typer.Option(help="Decides made orders and the moments of faults.")] = 1,
    keep: Annotated[bool, typer.Option("--keep", help="Leave files, schemas and topics in place.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="The result as the last line of stdout.")] = False,
    trouble: Annotated[bool, typer.Option("--trouble", help="Instead, run a shop with failures for you to repair.")] = False,
    web: Annotated[bool, typer.Option("--web", help="Like --trouble, with the dashboard.")] = False,
    port: Annotated[int, typer.Option(min=0, max=65_535, help="The dashboard's port. 0: any free one.")] = 8642,
) -> None:
    """Run a shop on this package, kill its processes, and audit that nothing was lost, doubled or reordered.

    Exit status 0 only if the audit finds nothing.
    """
    if trouble or web:
        if any((more, orders, events, database, broker, export, keep, as_json, faults != "crash", source != "auto")):
            raise typer.BadParameter("it goes only with --web, --port and --seed", param_hint="--trouble")
        from bothends.demo.trouble import run

        run(port if web else None, seed, partial(print, flush=True))
        return
    from bothends.demo.producer import DemoOrderSource
    from bothends.demo.run import DemoOptions

    files = [*([orders] if orders else []), *(more or [])]
    if source in ("wal", "message") and database is None:
        raise typer.BadParameter(
            f"only PostgreSQL has a log that relays can read; give --database postgresql://... for {source}",
            param_hint="--source",
        )
    if files and events is not None:
        raise typer.BadParameter("the files say how many orders there are", param_hint="--events")
    if more and not orders:
        raise typer.BadParameter("give the first file as --orders FILE", param_hint="FILE")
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
        raise typer.BadParameter(f"a server, {example}://... say, or nothing (files of its own)", param_hint=option)
    return normal
