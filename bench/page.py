"""Page: docs/benchmarks.md and its plots, made from the results and from nothing else."""

from __future__ import annotations

import json
import os
import re
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bench.sections import AGAINST, PEERS, SECTIONS

__all__ = ["load", "text", "write"]

HEAD = """\
# Benchmarks

"""
METHOD = """\
## How it was measured

Settings are durable: fsync, `synchronous_commit`, `acks=all`, an idempotent producer. bothends and its reference take
turns. Figures are medians, with the lowest and highest in parentheses; p99 is the time that 99 of 100 events stay within.
*Load* is the load average before and during a run. A run marked **busy** began with more load than cores: trust it less.

`make bench` generates this page. `bench/results/NAME.json` has each bench's full method, settings and further figures.
"""
BESIDE = """
`raw` is the Kafka client alone; `one-by-one` is a loop with a transaction per event. bothends has
[three sources](how-to/read-the-log.md): `poll` reads the outbox table, `wal` PostgreSQL's log, and `message` events that are
only in that log. This table comes from a separate run, in which a relay's start is not timed and latency ends at a consumer,
at 1,000 events/s or the lower rate shown."""
GOALS = """\
## Goals

The project set itself {all} goals and misses {missed}. Ratios (×) are taken round by round, so they can differ from the
ratio of two medians above. The best peer's figure comes from the comparison of relays, for latency at 1,000 events/s.
"""
_FIELD = re.compile(r"\{([\w+]+)(:spread)?\}")
GLANCE = {
    "One relay publishes a backlog": "{relay.relay_per_s} events/s",
    "From COMMIT to the broker's confirmation, reading PostgreSQL's log":
        "{latency.wal_p50_ms} ms; 99 of 100 within {latency.wal_p99_ms} ms",
    "The same, polling the table": "{latency.poll_p50_ms} ms; 99 of 100 within {latency.poll_p99_ms} ms",
    "One worker process, an UPDATE per event": "{worker.worker_1_per_s} events/s",
    "The same with `pipeline=True`": "{worker.worker_pipeline_1_per_s} events/s",
    "The same with a batch handler": "{worker.worker_batch_1_per_s} events/s",
    "A transaction with one INSERT, without and with `add`": "{enqueue.bare_us} µs, {enqueue.add_us} µs",
}
"""What most readers come for, by the names of benches and figures."""

REFERENCES = ("raw", "one-by-one")
"""Rows among the peers that are nobody's product."""
OWN_PAGES = {"scale": "explanation/scale.md"}
"""Where the figures of a bench are, that has too many for a table."""


def load(names: Sequence[str], results: Path) -> list[dict[str, Any]]:
    """The results that there are, in the order of ``names``."""
    return [
        json.loads(path.read_text()) for name in names if (path := results / f"{name}.json").exists()
    ]


def write(names: Sequence[str], results: Path, page: Path) -> None:
    from bench import plots, scale_page

    found = load(names, results)
    if not found:
        raise SystemExit(f"there is nothing in {results}; measure first")
    plots.goals(found, results / "goals.svg")
    for result in found:
        if result["series"]:
            plots.series(result, results / f"{result['bench']}.svg")
        if result.get("table"):
            plots.peers(result, results / f"{result['bench']}.svg")
    page.write_text(text(found, os.path.relpath(results, page.parent)))
    for result in found:
        if result["bench"] in OWN_PAGES and (own := page.parent / OWN_PAGES[result["bench"]]).exists():
            scale_page.write(result, own)


def text(found: Sequence[dict[str, Any]], results: str) -> str:
    """The page. ``results``: the folder of results, as the page's links name it."""
    parts = [HEAD + _glance(found), _machine(found), *_beside(found), METHOD]
    parts += [_bench(result, results) for result in found]
    parts += [_goals(found), *_peer_goals(found), f"![measured against limit]({results}/goals.svg)\n"]
    return "\n".join(parts)


def _number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:g}"


def _name(peer: str) -> str:
    return peer.replace("ours-", "bothends-")


def _figure(figure: dict[str, Any]) -> str:
    """The median, and the lowest and highest where they differ from it."""
    median, low, high = (_number(figure[name]) for name in ("median", "min", "max"))
    return median if median == low == high else f"{median} ({low} to {high})"


def _glance(found: Sequence[dict[str, Any]]) -> str:
    """The figures of ``GLANCE`` that were measured."""
    seen = {
        f"{{{result['bench']}.{name}}}": _number(figure["median"])
        for result in found for name, figure in result["figures"].items()
    }
    lines = ["| | Median |", "|---|---|"]
    for what, measured in GLANCE.items():
        for name, value in seen.items():
            measured = measured.replace(name, value)
        if "{" not in measured:
            lines.append(f"| {what} | {measured} |")
    return "\n".join(lines) + "\n"


def _beside(found: Sequence[dict[str, Any]]) -> list[str]:
    """What relays of other projects do with the same backlog, in short."""
    rows = [row for result in found if result.get("table") for row in result["table"]["rows"] if not row["missing"]]
    if not rows:
        return []
    rows.sort(key=lambda row: -row["figures"]["drain_per_s"]["median"])
    lines = ["Beside other relays, on the same machine ([details](#other-relays-in-detail)):\n",
             "| | Backlog, events/s | Median latency, ms | Order per key |", "|---|---|---|---|"]
    for row in rows:
        late = row["figures"].get("p50_ms")
        rate = f" at {row['rate_per_s']:,}/s" if row["rate_per_s"] != 1000 else ""
        lines.append(f"| {_name(row['peer'])} | {_number(row['figures']['drain_per_s']['median'])} "
                     f"| {_number(late['median']) + rate if late else '–'} | {row['order']} |")
    lines.append(BESIDE)
    return ["\n".join(lines) + "\n"]


def _machine(found: Sequence[dict[str, Any]]) -> str:
    """Describes the machine. If there were several, names the benches that ran on each."""
    benches: dict[str, list[str]] = {}
    for result in found:
        m = result["machine"]
        benches.setdefault(
            f"{m['cpu']}, {m['cores']} cores, {m['memory_gb']} GB, Linux {m['kernel']}; Python {m['python']}, PostgreSQL "
            f"{m['postgresql']}, psycopg {m['psycopg']}, confluent-kafka {m['confluent-kafka']}", []).append(result["bench"])
    return "\n".join(
        f"Machine{' of ' + ', '.join(names) if len(benches) > 1 else ''}: {machine}. Database, broker and everything "
        "measured share it.\n" for machine, names in benches.items())


def _goals(found: Sequence[dict[str, Any]]) -> str:
    """Lists the goals, the missed ones first, without those against other relays."""
    rows = next((result["table"]["rows"] for result in found if result.get("table")), [])
    met = [goal["met"] for result in found for goal in result["goals"]]
    own = [goal for result in found if not result.get("table") for goal in result["goals"]]
    lines = [GOALS.format(all=len(met), missed=met.count(False)), "| Goal | Limit | Measured | Result |", "|---|---|---|---|"]
    for goal in sorted(own, key=lambda goal: goal["met"]):
        unit = "×" if goal["unit"].startswith(("of ", "times ")) else f" {goal['unit']}"
        best = _best(rows, goal)
        lines.append(
            f"| {goal['what']} | {_limit(goal)}{unit} | {_figure({'median': goal['measured'], **goal})} "
            f"| {'met' if goal['met'] else '**missed**'}{best and f'; best peer: {best}'} |")
    return "\n".join(lines) + "\n"


def _limit(goal: dict[str, Any]) -> str:
    return ("≥" if goal["sense"] == "at least" else "≤") + _number(goal["limit"])


def _peer_goals(found: Sequence[dict[str, Any]]) -> list[str]:
    """Lists the goals against other relays, with a column for each source of bothends."""
    rows: dict[str, dict[str, str]] = {}
    for goal in (goal for result in found if result.get("table") for goal in result["goals"]):
        source, _, what = goal["what"].partition(" ")
        cells = rows.setdefault(f"{what.replace('drain', 'backlog')} | {_limit(goal)}×", {})
        cells[_name(source)] = _figure({"median": goal["measured"], **goal}) + ("" if goal["met"] else " **missed**")
    sources = list(dict.fromkeys(source for cells in rows.values() for source in cells))
    lines = [f"| Rate | Limit | {' | '.join(sources)} |", "|---" * (2 + len(sources)) + "|"]
    lines += [f"| {what} | {' | '.join(cells.get(source, '–') for source in sources)} |" for what, cells in rows.items()]
    return ["\n".join(lines) + "\n"] if rows else []


def _best(rows: Sequence[dict[str, Any]], goal: dict[str, Any]) -> str:
    """Of other people's products, the one that came nearest; nobody else states the other goals. Peers' latency ends at a
    consumer, as ours does in the bench of peers."""
    name, unit, sign = {
        "relay against the bare client": ("drain_per_s", "events/s", -1),
        "median latency": ("p50_ms", "ms", 1),
        "p99 latency": ("p99_ms", "ms", 1),
    }.get(goal["what"].rpartition(": ")[2], ("", "", 1))
    seen = [
        (sign * row["figures"][name]["median"], row) for row in rows
        if name in row["figures"] and row["version"] and not row["peer"].startswith(("ours", *REFERENCES))
        and (sign < 0 or row["rate_per_s"] == 1000)
    ]
    if not seen:
        return ""
    _, row = min(seen, key=lambda one: one[0])
    return f"{row['peer']} {_number(row['figures'][name]['median'])} {unit}"


def _bench(result: dict[str, Any], results: str) -> str:
    name, load = result["bench"], result["load"]
    lines = [_filled(PEERS if result.get("table") else SECTIONS.get(name, ""), result) or _as_recorded(result)]
    if against := result["setting"].get("against"):
        lines.append(_filled(AGAINST, result).replace("COMMIT", against))
    if result.get("table"):
        lines += [*_peers(result["table"]["rows"]), ""]
    if (result["series"] or result.get("table")) and name not in OWN_PAGES:
        lines.append(f"![plot: {name}]({results}/{name}.svg)\n")
    rounds = result["setting"].get("rounds")
    counted = "" if rounds is None else "one round only, " if rounds == 1 else f"{rounds} rounds, "
    busy = ", **busy**" if load["before"] > result["machine"]["cores"] else ""
    lines.append(f"`make bench-{name}`: {result['measured_at'][:10]}, {counted}load {load['before']}/{load['mean']}{busy}.\n")
    return "\n".join(lines)


def _filled(words: str, result: dict[str, Any]) -> str:
    """Puts figures and settings into a section. Returns nothing if the result lacks one of them."""
    values = result["setting"] | {name: figure["median"] for name, figure in result["figures"].items()}
    if any(name not in values for name, _ in _FIELD.findall(words)):
        return ""
    return _FIELD.sub(lambda field: _figure(result["figures"][field[1]]) if field[2] else _number(values[field[1]]), words)


def _as_recorded(result: dict[str, Any]) -> str:
    """Shows a result that no section fits, such as that of a new bench, in its own words."""
    setting = ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in result["setting"].items())
    return "\n".join([
        f"## {result['title']}\n", f"{result['how']}\n", f"Setting: {setting}.\n", *_list(result["figures"]),
        f"\nWhat it does not say: {result['silent_on']}\n",
    ])


def _list(figures: dict[str, dict[str, Any]]) -> list[str]:
    return [
        "| Figure | Median (lowest to highest) | Unit |", "|---|---|---|",
        *(f"| {name} | {_figure(figure)} | {figure['unit']} |" for name, figure in figures.items()),
    ]


def _peers(rows: Sequence[dict[str, Any]]) -> list[str]:
    """One row per peer, those that could not be measured with the reason; then what each was set to."""
    usual = statistics.mode(row["durability"] for row in rows)
    return [
        "| Relay | Backlog, events/s | Live | Live, warm | Written | Median, ms | p99, ms | CPU: relay/PostgreSQL/Kafka "
        "| Memory, MB | Out of order |",
        "|" + "---|" * 10,
        *(_peer(row) for row in rows), "", f"Settings and backlogs (unless noted: {usual}):", "",
        *(f"- {_name(row['peer'])}: {row['settings']}; {row['events']:,} events"
          + ("" if row["durability"] == usual else f"; {row['durability']}") for row in rows),
    ]


def _peer(row: dict[str, Any]) -> str:
    figures = row["figures"]

    def cell(name: str) -> str:
        return _figure(figures[name]) if name in figures else "–"

    def late(name: str) -> str:
        slower = name in figures and row["rate_per_s"] != 1000
        return cell(name) + (f" at {row['rate_per_s']:,}/s" if slower else "")

    begin = f"| {_name(row['peer'])} {row['version']} "
    if row["missing"]:
        reason = row["missing"].replace("|", "/").replace("\n", " ")
        return f"{begin}| not measured: {reason} " + "| " * 8 + "|"
    cells = [
        cell("drain_per_s"), cell("live_per_s"), cell("live_warm_per_s"), cell("written_per_s"), late("p50_ms"), late("p99_ms"),
        "/".join(cell(name) for name in ("cpu_s", "postgresql_cpu_s", "kafka_cpu_s")), cell("rss_mb"),
        f"{figures['swapped']['max']:,}",
    ]
    return begin + "".join(f"| {text} " for text in cells) + "|"
