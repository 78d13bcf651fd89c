"""``doctor`` finds risky settings, and ``plan`` calculates the capacity needed to recover from an outage."""

import math
from collections import Counter
from typing import Annotated

import typer

from bothends.admin.console import console
from bothends.admin.doctor import examine
from bothends.base.config.settings import EXAMPLES, seconds_of
from bothends.cli.options import AppArgument, AppOption, Json, ServiceOption
from bothends.cli.output import CliUsageError, as_json, copyable, paint, say
from bothends.core.capacity import drain_s
from bothends.core.display import amount, duration, size
from bothends.features.lost_events.advice import advise

_COLOURS = {"error": "red", "warning": "yellow", "unknown": "blue"}
_RATE_MAX = 1e9


def doctor(
    app: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    outage: Annotated[
        str, typer.Option(help="The longest consumer outage that you expect. Topics must retain events for this long.")
    ] = "3d",
    ignore: Annotated[
        list[str] | None, typer.Option(metavar="RULE", help="Do not report the risks of this rule. Can be repeated.")
    ] = None,
    strict: Annotated[bool, typer.Option("--strict", help="Also exit with status 1 if there are warnings.")] = False,
    json: Json = False,
) -> None:
    """Find settings that can lose or duplicate events.

    Each risk is shown with its fix. Exits with status 1 if any risk is rated as an error.
    """
    outage_s = _seconds("--outage", outage)
    ignored = ignore or []
    with console(app or app_option) as app_console:
        examined = examine(app_console, service, outage_s)
        advice = [
            suggestion._replace(fix=copyable(suggestion.fix, app or app_option))
            for suggestion in advise(app_console, service, examined)
            if suggestion.rule not in ignored
        ]
    counts = Counter("ignored" if risk.rule in ignored else risk.level for risks in examined.values() for risk in risks)
    shown = {
        where: [risk._replace(fix=copyable(risk.fix, app or app_option)) for risk in risks if risk.rule not in ignored]
        for where, risks in examined.items()
    }
    ok = not counts["error"] and not (strict and counts["warning"])
    if json:
        as_json(
            {
                "ok": ok,
                "examined": list(shown),
                "ignored": counts["ignored"],
                "advice": [suggestion._asdict() for suggestion in advice],
                "risks": [{"where": where, **risk._asdict()} for where, risks in shown.items() for risk in risks],
            }
        )
    else:
        for where, risks in shown.items():
            paint("[bold]{}[/]" if risks else "{}: [green]ok[/]", where)
            for risk in risks:
                paint(f"  [{_COLOURS[risk.level]}]{risk.level}[/] ({{}}): {{}}\n    do: {{}}", risk.rule, risk.what, risk.fix)
        for suggestion in advice:
            paint("[blue]advice[/] ({}): {}\n    do: {}", *suggestion)
        rest = [f"{counts[kind]} {kind}" for kind in ("unknown", "ignored") if counts[kind]]
        say(", ".join([amount(counts["error"], "error"), amount(counts["warning"], "warning"), *rest]))
    raise typer.Exit(0 if ok else 1)


def plan(
    rate: Annotated[float, typer.Option(help="The number of new events per second.")],
    capacity: Annotated[
        float | None, typer.Option(help="The number of events per second that your relays or workers can process.")
    ] = None,
    outage: Annotated[str, typer.Option(help="The length of the outage, such as 90s, 30m, 1h or 2d.")] = "0s",
    waiting: Annotated[int, typer.Option(min=0, max=10**15, help="The number of events that are already waiting.")] = 0,
    within: Annotated[
        str | None, typer.Option(help="How soon after the outage the backlog must be drained, such as 15m.")
    ] = None,
    event_bytes: Annotated[
        int, typer.Option(min=1, max=10**9, help="The average size of an event in bytes, including its headers.")
    ] = 1_000,
    json: Json = False,
) -> None:
    """Calculate the backlog after an outage and its time to drain.

    Exits with status 1 if the capacity is too low.
    """
    if not all(0 <= per_second <= _RATE_MAX for per_second in (rate, capacity or 0)):
        raise CliUsageError(f"--rate and --capacity are events per second; use numbers from 0 to {_RATE_MAX:,.0f}")
    within_s = None if within is None else _seconds("--within", within)
    if within_s == 0:
        raise CliUsageError("--within must be more than 0; use a duration such as 15m")
    backlog = waiting + round(rate * _seconds("--outage", outage))
    needed = None if within_s is None else rate + backlog / within_s
    drained_s = None if capacity is None or capacity < rate else drain_s(backlog, rate, capacity)
    ok = capacity is None or (drained_s is not None and drained_s <= (within_s or math.inf))
    if json:
        as_json({"ok": ok, "backlog": backlog, "bytes": backlog * event_bytes, "drain_s": drained_s, "needed_per_s": needed})
    else:
        say(f"backlog: {backlog:,} events, {size(backlog * event_bytes)} at {event_bytes:,} bytes each")
        if capacity is not None:
            ends = "never drains" if drained_s is None else f"drains in {duration(drained_s)}"
            say(f"at {capacity:,g} events/s it {ends}, while {rate:,g} events/s keep coming")
        if needed is not None:
            say(f"to drain it in {duration(within_s)}, you need {math.ceil(needed):,} events/s")
    raise typer.Exit(0 if ok else 1)


def _seconds(option: str, text: str) -> float:
    if (seconds := seconds_of(text)) is None:
        raise CliUsageError(f"{option} {text[:40]!r} is not a duration; write a number and its unit, such as {EXAMPLES}")
    return seconds
