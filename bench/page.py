"""Page: docs/benchmarks.md, its plots and the README's table, made from the results and from nothing else."""

from __future__ import annotations

import json
import os
import re
import statistics
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from bench import summary
from bench.sections import HEAD, HEADLINE, PEERS, SECTIONS

__all__ = ["all_figures", "headline", "load", "text", "write"]

_FIELD = re.compile(r"\{([\w+.-]+)(?:/([\w+.-]+))?(:spread)?\}")
_SPEED = re.compile(r"(\n## Speed\n(?:[^|#\n].*\n|\n)*)(?:\|.*\n)+")
"""The README up to the first table of that section, and the table."""
_USUAL_RATE = 1000
PLOTTED = ("kill", "scale")
COUNTED = ("health",)
"""The benches that time nothing, so that their machine and its load do not matter."""
OWN_PAGES = {"scale": "explanation/scale.md"}
"""Where the figures of a bench are, that has too many for a table."""


def load(names: Sequence[str], results: Path) -> list[dict[str, Any]]:
    """The results that there are, in the order of ``names``."""
    return [json.loads(path.read_text()) for name in names if (path := results / f"{name}.json").exists()]


def write(names: Sequence[str], results: Path, page: Path) -> None:
    from bench import plots, scale_page

    found = load(names, results)
    if not found:
        raise SystemExit(f"there is nothing in {results}; measure first")
    page.write_text(text(found, os.path.relpath(results, page.parent)))
    for result in found:
        if result["bench"] in PLOTTED:
            plots.series(result, results / f"{result['bench']}.svg")
        if result["bench"] in OWN_PAGES and (own := page.parent / OWN_PAGES[result["bench"]]).exists():
            scale_page.write(result, own)
    if (readme := page.parent.parent / "README.md").exists():
        readme.write_text(_SPEED.sub(lambda speed: speed[1] + headline(found), readme.read_text("utf-8")), "utf-8")


def text(found: Sequence[dict[str, Any]], results: str) -> str:
    """The page. ``results``: the folder of results, as the page's links name it."""
    head = HEAD.format(summary=summary.text(all_figures(found)), machine=_machine(found))
    return "\n".join([head, *(_bench(result, results) for result in found)])


def headline(found: Sequence[dict[str, Any]]) -> str:
    """The README's table, rounded to two digits."""
    return _filled(HEADLINE, {"setting": {}, "figures": all_figures(found)}, lambda value: _number(float(f"{value:.2g}")))


def all_figures(found: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """The figures of all results, each named ``bench.figure``."""
    return {f"{result['bench']}.{name}": figure for result in found for name, figure in result["figures"].items()}


def _number(value: float) -> str:
    """A setting as it is."""
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:g}"


def _rounded(value: float) -> str:
    """A figure: no measurement here has more than three digits that mean anything."""
    return _number(float(f"{value:.3g}"))


def _figure(figure: dict[str, Any]) -> str:
    """The median, and the lowest and highest where they differ from it."""
    median, low, high = (_rounded(figure[name]) for name in ("median", "min", "max"))
    return median if median == low == high else f"{median} ({low} to {high})"


def _machine(found: Sequence[dict[str, Any]]) -> str:
    """Describes date, machine and load. If days or machines differ, lists the benches of each."""

    def where(result: dict[str, Any]) -> str:
        m = result["machine"]
        return (
            f"{result['measured_at'][:10]} on {m['cpu']} with {m['cores']} cores and {m['memory_gb']} GB (Linux, Python "
            f"{m['python']}, PostgreSQL {m['postgresql']})"
        )

    found = [result for result in found if result["bench"] not in COUNTED] or found
    runs: dict[str, list[str]] = {}
    for result in found:
        runs.setdefault(where(result), []).append(f"`{result['bench']}`")
    when = next(iter(runs)) if len(runs) == 1 else "the days below"
    loads = [result["load"]["mean"] for result in found]
    line = f"Measured on {when}, at load averages of {min(loads)} to {max(loads)}, which include the benchmarks' own work."
    if all("busy_before_percent" in result["load"] for result in found):
        line += f" Before each one, the cores were at most {max(r['load']['busy_before_percent'] for r in found)} % busy."
    if len(runs) > 1:
        line += " The machine's speed varies from day to day, so compare rates only within one table.\n"
        line += "".join(f"\n- {run}: {', '.join(names)}" for run, names in sorted(runs.items(), reverse=True))
    return line


def _bench(result: dict[str, Any], results: str) -> str:
    name = result["bench"]
    if name == "peers":
        return _peers(result)
    section = _filled(SECTIONS.get(name, ""), result) or _as_recorded(result)
    return section + (f"\n![plot: {name}]({results}/{name}.svg)\n" if name in PLOTTED and name not in OWN_PAGES else "")


def _filled(words: str, result: dict[str, Any], shown: Callable[[float], str] = _rounded) -> str:
    """Puts figures and settings into a section. A table's row that lacks one is left out; if other text does, all is."""
    figures, setting = result["figures"], result["setting"]

    def value(field: re.Match[str]) -> str:
        name, divisor, spread = field.groups()
        if divisor:
            return shown(round(figures[name]["median"] / figures[divisor]["median"], 2))
        if name not in figures:
            return setting[name] if isinstance(setting[name], str) else _number(setting[name])
        return _figure(figures[name]) if spread else shown(figures[name]["median"])

    lines = []
    for line in words.splitlines(keepends=True):
        try:
            lines.append(_FIELD.sub(value, line))
        except KeyError:
            if not line.startswith("|"):
                return ""
    return "".join(lines)


def _as_recorded(result: dict[str, Any]) -> str:
    """Shows a result that no section fits, such as that of a new bench, in its own words."""
    setting = ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in result["setting"].items())
    return "\n".join(
        [
            f"## {result['title']}\n",
            f"{result['how']}\n",
            f"Setting: {setting}.\n",
            "| Figure | Median (lowest to highest) | Unit |",
            "|---|---|---|",
            *(f"| {name} | {_figure(figure)} | {figure['unit']} |" for name, figure in result["figures"].items()),
            f"\nWhat it does not say: {result['silent_on']}\n",
        ]
    )


def _peers(result: dict[str, Any]) -> str:
    """One row per relay, the fastest first; then what each was set to."""
    rows = sorted(result["table"]["rows"], key=lambda row: -row["figures"].get("drain_per_s", {"median": 0})["median"])
    usual = statistics.mode(row["durability"] for row in rows)
    base = result["figures"].get("ours-poll_drain_per_s")
    live = [_live(row, base["median"]) for row in rows if base and "live_warm_per_s" in row["figures"]]
    settings = [
        f"- {_name(row)}"
        + ("" if row["peer"].startswith(("ours-", "raw", "one-by-one")) else f" {row['version']}")
        + f": {row['settings']}; {row['events']:,} events"
        + ("" if row["durability"] == usual else f"; {row['durability']}")
        for row in rows
    ]
    return (
        _filled(PEERS, result)
        .replace("BACKLOG", "\n".join(map(_backlog, rows)))
        .replace("USUAL", usual)
        .replace("LIVE", "\n".join(live))
        .replace("SETTINGS", "\n".join(settings))
    )


def _name(row: dict[str, Any]) -> str:
    peer: str = row["peer"]
    if peer.startswith("ours-"):
        return f"**bothends**, `{peer.removeprefix('ours-')}`"
    return {"raw": "Kafka's client alone", "one-by-one": "a hand-written loop"}.get(peer, peer)


def _backlog(row: dict[str, Any]) -> str:
    if row["missing"]:
        return f"| {_name(row)} | not measured | – | – | – | – |"
    figures = row["figures"]
    median = {name: _rounded(figure["median"]) for name, figure in figures.items()}
    rate = "" if row["rate_per_s"] == _USUAL_RATE else f" at {row['rate_per_s']:,}/s"
    late = f"{median['p50_ms']} / {median['p99_ms']}{rate}" if "p50_ms" in median else "–"
    swapped = f"; {figures['swapped']['max']:,} out of order" if figures["swapped"]["max"] else ""
    return (
        f"| {_name(row)} | {_figure(figures['drain_per_s'])} | {late} | {median['cpu_s']} | {median['rss_mb']} "
        f"| {row['order']}{swapped} |"
    )


def _live(row: dict[str, Any], base: float) -> str:
    rates = (row["figures"][name]["median"] for name in ("live_per_s", "live_warm_per_s", "written_per_s"))
    return f"| {_name(row)} |" + "".join(f" {100 * rate / base:.0f} % |" for rate in rates)
